//! `clusterkit node drain`: starts a drain, and waits until the node has left the cluster.

use std::collections::{BTreeMap, VecDeque};
use std::iter::once;
use std::time::{Duration, Instant};

use clusterkit_api::cluster::{DrainPlan, Move, NodeStatus, Status};
use clusterkit_api::code;
use clusterkit_api::text::counted;
use clusterkit_client::Admin;
use futures_util::future::join_all;
use serde_json::json;

use super::node::print_change;
use super::status::{is_current, is_starting, lags};
use super::{print, table};
use crate::cli::{Drain, Output};
use crate::failure::{EXIT_FAILED, EXIT_INTERRUPTED, Failure, Result, is_unreachable};
use crate::terminal::{self, StdoutProgress};

/// Time between two status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Maximum time without a response, or with only outdated ones, before the command gives up.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Maximum time that the same reason may prevent the node from leaving before the command stops waiting.
/// Longer than the restart of another node takes.
const OBSTACLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of other nodes that are asked if the first one does not respond.
const WITNESSES_MAX: usize = 4;
/// Maximum time until the drain is visible in the status of the node that is asked.
const VISIBLE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn run(options: &Drain, admin: Admin, output: Output) -> Result {
    let Drain { node, no_wait, dry_run, ignore_not_found } = options;
    if *dry_run {
        return print(output, &admin.drain_plan(node).await?, |found| plan(node, found));
    }
    match admin.drain(node).await {
        Err(error) if *ignore_not_found && error.code() == code::UNKNOWN_NODE.name() => {
            // A node that was just removed can still have a vote.
            if *no_wait || !is_voter(&admin.status().await?, node) {
                let response = json!({ "node": node, "left": true, "waits_for": null });
                return print(output, &response, |_| format!("{node} is not a member of the cluster"));
            }
        }
        Err(error) => return Err(error.into()),
        Ok(changed) if *no_wait => {
            return print_change(output, node, &changed, "is leaving", "is already leaving");
        }
        Ok(_) => {}
    }
    let ended = tokio::select! {
        ended = until_left(node, admin, output) => Some(ended),
        _ = tokio::signal::ctrl_c() => None,
    };
    let Some(ended) = ended else {
        terminal::note(&format!(
            "{node} continues to drain; `clusterkit node list` shows its progress, `clusterkit node cancel-drain {node}` cancels the drain"
        ));
        return Err(Failure::Negative(EXIT_INTERRUPTED));
    };
    let (has_left, waits_for) = ended?;
    let response = json!({ "node": node, "left": has_left, "waits_for": waits_for });
    print(output, &response, |_| result(node, has_left, waits_for.as_deref()))?;
    // Scripts end the process after a success, so its vote must not be needed.
    if has_left && waits_for.is_none() { Ok(()) } else { Err(Failure::Negative(EXIT_FAILED)) }
}

fn plan(node: &str, plan: &DrainPlan) -> String {
    let (moves, leads, drops) = (plan.moves.len(), plan.leads.len(), plan.drops.len());
    let (copies, leads) = (counted(moves, "replica"), counted(leads, "partition"));
    let mut text = format!("{node} would hand over {copies} and the leadership of {leads}\n");
    let rows = plan.moves.iter().map(|planned| [planned.partition.to_string(), planned.target.clone()]);
    if moves > 0 {
        text += &format!("\n{}", table::columns(["PARTITION", "NEW REPLICA ON"], rows));
    }
    if drops > 0 {
        let drops = counted(drops, "partition");
        text += &format!("\n{drops} would have one replica less, since there are not enough other nodes\n");
    }
    if !plan.leaves {
        text +=
            "\nThe node could not leave the cluster, since other nodes cannot take its remaining replicas.\n";
    }
    text
}

fn result(node: &str, has_left: bool, waits_for: Option<&str>) -> String {
    match (has_left, waits_for) {
        (true, None) => format!("{node} has left the cluster; its process ends by itself"),
        (true, Some(reason)) => {
            format!("{node} has left the cluster; keep its process running until it ends by itself: {reason}")
        }
        (false, None) => format!("{node} stays in the cluster; its drain was cancelled"),
        (false, Some(reason)) => format!(
            "{node} cannot leave: {reason}. The drain continues as soon as this is resolved; `clusterkit node cancel-drain {node}` cancels it"
        ),
    }
}

/// Waits until the node has left and lost its vote, the drain was cancelled, or the node cannot leave. Returns whether the node has
/// left, and the reason why it cannot leave or why its process cannot end yet.
async fn until_left(drained: &str, admin: Admin, output: Output) -> Result<(bool, Option<String>)> {
    let (mut progress, begun) = (StdoutProgress::default(), Instant::now());
    // The process of the drained node ends when the node has left, so another node has to report that. Requests
    // go to the first node, and to the next one if there is no response.
    let mut witnesses = VecDeque::from([admin]);
    let (mut heard, mut heard_current) = (begun, begun);
    let (mut replicas_first, mut last_seen) = (None, Status::default());
    let mut obstacle: (Option<String>, Instant) = (None, begun);
    loop {
        match witnesses[0].status().await {
            // A starting node first has an empty topology, and then an old one.
            Ok(status) if !follows(&status, &last_seen) => {
                if heard.elapsed() >= SILENCE_MAX {
                    return Err(Failure::Outdated { addr: witnesses[0].addr().to_owned() });
                }
                witnesses.rotate_left(1);
            }
            Ok(status) => {
                (heard, last_seen) = (Instant::now(), status.clone());
                if is_current(&status) {
                    heard_current = heard;
                }
                // Two outdated nodes that list each other first would hide all other nodes.
                if is_current(&status) || witnesses.len() == 1 {
                    witnesses = listed_witnesses(&witnesses[0], &status, drained);
                }
                let node = status.nodes.iter().find(|node| node.id == drained);
                let waits_for = node.and_then(|node| node.waits_for.clone());
                let state = node.map(|node| node.status.as_str());
                let still_votes = has_left_with_vote(&status, drained);
                let waits_for = waits_for.or_else(|| still_votes.then(|| "it still has a vote".to_owned()));
                if obstacle.0 != waits_for {
                    obstacle = (waits_for.clone(), heard);
                }
                if waits_for.is_some() && obstacle.1.elapsed() >= OBSTACLE_TIMEOUT {
                    // A vote that isn't needed can remain while the learner that takes it over is down.
                    let may_end = still_votes && is_vote_spare(drained, &status, &witnesses).await;
                    return Ok((still_votes, waits_for.filter(|_| !may_end)));
                }
                let was_leaving = replicas_first.is_some();
                if !still_votes && !is_conclusive(&status, node, was_leaving) {
                    if heard_current.elapsed() >= SILENCE_MAX {
                        return Err(Failure::Outdated { addr: witnesses[0].addr().to_owned() });
                    }
                    witnesses.rotate_left(1);
                } else if !still_votes && let Some(has_left) = outcome(state, was_leaving, begun.elapsed()) {
                    return Ok((has_left, waits_for));
                }
                if let Some(node) = node.filter(|node| is_leaving(&node.status)) {
                    let all = (*replicas_first.get_or_insert(node.replicas)).max(node.replicas);
                    if output == Output::Table {
                        let line = line(drained, node.replicas, all, node.leaders);
                        progress.show(&format!("{line}{}", waits(&status, drained)))?;
                    }
                }
            }
            Err(error)
                if (is_unreachable(&error) || is_starting(&error)) && heard.elapsed() < SILENCE_MAX =>
            {
                witnesses.rotate_left(1);
            }
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the node `first`, followed by the other live nodes in its `status`, apart from `drained`.
fn listed_witnesses(first: &Admin, status: &Status, drained: &str) -> VecDeque<Admin> {
    let others = status
        .nodes
        .iter()
        .filter(|other| other.status == "alive" && other.id != drained && other.id != status.node);
    let others = others.map(|other| first.at(&other.public_addr)).take(WITNESSES_MAX);
    once(first.clone()).chain(others).collect()
}

/// Returns true if `status` shows that `drained` has left or was removed, but still has a vote.
fn has_left_with_vote(status: &Status, drained: &str) -> bool {
    match status.nodes.iter().find(|node| node.id == drained) {
        // Without a reason, the node loses its vote in a moment, or the failure of another voter is about to be noticed.
        Some(node) => node.status == "left" && (node.waits_for.is_some() || node.raft == "voter"),
        // An old topology also lacks the voters that have joined since.
        None => status.ready && !lags(status) && is_voter(status, drained),
    }
}

fn is_voter(status: &Status, node: &str) -> bool {
    status.control_plane.voters.iter().any(|voter| voter == node)
}

/// Returns true if `status` is recent enough to tell how the drain has ended. `drained` is the drained node in
/// `status`. `was_leaving` is true if the drain was visible before.
fn is_conclusive(status: &Status, drained: Option<&NodeStatus>, was_leaving: bool) -> bool {
    match drained {
        // An outdated node can still show the result of an earlier drain. A node that has left has no controller.
        Some(node) if node.status == "left" => {
            was_leaving || is_current(status) || (node.id == status.node && !lags(status))
        }
        _ => status.ready && is_current(status),
    }
}

/// Returns true if the cluster doesn't need the vote of `node`. `status` is from the first of `witnesses`. If it is
/// outdated, the others are asked, because the vote may be gone.
async fn is_vote_spare(node: &str, status: &Status, witnesses: &VecDeque<Admin>) -> bool {
    if is_current(status) {
        return has_majority_without(status, node);
    }
    let others = join_all(witnesses.iter().skip(1).map(Admin::status)).await;
    confirm_spare_vote(node, status, others.iter().flatten())
}

/// Returns true if the newest of `others` shows that `node` has left, and that its vote isn't needed.
fn confirm_spare_vote<'a>(node: &str, outdated: &Status, others: impl Iterator<Item = &'a Status>) -> bool {
    let newest = others
        .filter(|other| follows(other, outdated) && is_current(other))
        .max_by_key(|other| other.version);
    newest.is_some_and(|newest| {
        let is_member = newest.nodes.iter().any(|member| member.id == node && member.status != "left");
        !is_member && has_majority_without(newest, node)
    })
}

/// Returns true if `status` is from the same cluster as `earlier`, and isn't older. The address of a node that is down
/// can belong to another cluster by now.
fn follows(status: &Status, earlier: &Status) -> bool {
    let [id, earlier_id] = [status, earlier].map(|status| status.cluster.as_ref().map(|cluster| &cluster.id));
    id.is_some() && (earlier_id.is_none() || id == earlier_id) && status.version >= earlier.version
}

/// Returns true if the live voters other than `node` are a majority of all voters. Returns false for an outdated
/// status, which can show failed voters as alive.
fn has_majority_without(status: &Status, node: &str) -> bool {
    let voters = &status.control_plane.voters;
    let others = status.nodes.iter().filter(|other| other.id != node && voters.contains(&other.id));
    is_current(status) && 2 * others.filter(|other| other.status == "alive").count() > voters.len()
}

/// Returns true for all states of a node that drains. A node that fails during its drain is still draining: other
/// nodes replace its replicas.
fn is_leaving(state: &str) -> bool {
    !matches!(state, "alive" | "suspect" | "left")
}

/// Returns whether the node has left, if the drain has ended. `state` is the state of the node, if it is still a
/// member. `was_leaving` is true if the drain was visible before.
fn outcome(state: Option<&str>, was_leaving: bool, waited: Duration) -> Option<bool> {
    match state {
        None | Some("left") => Some(true),
        Some(state) if is_leaving(state) => None,
        // The drain becomes visible at the asked node shortly after the controller has accepted it.
        Some(_) => (was_leaving || waited >= VISIBLE_TIMEOUT).then_some(false),
    }
}

fn line(node: &str, replicas: u32, all: u32, leads: u32) -> String {
    let moved = all - replicas;
    format!(
        "{node} is leaving: {moved} of {all} replicas handed over, leader of {}",
        counted(leads, "partition")
    )
}

/// Describes the hooks that the moves from `node` wait for, and the first of them that is late.
fn waits(status: &Status, node: &str) -> String {
    let is_leaving = |planned: &&Move| planned.movement.source.as_deref() == Some(node);
    let leaving: Vec<_> = status.movements.iter().filter(is_leaving).collect();
    let mut counts = BTreeMap::<&str, usize>::new();
    for hook in leaving.iter().filter_map(|movement| movement.movement.awaits.as_ref()) {
        *counts.entry(&hook.stage).or_default() += 1;
    }
    if counts.is_empty() {
        return String::new();
    }
    let counts: Vec<_> = counts.iter().map(|(stage, count)| format!("{count} in {stage}")).collect();
    let is_of_move = |partition| leaving.iter().any(|movement| movement.partition == partition);
    let late = status.overruns.iter().find(|overrun| is_of_move(overrun.partition));
    let late = late.map(|late| {
        format!("; {} of partition-{} on {} is late", late.hook.stage, late.partition, late.hook.node)
    });
    format!("; {}{}", counts.join(", "), late.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use clusterkit_api::cluster::{Cluster, Hook, Movement, Overrun, PlannedMove, Reason};

    use super::*;

    /// Returns a status in which the voter `n0` has left, and the other voters have these states.
    fn status_with_voters(others: &[&str]) -> Status {
        let node =
            |id: String, state: &str| NodeStatus { id, status: state.to_owned(), ..NodeStatus::default() };
        let nodes =
            (0..).zip(["left"].iter().chain(others)).map(|(number, state)| node(format!("n{number}"), state));
        let mut status =
            Status { cluster: Some(Cluster::default()), nodes: nodes.collect(), ..Status::default() };
        status.control_plane.voters = status.nodes.iter().map(|node| node.id.clone()).collect();
        status.nodes.push(node("learner".into(), "alive"));
        status
    }

    #[test]
    fn an_outdated_status_does_not_show_that_a_vote_can_be_spared() {
        for code in ["no_controller", "node_lags"] {
            let mut status = status_with_voters(&["alive", "alive"]);
            status.health.reasons.push(Reason { code: code.to_owned(), ..Reason::default() });
            assert!(!has_majority_without(&status, "n0"), "{code}");
        }
    }

    #[test]
    fn a_vote_is_needed_unless_the_other_live_voters_are_a_majority() {
        let check = |others: &[&str], expect: bool| {
            assert_eq!(has_majority_without(&status_with_voters(others), "n0"), expect, "{others:?}");
        };
        check(&["alive"], false);
        check(&["alive", "alive"], true);
        check(&["alive", "suspect"], false);
        check(&["alive", "alive", "alive", "dead"], true);
    }

    #[test]
    fn only_the_newest_status_of_the_same_cluster_confirms_a_spare_vote() {
        let status = |version, others: &[&str]| Status { version, ..status_with_voters(others) };
        let spare = |version| status(version, &["alive", "alive"]);
        let check = |others: &[Status], expect: bool| {
            assert_eq!(confirm_spare_vote("n0", &spare(5), others.iter()), expect, "{others:?}");
        };
        check(&[], false);
        check(&[spare(4)], false);
        check(&[spare(5)], true);
        check(&[spare(5), status(6, &["alive", "dead"])], false);
        let mut cancelled = spare(6);
        cancelled.nodes[0].status = "alive".to_owned();
        check(&[cancelled], false);
        let cluster = Some(Cluster { id: "another".to_owned(), ..Cluster::default() });
        check(&[Status { cluster, ..spare(6) }], false);
    }

    #[test]
    fn progress_counts_replicas_that_are_handed_over() {
        assert_eq!(
            line("a", 64, 64, 20),
            "a is leaving: 0 of 64 replicas handed over, leader of 20 partitions"
        );
        assert_eq!(
            line("a", 4, 64, 0),
            "a is leaving: 60 of 64 replicas handed over, leader of 0 partitions"
        );
    }

    #[test]
    fn progress_names_the_hooks_that_moves_wait_for() {
        let hook = |stage: &str, node: &str| Hook { node: node.to_owned(), stage: stage.to_owned() };
        let moves = |source: &str, partition: u32, stage: &str| Move {
            partition,
            movement: Movement {
                source: Some(source.to_owned()),
                target: "c".to_owned(),
                awaits: Some(hook(stage, "c")),
            },
        };
        let check = |movements: &[Move], overruns: &[(u32, Hook)], expect: &str| {
            let overruns = overruns.iter().cloned();
            let overruns = overruns.map(|(partition, hook)| Overrun { partition, hook }).collect();
            let status = Status { movements: movements.to_vec(), overruns, ..Status::default() };
            assert_eq!(waits(&status, "a"), expect);
        };
        check(&[moves("b", 1, "catch_up")], &[], "");
        let moving = [
            moves("a", 1, "catch_up"),
            moves("a", 2, "catch_up"),
            moves("a", 3, "seal"),
            moves("b", 4, "seal"),
        ];
        check(&moving, &[], "; 2 in catch_up, 1 in seal");
        let late = [(9, hook("release", "d")), (2, hook("catch_up", "c"))];
        check(&moving, &late, "; 2 in catch_up, 1 in seal; catch_up of partition-2 on c is late");
    }

    #[test]
    fn a_drain_counts_as_cancelled_only_after_it_was_visible() {
        let soon = Duration::from_millis(1);
        assert_eq!(outcome(Some("alive"), false, soon), None);
        assert_eq!(outcome(Some("leaving"), true, soon), None);
        assert_eq!(outcome(Some("dead"), true, soon), None);
        assert_eq!(outcome(Some("alive"), true, soon), Some(false));
        assert_eq!(outcome(Some("alive"), false, VISIBLE_TIMEOUT), Some(false));
        assert_eq!((outcome(Some("left"), true, soon), outcome(None, true, soon)), (Some(true), Some(true)));
    }

    #[test]
    fn the_final_message_says_why_a_node_cannot_leave() {
        assert_eq!(result("a", true, None), "a has left the cluster; its process ends by itself");
        let text = result("a", false, Some("no other node can take its copies; add a node"));
        assert!(
            text.starts_with("a cannot leave: no other node can take its copies; add a node. "),
            "{text}"
        );
        assert!(text.contains("`clusterkit node cancel-drain a`"), "{text}");
    }

    #[test]
    fn a_plan_lists_moves_and_missing_replicas() {
        let text = |leaves: bool, drops: &[u32]| {
            let moves = vec![PlannedMove { partition: 3, target: "b".to_owned() }];
            let drops = drops.to_vec();
            plan("a", &DrainPlan { moves, drops, leaves, ..DrainPlan::default() })
        };
        assert_eq!(
            text(true, &[]),
            "a would hand over 1 replica and the leadership of 0 partitions\n\nPARTITION  NEW REPLICA ON\n3          b\n"
        );
        assert!(
            text(true, &[4]).ends_with(
                "1 partition would have one replica less, since there are not enough other nodes\n"
            )
        );
        assert!(text(false, &[]).ends_with(
            "The node could not leave the cluster, since other nodes cannot take its remaining replicas.\n"
        ));
    }
}
