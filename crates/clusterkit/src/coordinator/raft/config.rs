//! Timeouts of the Raft group. They are coordinated with those of the failure detector.
//!
//! - Heartbeat: 100 ms. Three heartbeats fit into the shortest election timeout.
//! - Election: 300 to 450 ms, after the leader's lease of 450 ms. So a silent controller is replaced after 750 to
//!   900 ms. Pre-vote keeps nodes that can't win from disturbing the group.
//! - Append: 1 s. A follower answers after its sync. With a shorter timeout, a follower with a slow disk would
//!   get the same entries again and again, each time together with more new ones.
//! - Vote: 1 s, because a vote takes two syncs. A response counts until the candidate starts its next election.
//! - Failure detector: heartbeats every 200 ms, suspect after 600 ms, dead after 1 s. See
//!   `clusterkit_core::member::Config`.

use std::time::Duration;

use clusterkit_core::limits::ENTRY_BYTES_MAX;
use clusterkit_storage::limits::RECORD_BYTES_MAX;
use clusterkit_wire::limits::{FRAME_BYTES_MAX_CONTROL, FRAME_HEADER_BYTES};
use openraft::{Config, SnapshotPolicy};

use crate::net::millis;

/// Interval of the leader's heartbeats.
pub(crate) const HEARTBEAT: Duration = Duration::from_millis(100);
/// How long the leader waits for the response to a heartbeat. Meanwhile, the follower gets no other heartbeat.
pub(super) const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(200);
/// Shortest time from the end of the leader's lease until a follower starts an election.
pub(crate) const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(300);
/// Longest time from the end of the leader's lease until a follower starts an election. Also the length of the
/// lease: for this time after each contact, a follower refuses to vote against the leader.
pub(crate) const ELECTION_TIMEOUT_MAX: Duration = Duration::from_millis(450);

/// How long a follower may take to store entries and respond. If a response is lost, new entries wait for
/// this time; heartbeats continue in parallel, and a broken connection ends the wait immediately.
pub(super) const APPEND_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a voter may take to store its vote and respond.
pub(super) const VOTE_TIMEOUT: Duration = APPEND_TIMEOUT;

/// Number of entries between two snapshots. Small, because snapshots of the control plane are small and the
/// log must not grow.
const SNAPSHOT_ENTRIES: u64 = 2_000;
/// Number of entries that are kept before a snapshot, for followers that are slightly behind.
const ENTRIES_KEPT: u64 = 500;
/// Maximum number of entries per append message.
const ENTRIES_PER_MESSAGE: u64 = 64;
/// Maximum size of the entries of an append message, in bytes. The first entry is always sent, whatever its
/// size: at most [`ENTRY_BYTES_MAX`] plus a small overhead.
pub(super) const APPEND_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of an append message with a single entry, not counting the entry's commands, in bytes.
const APPEND_OVERHEAD_BYTES: usize = 1024;
/// Lowest network throughput for which append messages have enough time: 32 Mbit/s. On a slower network,
/// the largest entries would time out and be repeated forever.
const APPEND_BYTES_PER_SECOND: u64 = 4 * 1024 * 1024;
/// Timeout for sending a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

const _: () = assert!(HEARTBEAT.as_millis() * 3 <= ELECTION_TIMEOUT_MIN.as_millis());
const _: () = assert!(HEARTBEAT_TIMEOUT.as_millis() < ELECTION_TIMEOUT_MIN.as_millis());
const _: () = assert!(ELECTION_TIMEOUT_MIN.as_millis() < ELECTION_TIMEOUT_MAX.as_millis());
// A follower may need two syncs, because entries can arrive during the first. It must not run into the
// timeout before another node would start an election.
const _: () = assert!(APPEND_TIMEOUT.as_millis() > ELECTION_TIMEOUT_MAX.as_millis());
const _: () = assert!(APPEND_TIMEOUT.as_millis() < SNAPSHOT_TIMEOUT.as_millis());
const _: () = assert!(ENTRIES_KEPT < SNAPSHOT_ENTRIES);
const _: () = assert!(APPEND_BYTES_MAX <= ENTRY_BYTES_MAX);
// Every entry that can be proposed must fit into a message and into a log record.
const _: () =
    assert!(FRAME_HEADER_BYTES + APPEND_OVERHEAD_BYTES + ENTRY_BYTES_MAX <= FRAME_BYTES_MAX_CONTROL);
const _: () = assert!(APPEND_OVERHEAD_BYTES + ENTRY_BYTES_MAX <= RECORD_BYTES_MAX);

/// Returns the timeout of an append message of the given size. `ttl` is the timeout of a message without
/// entries; large messages get additional time for the transfer.
pub(super) fn append_timeout(ttl: Duration, bytes: usize) -> Duration {
    let millis = (bytes as u64).saturating_mul(1_000) / APPEND_BYTES_PER_SECOND;
    ttl + Duration::from_millis(millis)
}

pub(super) fn raft_config(cluster_name: &str) -> Config {
    Config {
        cluster_name: cluster_name.to_owned(),
        heartbeat_interval: millis(HEARTBEAT),
        election_timeout_min: millis(ELECTION_TIMEOUT_MIN),
        election_timeout_max: millis(ELECTION_TIMEOUT_MAX),
        enable_pre_vote: Some(true),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_ENTRIES),
        max_in_snapshot_log_to_keep: ENTRIES_KEPT,
        max_payload_entries: ENTRIES_PER_MESSAGE,
        // Three equal values make the pause constant. By default, openraft doubles the pause up to a
        // second, in which a returning node would get no messages. The transport has its own pauses, and
        // ends them when the other node connects.
        backoff: Some(vec![format!("{}ms", HEARTBEAT.as_millis()); 3].join(" ")),
        install_snapshot_timeout: millis(SNAPSHOT_TIMEOUT),
        // Otherwise a former leader starts an election without a pre-vote when it restarts, which can depose its
        // successor.
        enable_leader_restore: Some(false),
        // If the disk of a voter loses data that it reported as flushed, the leader sends the lost entries
        // again. Otherwise the leader would never find a matching entry.
        allow_log_reversion: Some(true),
        ..Config::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_append_messages_get_a_longer_timeout() {
        let ttl = Duration::from_millis(75);
        let check = |bytes, expect| assert_eq!(append_timeout(ttl, bytes), Duration::from_millis(expect));
        check(100, 75);
        check(APPEND_BYTES_MAX, 75 + 250);
        check(ENTRY_BYTES_MAX, 75 + 1_000);
    }
}
