//! The message of a test cluster after its start: addresses, and commands to try.

use std::fmt;
use std::time::Duration;

use clusterkit_api::cluster::Topology;

use super::layout::{Home, NodePlan};
use crate::cli::URL_DEFAULT;
use crate::local_cluster::count_led;
use crate::terminal::counted;

/// The topology after the cluster has formed, and the times until then.
pub(super) struct Formed {
    pub(super) topology: Topology,
    pub(super) joined: Duration,
    pub(super) led: Duration,
}

/// The message about a cluster that has formed.
pub(super) struct Banner<'a> {
    pub(super) home: &'a Home,
    /// The nodes with their process ids.
    pub(super) nodes: Vec<(&'a NodePlan, Option<u32>)>,
    pub(super) formed: &'a Formed,
}

impl fmt::Display for Banner<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((first, _)) = self.nodes.first() else { return Ok(()) };
        let (url, authority) = (first.url(), &first.public_addr);
        let fate =
            if self.home.temporary.is_some() { "removed at exit; keep it with --data DIR" } else { "kept" };
        let nodes = counted(self.nodes.len(), "node");
        let Formed { topology, joined, led: led_after } = self.formed;
        let led = counted(topology.partitions.len(), "partition");
        writeln!(out, " ✓ {:<22}{}", format!("{nodes} joined"), seconds(*joined))?;
        writeln!(out, " ✓ {:<22}{}   ({})", format!("{led} led"), seconds(*led_after), self.shares())?;
        writeln!(out)?;
        writeln!(out, "   Admin     {url}/ui")?;
        writeln!(out, "   HTTP      {url}    curl '{url}/v1/route?key=hello'")?;
        writeln!(out, "   gRPC      {authority}           (same port)")?;
        writeln!(out, "   SQS       {url}/sqs")?;
        writeln!(out, "   Metrics   {url}/metrics")?;
        writeln!(out, "   Data      {}  ({fate})", self.home.path.display())?;
        writeln!(out)?;
        for (node, pid) in &self.nodes {
            let pid = pid.map(|pid| pid.to_string()).unwrap_or_default();
            let (id, url, node_addr) = (&node.id, node.url(), &node.node_addr);
            writeln!(out, "   {id:<9} {url:<24}  nodes at {node_addr:<16}  pid {pid}")?;
        }
        Ok(())
    }
}

/// Commands to try with these nodes and their process ids.
pub(super) struct NextSteps<'a>(pub(super) Vec<(&'a NodePlan, Option<u32>)>);

impl fmt::Display for NextSteps<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(url) = self.0.first().map(|(first, _)| first.url()) else { return Ok(()) };
        writeln!(out, "\n Next, in another terminal:")?;
        if url != URL_DEFAULT {
            writeln!(out, "   export CK_URL={url}")?;
        }
        if let Some((last, _)) = self.0.last() {
            // The key is read through another node, to show that every node serves all keys.
            writeln!(out, "   curl -X PUT -d hello {url}/v1/kv/greeting")?;
            writeln!(out, "   curl {}/v1/kv/greeting", last.url())?;
        }
        writeln!(out, "   clusterkit status")?;
        writeln!(out, "   clusterkit top")?;
        writeln!(out, "   clusterkit events --follow")?;
        writeln!(out, "   curl '{url}/v1/route?key=hello'")?;
        if let [_, .., (last, Some(pid))] = self.0.as_slice() {
            let id = &last.id;
            writeln!(out, "   kill -9 {pid}    ({id}: simulates a crash; then run clusterkit status)")?;
        }
        writeln!(out, "\n Ctrl-C stops {}.", if self.0.len() == 1 { "the node" } else { "all nodes" })
    }
}

impl Banner<'_> {
    /// Describes how many partitions each node leads, and how many replicas a partition has.
    fn shares(&self) -> String {
        let topology = &self.formed.topology;
        let copies = counted(topology.replication_factor.unwrap_or_default() as usize, "replica");
        let mut led: Vec<_> = self.nodes.iter().map(|(node, _)| count_led(topology, &node.id)).collect();
        led.sort_unstable();
        match led.as_slice() {
            [fewest, .., most] if fewest == most => format!("{fewest} each, {copies}"),
            [fewest, .., most] => format!("{fewest}-{most} each, {copies}"),
            _ => copies,
        }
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
        let home = Home { path: PathBuf::from("data"), temporary: None };
        let leader = |index: usize| Some(nodes[index % nodes.len()].id.clone());
        let partition = |index| Partition { leader: leader(index), ..Partition::default() };
        let partitions = (0..64).map(partition).collect();
        let topology = Topology { partitions, replication_factor: Some(3), ..Topology::default() };
        let (joined, led) = (Duration::from_millis(640), Duration::from_millis(90));
        let nodes: Vec<_> = nodes.iter().map(|node| (node, Some(42))).collect();
        let next_steps = NextSteps(nodes.clone());
        format!("{}{next_steps}", Banner { home: &home, nodes, formed: &Formed { topology, joined, led } })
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
            "   kill -9 42    (node-3: ",
        ] {
            assert!(text.contains(part), "{part:?} in\n{text}");
        }
        assert!(!text.contains("CK_URL"), "the default needs no export");
    }

    #[test]
    fn a_port_other_than_the_default_needs_an_export() {
        assert!(banner(&[node(1, 9000)]).contains("   export CK_URL=http://127.0.0.1:9000\n"));
    }

    #[test]
    fn a_single_node_is_not_offered_for_a_crash() {
        assert!(!banner(&[node(1, 8080)]).contains("kill"));
    }
}
