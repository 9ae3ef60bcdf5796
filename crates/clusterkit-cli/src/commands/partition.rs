//! `clusterkit partition ...`

use clusterkit_api::cluster::{
    Attempt, Changed, Epoch, Movement, Partition, PartitionDetail, PartitionMove, Route, RouteNode, Stage,
};
use clusterkit_api::text::counted;
use clusterkit_client::Admin;

use super::table::{self, or_dash, row};
use super::{admin, print, status};
use crate::cli::{self, KeyText, Remote, RemoteCommand};
use crate::failure::Result;
use crate::terminal::typed;

pub(crate) async fn run(RemoteCommand { command, to }: &RemoteCommand<cli::Partition, Remote>) -> Result {
    let (admin, output) = (admin(&to.endpoint)?, to.output());
    match command {
        cli::Partition::List => print(output, &admin.topology().await?.partitions, |found| rows(found)),
        cli::Partition::Explain { partition } => {
            // `--url` turns the current context off, so the displayed command names it.
            let context = to.endpoint.context_in_use()?;
            let credentials: Vec<_> = to.endpoint.credential_options(context.as_deref()).collect();
            print(output, &admin.partition(partition).await?, |detail| {
                explanation(detail, &admin, &credentials)
            })
        }
        cli::Partition::Move { partition, to, keep } => {
            let target = PartitionMove { to: to.clone(), keep: keep.clone() };
            let changed = admin.move_partition(partition, &target).await?;
            print(output, &changed, |changed| move_text(changed, partition, to))
        }
        cli::Partition::Who { key } => {
            print(output, &admin.route(key.as_bytes()).await?, |route| route_text(key, route))
        }
    }?;
    status::warn_if_outdated(&admin).await;
    Ok(())
}

fn rows(partitions: &[Partition]) -> String {
    let rows = partitions.iter().map(|partition| {
        let Partition { id, leader, epoch, in_sync, health, .. } = partition;
        let (leader, health) = (or_dash(leader.as_deref()), health.replace('_', "-"));
        row([id, &leader, epoch, &holders(partition), &in_sync.len(), &health])
    });
    table::columns(["PARTITION", "LEADER", "EPOCH", "REPLICAS", "IN SYNC", "HEALTH"], rows)
}

/// Lists the nodes with a replica, the leader first.
fn holders(partition: &Partition) -> String {
    let mut nodes: Vec<&str> = partition.replicas.iter().map(|replica| replica.node.as_str()).collect();
    // The sort keeps the order of the followers.
    nodes.sort_by_key(|node| partition.leader.as_deref() != Some(*node));
    or_dash(Some(nodes.join(" ")))
}

/// Describes a partition. Commands for other nodes have the scheme of `admin`, and the options `credentials`.
fn explanation(detail: &PartitionDetail, admin: &Admin, credentials: &[&str]) -> String {
    let PartitionDetail { record: partition, history, stages, reasons, blocked_by, .. } = detail;
    let mut rows = vec![
        ("partition", partition.name.clone()),
        ("health", partition.health.replace('_', "-")),
        ("leader", or_dash(partition.leader.as_deref())),
        ("epoch", format!("{} ({})", partition.epoch, partition.origin)),
        ("replicas", holders(partition)),
        ("in sync", format!("{} (writes need {})", partition.in_sync.join(" "), partition.min_in_sync)),
    ];
    rows.extend(partition.movement.as_ref().map(|movement| ("move", direction(movement))));
    rows.extend(blocked_by.as_ref().map(|what| ("waits for", what.clone())));
    let reasons = if reasons.is_empty() { "The partition is healthy." } else { &reasons.join("\n") };
    let mut text = format!("{}\n{reasons}\n", table::properties(rows));
    if !stages.is_empty() {
        text += &format!("\n{}", hooks(stages));
        text.extend(stages.iter().filter_map(|stage| details_hint(partition, stage, admin, credentials)));
    }
    if !history.is_empty() {
        text += &format!("\n{}", epochs(history));
    }
    text
}

/// Describes where a replica moves.
pub(super) fn direction(Movement { source, target, .. }: &Movement) -> String {
    match source {
        Some(source) => format!("{source} to {target}"),
        None => format!("to {target}"),
    }
}

fn hooks(stages: &[Stage]) -> String {
    let rows = stages.iter().map(|Stage { stage, node, late, attempt, .. }| {
        let deadline = if *late { "late" } else { "in time" };
        let Some(attempt) = attempt else {
            return row([stage, node, &deadline, &"-", &"-", &"-", &"-", &"-"]);
        };
        let (copied, reason) = (or_dash(copied(attempt)), or_dash(attempt.reason.as_ref()));
        row([stage, node, &deadline, &state_of(attempt), &attempt.since, &attempt.calls, &copied, &reason])
    });
    table::columns(["HOOK", "NODE", "DEADLINE", "STATE", "SINCE", "CALLS", "COPIED", "LAST REASON"], rows)
}

fn state_of(attempt: &Attempt) -> String {
    match (attempt.running, attempt.permits) {
        (true, _) => "running".to_owned(),
        (false, 0) => "waiting".to_owned(),
        (false, writes) => format!("waiting for {}", counted(writes, "write")),
    }
}

/// Formats the progress of a copy, if it is known.
fn copied(attempt: &Attempt) -> Option<String> {
    let bytes = attempt.bytes?;
    Some(match attempt.bytes_total {
        Some(total) => format!("{bytes} of {total} bytes"),
        None => format!("{bytes} bytes"),
    })
}

/// Returns the command that shows details of a hook, if another node than the one that responded runs it.
fn details_hint(partition: &Partition, stage: &Stage, admin: &Admin, credentials: &[&str]) -> Option<String> {
    let addr = stage.public_addr.as_ref().filter(|_| stage.attempt.is_none())?;
    let (Stage { node, stage, .. }, id) = (stage, partition.id);
    let url = admin.at(addr).url();
    let options = typed(["--url", &url].into_iter().chain(credentials.iter().copied()));
    Some(format!("details of {stage} on {node}: clusterkit partition explain {id} {options}\n"))
}

fn epochs(history: &[Epoch]) -> String {
    let rows = history
        .iter()
        .rev()
        .map(|Epoch { epoch, leader, origin, at }| row([epoch, leader, origin, &or_dash(at.as_deref())]));
    table::columns(["EPOCH", "LEADER", "ORIGIN", "LEARNED"], rows)
}

pub(super) fn move_text(Changed { changed }: &Changed, partition: &str, to: &str) -> String {
    if *changed {
        format!(
            "partition {partition} is moving to {to}; show the progress with: clusterkit partition explain {partition}"
        )
    } else {
        format!("{to} already leads partition {partition}")
    }
}

fn route_text(key: &KeyText, route: &Route) -> String {
    let Route { name, epoch, leader, replicas, .. } = route;
    let slot = route.slot.map_or_default(|slot| format!(", slot {slot}"));
    let sentence = match leader {
        Some(RouteNode { id, public_addr, .. }) => {
            format!("{key} is in {name}{slot}, led by {id} at {public_addr} under epoch {epoch}")
        }
        None => format!("{key} is in {name}{slot}, which has no leader at the moment"),
    };
    let rows = replicas.iter().map(|node| row([&node.id, &node.status, &node.public_addr]));
    format!("{sentence}\n\n{}", table::columns(["REPLICA", "STATUS", "CLIENTS"], rows))
}

#[cfg(test)]
mod tests {
    use clusterkit_api::cluster::Replica;

    use super::*;

    fn explained(detail: &PartitionDetail) -> String {
        explanation(detail, &Admin::new("https://127.0.0.1:1").expect("a URL"), &["--context", "prod"])
    }

    fn partition(leader: Option<&str>, health: &str) -> Partition {
        let names = || ["node-1", "node-2"].map(str::to_owned);
        Partition {
            id: 5,
            name: "partition-5".to_owned(),
            epoch: 3,
            origin: "handover".to_owned(),
            leader: leader.map(str::to_owned),
            replicas: names().map(|node| Replica { node, ..Replica::default() }).into(),
            in_sync: names().into(),
            min_in_sync: 2,
            health: health.to_owned(),
            ..Partition::default()
        }
    }

    #[test]
    fn the_leader_is_listed_first() {
        let text = rows(&[partition(Some("node-2"), "ok"), partition(None, "leaderless")]);
        let expect = "\
PARTITION  LEADER  EPOCH  REPLICAS       IN SYNC  HEALTH
5          node-2  3      node-2 node-1  2        ok
5          -       3      node-1 node-2  2        leaderless
";
        assert_eq!(text, expect);
    }

    #[test]
    fn an_explanation_shows_the_health_reasons() {
        let text = |health: &str, reasons: &[&str]| {
            let reasons = reasons.iter().copied().map(str::to_owned).collect();
            let record = partition(Some("node-1"), health);
            explained(&PartitionDetail { record, reasons, ..PartitionDetail::default() })
        };
        let degraded = text("under_replicated", &["2 of 3 replicas are in sync and alive"]);
        assert!(degraded.starts_with("partition  partition-5\nhealth     under-replicated\n"), "{degraded}");
        let end = "in sync    node-1 node-2 (writes need 2)\n\n2 of 3 replicas are in sync and alive\n";
        assert!(degraded.ends_with(end), "{degraded}");
        assert!(text("ok", &[]).ends_with("\nThe partition is healthy.\n"));
    }

    #[test]
    fn an_explanation_shows_the_hooks_and_the_epochs() {
        let text = str::to_owned;
        let at = "2025-01-02T03:04:05.678Z";
        let attempt = Attempt {
            since: text(at),
            running: true,
            calls: 2,
            reason: Some(text("disk full")),
            bytes: Some(10),
            bytes_total: Some(40),
            ..Attempt::default()
        };
        let stage = |node: &str, late, attempt| Stage {
            node: text(node),
            public_addr: Some(text("127.0.0.1:2")),
            stage: text("catch_up"),
            late,
            attempt,
        };
        let epoch = |epoch, at: Option<&str>| Epoch {
            epoch,
            leader: text("node-1"),
            origin: text("handover"),
            at: at.map(text),
        };
        let movement = Movement { source: Some(text("node-1")), target: text("node-3"), awaits: None };
        let detail = PartitionDetail {
            record: Partition { movement: Some(movement), ..partition(Some("node-1"), "ok") },
            blocked_by: Some(text("the move waits")),
            reasons: vec![text("it moves")],
            stages: vec![stage("node-2", true, Some(attempt)), stage("node-3", false, None)],
            history: vec![epoch(2, None), epoch(3, Some(at))],
            ..PartitionDetail::default()
        };
        let expect = "\
partition  partition-5
health     ok
leader     node-1
epoch      3 (handover)
replicas   node-1 node-2
in sync    node-1 node-2 (writes need 2)
move       node-1 to node-3
waits for  the move waits

it moves

HOOK      NODE    DEADLINE  STATE    SINCE                     CALLS  COPIED          LAST REASON
catch_up  node-2  late      running  2025-01-02T03:04:05.678Z  2      10 of 40 bytes  disk full
catch_up  node-3  in time   -        -                         -      -               -
details of catch_up on node-3: clusterkit partition explain 5 --url https://127.0.0.1:2 --context prod

EPOCH  LEADER  ORIGIN    LEARNED
3      node-1  handover  2025-01-02T03:04:05.678Z
2      node-1  handover  -
";
        assert_eq!(explained(&detail), expect);
    }

    #[test]
    fn a_seal_shows_the_number_of_writes_it_waits_for() {
        let state = |running, permits| state_of(&Attempt { running, permits, ..Attempt::default() });
        assert_eq!(state(true, 0), "running");
        assert_eq!(state(false, 0), "waiting");
        assert_eq!(state(false, 1), "waiting for 1 write");
        assert_eq!(state(false, 3), "waiting for 3 writes");
    }

    #[test]
    fn a_key_is_shown_with_its_partition_and_leader() {
        let node = RouteNode {
            id: "node-1".to_owned(),
            public_addr: "127.0.0.1:1".to_owned(),
            status: "alive".to_owned(),
        };
        let route = |leader| Route {
            slot: Some(77),
            name: "partition-5".to_owned(),
            epoch: 3,
            leader,
            replicas: vec![node.clone()],
            ..Route::default()
        };
        let expect = "\
user:1 is in partition-5, slot 77, led by node-1 at 127.0.0.1:1 under epoch 3

REPLICA  STATUS  CLIENTS
node-1   alive   127.0.0.1:1
";
        assert_eq!(route_text(&KeyText::new("user:1"), &route(Some(node.clone()))), expect);
        assert!(
            route_text(&KeyText::new("k"), &route(None))
                .starts_with("k is in partition-5, slot 77, which has no leader at the moment\n")
        );
    }
}
