//! Network partitions. Each node has its own network namespace behind a router, which is the network of
//! this process. The router drops packets silently, separately for each direction. Clients can always reach
//! every node.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use super::{Fault, FaultContext, FaultTiming};
use crate::cluster::Cluster;
use crate::failure::Failure;
use crate::limits::{FAILOVER_MAX, POLL_INTERVAL, STATUS_TIMEOUT};
use crate::namespaces;
use crate::system::run;

/// One in this many cuts is longer than the time in which other nodes should take over. Not a multiple of
/// the number of shapes, so that every shape gets long cuts.
const FAULTS_PER_LONG_ONE: usize = 5;
const HTTP_PORT: u16 = 8_080;
const NODE_PORT: u16 = 7_000;

/// The shape of a network partition.
#[derive(Debug, Clone, Copy)]
enum Shape {
    /// Two halves, with one node that is connected to both.
    Bridge,
    /// The controller is cut off from all other nodes.
    Controller,
    /// A node receives nothing, but its messages are delivered.
    Deaf,
    /// Two halves.
    Halves,
    /// The node that leads the most partitions is cut off from all other nodes.
    Leader,
    /// The messages of a node are lost, but it receives those of all others.
    Mute,
}

impl Shape {
    fn name(self) -> &'static str {
        match self {
            Self::Bridge => "bridge",
            Self::Controller => "controller alone",
            Self::Deaf => "one node can't receive",
            Self::Halves => "halves",
            Self::Leader => "leader alone",
            Self::Mute => "one node can't send",
        }
    }
}

const SHAPES: [Shape; 6] =
    [Shape::Leader, Shape::Bridge, Shape::Controller, Shape::Deaf, Shape::Halves, Shape::Mute];

/// Injects network partitions.
#[derive(Debug, Default)]
pub(super) struct Partition {
    /// Processes that only keep the network namespaces of the nodes alive.
    holders: Vec<Child>,
    /// Pairs of nodes (from, to) between which packets are dropped.
    cuts: Vec<(usize, usize)>,
    injected: usize,
    shape: Option<Shape>,
}

/// Returns the address of a node, or that of the router on the same link.
fn address(node: usize, is_router: bool) -> Ipv4Addr {
    let wire = u8::try_from(node + 1).expect("there are few nodes");
    Ipv4Addr::new(10, 77, wire, if is_router { 1 } else { 2 })
}

impl Partition {
    /// Creates the network namespace of a node, and connects it to the router.
    fn connect(&mut self, cluster: &mut Cluster, node: usize) -> Result<(), Failure> {
        // The process ends together with this one, which holds the other end of its standard input.
        let mut holder = Command::new("unshare");
        holder.args(["--net", "cat"]).stdin(Stdio::piped()).stdout(Stdio::null());
        self.holders.push(holder.spawn()?);
        let pid = self.holders[node].id();
        let inside = format!("/proc/{pid}/ns/net");
        wait_until_unshared(&inside)?;
        let (wire, own, router) = (format!("wire{node}"), address(node, false), address(node, true));
        run(&format!("ip link add {wire} type veth peer name eth0 netns {pid}"))?;
        run(&format!("ip addr add {router}/24 dev {wire}"))?;
        run(&format!("ip link set {wire} up"))?;
        let enter = format!("nsenter --net={inside}");
        run(&format!("{enter} ip link set lo up"))?;
        run(&format!("{enter} ip addr add {own}/24 dev eth0"))?;
        run(&format!("{enter} ip link set eth0 up"))?;
        run(&format!("{enter} ip route add default via {router}"))?;
        let config = &mut cluster.configs[node];
        config.http = SocketAddr::from((own, HTTP_PORT));
        config.node = SocketAddr::from((own, NODE_PORT));
        config.command_prefix = enter.split(' ').map(str::to_owned).collect();
        Ok(())
    }
}

/// Waits until a process has entered its own network namespace.
fn wait_until_unshared(network: &str) -> Result<(), Failure> {
    let ours = std::fs::read_link("/proc/self/ns/net")?;
    let begun = Instant::now();
    while std::fs::read_link(network).is_ok_and(|found| found == ours) {
        if begun.elapsed() > STATUS_TIMEOUT {
            return Err(Failure::Lacking("cannot create a network namespace".to_owned()));
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Adds or deletes a rule of the router that drops packets.
fn rule(change: &str, from: usize, to: usize) -> Result<(), Failure> {
    let (from, to) = (address(from, false), address(to, false));
    run(&format!("ip rule {change} from {from} to {to} blackhole")).map(drop)
}

/// Returns the pairs of nodes that cannot communicate, if each node is on one of two sides or on both.
fn between(sides: &[(bool, bool)]) -> Vec<(usize, usize)> {
    let all = (0..sides.len()).flat_map(|from| (0..sides.len()).map(move |to| (from, to)));
    let meet = |(from, to): &(usize, usize)| {
        let ((left, right), (other_left, other_right)) = (sides[*from], sides[*to]);
        (left && other_left) || (right && other_right)
    };
    all.filter(|pair| !meet(pair)).collect()
}

fn alone(node: usize, count: usize) -> Vec<(usize, usize)> {
    between(&(0..count).map(|other| (other == node, other != node)).collect::<Vec<_>>())
}

fn cuts(shape: Shape, context: &mut FaultContext<'_>) -> Vec<(usize, usize)> {
    let count = context.cluster.configs.len();
    let first = context.random.index(count);
    let in_turn = |place: usize| (place + count - first) % count;
    match shape {
        Shape::Bridge => {
            let side = |place| (in_turn(place) <= count / 2, in_turn(place) >= count / 2);
            between(&(0..count).map(side).collect::<Vec<_>>())
        }
        Shape::Controller => alone(context.cluster.controller().unwrap_or(first), count),
        Shape::Deaf => alone(first, count).into_iter().filter(|(_, to)| *to == first).collect(),
        Shape::Halves => {
            let side = |place| (in_turn(place) <= count / 2, in_turn(place) > count / 2);
            between(&(0..count).map(side).collect::<Vec<_>>())
        }
        Shape::Leader => alone(context.cluster.leader().unwrap_or(first), count),
        Shape::Mute => alone(first, count).into_iter().filter(|(from, _)| *from == first).collect(),
    }
}

impl Fault for Partition {
    fn prepare(&mut self, cluster: &mut Cluster) -> Result<(), Failure> {
        namespaces::require()?;
        let refused = |error| Failure::Lacking(format!("cannot enable IP forwarding: {error}"));
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").map_err(refused)?;
        // With reverse path filtering, the kernel would also drop packets in the opposite direction of a
        // cut.
        for of in ["all", "default"] {
            std::fs::write(format!("/proc/sys/net/ipv4/conf/{of}/rp_filter"), "0").map_err(refused)?;
        }
        (0..cluster.configs.len()).try_for_each(|node| self.connect(cluster, node))
    }

    /// Some cuts are too short to be noticed; others outlast silent connections.
    fn timing(&self) -> FaultTiming {
        FaultTiming::of(500..9_000, 2_000..5_000)
    }

    fn inject(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        let shape = SHAPES[self.injected % SHAPES.len()];
        self.injected += 1;
        self.shape = Some(shape);
        let cuts = cuts(shape, context);
        context.fault_log.record(format!("{}: packets dropped between {cuts:?}", shape.name()));
        for (from, to) in cuts {
            rule("add", from, to)?;
            self.cuts.push((from, to));
        }
        if self.injected.is_multiple_of(FAULTS_PER_LONG_ONE) {
            thread::sleep(FAILOVER_MAX);
        }
        Ok(())
    }

    fn lift(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        context.fault_log.record("all nodes are connected");
        self.cuts.drain(..).try_for_each(|(from, to)| rule("del", from, to))
    }

    /// If both sides have more than one node, two of a partition's three replicas may be on the smaller
    /// side.
    fn write_gap_max(&self, nodes: usize) -> Option<Duration> {
        let is_torn = matches!(self.shape, Some(Shape::Bridge | Shape::Halves)) && nodes > 3;
        (!is_torn).then_some(FAILOVER_MAX)
    }

    fn variant(&self) -> Option<&'static str> {
        self.shape.map(Shape::name)
    }
}

impl Drop for Partition {
    fn drop(&mut self) {
        for holder in &mut self.holders {
            // The process may have ended already.
            drop(holder.kill());
            drop(holder.wait());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_without_a_common_side_are_cut_off() {
        let (left, right, both) = ((true, false), (false, true), (true, true));
        assert_eq!(between(&[left, right]), [(0, 1), (1, 0)]);
        assert_eq!(between(&[left, both, right]), [(0, 2), (2, 0)]);
        assert_eq!(alone(1, 3), [(0, 1), (1, 0), (1, 2), (2, 1)]);
    }
}
