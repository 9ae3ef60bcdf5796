//! The simulated network: blocked links, delays, lost and repeated messages.

use std::time::Duration;

use clusterkit_core::time::Instant;

use clusterkit_random::Random;

/// Index of the control plane among the sites. The nodes have the indices 0 to 6.
pub(super) const CONTROL: usize = 7;
/// Maximum number of sites.
pub(super) const SITES: usize = 8;

/// The links between all sites.
#[derive(Debug)]
pub(super) struct Network {
    blocked_until: [[Instant; SITES]; SITES],
    /// For each site: until when its outgoing messages are delayed by `slow_by`.
    slow_until: [Instant; SITES],
    slow_by: Duration,
    latency: Duration,
    /// Maximum random delay. It reorders messages, each of which then waits for a resend, so a follower may never keep up.
    pub(super) jitter: Duration,
    pub(super) loss_permille: u64,
    pub(super) repeat_permille: u64,
    pub(super) late_permille: u64,
}

impl Network {
    pub(super) fn new(latency: Duration) -> Self {
        Self {
            blocked_until: [[Instant::ORIGIN; SITES]; SITES],
            slow_until: [Instant::ORIGIN; SITES],
            slow_by: Duration::ZERO,
            latency,
            jitter: Duration::ZERO,
            loss_permille: 0,
            repeat_permille: 0,
            late_permille: 0,
        }
    }

    /// Blocks the link from one site to another until the given time.
    pub(super) fn block(&mut self, from: usize, to: usize, until: Instant) {
        let blocked = &mut self.blocked_until[from][to];
        *blocked = until.max(*blocked);
    }

    /// Delays all messages from a site until the given time.
    pub(super) fn slow(&mut self, from: usize, until: Instant, by: Duration) {
        self.slow_until[from] = until;
        self.slow_by = by;
    }

    pub(super) fn is_open(&self, now: Instant, from: usize, to: usize) -> bool {
        self.blocked_until[from][to] <= now
    }

    /// Returns the delays with which a message sent now arrives: none if it is lost, two if it is repeated.
    pub(super) fn arrivals(
        &self,
        random: &mut Random,
        now: Instant,
        from: usize,
        to: usize,
    ) -> [Option<Duration>; 2] {
        if !self.is_open(now, from, to) || random.permille(self.loss_permille) {
            return [None, None];
        }
        let first = Some(self.delay(random, now, from));
        let second = random.permille(self.repeat_permille).then(|| self.delay(random, now, from) * 4);
        [first, second]
    }

    fn delay(&self, random: &mut Random, now: Instant, from: usize) -> Duration {
        let jitter = self.jitter.as_micros() as u64;
        let late = match random.permille(self.late_permille) {
            true if random.permille(500) => random.millis(5, 120),
            true => random.millis(10, 1_500),
            false => Duration::ZERO,
        };
        let slow = if self.slow_until[from] > now { self.slow_by } else { Duration::ZERO };
        self.latency + random.micros(0, jitter) + late + slow
    }

    /// Ends all faults of the network.
    pub(super) fn heal(&mut self) {
        *self = Self::new(self.latency);
    }
}
