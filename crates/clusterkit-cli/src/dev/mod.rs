//! `clusterkit dev`: runs a test cluster of child processes on this machine, with real sockets and disks.

mod banner;
pub(crate) mod child;
pub(crate) mod layout;

use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use clusterkit_api::cluster::Topology;
use clusterkit_api::text::counted;
use clusterkit_client::{Admin, Error};
use futures_util::future::{join, join_all};
use tokio::time::timeout;

use self::banner::FormedCluster;
use self::child::ClusterOptions;
use self::layout::{ANY_PORT, ClusterDir, FIRST_PUBLIC, NodePlan};
use crate::cli::Dev;
use crate::commands::get_request;
use crate::failure::{Failure, Result};
use crate::local_cluster::{LocalCluster, STARTS_MAX, count_alive, is_whole};
use crate::terminal::{Signals, print_async};

/// Maximum number of nodes of a test cluster.
pub(crate) const NODES_MAX: u32 = 9;
/// Default number of nodes.
pub(crate) const NODES_DEFAULT: u32 = 3;
/// Maximum time to form the cluster.
const FORM_TIMEOUT: Duration = Duration::from_secs(60);
/// Time between two requests for the topology while the cluster forms.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum duration of an orderly stop. After that, the processes are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time that a stop waits to print its notice.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the cluster until Ctrl-C.
pub(crate) async fn run(options: &Dev) -> Result {
    let (mut signals, data) =
        (Signals::listen_for_stop().map_err(Failure::Runtime)?, options.data.as_deref());
    // The nodes are counted before the first attempt, since a failed attempt may leave directories behind.
    let count = ClusterDir::open(data)?.prepare(options.nodes)?;
    let options = ClusterOptions { count, partitions: options.partitions, ..ClusterOptions::default() };
    let Some(cluster) = start(data, FIRST_PUBLIC, &options, &mut signals).await? else { return Ok(()) };
    supervise(cluster, &mut signals).await
}

/// Starts the nodes, waits until they have formed the cluster, and prints their addresses. Returns `None` if a signal has
/// interrupted the start. The first node gets the public address `first` if it is free.
pub(crate) async fn start(
    data: Option<&Path>,
    mut first: &str,
    options: &ClusterOptions,
    signals: &mut Signals,
) -> Result<Option<LocalCluster>> {
    let announcement = print_async(format!("   starting {} on this machine", counted(options.count, "node")));
    let Some(announced) = signals.unless_received(announcement).await else { return Ok(None) };
    announced?;
    let mut starts = 1;
    loop {
        let begun = Instant::now();
        let mut cluster = LocalCluster::spawn(ClusterDir::open(data)?, first, options.clone())?;
        let plans = cluster.plans.clone();
        let formed = tokio::select! {
            formed = wait_until_formed(&plans, begun) => formed.map(Some),
            (node, status) = cluster.next_end() => Err(Failure::NodeEnded { exit_report: node.exit_report(&status) }),
            _ = signals.next() => Ok(None),
        };
        if let Ok(Some(formed)) = &formed {
            cluster.drained = plans
                .iter()
                .filter(|plan| has_left(&formed.topology, plan))
                .map(|plan| plan.id.clone())
                .collect();
            let addresses = print_async(banner::addresses(&cluster.home, &cluster.pids(), formed));
            if signals.unless_received(addresses).await.transpose()?.is_some() {
                return Ok(Some(cluster));
            }
        }
        // After this, no process writes to the directories.
        cluster.kill_all().await?;
        match formed {
            Err(failure) if failure.is_port_conflict() && starts < STARTS_MAX => {
                // Another process tries to use the default port.
                (starts, first) = (starts + 1, ANY_PORT);
            }
            formed => return formed.map(|_| None),
        }
    }
}

/// Runs the cluster until a signal arrives, even without nodes, because the user may have started ended nodes again.
async fn supervise(mut cluster: LocalCluster, signals: &mut Signals) -> Result {
    signals.unless_received(report_ended_nodes(&mut cluster)).await.transpose()?;
    // The terminal may be closed or blocked.
    let notice = print_async(format!("\n   stopping {}", counted(cluster.running().len(), "node")));
    signals.clean_up(join(timeout(NOTICE_TIMEOUT, notice), timeout(STOP_TIMEOUT, cluster.stop_all()))).await;
    cluster.kill_all().await
}

/// Prints the next steps, and then reports each node that ends. Returns only if the output fails.
async fn report_ended_nodes(cluster: &mut LocalCluster) -> io::Result<Infallible> {
    print_async(banner::next_steps(&cluster.pids())).await?;
    loop {
        let (node, status) = cluster.next_end().await;
        let (report, again) = (node.exit_report(&status), &node.again);
        print_async(format!("   {report}\n   to start it again, in another terminal:\n   {again}")).await?;
    }
}

async fn wait_until_formed(plans: &[NodePlan], begun: Instant) -> Result<FormedCluster> {
    let admins: Vec<_> = plans.iter().map(|plan| Admin::new(&plan.public_addr)).collect::<Result<_, _>>()?;
    let mut joined = None;
    loop {
        // A node that was drained in an earlier run has no current topology.
        let responses = join_all(admins.iter().map(Admin::topology)).await;
        let version =
            |response: &Result<Topology, _>| response.as_ref().ok().map(|topology| topology.version);
        let response = responses.into_iter().max_by_key(version).expect("a cluster has a node");
        if let (Ok(topology), None) = (&response, joined)
            && have_joined(topology, plans, &admins).await
        {
            joined = Some(begun.elapsed());
        }
        match (response, joined) {
            (Ok(topology), Some(joined)) if is_whole(&topology) => {
                return Ok(FormedCluster { topology, joined, led: begun.elapsed().saturating_sub(joined) });
            }
            (response, _) if begun.elapsed() > FORM_TIMEOUT => return Err(not_formed(response)),
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Returns whether a node is alive at its planned address. Another cluster that has taken the port has the same node ids.
fn is_alive(topology: &Topology, plan: &NodePlan) -> bool {
    topology.nodes.iter().any(|node| node.node_addr == plan.node_addr && node.status == "alive")
}

fn has_left(topology: &Topology, plan: &NodePlan) -> bool {
    topology.nodes.iter().any(|node| node.id == plan.id && node.status == "left")
}

/// Returns whether all nodes that weren't drained are alive. The topology may be from an earlier run, so they must also be ready.
async fn have_joined(topology: &Topology, plans: &[NodePlan], admins: &[Admin]) -> bool {
    for (plan, admin) in plans.iter().zip(admins).filter(|(plan, _)| !has_left(topology, plan)) {
        if !is_alive(topology, plan) || admin.request(get_request("/readyz")).await.is_err() {
            return false;
        }
    }
    true
}

fn not_formed(response: Result<Topology, Error>) -> Failure {
    let last = match response {
        Ok(topology) => format!("{} alive", counted(count_alive(&topology), "node")),
        Err(Error::Unavailable { reasons }) => reasons.to_string(),
        Err(error) => error.to_string(),
    };
    Failure::NotFormed { seconds: FORM_TIMEOUT.as_secs(), last }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use clusterkit_api::cluster::{Node, Partition};

    use super::*;

    /// Another `dev` can take the port of the first node before that node has started.
    #[tokio::test]
    async fn another_cluster_at_the_planned_address_does_not_count_as_formed() {
        let listener = tokio::net::TcpListener::bind(ANY_PORT).await.expect("a port");
        let mut plans = layout::plan(Path::new("unused"), 1, ANY_PORT).expect("ports");
        plans[0].public_addr = listener.local_addr().expect("an address").to_string();
        let topology = Topology {
            nodes: vec![Node { status: "alive".into(), node_addr: "127.0.0.1:1".into(), ..Node::default() }],
            partitions: vec![Partition { health: "ok".into(), ..Partition::default() }],
            ..Topology::default()
        };
        let response = ([("ck-topology", "1")], serde_json::to_string(&topology).expect("JSON"));
        tokio::spawn(
            axum::serve(listener, axum::Router::new().fallback(async move || response)).into_future(),
        );

        // With the timeout over, there is a single attempt.
        let begun = Instant::now().checked_sub(FORM_TIMEOUT).expect("an earlier instant");
        assert_matches!(wait_until_formed(&plans, begun).await.err(), Some(Failure::NotFormed { .. }));
        plans[0].node_addr = "127.0.0.1:1".into();
        assert_matches!(wait_until_formed(&plans, begun).await.err(), None);
    }
}
