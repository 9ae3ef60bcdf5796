//! The message of a test cluster after its start: addresses, and commands to try.

use std::time::Duration;

use clusterkit_api::cluster::Topology;
use clusterkit_api::text::counted;

use super::layout::{ClusterDir, NodePlan};
use crate::local_cluster::count_led;

/// The topology after the cluster has formed, and the times until then.
pub(super) struct FormedCluster {
    pub(super) topology: Topology,
    pub(super) joined: Duration,
    pub(super) led: Duration,
}

/// A node with its process id, if it is running.
type NodeWithPid<'a> = (&'a NodePlan, Option<u32>);

/// Returns the message about a cluster that has formed. `nodes` must not be empty.
pub(super) fn addresses(home: &ClusterDir, nodes: &[NodeWithPid<'_>], formed: &FormedCluster) -> String {
    let (first, _) = nodes[0];
    let (url, authority, data) = (first.url(), &first.public_addr, home.path.display());
    let fate =
        if home.temporary.is_some() { "removed at exit; keep it with `dev --data DIR`" } else { "kept" };
    let joined = format!("{} joined", counted(nodes.len(), "node"));
    let led = format!("{} led", counted(formed.topology.partitions.len(), "partition"));
    let mut text = format!(" ✓ {joined:<22}{}\n", seconds(formed.joined));
    text += &format!(" ✓ {led:<22}{}   ({})\n\n", seconds(formed.led), shares(nodes, &formed.topology));
    text += &format!("   Admin     {url}/ui\n");
    text += &format!("   HTTP      {url}    curl '{url}/v1/route?key=hello'\n");
    text += &format!("   gRPC      {authority}           (same port)\n");
    text += &format!("   SQS       {url}/sqs\n");
    text += &format!("   Metrics   {url}/metrics\n");
    text += &format!("   Data      {data}  ({fate})\n\n");
    for (node, pid) in nodes {
        let pid = pid.map_or_default(|pid| pid.to_string());
        let (id, url, node_addr) = (&node.id, node.url(), &node.node_addr);
        text += &format!("   {id:<9} {url:<24}  nodes at {node_addr:<16}  pid {pid}\n");
    }
    for node in formed.topology.nodes.iter().filter(|node| node.status == "left") {
        text += &format!("   {0:<9} was drained; to add it again: clusterkit node rejoin {0}\n", node.id);
    }
    text
}

/// Returns commands to try with the nodes. `nodes` must not be empty.
pub(super) fn next_steps(nodes: &[NodeWithPid<'_>]) -> String {
    let (url, last_url) = (nodes[0].0.url(), nodes[nodes.len() - 1].0.url());
    let mut text = "\n Next, in another terminal:\n".to_owned();
    // Also for the default URL, because the current context may name a production cluster.
    text += &format!("   export CK_URL={url} CK_CONTEXT=\n");
    // The key is read through another node, to show that every node serves all keys.
    text += &format!("   curl -X PUT -d hello {url}/v1/kv/greeting\n");
    text += &format!("   curl {last_url}/v1/kv/greeting\n");
    text += "   clusterkit status\n";
    text += "   clusterkit top\n";
    text += "   clusterkit events --follow\n";
    text += &format!("   curl '{url}/v1/route?key=hello'\n");
    if let [_, .., (NodePlan { id, .. }, Some(pid))] = nodes {
        text += &format!("   kill -9 {pid}    ({id}: simulates a crash; then run clusterkit status)\n");
    }
    text + &format!("\n Ctrl-C stops {}.\n", if nodes.len() == 1 { "the node" } else { "all nodes" })
}

/// Describes how many partitions each node leads, and how many replicas a partition has.
fn shares(nodes: &[NodeWithPid<'_>], topology: &Topology) -> String {
    let copies = counted(topology.replication_factor.unwrap_or_default(), "replica");
    let mut led: Vec<_> = nodes.iter().map(|(node, _)| count_led(topology, &node.id)).collect();
    led.sort_unstable();
    match led.as_slice() {
        [fewest, .., most] if fewest == most => format!("{fewest} each, {copies}"),
        [fewest, .., most] => format!("{fewest}-{most} each, {copies}"),
        _ => copies,
    }
}

fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use clusterkit_api::cluster::Partition;

    use super::*;

    fn node(number: u32, port: u16) -> NodePlan {
        NodePlan {
            id: format!("node-{number}"),
            public_addr: format!("127.0.0.1:{port}"),
            node_addr: format!("127.0.0.1:{}", port + 1),
            data_dir: PathBuf::new(),
            log: PathBuf::new(),
        }
    }

    fn banner(nodes: &[NodePlan]) -> String {
        let home = ClusterDir { path: PathBuf::from("data"), temporary: None };
        let leader = |index: usize| Some(nodes[index % nodes.len()].id.clone());
        let partition = |index| Partition { leader: leader(index), ..Partition::default() };
        let partitions = (0..64).map(partition).collect();
        let topology = Topology { partitions, replication_factor: Some(3), ..Topology::default() };
        let (joined, led) = (Duration::from_millis(640), Duration::from_millis(90));
        let nodes: Vec<_> = nodes.iter().map(|node| (node, Some(42))).collect();
        addresses(&home, &nodes, &FormedCluster { topology, joined, led }) + &next_steps(&nodes)
    }

    #[test]
    fn the_banner_names_the_next_steps() {
        let text = banner(&[node(1, 8080), node(2, 9000), node(3, 9002)]);
        for part in [
            " ✓ 3 nodes joined        0.6 s\n",
            " ✓ 64 partitions led     0.1 s   (21-22 each, 3 replicas)\n",
            "   HTTP      http://127.0.0.1:8080 ",
            "   curl -X PUT -d hello http://127.0.0.1:8080/v1/kv/greeting\n",
            "   curl http://127.0.0.1:9002/v1/kv/greeting\n",
            "   export CK_URL=http://127.0.0.1:8080 CK_CONTEXT=\n",
            "   kill -9 42    (node-3: ",
        ] {
            assert!(text.contains(part), "{part:?} in\n{text}");
        }
    }

    #[test]
    fn a_single_node_is_not_offered_for_a_crash() {
        assert!(!banner(&[node(1, 8080)]).contains("kill"));
    }
}
