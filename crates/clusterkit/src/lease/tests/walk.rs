//! Random operations on a gate, its leases and their waiters, compared with a simple model.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

/// Maximum number of leases, permits and waiters at the same time. More would not test anything new.
const KEPT_MAX: usize = 8;

/// An operation. A lease is identified by the number of newer leases.
#[derive(Debug, Clone)]
enum Step {
    Adopt { versions: u64 },
    Advance { millis: u64 },
    Await { what: u8, number: usize },
    Begin { lease: usize },
    Close { why: u8, epochs: u64 },
    Confirm { permit: usize },
    Drop { permit: usize },
    Extend { until: u64 },
    GiveUp { epochs: u64, versions: u64 },
    Lead,
    Open { epochs: u64, versions: u64 },
    Reopen { epochs_back: u64 },
    Stop,
    Suspend { epochs_back: u64 },
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0..3_u64).prop_map(|versions| Step::Adopt { versions }),
        8 => (0..15_u64).prop_map(|millis| Step::Advance { millis }),
        12 => (0..3_u8, 0..3_usize).prop_map(|(what, number)| Step::Await { what, number }),
        24 => (0..2_usize).prop_map(|lease| Step::Begin { lease }),
        3 => (0..3_u8, 1..3_u64).prop_map(|(why, epochs)| Step::Close { why, epochs }),
        5 => any::<usize>().prop_map(|permit| Step::Confirm { permit }),
        4 => any::<usize>().prop_map(|permit| Step::Drop { permit }),
        10 => (0..50_u64).prop_map(|until| Step::Extend { until }),
        2 => (0..2_u64, 0..3_u64).prop_map(|(epochs, versions)| Step::GiveUp { epochs, versions }),
        8 => Just(Step::Lead),
        5 => (0..3_u64, 0..2_u64).prop_map(|(epochs, versions)| Step::Open { epochs, versions }),
        8 => (0..2_u64).prop_map(|epochs_back| Step::Reopen { epochs_back }),
        1 => Just(Step::Stop),
        6 => (0..2_u64).prop_map(|epochs_back| Step::Suspend { epochs_back }),
    ]
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum ExpectedPhase {
    Closed(LeaseLost),
    Draining,
    Open,
}

/// Simple model of the expected state.
#[derive(Debug)]
struct Model {
    now: u64,
    /// All times until which support was given.
    answers: Vec<u64>,
    stopped: bool,
    standing: ExpectedPhase,
    epoch: u64,
    epochs_seen: Vec<u64>,
    version: u64,
    /// Epochs that were given up, each with the version of the record at that time.
    given_up: Vec<(u64, u64)>,
    /// Epoch, version and time of issue of each outstanding permit, in order of issue.
    permits: Vec<(u64, u64, u64)>,
}

impl Model {
    fn new() -> Self {
        Self {
            now: 0,
            answers: Vec::new(),
            stopped: false,
            standing: ExpectedPhase::Closed(LeaseLost::NotLeader),
            epoch: 0,
            epochs_seen: vec![0],
            version: 0,
            given_up: Vec::new(),
            permits: Vec::new(),
        }
    }

    fn epoch_seen(&self) -> u64 {
        *self.epochs_seen.iter().max().expect("the list is never empty")
    }

    fn supported(&self) -> Result<(), LeaseLost> {
        if self.stopped {
            return Err(LeaseLost::Stopped);
        }
        let is_supported = self.answers.iter().any(|until| self.now < *until);
        if is_supported { Ok(()) } else { Err(LeaseLost::Expired) }
    }

    fn may_end(&self, epoch: u64) -> Result<(), LeaseLost> {
        self.supported()?;
        if epoch < self.epoch {
            return Err(LeaseLost::Superseded { epoch: Epoch(self.epoch_seen()) });
        }
        match &self.standing {
            ExpectedPhase::Closed(why) => Err(why.clone()),
            _ if self.is_given_up() => Err(LeaseLost::NotLeader),
            ExpectedPhase::Draining | ExpectedPhase::Open => Ok(()),
        }
    }

    fn may_begin(&self, epoch: u64) -> Result<(), LeaseLost> {
        self.may_end(epoch)?;
        if self.standing == ExpectedPhase::Draining { Err(LeaseLost::HandingOver) } else { Ok(()) }
    }

    fn may_lead(&self) -> Result<u64, LeaseLost> {
        self.supported()?;
        match self.standing {
            _ if self.is_given_up() => Err(LeaseLost::NotLeader),
            ExpectedPhase::Closed(_) => Err(LeaseLost::NotLeader),
            ExpectedPhase::Draining => Err(LeaseLost::HandingOver),
            ExpectedPhase::Open => Ok(self.epoch),
        }
    }

    fn is_given_up(&self) -> bool {
        let of_this = |version| self.version <= version;
        self.given_up
            .iter()
            .any(|(epoch, version)| *epoch > self.epoch || (*epoch == self.epoch && of_this(*version)))
    }

    fn leads(&self, epoch: u64) -> bool {
        !matches!(self.standing, ExpectedPhase::Closed(_)) && self.epoch == epoch
    }

    /// Returns the current result of a waiter, or `None` if it has to keep waiting.
    fn ending(&self, wanted: &Wanted) -> Option<Ending> {
        match wanted {
            Wanted::Adopted(version) => {
                self.permits.iter().all(|permit| permit.1 >= *version).then_some(Ending::Settled)
            }
            Wanted::Drained => self.permits.is_empty().then_some(Ending::Settled),
            Wanted::Lost(epoch) => self.may_end(*epoch).err().map(Ending::Lost),
        }
    }
}

/// What a waiter waits for.
#[derive(Debug)]
enum Wanted {
    Adopted(u64),
    Drained,
    /// The end of a lease of this epoch.
    Lost(u64),
}

#[derive(Debug, PartialEq, Eq)]
enum Ending {
    Lost(LeaseLost),
    Settled,
}

/// The tested state and its model.
struct Walk {
    house: LeaseFixture,
    twin: Model,
    leases: Vec<Lease>,
    permits: Vec<Permit>,
    waiters: Vec<(Wanted, Waiting<Ending>)>,
}

impl Walk {
    fn new() -> Self {
        Self {
            house: LeaseFixture::new(),
            twin: Model::new(),
            leases: Vec::new(),
            permits: Vec::new(),
            waiters: Vec::new(),
        }
    }

    fn take(&mut self, step: &Step) {
        match *step {
            Step::Adopt { versions } => self.adopt(self.twin.version + versions),
            Step::Advance { millis } => self.advance(millis),
            Step::Await { what, number } => self.wait(what, number),
            Step::Begin { lease } => self.begin(lease),
            Step::Close { why, epochs } => self.close(why, epochs),
            Step::Confirm { permit } => self.confirm(permit),
            Step::Drop { permit } => self.drop_permit(permit),
            Step::Extend { until } => self.extend(until),
            Step::GiveUp { epochs, versions } => self.give_up(epochs, versions),
            Step::Lead => self.lead(),
            Step::Open { epochs, versions } => self.open(epochs, versions),
            Step::Reopen { epochs_back } => self.reopen(self.twin.epoch.saturating_sub(epochs_back)),
            Step::Stop => self.stop(),
            Step::Suspend { epochs_back } => self.suspend(self.twin.epoch.saturating_sub(epochs_back)),
        }
        self.compare();
        self.wake();
    }

    fn adopt(&mut self, version: u64) {
        let before = self.twin.is_given_up();
        let goes_on = self.house.gate.adopt(PartitionVersion(version));
        if self.twin.leads(self.twin.epoch) {
            self.twin.version = version;
        }
        assert_eq!(goes_on, before && !self.twin.is_given_up());
    }

    fn advance(&mut self, millis: u64) {
        self.twin.now += millis;
        self.house.clock.set(at(self.twin.now));
    }

    fn wait(&mut self, what: u8, number: usize) {
        if self.waiters.len() == KEPT_MAX {
            // Drops a waiter, which must be possible at any time.
            self.waiters.remove(0);
        }
        let gate = Arc::clone(&self.house.gate);
        let waiter = match (what, self.leases.iter().nth_back(number).cloned()) {
            (0, Some(lease)) => {
                let wanted = Wanted::Lost(lease.epoch().0);
                (wanted, Waiting::new(async move { Ending::Lost(lease.lost().await) }))
            }
            (1, _) => {
                let version = (self.twin.version + 1).saturating_sub(number as u64);
                let wait = async move { gate.adopted(PartitionVersion(version)).await };
                (Wanted::Adopted(version), settled(wait))
            }
            _ => (Wanted::Drained, settled(async move { gate.drained().await })),
        };
        self.waiters.push(waiter);
    }

    fn begin(&mut self, lease: usize) {
        let Some(lease) = self.leases.iter().nth_back(lease) else { return };
        if self.permits.len() == KEPT_MAX {
            return;
        }
        match (lease.begin(), self.twin.may_begin(lease.epoch().0)) {
            (Ok(permit), Ok(())) => {
                assert_eq!(permit.version(), PartitionVersion(self.twin.version));
                self.twin.permits.push((permit.epoch().0, self.twin.version, self.twin.now));
                self.permits.push(permit);
            }
            (permit, expect) => assert_eq!(permit.map(drop), expect),
        }
    }

    fn close(&mut self, why: u8, epochs: u64) {
        let why = match why {
            0 => LeaseLost::NotLeader,
            1 => LeaseLost::Stopped,
            _ => LeaseLost::Superseded { epoch: Epoch(self.twin.epoch + epochs) },
        };
        self.house.gate.close(why.clone());
        if let LeaseLost::Superseded { epoch } = why {
            self.twin.epochs_seen.push(epoch.0);
        }
        self.twin.standing = ExpectedPhase::Closed(why);
    }

    fn confirm(&mut self, permit: usize) {
        if self.permits.is_empty() {
            return;
        }
        let at = permit % self.permits.len();
        let (epoch, ..) = self.twin.permits.remove(at);
        let expect = self.twin.may_end(epoch);
        assert_eq!(self.permits.remove(at).confirm(), expect);
    }

    fn drop_permit(&mut self, permit: usize) {
        if !self.permits.is_empty() {
            let at = permit % self.permits.len();
            drop(self.permits.remove(at));
            self.twin.permits.remove(at);
        }
    }

    /// Responses arrive late and out of order, so `until` may already be over.
    fn extend(&mut self, until: u64) {
        let until = (self.twin.now + until).saturating_sub(20);
        let before = self.house.leases.support.until();
        self.house.leases.support.extend(at(until));
        assert!(self.house.leases.support.until() >= before, "support was shortened");
        self.twin.answers.push(until);
    }

    /// The node may know a newer record than the one that the gate has adopted.
    fn give_up(&mut self, epochs: u64, versions: u64) {
        let (epoch, version) = (self.twin.epoch + epochs, self.twin.version + versions);
        self.house.gate.give_up(Epoch(epoch), PartitionVersion(version));
        self.twin.given_up.push((epoch, version));
    }

    fn lead(&mut self) {
        match (self.house.leases.lead(PARTITION), self.twin.may_lead()) {
            (Ok(lease), Ok(epoch)) => {
                assert_eq!(lease.epoch(), Epoch(epoch));
                if self.leases.len() == KEPT_MAX {
                    self.leases.remove(0);
                }
                self.leases.push(lease);
            }
            (lease, expect) => assert_eq!(lease.map(|lease| lease.epoch().0), expect),
        }
    }

    fn open(&mut self, epochs: u64, versions: u64) {
        // This node may lead the newest epoch that it knows of, unless it has led it before.
        self.twin.epoch = (self.twin.epoch_seen() + epochs).max(self.twin.epoch + 1);
        self.twin.version += versions;
        self.twin.epochs_seen.push(self.twin.epoch);
        self.twin.standing = ExpectedPhase::Open;
        self.house.open(self.twin.epoch, self.twin.version);
        self.lead();
    }

    fn reopen(&mut self, epoch: u64) {
        let expect = self.twin.standing == ExpectedPhase::Draining && self.twin.epoch == epoch;
        assert_eq!(self.house.gate.reopen(Epoch(epoch)), expect);
        if expect {
            self.twin.standing = ExpectedPhase::Open;
        }
    }

    fn stop(&mut self) {
        self.house.leases.support.end();
        self.twin.stopped = true;
    }

    fn suspend(&mut self, epoch: u64) {
        let expect = self.twin.standing == ExpectedPhase::Open && self.twin.epoch == epoch;
        assert_eq!(self.house.gate.suspend(Epoch(epoch)), expect);
        if expect {
            self.twin.standing = ExpectedPhase::Draining;
        }
    }

    /// Compares everything observable with the model.
    fn compare(&self) {
        let mut valid = BTreeSet::new();
        for lease in &self.leases {
            let expect = self.twin.may_begin(lease.epoch().0);
            assert_eq!(lease.check(), expect);
            assert_eq!(lease.is_valid(), expect.is_ok());
            assert_eq!(lease.remaining().is_zero(), expect.is_err());
            valid.extend(expect.is_ok().then_some(lease.epoch()));
        }
        for (permit, (epoch, ..)) in self.permits.iter().zip(&self.twin.permits) {
            assert_eq!(permit.check(), self.twin.may_end(*epoch));
            valid.extend(permit.check().is_ok().then_some(permit.epoch()));
        }
        assert!(valid.len() <= 1, "leases of several epochs are valid: {valid:?}");
        let oldest = self.twin.permits.first().map(|permit| (self.permits.len(), at(permit.2)));
        assert_eq!(self.house.gate.outstanding(), oldest);
        let epoch = self.twin.leads(self.twin.epoch).then_some(Epoch(self.twin.epoch));
        assert_eq!(self.house.gate.epoch(), epoch);
    }

    /// Checks that exactly those waiters were woken whose condition is met.
    fn wake(&mut self) {
        let twin = &self.twin;
        self.waiters.retain_mut(|(wanted, waiting)| match (waiting.poll(), twin.ending(wanted)) {
            (Poll::Pending, None) => true,
            (Poll::Ready(ending), Some(expect)) => {
                assert_eq!(ending, expect, "{wanted:?}");
                false
            }
            (polled, expect) => panic!("{wanted:?}: {polled:?}, but the model expects {expect:?}"),
        });
    }
}

fn settled(wait: impl Future<Output = ()> + 'static) -> Waiting<Ending> {
    Waiting::new(async move {
        wait.await;
        Ending::Settled
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn gates_match_a_simple_model(steps in prop::collection::vec(step(), 1..120)) {
        let mut walk = Walk::new();
        walk.take(&Step::Extend { until: 50 });
        walk.take(&Step::Open { epochs: 1, versions: 1 });
        for step in &steps {
            walk.take(step);
        }
    }
}
