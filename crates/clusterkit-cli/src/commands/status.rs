//! `clusterkit status`, which shows the health of the cluster in one sentence followed by tables, and `clusterkit ready`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use clap::builder::styling::{AnsiColor, Style};
use clusterkit_api::cluster::{Move, NodeStatus, Status};
use clusterkit_api::code;
use clusterkit_client::{Admin, Error};
use tokio::time::sleep;

use super::partition::direction;
use super::table::{self, row};
use super::{admin, get_request, poll_until, render};
use crate::cli::{self, Output, ReadMode, WaitFor};
use crate::failure::{EXIT_FAILED, EXIT_UNREACHABLE, Failure, Result, is_unreachable};
use crate::terminal;

/// Time between two requests of `--watch`.
const WATCH_PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of moves, and of late hooks, in the output, so that it fits into a terminal.
const ROWS_MAX: usize = 10;
/// Escape sequence that clears the terminal.
const CLEAR: &str = "\x1b[2J\x1b[H";

pub(crate) async fn run(options: &cli::Status) -> Result {
    let admin = admin(&options.remote.endpoint)?;
    if options.watch {
        return watch(options, &admin).await;
    }
    let status = match options.wait {
        Some(wanted) => wait(options, &admin, wanted).await?,
        None => admin.status().await?,
    };
    terminal::print(&formatted(options, &status))?;
    let exit_code = exit_code(&status.health.state);
    if exit_code == 0 || options.wait.is_some() { Ok(()) } else { Err(Failure::Negative(exit_code)) }
}

/// Checks `/readyz`, for health checks in containers that have no HTTP client.
pub(crate) async fn ready(endpoint: &cli::Endpoint) -> Result {
    let admin = admin(endpoint)?;
    match admin.request(get_request("/readyz")).await {
        Ok(_) => Ok(terminal::print("ready")?),
        Err(Error::Refused { .. }) => {
            terminal::print(&format!("not ready; {}/readyz lists the failed checks", admin.url()))?;
            Err(Failure::Negative(EXIT_FAILED))
        }
        Err(error) => Err(error.into()),
    }
}

fn formatted(options: &cli::Status, status: &Status) -> String {
    render(options.remote.output(), status, |status| text(status, terminal::has_colours()))
}

fn exit_code(state: &str) -> u8 {
    match state {
        "healthy" => 0,
        "degraded" => 1,
        _ => 2,
    }
}

/// Waits until the cluster reaches the wanted state. Continues if the node cannot be reached, since it may be
/// starting.
async fn wait(options: &cli::Status, admin: &Admin, wanted: WaitFor) -> Result<Status> {
    let (wanted, exit_max) = match wanted {
        WaitFor::Healthy => ("healthy", 0),
        WaitFor::Available => ("available", 1),
    };
    let is_wanted = |status: &Status| exit_code(&status.health.state) <= exit_max;
    let is_final = |response: &Result<Status, Error>| match response {
        Ok(status) => is_wanted(status),
        Err(error) => !is_unreachable(error) && !is_starting(error),
    };
    let deadline = Instant::now() + options.timeout.0;
    let first = admin.status().await;
    let (last, exit) = match poll_until(deadline, first, || admin.status(), is_final).await {
        Ok(status) if is_wanted(&status) => return Ok(status),
        Ok(status) => (status.health.sentence, exit_code(&status.health.state)),
        Err(error) if is_unreachable(&error) => (Failure::from(error).to_string(), EXIT_UNREACHABLE),
        Err(error) if is_starting(&error) => (Failure::from(error).to_string(), exit_code("unavailable")),
        Err(error) => return Err(error.into()),
    };
    Err(Failure::WaitTimedOut { wanted, waited: options.timeout.to_string(), last, exit })
}

/// Returns true if the node can't check the token yet, because it lags or has no contact with a controller.
pub(super) fn is_starting(error: &Error) -> bool {
    error.problem().is_some_and(|problem| problem.code() == code::NO_CONTROLLER.name())
}

/// Shows the status until Ctrl-C. Continues while the node cannot be reached.
async fn watch(options: &cli::Status, admin: &Admin) -> Result {
    loop {
        let status = admin.status().await;
        if terminal::is_terminal() {
            terminal::print(CLEAR)?;
        }
        match status {
            Ok(status) => terminal::print_to_reader(&formatted(options, &status))?,
            Err(error) if is_unreachable(&error) || is_starting(&error) => {
                let outage = Failure::from(error).to_string();
                match options.remote.output() {
                    Output::Json => terminal::note(&outage),
                    Output::Table => terminal::print_to_reader(&outage)?,
                }
            }
            Err(error) => return Err(error.into()),
        }
        sleep(WATCH_PAUSE).await;
    }
}

pub(crate) fn text(status: &Status, colours: bool) -> String {
    let (moves, late, obstacles) = (moves(status), late_hooks(status), obstacles(status));
    let zones = zone_warning(status).unwrap_or_default();
    format!(
        "{}\n\n{}\n{}{zones}{obstacles}{moves}{late}",
        sentence(status, colours),
        summary(status),
        nodes(status)
    )
}

/// Warns if the control plane depends on one zone, although its voters are in three or more zones.
fn zone_warning(status: &Status) -> Option<String> {
    let voters = status.nodes.iter().filter(|node| node.raft == "voter");
    let zones: BTreeSet<_> = voters.clone().filter_map(|node| node.zone.as_deref()).collect();
    let count_in = |zone| voters.clone().filter(|node| node.zone.as_deref() == Some(zone)).count();
    let ((count, zone), total) =
        (zones.iter().map(|zone| (count_in(*zone), zone)).max()?, voters.clone().count());
    (zones.len() >= 3 && 2 * count > total).then(|| {
        format!(
            "\nzone {zone} has {count} of {total} voters, so its failure would stop failovers; add a node in another zone, \
             or restart all but two nodes of zone {zone} with `--role learner`\n"
        )
    })
}

/// Lists the drained nodes that cannot leave the cluster, and the removed nodes that still vote.
fn obstacles(status: &Status) -> String {
    let lines = status.nodes.iter().filter_map(|node| {
        let waits_for = node.waits_for.as_ref()?;
        Some(format!("\n{} was drained and cannot leave: {waits_for}\n", node.id))
    });
    // A starting node knows the voters before it knows any member.
    let is_unlisted =
        |id: &&String| !status.nodes.is_empty() && status.nodes.iter().all(|node| node.id != **id);
    let voters = status.control_plane.voters.iter().filter(is_unlisted).map(|id| {
        format!("\n{id} is not a member but still has a vote; if there is no controller, start {id} with its data directory\n")
    });
    lines.chain(voters).collect()
}

/// Lists the moves in progress.
fn moves(status: &Status) -> String {
    let rows = status.movements.iter().map(|Move { partition, movement }| {
        let awaits = movement.awaits.as_ref().map(|hook| format!("{} on {}", hook.stage, hook.node));
        row([partition, &direction(movement), &awaits.as_deref().unwrap_or("a leader")])
    });
    listed(["PARTITION", "MOVES", "WAITS FOR"], rows, status.moves as usize)
}

/// Lists the hooks that are past their deadline.
fn late_hooks(status: &Status) -> String {
    let rows = status.overruns.iter().map(|late| row([&late.partition, &late.hook.stage, &late.hook.node]));
    listed(["PARTITION", "LATE HOOK", "NODE"], rows, status.overruns.len())
}

/// Formats a table of the first rows, and the number of the remaining rows out of `all`. Returns an empty
/// text if there are no rows.
fn listed(head: [&str; 3], rows: impl Iterator<Item = [String; 3]>, all: usize) -> String {
    let shown: Vec<_> = rows.take(ROWS_MAX).collect();
    if shown.is_empty() {
        return String::new();
    }
    let rest = all.saturating_sub(shown.len());
    let more = if rest > 0 { format!("... and {rest} more\n") } else { String::new() };
    format!("\n{}{more}", table::columns(head, shown))
}

fn sentence(status: &Status, colours: bool) -> String {
    let colour = match status.health.state.as_str() {
        "healthy" => AnsiColor::Green,
        "degraded" => AnsiColor::Yellow,
        _ => AnsiColor::Red,
    };
    let sentence = &status.health.sentence;
    let style = if colours { colour.on_default() } else { Style::new() };
    let (word, rest) = sentence.split_at(sentence.find(':').unwrap_or(sentence.len()));
    format!("{style}{word}{style:#}{rest}")
}

fn summary(status: &Status) -> String {
    let cluster = status.cluster.as_ref();
    table::properties([
        ("cluster", table::or_dash(cluster.map(|cluster| format!("{} ({:?})", cluster.id, cluster.name)))),
        ("controller", table::or_dash(status.control_plane.controller.as_deref())),
        ("partitions", counts(status)),
        ("moves", status.moves.to_string()),
        ("seen by", format!("{} at topology {}", status.node, status.version)),
    ])
}

/// Returns the number of partitions by health.
pub(super) fn counts(status: &Status) -> String {
    let (counts, remark) = (&status.partitions, if is_current(status) { "" } else { " (last known)" });
    let kinds = [
        (counts.ok, "ok"),
        (counts.under_replicated, "under-replicated"),
        (counts.below_min_in_sync, "not writable"),
        (counts.leaderless, "leaderless"),
    ];
    let present = kinds.iter().filter(|(count, _)| *count > 0);
    let listed = present.map(|(count, kind)| format!("{count} {kind}")).collect::<Vec<_>>().join(", ");
    if listed.is_empty() { counts.total.to_string() } else { format!("{}: {listed}{remark}", counts.total) }
}

/// Returns true if the node that reports `status` knows its cluster, and learns of its changes.
pub(crate) fn is_current(status: &Status) -> bool {
    let has_controller = status.health.reasons.iter().all(|reason| reason.code != "no_controller");
    status.cluster.is_some() && has_controller && !lags(status)
}

/// Returns true if the node that reports `status` waits for a newer topology.
pub(super) fn lags(status: &Status) -> bool {
    status.health.reasons.iter().any(|reason| reason.code == "node_lags")
}

/// Warns if the node's topology isn't kept up to date, so that a healthy partition in the output may be unavailable.
pub(super) async fn warn_if_outdated(admin: &Admin) {
    if let Ok(status) = admin.status().await {
        warn_unless_current(&status);
    }
}

/// Like [`warn_if_outdated`], for an export. Linearizable reads are never outdated.
pub(super) async fn warn_of_stale_export(admin: &Admin, read: ReadMode) {
    if read != ReadMode::Linearizable {
        warn_if_outdated(admin).await;
    }
}

/// Like [`warn_if_outdated`], for a command that already has the status.
pub(super) fn warn_unless_current(status: &Status) {
    if !is_current(status) {
        terminal::note(&format!("warning: this may be outdated; {}", status.health.sentence));
    }
}

/// Returns the status of a node, with a mark if the status may be outdated.
pub(super) fn node_status(status: &Status, node: &NodeStatus) -> String {
    let is_known = is_current(status) || node.id == status.node;
    if is_known { node.status.clone() } else { format!("was {}", node.status) }
}

pub(super) fn nodes(status: &Status) -> String {
    let rows = status.nodes.iter().map(|node| {
        let raft = if node.is_controller { "controller" } else { &node.raft };
        let status = node_status(status, node);
        let NodeStatus { id, leaders, replicas, public_addr, node_addr, software, .. } = node;
        let zone = table::or_dash(node.zone.as_deref());
        row([id, &status, &raft, leaders, replicas, public_addr, node_addr, &zone, software])
    });
    table::columns(
        ["NODE", "STATUS", "CONTROL", "LEADS", "HOLDS", "CLIENTS", "NODES", "ZONE", "VERSION"],
        rows,
    )
}

#[cfg(test)]
mod tests {
    use clusterkit_api::cluster::{Cluster, ControlPlane, Health, Hook, Movement, Overrun, PartitionCounts};

    use super::*;

    fn status(state: &str, sentence: &str, counts: [u32; 5]) -> Status {
        let node = |id: &str, status: &str, is_controller: bool| NodeStatus {
            id: id.to_owned(),
            status: status.to_owned(),
            public_addr: "127.0.0.1:8080".to_owned(),
            node_addr: "127.0.0.1:7000".to_owned(),
            is_controller,
            raft: "voter".to_owned(),
            replicas: 64,
            leaders: 22,
            software: "0.1.0".to_owned(),
            ..NodeStatus::default()
        };
        let [total, ok, under_replicated, below_min_in_sync, leaderless] = counts;
        let (state, sentence) = (state.to_owned(), sentence.to_owned());
        Status {
            node: "node-1".to_owned(),
            cluster: Some(Cluster { id: "00ff".to_owned(), name: "dev".to_owned() }),
            version: 7,
            health: Health { state, sentence, reasons: Vec::new() },
            control_plane: ControlPlane { controller: Some("node-1".to_owned()), ..ControlPlane::default() },
            partitions: PartitionCounts { total, ok, under_replicated, below_min_in_sync, leaderless },
            nodes: vec![node("node-1", "alive", true), node("node-2", "dead", false)],
            ..Status::default()
        }
    }

    #[test]
    fn the_first_line_summarizes_the_health() {
        let degraded = status("degraded", "degraded: node-2 is dead", [64, 0, 64, 0, 0]);
        assert_eq!(sentence(&degraded, false), "degraded: node-2 is dead");
        assert_eq!(sentence(&degraded, true), "\x1b[33mdegraded\x1b[0m: node-2 is dead");
    }

    #[test]
    fn the_tables_show_partition_counts_and_nodes() {
        let text = text(&status("degraded", "degraded: node-2 is dead", [64, 21, 43, 0, 0]), false);
        let expect = "\
degraded: node-2 is dead

cluster     00ff (\"dev\")
controller  node-1
partitions  64: 21 ok, 43 under-replicated
moves       0
seen by     node-1 at topology 7

NODE    STATUS  CONTROL     LEADS  HOLDS  CLIENTS         NODES           ZONE  VERSION
node-1  alive   controller  22     64     127.0.0.1:8080  127.0.0.1:7000  -     0.1.0
node-2  dead    voter       22     64     127.0.0.1:8080  127.0.0.1:7000  -     0.1.0
";
        assert_eq!(text, expect);
    }

    #[test]
    fn a_lagging_node_marks_its_view_as_outdated() {
        let mut lagging = status("degraded", "degraded", [64, 64, 0, 0, 0]);
        let reason = r#"{"code": "node_lags", "severity": "degraded", "message": ""}"#;
        lagging.health.reasons.push(serde_json::from_str(reason).expect("a reason"));
        assert_eq!(counts(&lagging), "64: 64 ok (last known)");
        assert_eq!([0, 1].map(|node| node_status(&lagging, &lagging.nodes[node])), ["alive", "was dead"]);
    }

    #[test]
    fn a_zone_with_most_voters_is_reported_if_there_are_enough_zones() {
        let warns = |zones: &str| {
            let voter = |zone: char| NodeStatus {
                zone: Some(zone.into()),
                raft: "voter".into(),
                ..NodeStatus::default()
            };
            let status = Status { nodes: zones.chars().map(voter).collect(), ..Status::default() };
            text(&status, false).contains("zone a has")
        };
        assert_eq!(["aaabc", "aabbc", "aab", "abc"].map(warns), [true, false, false, false]);
    }

    #[test]
    fn a_voter_that_is_no_member_is_reported() {
        let nodes = vec![NodeStatus { id: "a".into(), ..NodeStatus::default() }];
        let mut status = Status { nodes, ..Status::default() };
        status.control_plane.voters = vec!["a".into(), "b".into()];
        let text = text(&status, false);
        assert!(text.contains("b is not a member") && !text.contains("a is not a member"), "{text}");
    }

    #[test]
    fn moves_and_late_hooks_are_listed() {
        let hook = Hook { stage: "catch_up".to_owned(), node: "node-3".to_owned() };
        let movement = |partition, source: Option<&str>, awaits| Move {
            partition,
            movement: Movement { source: source.map(str::to_owned), target: "node-3".to_owned(), awaits },
        };
        let mut moving = status("degraded", "degraded", [64, 64, 0, 0, 0]);
        moving.movements = vec![movement(5, Some("node-2"), Some(hook.clone())), movement(7, None, None)];
        moving.moves = 14;
        moving.overruns = vec![Overrun { partition: 5, hook }];
        let expect = "
PARTITION  MOVES             WAITS FOR
5          node-2 to node-3  catch_up on node-3
7          to node-3         a leader
... and 12 more

PARTITION  LATE HOOK  NODE
5          catch_up   node-3
";
        let text = text(&moving, false);
        assert!(text.ends_with(expect), "{text}");
    }

    #[test]
    fn the_exit_code_depends_on_the_health() {
        assert_eq!(["healthy", "degraded", "unavailable"].map(exit_code), [0, 1, 2]);
    }
}
