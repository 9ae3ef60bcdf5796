//! The environment of [`Replicas`] on a node: passes events in, and executes the resulting actions.
//!
//! [`Replicas`]: clusterkit_core::replica::Replicas

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use clusterkit_core::id::PartitionId;
use clusterkit_core::replica::{
    Action, Alarm, FetchToken, LogChange, LogChangeId, Message, Record, ReplicaKey, ReplicaMessageBody,
    Replicas,
};
use clusterkit_core::time::Instant;
use clusterkit_core::topology::Topology;

use super::coverage::Step;
use super::disk::Durable;
use super::network::CONTROL;
use super::node::index;
use super::store::{Snapshot, Store};
use super::world::{Event, World};

/// Maximum number of actions after one event. More of them mean an endless loop.
const ACTIONS_AT_ONCE_MAX: usize = 10_000;
/// Minimum interval between two requests of a node for a newer topology.
const REFRESH_PAUSE: Duration = Duration::from_millis(20);

// Events.
impl World {
    /// Passes an event about a partition to its shard of a node, executes the resulting actions, and checks
    /// the invariants.
    pub(super) fn act<T>(
        &mut self,
        node: usize,
        partition: PartitionId,
        act: impl FnOnce(&mut Replicas, Instant, u64) -> T,
    ) -> Option<T> {
        let (local, wall_ms) = self.clocks(node);
        let answer = act(self.nodes[node].replicas_mut(partition)?, local, wall_ms);
        self.run_actions(node, Some(partition));
        Some(answer)
    }

    /// Passes an event to all shards of a node, and continues like [`act`](Self::act).
    fn act_on_all(&mut self, node: usize, mut act: impl FnMut(&mut Replicas, Instant, u64)) {
        if self.nodes[node].is_registered() {
            let (local, wall_ms) = self.clocks(node);
            self.nodes[node].shards_mut().iter_mut().for_each(|replicas| act(replicas, local, wall_ms));
            self.run_actions(node, None);
        }
    }

    /// Executes all pending actions of a node's replicas.
    pub(super) fn run_actions(&mut self, node: usize, touched: Option<PartitionId>) {
        let mut count = 0;
        while let Some(action) = self.nodes[node].shards_mut().iter_mut().find_map(Replicas::poll_action) {
            self.execute(node, action);
            count += 1;
            if count > ACTIONS_AT_ONCE_MAX {
                return self
                    .violate("work terminates", touched, || format!("n{node} returns actions endlessly"));
            }
        }
        self.begin_sync(node);
        self.arm(node);
        self.observe(node, touched);
    }

    fn arm(&mut self, node: usize) {
        let now = self.now;
        let Some(due) = self.nodes[node].shards().iter().filter_map(Replicas::poll_timeout).min() else {
            return;
        };
        let is_late = !self.are_faults_stopped && self.random.permille(self.settings.slow_work / 4);
        let jitter = if is_late { self.timer_delay() } else { self.random.micros(0, 2_000) };
        let node_state = &mut self.nodes[node];
        let at = node_state.clock.true_time(due).max(now) + jitter;
        let Some(process) = node_state.process.as_mut() else { return };
        if process.armed.is_none_or(|armed| armed > at) {
            process.armed = Some(at);
            let run = process.run;
            self.at(at, Event::Timer { node, run, at });
        }
    }

    /// Returns a delay for a late timer: mostly that of a busy scheduler, sometimes that of a machine that
    /// was suspended.
    fn timer_delay(&mut self) -> Duration {
        if self.random.permille(100) { self.random.millis(200, 3_000) } else { self.random.millis(2, 200) }
    }

    pub(super) fn timer(&mut self, node: usize, run: u64, at: Instant) {
        let Some(process) = self.nodes[node].process.as_mut().filter(|process| process.run == run) else {
            return;
        };
        if process.armed == Some(at) {
            process.armed = None;
            let mut is_due = false;
            self.act_on_all(node, |replicas, now, wall_ms| {
                replicas.handle_timeout(now, wall_ms);
                is_due |= replicas.poll_timeout().is_some_and(|due| due <= now);
            });
            if is_due {
                self.violate("work terminates", None, || format!("n{node} requests a timer in the past"));
            }
        }
    }

    /// Shows a topology to the shard of a node that has `partition`.
    pub(super) fn see_topology(&mut self, node: usize, partition: PartitionId, topology: &Arc<Topology>) {
        let (local, wall_ms) = self.clocks(node);
        let Some(replicas) = self.nodes[node].replicas_mut(partition) else { return };
        let before = replicas.topology().version;
        replicas.handle_topology(local, wall_ms, topology);
        let (after, shard) = (replicas.topology().version, replicas.shard().index());
        self.run_actions(node, None);
        if before != after {
            self.tell(None, || format!("shard {shard} of n{node} adopts topology {after}"));
            self.check_adopted(node, before, after);
        }
    }

    pub(super) fn deliver(&mut self, to: usize, from: usize, message: Message) {
        let sender = self.nodes[from].name.clone();
        let partition = partition_of(&message);
        if self.trace.is_kept() {
            self.tell(partition, || format!("n{to} <- n{from} {message:?}"));
        }
        match partition {
            Some(partition) => {
                self.act(to, partition, |replicas, now, wall_ms| {
                    replicas.handle_message(now, wall_ms, &sender, message);
                });
            }
            None => self.act_on_all(to, |replicas, now, wall_ms| {
                replicas.handle_message(now, wall_ms, &sender, message.clone());
            }),
        }
    }

    pub(super) fn applied(&mut self, node: usize, run: u64, key: ReplicaKey, first: u64, records: &[Record]) {
        if self.nodes[node].runs(run)
            && let Some(end) = self.apply(node, key, first, records)
        {
            self.act(node, key.partition, |replicas, now, wall_ms| {
                replicas.handle_applied(now, wall_ms, key, end);
            });
        }
    }

    pub(super) fn fetched(
        &mut self,
        node: usize,
        run: u64,
        key: ReplicaKey,
        token: FetchToken,
        first: u64,
        mut records: Vec<Record>,
    ) {
        if self.nodes[node].runs(run) {
            // A real disk reads some time after the request, when the log may have released the records.
            let is_released = self.nodes[node].disk.store(key).is_none_or(|store| first < store.start());
            if is_released && self.random.permille(800) {
                records.clear();
            }
            self.cover(if records.is_empty() { Step::FetchNothing } else { Step::Fetch });
            self.act(node, key.partition, |replicas, now, wall_ms| {
                replicas.handle_fetched(now, wall_ms, key, token, first, records);
            });
        }
    }

    pub(super) fn take_snapshot(&mut self, to: usize, from: usize, run: u64, package: &Rc<Snapshot>) {
        let header = &package.header;
        let partition = header.partition;
        let key = ReplicaKey { partition, uid: header.uid };
        if let Some(process) = self.nodes[to].process.as_mut() {
            process.packages.insert(key, Rc::clone(package));
        }
        let installs =
            self.act(to, partition, |replicas, now, wall_ms| replicas.handle_snapshot(now, wall_ms, header));
        self.tell(Some(partition), || {
            format!("n{to} <- n{from} snapshot of {} records: installed {installs:?}", header.end)
        });
        if let Some(process) = self.nodes[to].process.as_mut() {
            process.packages.remove(&key);
        }
        self.cover(if installs == Some(true) { Step::Install } else { Step::SnapshotRefused });
        let taken = (installs == Some(true)).then_some(header.end);
        self.end_snapshot(from, run, package.of, to, taken);
    }

    pub(super) fn salvaged(&mut self, node: usize, run: u64, package: &Rc<Snapshot>) {
        let Some(process) = self.nodes[node].process.as_mut().filter(|process| process.run == run) else {
            return;
        };
        let (from, header) = (package.of, &package.header);
        process.packages.insert(header.receiver(), Rc::clone(package));
        let installs = self.act(node, from.partition, |replicas, now, wall_ms| {
            replicas.handle_salvaged(now, wall_ms, from, header)
        });
        if installs == Some(true) {
            self.cover(Step::Salvage);
        }
    }

    /// Tells the sender of a snapshot the end of the installed state, or that the snapshot was not
    /// installed.
    fn end_snapshot(&mut self, node: usize, run: u64, key: ReplicaKey, to: usize, taken: Option<u64>) {
        let delay = self.random.millis(1, 50);
        self.after(delay, Event::SnapshotEnded { node, run, key, to, taken });
    }

    pub(super) fn snapshot_ended(
        &mut self,
        node: usize,
        run: u64,
        key: ReplicaKey,
        to: usize,
        taken: Option<u64>,
    ) {
        if self.nodes[node].runs(run) {
            let name = self.nodes[to].name.clone();
            self.act(node, key.partition, |replicas, _, _| {
                replicas.handle_snapshot_ended(key, &name, taken);
            });
        }
    }
}

// Actions.
impl World {
    fn execute(&mut self, node: usize, action: Action) {
        match action {
            Action::Alarm { partition, alarm } => self.handle_alarm(node, partition, &alarm),
            Action::Apply { replica, first, records } => self.begin_apply(node, replica, first, records),
            Action::FailRead { read, error } => self.fail_read(node, read, &error),
            Action::Fetch { replica, token, range, bytes_max } => {
                self.fetch(node, replica, token, range.start, range.end, bytes_max);
            }
            Action::Log { replica, op, change } => self.change_log(node, replica, op, change),
            Action::PublishLease { replica, lease } => self.publish_lease(node, replica, lease),
            Action::RefreshTopology { .. } => self.refresh(node),
            Action::Remove { replica } => self.remove(node, replica),
            Action::Reply { request, outcome } => self.reply(node, request, outcome),
            Action::Salvage { from, header } => {
                let disk = &self.nodes[node].disk;
                let package = Rc::new(disk.store(from).unwrap_or(&Store::default()).salvage(from, header));
                let (run, delay) = (disk.run, self.random.millis(1, 500));
                self.after(delay, Event::Salvaged { node, run, package });
            }
            Action::Send { to, message } => self.send(node, index(&to), &message),
            Action::SendSnapshot { replica, to } => self.send_snapshot(node, replica, index(&to)),
            Action::Serve { replica, read, .. } => self.begin_evaluation(node, replica, read),
            Action::RequestControlPlane(request) => self.send_control_request(node, &request),
        }
    }

    fn handle_alarm(&mut self, node: usize, partition: PartitionId, alarm: &Alarm) {
        self.tell(Some(partition), || format!("n{node} alarm {alarm:?}"));
        self.cover(Step::Alarm);
        if matches!(alarm, Alarm::Damaged) {
            self.cover(Step::Damaged);
        }
    }

    fn begin_apply(&mut self, node: usize, key: ReplicaKey, first: u64, mut records: Vec<Record>) {
        if self.random.permille(self.settings.slow_work) {
            // The first half is reported at once, and the rest waits for its turn.
            let part: Vec<_> = records.drain(..records.len() / 2).collect();
            if !part.is_empty()
                && let Some(end) = self.apply(node, key, first, &part)
            {
                self.report_applied(node, key, end);
            }
            let first = first + part.len() as u64;
            let delay = self.random.millis(1, 300);
            let run = self.nodes[node].disk.run;
            return self.after(delay, Event::Applied { node, run, key, first, records });
        }
        let Some(end) = self.apply(node, key, first, &records) else { return };
        if self.random.permille(self.settings.slow_work) {
            // The state machine has applied the records, but its replica learns of it later.
            let delay = self.random.millis(1, 300);
            let run = self.nodes[node].disk.run;
            return self.after(delay, Event::AppliedReported { node, run, key, end });
        }
        self.report_applied(node, key, end);
    }

    fn report_applied(&mut self, node: usize, key: ReplicaKey, end: u64) {
        let (local, wall_ms) = self.clocks(node);
        if let Some(replicas) = self.nodes[node].replicas_mut(key.partition) {
            replicas.handle_applied(local, wall_ms, key, end);
        }
    }

    pub(super) fn applied_reported(&mut self, node: usize, run: u64, key: ReplicaKey, end: u64) {
        if self.nodes[node].runs(run) {
            self.report_applied(node, key, end);
            self.run_actions(node, Some(key.partition));
        }
    }

    /// Applies records to the state machine, and returns the new end. Returns `None` if the state machine
    /// is not at `first`.
    fn apply(&mut self, node: usize, key: ReplicaKey, first: u64, records: &[Record]) -> Option<u64> {
        let config = &self.settings.sessions;
        let process = self.nodes[node].process.as_mut()?;
        let machine = process.machines.get_mut(&key).filter(|machine| machine.applied == first)?;
        let mut effects = Vec::with_capacity(records.len());
        for record in records {
            let effect = machine.apply(config, record);
            effects.push((effect, machine.digest));
        }
        let end = machine.applied;
        for (offset, (effect, digest)) in (first..).zip(effects) {
            self.check_effect(node, key.partition, offset, effect, digest);
        }
        Some(end)
    }

    fn fetch(
        &mut self,
        node: usize,
        key: ReplicaKey,
        token: FetchToken,
        first: u64,
        end: u64,
        bytes_max: usize,
    ) {
        let disk = &self.nodes[node].disk;
        let records = disk.store(key).map_or_default(|store| store.read(first, end, bytes_max));
        let run = disk.run;
        let delay = self.disk_delay(node);
        self.after(delay, Event::Fetched { node, run, key, token, first, records });
    }

    fn change_log(&mut self, node: usize, key: ReplicaKey, op: LogChangeId, change: LogChange) {
        if self.trace.is_kept() {
            self.tell(Some(key.partition), || format!("n{node} log {} {change:?}", key.uid));
        }
        match change {
            LogChange::Append { first, records } => self.append(node, key, op, first, records),
            LogChange::Create => self.nodes[node].disk.create(key, op),
            LogChange::Install(_) => self.install(node, key, op),
            LogChange::Truncate { end } => self.truncate(node, key, op, end),
        }
        if op == LogChangeId(1) {
            self.machine_of(node, key);
        }
    }

    fn machine_of(&mut self, node: usize, key: ReplicaKey) {
        if let Some(process) = self.nodes[node].process.as_mut() {
            process.machines.entry(key).or_default();
        }
    }

    fn append(&mut self, node: usize, key: ReplicaKey, op: LogChangeId, first: u64, records: Vec<Record>) {
        let end = first + records.len() as u64;
        let last_time = self.nodes[node].disk.store(key).and_then(Store::time_of_last);
        let heads: Vec<_> = records.iter().map(|record| (record.epoch, record.time)).collect();
        if !self.nodes[node].disk.append(key, op, first, records) {
            let text = || format!("n{node} appends at {first}, which is not the end of its log");
            return self.violate("I5", Some(key.partition), text);
        }
        self.check_appended(node, key, first, end, last_time, &heads);
    }

    fn truncate(&mut self, node: usize, key: ReplicaKey, op: LogChangeId, end: u64) {
        self.cover(Step::Truncate);
        if !self.nodes[node].disk.truncate(key, op, end) {
            let text = || format!("n{node} truncates its log at {end}, outside of the log");
            return self.violate("I6", Some(key.partition), text);
        }
        self.check_truncated(node, key, end);
    }

    fn install(&mut self, node: usize, key: ReplicaKey, op: LogChangeId) {
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        let Some(package) = process.packages.get(&key).map(Rc::clone) else { return };
        // The old state stays in use until the new one is durable.
        process.installing.insert(key, (op, Rc::clone(&package)));
        self.nodes[node].disk.install(key, op, &package);
        self.check_installed(node, key);
    }

    /// Activates a snapshot once the change of the log that installed it is durable.
    fn put_in_place(&mut self, node: usize, key: ReplicaKey, op: LogChangeId) {
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        if process.installing.get(&key).is_some_and(|(awaited, _)| *awaited <= op)
            && let Some((_, package)) = process.installing.remove(&key)
        {
            process.machines.insert(key, package.machine.clone());
        }
    }

    fn remove(&mut self, node: usize, key: ReplicaKey) {
        self.nodes[node].disk.remove(key);
        if let Some(process) = self.nodes[node].process.as_mut() {
            process.machines.remove(&key);
            process.packages.remove(&key);
            process.installing.remove(&key);
        }
        self.cover(Step::Remove);
        self.check_removed(node, key);
    }

    fn send(&mut self, from: usize, to: usize, message: &Message) {
        self.cover_message(message);
        let arrivals = self.network.arrivals(&mut self.random, self.now, from, to);
        let late = self.lateness(message);
        let stale = self.stale_ack(from, to, message);
        for delay in arrivals.into_iter().flatten() {
            for message in [message].into_iter().chain(&stale) {
                self.after(delay + late, Event::Deliver { to, from, message: Box::new(message.clone()) });
            }
        }
    }

    /// Remembers acknowledgements. For an `Attach` after a restart, returns the last one of the earlier run, to be repeated
    /// right behind the `Attach`. Random delays almost never give this order.
    fn stale_ack(&mut self, from: usize, to: usize, message: &Message) -> Option<Message> {
        let Message::Replica(message) = message else { return None };
        let link = (from, to, message.partition);
        match message.body {
            ReplicaMessageBody::Ack { .. } => {
                self.last_acks.insert(link, message.clone());
                None
            }
            ReplicaMessageBody::Attach { .. } if !self.are_faults_stopped => {
                let ack = self.last_acks.get(&link)?;
                (ack.incarnation != message.incarnation).then(|| Message::Replica(ack.clone()))
            }
            _ => None,
        }
    }

    /// Returns an extra delay for responses to barriers. There are few of them, and errors in their
    /// handling show only if many are late.
    fn lateness(&mut self, message: &Message) -> Duration {
        let is_answer = matches!(message, Message::Replica(message) if matches!(message.body, ReplicaMessageBody::BarrierAck { .. }));
        if is_answer && self.network.late_permille > 0 && self.random.permille(300) {
            return self.random.millis(30, 1_500);
        }
        Duration::ZERO
    }

    fn cover_message(&mut self, message: &Message) {
        let Message::Replica(message) = message else { return self.cover(Step::Support) };
        match &message.body {
            ReplicaMessageBody::Attach { .. } => self.cover(Step::Attach),
            ReplicaMessageBody::Append { .. } => self.cover(Step::Append),
            ReplicaMessageBody::Ack { .. } => self.cover(Step::Ack),
            ReplicaMessageBody::Diverge { .. } => self.cover(Step::Diverge),
            ReplicaMessageBody::Barrier { .. } | ReplicaMessageBody::BarrierAck { .. } => {
                self.cover(Step::Barrier);
            }
            ReplicaMessageBody::Fenced => self.cover(Step::Fenced),
            // No simulated fault makes a disk lose records unnoticed, so rule D5 must never apply.
            ReplicaMessageBody::Conflict { .. } | ReplicaMessageBody::Superseded => {
                self.violate("I4", Some(message.partition), || {
                    format!(
                        "a follower has committed records that the leader of epoch {} lacks",
                        message.epoch
                    )
                });
            }
        }
    }

    fn send_snapshot(&mut self, node: usize, key: ReplicaKey, to: usize) {
        let name = self.nodes[to].name.clone();
        let run = self.nodes[node].disk.run;
        let package = self.package(node, key, &name);
        self.cover(Step::Snapshot);
        let Some(package) = package else { return self.end_snapshot(node, run, key, to, None) };
        let travel =
            if self.are_faults_stopped { self.random.millis(5, 50) } else { self.random.millis(5, 1_500) };
        let arrivals = self.network.arrivals(&mut self.random, self.now, node, to);
        if arrivals == [None, None] {
            let patience = Duration::from_secs(1);
            return self.after(patience, Event::SnapshotEnded { node, run, key, to, taken: None });
        }
        let package = Rc::new(package);
        for delay in arrivals.into_iter().flatten() {
            let package = Rc::clone(&package);
            self.after(travel + delay * 2, Event::Snapshot { to, from: node, run, package });
        }
    }

    fn package(&self, node: usize, key: ReplicaKey, to: &clusterkit_core::id::NodeId) -> Option<Snapshot> {
        let process = self.nodes[node].process.as_ref()?;
        let machine = process.machines.get(&key)?.clone();
        let header = self.nodes[node].replicas(key.partition)?.snapshot_header(key, to, machine.applied)?;
        Some(self.nodes[node].disk.store(key)?.package(key, header, machine))
    }

    /// Requests a newer topology for a node.
    pub(super) fn refresh(&mut self, node: usize) {
        let (now, open) = (self.now, self.network.is_open(self.now, node, CONTROL));
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        if process.refreshes_until <= now && open {
            process.refreshes_until = now + REFRESH_PAUSE;
            self.show_topology(node);
        }
    }

    pub(super) fn clocks(&self, node: usize) -> (Instant, u64) {
        let clock = &self.nodes[node].clock;
        (clock.local(self.now), clock.wall_ms(self.now))
    }
}

// The disk.
impl World {
    pub(super) fn disk_delay(&mut self, node: usize) -> Duration {
        let is_slow = self.nodes[node].slow_disk_until > self.now;
        if is_slow { self.random.millis(20, 900) } else { self.random.micros(200, 6_000) }
    }

    fn begin_sync(&mut self, node: usize) {
        if self.nodes[node].process.is_some() && self.nodes[node].disk.begin_sync() {
            let delay = self.disk_delay(node);
            let run = self.nodes[node].disk.run;
            self.after(delay, Event::Synced { node, run });
        }
    }

    pub(super) fn synced(&mut self, node: usize, run: u64) {
        if !self.nodes[node].runs(run) {
            return;
        }
        let fails = std::mem::take(&mut self.nodes[node].sync_fails);
        if fails && (!self.settings.acks_before_sync || self.may_lose(node)) {
            return self.fail_sync(node);
        }
        let durable = self.end_sync(node);
        let (local, wall_ms) = self.clocks(node);
        for change in durable {
            self.nodes[node].note_durable(change.key);
            if let Some(op) = change.op {
                self.put_in_place(node, change.key, op);
            }
            let Some(replicas) = self.nodes[node].replicas_mut(change.key.partition) else { return };
            if let Some(op) = change.op {
                replicas.handle_durable(local, wall_ms, change.key, op);
            }
            if let Some(covered) = change.covered {
                self.release(node, change.key, covered);
            }
        }
        self.run_actions(node, None);
    }

    fn end_sync(&mut self, node: usize) -> Vec<Durable> {
        let disk = &mut self.nodes[node].disk;
        if !self.settings.acks_before_sync {
            return disk.end_sync();
        }
        let mut durable = disk.pretend_sync();
        if self.random.permille(60) {
            durable.extend(disk.sync_all());
        }
        durable
    }

    /// Rule D3: stops the node after a failed sync. The changes of that sync may or may not be on disk.
    fn fail_sync(&mut self, node: usize) {
        self.tell(None, || format!("a sync of n{node} fails"));
        let unsynced = self.nodes[node].disk.unsynced();
        let (kept, records) = (self.random.index(unsynced + 1), self.random.below(4));
        self.lose_end_of_lazy(node);
        self.crash(node, kept, records);
        let delay = self.random.millis(100, 2_000);
        self.after(delay, Event::Start(node));
    }

    /// Removes records from the log that a durable checkpoint covers.
    fn release(&mut self, node: usize, key: ReplicaKey, covered: u64) {
        let kept = self.settings.log_kept;
        let node = &mut self.nodes[node];
        let Some(store) = node.disk.store_mut(key) else { return };
        store.release(covered.saturating_sub(kept));
        let start = store.start();
        if let Some(replicas) = node.replicas_mut(key.partition) {
            replicas.handle_released(key, start);
        }
    }

    /// Writes a checkpoint if many records were applied since the last one, and notes the commit on disk.
    pub(super) fn write_notes(&mut self, node: usize, key: ReplicaKey, commit: u64) {
        let every = self.settings.checkpoint_every;
        let node = &mut self.nodes[node];
        let Some(process) = node.process.as_ref() else { return };
        let Some((store, machine)) = node.disk.store(key).zip(process.machines.get(&key)) else { return };
        let is_far = machine.applied >= store.checkpoint.applied + every;
        if store.commit_noted + every / 4 < commit && commit <= store.end() {
            node.disk.note_commit(key, commit);
        }
        if is_far && machine.applied <= node.disk.store(key).map_or(0, Store::end) {
            let machine = machine.clone();
            node.disk.checkpoint(key, machine);
        }
    }
}

fn partition_of(message: &Message) -> Option<PartitionId> {
    match message {
        Message::Replica(message) => Some(message.partition),
        Message::Support { .. } | Message::SupportRequest { .. } => None,
    }
}
