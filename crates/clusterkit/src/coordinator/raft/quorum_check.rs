//! Stops the messages of a leader that no majority answers, like CheckQuorum in etcd.
//!
//! Openraft's leader keeps leading until it learns of a later term. A leader that can send but not receive
//! never does, and its messages keep the other nodes from electing another leader. So a leader that no
//! majority answers stops sending. It resumes for a short time at regular intervals, because the other
//! nodes may be unable to elect a leader without its vote.
//!
//! Openraft has a similar option, `quorum_loss_probe_interval`. But it includes the time during which the
//! leader itself was paused: a leader that was frozen for a moment would be replaced.

use std::sync::OnceLock;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Instant as _, RaftMetrics};
use openraft_rt_tokio::TokioInstant;
use parking_lot::Mutex;

use super::config::{ELECTION_TIMEOUT_MAX, HEARTBEAT, HEARTBEAT_TIMEOUT};
use super::types::TypeConfig;

/// How long a leader continues to send without responses from a majority.
const UNANSWERED_MAX: Duration = Duration::from_millis(600);
/// Interval at which a silent leader sends again. Leaves the other nodes enough time for an election.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// How long a silent leader sends at each of these intervals. Long enough for a heartbeat to every node.
const PROBE_TIME: Duration = Duration::from_millis(200);

const _: () = assert!(UNANSWERED_MAX.as_millis() >= 5 * HEARTBEAT.as_millis());
const _: () = assert!(PROBE_TIME.as_millis() >= 2 * HEARTBEAT.as_millis());
// Voters wait until the leader's lease is over and for their own election timeout, then they vote.
const _: () =
    assert!(PROBE_INTERVAL.as_millis() > PROBE_TIME.as_millis() + 3 * ELECTION_TIMEOUT_MAX.as_millis());

type Metrics = WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>;

/// Decides whether the leader may send messages.
#[derive(Default)]
pub(super) struct QuorumCheck {
    metrics: OnceLock<Metrics>,
    unanswered: Mutex<Option<QuorumSilence>>,
}

/// How long a majority hasn't answered any new message.
#[derive(Debug, Clone, Copy)]
struct QuorumSilence {
    term: u64,
    /// Send time of the last message that a majority has answered.
    last_acked: Option<TokioInstant>,
    time: Duration,
    asked_at: TokioInstant,
}

/// The leader must not send messages now.
#[derive(Debug, thiserror::Error)]
#[error(
    "a majority of the voters does not respond; this leader sends nothing, so that another one can be elected; check the other voters and the network"
)]
pub(super) struct QuorumLost;

impl QuorumCheck {
    /// Sets the source of the information about responses. Until then, the leader may always send.
    pub(super) fn listen(&self, metrics: Metrics) {
        self.metrics.get_or_init(|| metrics);
    }

    /// Returns an error if the leader must not send a message now. Must be called before each message.
    pub(super) fn check(&self) -> Result<(), QuorumLost> {
        let Some(metrics) = self.metrics.get() else { return Ok(()) };
        let (term, last_acked) = {
            let metrics = metrics.borrow_watched();
            if metrics.membership_config.membership().voter_ids().eq([metrics.id]) {
                return Ok(());
            }
            (metrics.current_term, metrics.last_quorum_acked.map(|at| *at))
        };
        let unanswered = self.unanswered(term, last_acked, TokioInstant::now());
        let is_probing = unanswered.as_millis() % PROBE_INTERVAL.as_millis() < PROBE_TIME.as_millis();
        if unanswered < UNANSWERED_MAX || is_probing { Ok(()) } else { Err(QuorumLost) }
    }

    /// Updates and returns the time without responses. Each call adds at most the timeout of a heartbeat, so
    /// that the time during which this node was paused doesn't count.
    fn unanswered(&self, term: u64, last_acked: Option<TokioInstant>, now: TokioInstant) -> Duration {
        let mut unanswered = self.unanswered.lock();
        let before = unanswered.filter(|before| before.term == term && before.last_acked == last_acked);
        let time = before.map_or(Duration::ZERO, |it| it.time + (now - it.asked_at).min(HEARTBEAT_TIMEOUT));
        *unanswered = Some(QuorumSilence { term, last_acked, time, asked_at: now });
        time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_during_which_the_leader_was_paused_does_not_count() {
        let (quorum_check, start) = (QuorumCheck::default(), TokioInstant::now());
        let unanswered = |term, last_acked, millis| {
            quorum_check.unanswered(term, last_acked, start + Duration::from_millis(millis))
        };
        assert_eq!(unanswered(1, None, 0), Duration::ZERO);
        assert_eq!(unanswered(1, None, 100), Duration::from_millis(100));
        assert_eq!(unanswered(1, None, 5_100), Duration::from_millis(300));
        assert_eq!(unanswered(1, Some(start), 5_200), Duration::ZERO);
        assert_eq!(unanswered(1, Some(start), 5_300), Duration::from_millis(100));
        assert_eq!(unanswered(2, Some(start), 5_400), Duration::ZERO);
    }
}
