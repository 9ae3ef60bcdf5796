//! Settings of the replicas.

use core::time::Duration;

use super::mistake::DisabledRules;

/// Maximum size of the payload of a record, in bytes.
pub const PAYLOAD_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Longest promise of support. A node waits this long after its start before it leads, because it doesn't
/// know what it promised before the restart.
pub const SUPPORT_MAX: Duration = Duration::from_millis(500);
/// Maximum number of pending reads per replica.
pub const READS_MAX: usize = 4_096;
/// Maximum number of pending writes per replica.
pub const WRITES_MAX: usize = 4_096;

/// Settings of all replicas of a node. Nodes of a cluster may have different settings, for example during a
/// rolling change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// Time in which a member has to reach the leader's log end, or is removed from the in-sync set. Default 500 ms.
    /// Until then, every write waits for the slow member. A lower value removes healthy members during
    /// short disk stalls.
    pub lag_max: Duration,
    /// Duration of a promise of support (P). Default 150 ms. After the failure of a leader that served
    /// linearizable reads, the next leader may have to wait this long. At most [`SUPPORT_MAX`].
    pub support: Duration,
    /// Percentage by which the receiver of a promise shortens it, to allow for different clock rates (eps).
    /// Default 10, which is safe as long as clocks run within 5 % of true time.
    pub clock_margin_percent: u32,
    /// Time without a response after which a message is sent again. Default 100 ms. Must be longer than a
    /// round trip and a disk sync.
    pub resend: Duration,
    /// Longest pause between two attempts to attach to the leader. Default 1 s. The first pause is
    /// `resend`, and each next one is twice as long.
    pub attach_pause_max: Duration,
    /// Time that a removed member has to keep up before it is added to the in-sync set again. Default 1 s.
    /// Doubles with each removal.
    pub expand_after: Duration,
    /// Upper limit for `expand_after` after it was doubled. Default 20 s. A member that was removed many
    /// times stays out this long after it has recovered, unless writes wait for it.
    pub expand_after_max: Duration,
    /// Longest time for which writes are refused during a handover. Afterwards writes continue, and the
    /// handover is tried again later. Default 500 ms.
    pub drain_max: Duration,
    /// Pause between two attempts to hand over or to resign. Default 1 s.
    pub drain_pause: Duration,
    /// Longest pause between two reports of a stall. Default 20 s. The first pause is twice `lag_max`, and
    /// each next one is twice as long.
    pub stall_pause_max: Duration,
    /// Time for which the data of a replica is kept after the replica was removed from this node. Default 1
    /// min.
    pub removal_grace: Duration,
    /// Maximum size of the records in flight to one follower of one partition, in bytes. Default 4 MiB.
    pub window_bytes: usize,
    /// Maximum size of the records in flight to one node, for all partitions together, in bytes. Default 16
    /// MiB. May be exceeded by one record. When the window is full, the partitions take turns, so that no
    /// partition waits until another one has sent everything. A window smaller than the data that the link
    /// carries during a round trip and a disk sync leaves the link idle.
    pub node_window_bytes: usize,
    /// Maximum size of the records in one message and in one batch to apply, in bytes. Default 256 KiB. A
    /// single record may be larger.
    pub batch_bytes: usize,
    /// Size of the uncommitted records at which new writes are refused, in bytes. Default 16 MiB.
    pub uncommitted_bytes_max: usize,
    /// Maximum size of the records that one replica keeps in memory for slow followers, in bytes. Default 4
    /// MiB.
    pub tail_bytes_max: usize,
    /// Maximum size of such records for all replicas of the node together, in bytes. Default 128 MiB. Above
    /// this limit each replica keeps an equal part, and other records are read from the disk when they are
    /// needed.
    pub tails_bytes_max: usize,
    /// Protocol rule that is disabled on purpose, to check that tests notice.
    #[doc(hidden)]
    pub mistakes: DisabledRules,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            lag_max: Duration::from_millis(500),
            support: Duration::from_millis(150),
            clock_margin_percent: 10,
            resend: Duration::from_millis(100),
            attach_pause_max: Duration::from_secs(1),
            expand_after: Duration::from_secs(1),
            expand_after_max: Duration::from_secs(20),
            drain_max: Duration::from_millis(500),
            drain_pause: Duration::from_secs(1),
            stall_pause_max: Duration::from_secs(20),
            removal_grace: Duration::from_mins(1),
            window_bytes: 4 << 20,
            node_window_bytes: 16 << 20,
            batch_bytes: 256 << 10,
            uncommitted_bytes_max: 16 << 20,
            tail_bytes_max: 4 << 20,
            tails_bytes_max: 128 << 20,
            mistakes: DisabledRules::default(),
        }
    }
}

impl Config {
    /// Checks the settings and the relations between them.
    ///
    /// # Errors
    ///
    /// The first rule that is violated.
    pub fn check(&self) -> Result<(), &'static str> {
        let rules = [
            (!self.lag_max.is_zero(), "lag_max must not be zero"),
            (!self.support.is_zero(), "support must not be zero"),
            (!self.resend.is_zero(), "resend must not be zero"),
            (!self.expand_after.is_zero(), "expand_after must not be zero"),
            (!self.drain_max.is_zero(), "drain_max must not be zero"),
            (!self.drain_pause.is_zero(), "drain_pause must not be zero"),
            (self.window_bytes > 0, "window_bytes must not be zero"),
            (self.node_window_bytes > 0, "node_window_bytes must not be zero"),
            (self.batch_bytes > 0, "batch_bytes must not be zero"),
            (self.uncommitted_bytes_max > 0, "uncommitted_bytes_max must not be zero"),
            (self.tail_bytes_max > 0, "tail_bytes_max must not be zero"),
            (self.tails_bytes_max > 0, "tails_bytes_max must not be zero"),
            // A smaller margin for clock rates isn't safe, and a larger one isn't useful.
            ((10..=50).contains(&self.clock_margin_percent), "clock_margin_percent must be from 10 to 50"),
            (self.support <= SUPPORT_MAX, "support must not exceed SUPPORT_MAX"),
            // Otherwise a lost message would not be sent again before its receiver counts as lagging.
            (self.resend < self.lag_max, "resend must be shorter than lag_max"),
            (self.resend <= self.attach_pause_max, "resend must not exceed attach_pause_max"),
            (self.lag_max <= self.stall_pause_max, "lag_max must not exceed stall_pause_max"),
            (self.expand_after <= self.expand_after_max, "expand_after must not exceed expand_after_max"),
        ];
        rules.into_iter().find(|(holds, _)| !holds).map_or(Ok(()), |(_, rule)| Err(rule))
    }
}
