//! Injects faults, and ends them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clusterkit_sim::Random;
use clusterkit_sim::cluster::{Cluster, SKEW_MAX};
use clusterkit_sim_disk::SimDisk;
use clusterkit_storage::disk::{Disk, OpenMode, Operation};
use clusterkit_storage::limits::STATE_HEADROOM_BYTES_DEFAULT;

use crate::operator::{COPIES, Operator};
use crate::run::Node;
use crate::supervisor::Supervisor;

/// Time until a lost packet is sent again.
const RESEND_TIME: Duration = Duration::from_millis(200);
/// More than the number of changes of a disk in a run.
const NEVER: u64 = u64::MAX / 2;
/// Maximum free space of a full disk, in bytes, beyond what states leave free. If a disk has slightly more,
/// only the log can fill it.
const LEFT_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of nodes in a cluster.
const NODES_MAX: u32 = 7;

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A bit of a random file changes.
    BitFlip,
    /// Two groups of nodes can't reach each other, but one node reaches both.
    Bridge,
    /// A wall clock is set forward or back, by up to an hour.
    ClockJump,
    /// A clock runs too fast or too slow, by up to 5 %.
    ClockSkew,
    /// A machine loses power.
    CutPower,
    /// A machine loses power while it writes to its disk.
    CutPowerInWrite,
    /// All machines lose power.
    CutPowerOfAll,
    /// An operator changes the number of replicas.
    ReplicationFactor,
    /// Messages from a node are delayed.
    Delay,
    /// A machine starts with an empty disk, as if a volume were not mounted, and gets its own disk back
    /// later.
    DiskAway,
    /// A disk is full.
    DiskFull,
    /// All disks are nearly full at the same time.
    DisksFull,
    /// A machine comes back with an empty disk.
    DiskLost,
    /// An operator drains a node, and cancels the drain later.
    Drain,
    /// A new node joins.
    Join,
    /// A process is killed.
    Kill,
    /// The process of the controller is killed.
    KillController,
    /// A node hands over all its partitions and leaves. It comes back as a new node.
    Leave,
    /// A machine is lost for good. An operator removes its node, and a new node joins under the same name.
    MachineLost,
    /// Packets are lost. Their data arrives after they are sent again.
    PacketLoss,
    /// A process restarts at another address.
    AddressChange,
    /// A node can only receive messages, or only send them.
    OneWay,
    /// Two groups of nodes can't reach each other.
    Partition,
    /// A process is paused.
    Pause,
    /// The connections between two nodes break.
    Reset,
    /// The syncs of a disk are slow.
    SlowDisk,
    /// A node is stopped as for an upgrade: it hands over the partitions that it leads.
    Stop,
    /// A sync of a disk fails.
    SyncFails,
}

impl Fault {
    /// All faults.
    pub const ALL: &'static [Self] = &[
        Self::BitFlip,
        Self::Bridge,
        Self::ClockJump,
        Self::ClockSkew,
        Self::CutPower,
        Self::CutPowerInWrite,
        Self::CutPowerOfAll,
        Self::ReplicationFactor,
        Self::Delay,
        Self::DiskAway,
        Self::DiskFull,
        Self::DisksFull,
        Self::DiskLost,
        Self::Drain,
        Self::Join,
        Self::Kill,
        Self::KillController,
        Self::Leave,
        Self::PacketLoss,
        Self::MachineLost,
        Self::AddressChange,
        Self::OneWay,
        Self::Partition,
        Self::Pause,
        Self::Reset,
        Self::SlowDisk,
        Self::Stop,
        Self::SyncFails,
    ];

    /// Returns the fault with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|fault| format!("{fault:?}") == name)
    }

    /// Returns true if the fault only takes effect with a later write. It is counted when it has taken
    /// effect.
    pub(crate) fn is_deferred(self) -> bool {
        matches!(self, Self::CutPowerInWrite | Self::SyncFails)
    }

    fn ends_process(self) -> bool {
        matches!(
            self,
            Self::CutPower
                | Self::CutPowerOfAll
                | Self::DiskAway
                | Self::DiskLost
                | Self::Kill
                | Self::KillController
                | Self::Leave
                | Self::MachineLost
                | Self::AddressChange
                | Self::Stop
        )
    }

    /// Returns true if the fault may destroy durable data of a machine. A cluster tolerates this on one
    /// machine at a time.
    fn loses_data(self) -> bool {
        matches!(self, Self::BitFlip | Self::DiskAway | Self::DiskLost | Self::MachineLost | Self::SyncFails)
    }

    fn cuts(self) -> bool {
        matches!(self, Self::Bridge | Self::OneWay | Self::Partition)
    }
}

/// The action that ends a fault.
#[derive(Debug, Clone)]
enum End {
    Copies,
    Delay(u32),
    DiskAway(u32, SimDisk),
    /// Frees these disks, even if they have moved to other machines.
    DisksFull(Vec<SimDisk>),
    Drain(u32),
    Heal,
    Loss,
    Pause(u32),
    SlowDisk(u32),
}

/// The parts of the simulation that faults change.
pub(crate) struct FaultTargets<'a> {
    pub(crate) cluster: &'a mut Cluster<Node>,
    pub(crate) supervisor: &'a mut Supervisor,
    pub(crate) operator: &'a mut Operator,
    pub(crate) random: &'a mut Random,
}

/// The faults of a run.
pub(crate) struct Faults {
    kinds: Vec<Fault>,
    /// Maximum time between two faults, in milliseconds.
    pause_max: u64,
    next_at: Duration,
    ongoing: Vec<(Duration, End)>,
    /// Faults that wait for a later write, by machine.
    ordered: BTreeMap<u32, Fault>,
    /// The machine that has lost data since the last recovery.
    machine_with_loss: Option<u32>,
    /// The machine whose address has changed since the last recovery. If all addresses changed at once, the
    /// nodes could not find each other.
    moved: Option<u32>,
    /// True if the disk of `machine_with_loss` may be damaged or outdated, instead of empty.
    is_disk_suspect: bool,
    /// Machines whose disks were filled since the last recovery.
    filled: BTreeSet<u32>,
    /// Machines whose nodes were asked to leave.
    leaving: BTreeSet<u32>,
    /// Machines whose nodes were asked to leave since the last recovery.
    asked_to_leave: BTreeSet<u32>,
    /// True if the machine in `machine_with_loss` may have lost data that was not noticed yet, such as a bit of a file
    /// that is seldom read.
    is_latent: bool,
    /// Normal latency between two nodes.
    latency: Duration,
    /// Latency of the messages from nodes that are delayed.
    delayed: BTreeMap<u32, Duration>,
    /// Normal duration of a sync. Data that isn't synced yet can be lost in a power cut.
    sync_time: Duration,
    /// Number of lost packets in a thousand steps.
    loss_permille: u64,
}

impl Faults {
    /// Selects some of `kinds`, so that runs don't differ only in the order of the same faults.
    pub(crate) fn new(random: &mut Random, kinds: &[Fault]) -> Self {
        let share = random.between(150, 900);
        let drawn: Vec<Fault> = kinds.iter().copied().filter(|_| random.permille(share)).collect();
        let kinds = if drawn.is_empty() { kinds.to_vec() } else { drawn };
        let (pause_max, latency) = (random.between(500, 8_000), Duration::from_millis(random.between(0, 3)));
        // Whole milliseconds, so that some runs have no delay at all.
        let sync_time = Duration::from_millis(random.between(0, 5));
        Self {
            kinds,
            pause_max,
            next_at: Duration::ZERO,
            ongoing: Vec::new(),
            ordered: BTreeMap::new(),
            machine_with_loss: None,
            moved: None,
            is_disk_suspect: false,
            filled: BTreeSet::new(),
            leaving: BTreeSet::new(),
            asked_to_leave: BTreeSet::new(),
            is_latent: false,
            latency,
            delayed: BTreeMap::new(),
            sync_time,
            loss_permille: 0,
        }
    }

    /// Returns true if a node may fail with any error, because its disk may be damaged or outdated.
    pub(crate) fn has_suspect_disk(&self, number: u32) -> bool {
        self.is_disk_suspect && self.machine_with_loss == Some(number)
    }

    /// Returns true if a node's `error` is a lack of space, and a fault explains that.
    pub(crate) fn explains_full_disk(&self, number: u32, error: &str) -> bool {
        let was_filled = self.filled.contains(&number) || self.machine_with_loss == Some(number);
        was_filled && error.contains(&ErrorKind::StorageFull.to_string())
    }

    /// Returns true if a node may find that it is no longer a member of the cluster.
    pub(crate) fn may_leave(&self, number: u32) -> bool {
        self.leaving.contains(&number)
    }

    /// Makes the next fault occur at once.
    pub(crate) fn expedite(&mut self) {
        self.next_at = Duration::ZERO;
    }

    /// Returns the faults that waited for a later write, and have now taken effect.
    pub(crate) fn take_effective(&mut self, cluster: &Cluster<Node>) -> Vec<Fault> {
        let running = cluster.running();
        let injected = self.ordered.extract_if(.., |number, fault| match fault {
            Fault::SyncFails => !cluster.disk(*number).will_fail(Operation::Sync),
            _ => !running.contains(number),
        });
        injected.map(|(_, fault)| fault).collect()
    }

    /// Ends faults whose time is over, and begins the next fault when it is due. Returns this fault and its
    /// description.
    pub(crate) fn step(&mut self, targets: &mut FaultTargets<'_>) -> Option<(Fault, String)> {
        let now = targets.cluster.elapsed();
        let over = self.ongoing.extract_if(.., |(until, _)| *until <= now);
        let over: Vec<End> = over.map(|(_, end)| end).collect();
        over.into_iter().for_each(|end| self.end(targets, end));
        self.lose_packets(targets);
        if now < self.next_at {
            return None;
        }
        self.next_at = now + targets.random.millis(50, self.pause_max);
        let fault = targets.random.pick(&self.kinds)?;
        let text = self.begin(fault, targets)?;
        Some((fault, text))
    }

    /// Ends all faults.
    pub(crate) fn end_all(&mut self, targets: &mut FaultTargets<'_>) {
        std::mem::take(&mut self.ongoing).into_iter().for_each(|(_, end)| self.end(targets, end));
        let cluster = &mut *targets.cluster;
        self.ordered.clear();
        for number in 1..=NODES_MAX {
            cluster.set_clock_error_ppm(number, 0);
            cluster.cut_power_after(number, NEVER);
            cluster.set_sync_time(number, self.sync_time);
            delay(cluster, number, self.latency);
        }
        for number in cluster.running() {
            cluster.disk(number).cancel_failure(Operation::Sync);
        }
    }

    /// Notes that the cluster has recovered. Another machine may lose data from now on, unless this one may
    /// have damage that was not noticed yet.
    pub(crate) fn note_recovered(&mut self) {
        // Nodes that were asked recently may not have begun to leave.
        self.leaving = std::mem::take(&mut self.asked_to_leave);
        if !self.is_latent {
            (self.machine_with_loss, self.is_disk_suspect) = (None, false);
        }
        self.moved = None;
        self.filled.clear();
    }

    fn end(&mut self, targets: &mut FaultTargets<'_>, end: End) {
        let cluster = &mut *targets.cluster;
        match end {
            End::Copies => targets.operator.set_copies(COPIES),
            End::DiskAway(number, disk) => {
                cluster.kill(number);
                drop(cluster.exchange_disk(number, disk));
                targets.supervisor.start_at(number, cluster.elapsed());
            }
            End::Delay(number) => {
                self.delayed.remove(&number);
                delay(cluster, number, self.latency);
            }
            End::DisksFull(disks) => disks.iter().for_each(|disk| disk.set_capacity_bytes(None)),
            End::Drain(number) => cancel_drain(cluster, number),
            End::Heal => cluster.heal(),
            End::Loss => {
                self.loss_permille = 0;
                (1..=NODES_MAX).for_each(|number| delay(cluster, number, self.latency_from(number)));
            }
            End::Pause(number) => cluster.resume(number),
            End::SlowDisk(number) => cluster.set_sync_time(number, self.sync_time),
        }
    }

    fn latency_from(&self, number: u32) -> Duration {
        self.delayed.get(&number).copied().unwrap_or(self.latency)
    }

    /// Loses packets at random. A lost packet is sent again after 200 ms, and later data waits for it.
    fn lose_packets(&mut self, FaultTargets { cluster, random, .. }: &mut FaultTargets<'_>) {
        if self.loss_permille == 0 {
            return;
        }
        let running = cluster.running();
        for from in &running {
            for to in running.iter().filter(|to| *to != from) {
                let resend_time =
                    if random.permille(self.loss_permille) { RESEND_TIME } else { Duration::ZERO };
                cluster.delay(*from, *to, self.latency_from(*from) + resend_time);
            }
        }
    }

    /// Begins a fault and returns its description. Returns `None` if the fault can't occur together with the
    /// current ones.
    fn begin(&mut self, fault: Fault, targets: &mut FaultTargets<'_>) -> Option<String> {
        let running = targets.cluster.running();
        let number = match fault {
            Fault::KillController => controller(targets.cluster)?,
            _ => targets.random.pick(&running)?,
        };
        if fault.loses_data() && *self.machine_with_loss.get_or_insert(number) != number {
            return None;
        }
        if fault == Fault::AddressChange && *self.moved.get_or_insert(number) != number {
            return None;
        }
        if fault.cuts() && self.ongoing.iter().any(|(_, end)| matches!(end, End::Heal)) {
            return None;
        }
        self.is_latent |= fault == Fault::BitFlip;
        let others: Vec<u32> = running.into_iter().filter(|other| *other != number).collect();
        let (text, end) = match fault {
            Fault::BitFlip | Fault::DiskFull | Fault::SlowDisk | Fault::SyncFails => {
                self.filled.extend((fault == Fault::DiskFull).then_some(number));
                disturb_disk(fault, number, targets)?
            }
            Fault::Bridge | Fault::OneWay | Fault::Partition => cut(fault, number, targets),
            Fault::ClockJump | Fault::ClockSkew | Fault::Pause => disturb_time(fault, number, targets),
            Fault::CutPower
            | Fault::CutPowerInWrite
            | Fault::CutPowerOfAll
            | Fault::DiskLost
            | Fault::Kill
            | Fault::KillController
            | Fault::AddressChange => (end_process(fault, number, &others, targets), None),
            Fault::ReplicationFactor | Fault::DiskAway | Fault::DisksFull | Fault::MachineLost => {
                self.change_machines(fault, number, &others, targets)?
            }
            Fault::Delay | Fault::PacketLoss | Fault::Reset => {
                self.disturb_network(fault, number, &others, targets)?
            }
            Fault::Drain | Fault::Join | Fault::Leave | Fault::Stop => {
                if matches!(fault, Fault::Drain | Fault::Leave) {
                    // With fewer nodes there would be no place for all replicas, so no node could leave.
                    if others.iter().filter(|other| !self.asked_to_leave.contains(other)).count() < 3 {
                        return None;
                    }
                    self.leaving.insert(number);
                    self.asked_to_leave.insert(number);
                }
                change_members(fault, number, targets)?
            }
        };
        self.is_disk_suspect |= matches!(fault, Fault::BitFlip | Fault::DiskAway | Fault::SyncFails);
        if fault.is_deferred() {
            self.ordered.insert(number, fault);
        } else if fault.ends_process() {
            // Faults that wait for a write of this process no longer take effect.
            self.ordered.remove(&number);
        }
        if let Some(end) = end {
            self.ongoing.push((targets.cluster.elapsed() + targets.random.millis(50, 12_000), end));
        }
        Some(text)
    }

    fn change_machines(
        &mut self,
        fault: Fault,
        number: u32,
        others: &[u32],
        targets: &mut FaultTargets<'_>,
    ) -> Option<(String, Option<End>)> {
        Some(match fault {
            Fault::DisksFull => {
                let all = others.iter().chain([&number]);
                self.filled.extend(all.clone());
                let disks: Vec<_> = all.map(|number| targets.cluster.disk(*number).clone()).collect();
                disks.iter().for_each(|disk| _ = fill(disk, targets.random));
                ("all disks".to_owned(), Some(End::DisksFull(disks)))
            }
            Fault::ReplicationFactor => {
                let copies = targets.random.between(3, 5) as u32;
                targets.operator.set_copies(copies);
                (format!("{copies}"), Some(End::Copies))
            }
            Fault::DiskAway => {
                targets.cluster.kill(number);
                let disk = targets.cluster.exchange_disk(number, SimDisk::new());
                targets.supervisor.start_at(number, targets.cluster.elapsed());
                (format!("node {number}"), Some(End::DiskAway(number, disk)))
            }
            _ => {
                // With fewer nodes left, no replica could be rebuilt.
                if others.len() < 3 {
                    return None;
                }
                targets.cluster.kill(number);
                targets.cluster.erase_disk(number);
                targets.supervisor.forget(number);
                targets.operator.replace(number);
                // An earlier command may start the node too early. It then finds that it was removed.
                self.leaving.insert(number);
                self.asked_to_leave.insert(number);
                (format!("node {number}"), None)
            }
        })
    }

    fn disturb_network(
        &mut self,
        fault: Fault,
        number: u32,
        others: &[u32],
        targets: &mut FaultTargets<'_>,
    ) -> Option<(String, Option<End>)> {
        match fault {
            Fault::Delay => {
                let latency = targets.random.millis(2, 150);
                self.delayed.insert(number, latency);
                delay(targets.cluster, number, latency);
                Some((format!("node {number} by {latency:?}"), Some(End::Delay(number))))
            }
            Fault::PacketLoss => {
                self.loss_permille = targets.random.between(1, 40);
                Some((format!("{} of 1,000", self.loss_permille), Some(End::Loss)))
            }
            _ => {
                let other = targets.random.pick(others)?;
                targets.cluster.reset(number, other);
                Some((format!("nodes {number} and {other}"), None))
            }
        }
    }
}

fn disturb_disk(fault: Fault, number: u32, targets: &mut FaultTargets<'_>) -> Option<(String, Option<End>)> {
    let FaultTargets { cluster, random, .. } = targets;
    let disk = cluster.disk(number);
    match fault {
        Fault::BitFlip => Some((format!("node {number}, {}", flip_bit(disk, random)?), None)),
        Fault::DiskFull => {
            let left = fill(disk, random)?;
            Some((format!("node {number}, {left} bytes are left"), Some(End::DisksFull(vec![disk.clone()]))))
        }
        Fault::SlowDisk => {
            let time = random.millis(5, 120);
            cluster.set_sync_time(number, time);
            Some((format!("node {number}, {time:?} for a sync"), Some(End::SlowDisk(number))))
        }
        _ => {
            disk.set_fault_seed(random.next_u64());
            disk.fail(Operation::Sync, random.below(20));
            Some((format!("node {number}"), None))
        }
    }
}

/// Cuts the connections between machines, whether their programs are running or not.
fn cut(fault: Fault, number: u32, targets: &mut FaultTargets<'_>) -> (String, Option<End>) {
    let FaultTargets { cluster, random, .. } = targets;
    let others = (1..=NODES_MAX).filter(|other| *other != number);
    let text = match fault {
        Fault::Bridge => {
            let (one, other): (Vec<u32>, Vec<u32>) = others.partition(|_| random.permille(500));
            cluster.partition(&[&one, &other]);
            format!("{one:?} | {other:?}, node {number} reaches both")
        }
        Fault::OneWay if random.permille(500) => {
            others.for_each(|other| cluster.block(number, other));
            format!("no node receives messages from node {number}")
        }
        Fault::OneWay => {
            others.for_each(|other| cluster.block(other, number));
            format!("node {number} receives no messages")
        }
        _ => {
            let (mut one, other): (Vec<u32>, Vec<u32>) = others.partition(|_| random.permille(400));
            one.push(number);
            cluster.partition(&[&one, &other]);
            format!("{one:?} | {other:?}")
        }
    };
    (text, Some(End::Heal))
}

fn disturb_time(fault: Fault, number: u32, targets: &mut FaultTargets<'_>) -> (String, Option<End>) {
    let FaultTargets { cluster, random, .. } = targets;
    match fault {
        Fault::ClockJump => {
            let by_ms = random.between(0, 7_200_000) as i64 - 3_600_000;
            cluster.shift_wall_clock(number, by_ms);
            (format!("node {number} by {by_ms} ms"), None)
        }
        Fault::ClockSkew => {
            let too_fast = random.between(0, 2 * SKEW_MAX as u64) as i32 - SKEW_MAX;
            cluster.set_clock_error_ppm(number, too_fast);
            (format!("node {number} by {too_fast} ppm"), None)
        }
        _ => {
            cluster.pause(number);
            (format!("node {number}"), Some(End::Pause(number)))
        }
    }
}

fn end_process(fault: Fault, number: u32, others: &[u32], targets: &mut FaultTargets<'_>) -> String {
    let FaultTargets { cluster, supervisor, random, .. } = targets;
    let all: Vec<u32> = others.iter().copied().chain([number]).collect();
    let hit = if fault == Fault::CutPowerOfAll { all } else { vec![number] };
    for number in &hit {
        match fault {
            Fault::CutPower | Fault::CutPowerOfAll => cluster.cut_power(*number),
            // The machine stops at a later write, and the cluster detects that.
            Fault::CutPowerInWrite => return cut_power_in_write(cluster, *number, random),
            _ => cluster.kill(*number),
        }
        match fault {
            Fault::DiskLost => cluster.erase_disk(*number),
            Fault::AddressChange => cluster.change_address(*number),
            _ => {}
        }
        supervisor.start_at(*number, cluster.elapsed() + random.millis(20, 15_000));
    }
    format!("{hit:?}")
}

fn cut_power_in_write(cluster: &mut Cluster<Node>, number: u32, random: &mut Random) -> String {
    // Often after very few changes, while the activity that attracted the fault still goes on.
    let changes = if random.permille(500) { random.below(8) } else { random.below(300) };
    cluster.cut_power_after(number, changes);
    format!("node {number}, after {changes} more changes of its disk")
}

fn change_members(
    fault: Fault,
    number: u32,
    targets: &mut FaultTargets<'_>,
) -> Option<(String, Option<End>)> {
    let FaultTargets { cluster, supervisor, .. } = targets;
    if fault == Fault::Join {
        let new = (1..=NODES_MAX).find(|new| !supervisor.knows(*new))?;
        supervisor.start_at(new, cluster.elapsed());
        return Some((format!("node {new}"), None));
    }
    let node = cluster.node(number)?;
    // The result shows when the node stops.
    match fault {
        Fault::Drain => {
            drop(
                cluster.spawn_on(number, |_| async move { node.kit.admin().drain(node.kit.node_id()).await }),
            );
        }
        Fault::Leave => drop(cluster.spawn_on(number, |_| async move { node.kit.leave().await })),
        _ => drop(cluster.spawn_on(number, |_| async move { node.kit.stop().await })),
    }
    Some((format!("node {number}"), (fault == Fault::Drain).then_some(End::Drain(number))))
}

/// Cancels the drain of a node, if the node is still running.
fn cancel_drain(cluster: &Cluster<Node>, number: u32) {
    drop(
        cluster
            .spawn_on(number, |node| async move { node.kit.admin().cancel_drain(node.kit.node_id()).await }),
    );
}

fn controller(cluster: &Cluster<Node>) -> Option<u32> {
    let mut up = cluster.running().into_iter().filter_map(|number| cluster.node(number));
    let controller = up.find_map(|node| node.kit.protocol().control_plane().controller)?;
    let number = controller.as_str().rsplit('-').next()?.parse().ok()?;
    // Other nodes may still name a controller that has ended.
    cluster.running().contains(&number).then_some(number)
}

fn delay(cluster: &mut Cluster<Node>, number: u32, latency: Duration) {
    for other in (1..=NODES_MAX).filter(|other| *other != number) {
        cluster.delay(number, other, latency);
    }
}

/// Leaves little free space on a disk. Returns this space, in bytes.
fn fill(disk: &SimDisk, random: &mut Random) -> Option<u64> {
    disk.set_capacity_bytes(Some(u64::MAX));
    let used = u64::MAX - disk.free_bytes(Path::new("/")).ok()?;
    // With two of these, deletes still succeed. With one, only reads do. With none, only the log can write.
    let reserve = random.below(3) * STATE_HEADROOM_BYTES_DEFAULT;
    let left = reserve + random.below(LEFT_BYTES_MAX);
    disk.set_capacity_bytes(Some(used + left));
    Some(left)
}

fn flip_bit(disk: &SimDisk, random: &mut Random) -> Option<String> {
    let path = random.pick(&files(disk, Path::new("/data")))?;
    let length = disk.open(&path, OpenMode::Read).ok()?.length().ok()?;
    let byte = random.below(length);
    disk.flip_bit(&path, byte, random.below(8) as u32).ok()?;
    Some(format!("byte {byte} of {}", path.display()))
}

/// Returns all files below a directory.
fn files(disk: &SimDisk, dir: &Path) -> Vec<PathBuf> {
    let names = disk.list(dir).unwrap_or_default();
    let found = names.into_iter().map(|name| dir.join(name)).flat_map(|path| {
        if disk.open(&path, OpenMode::Read).is_ok() { vec![path] } else { files(disk, &path) }
    });
    found.collect()
}
