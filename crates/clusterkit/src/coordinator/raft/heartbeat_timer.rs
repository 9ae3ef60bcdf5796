//! Replaces openraft's periodic timer checks, to save CPU wake-ups.
//!
//! By default, openraft checks 50 times per second on every node whether a heartbeat or an election is due.
//! This caused nearly half of the wake-ups in an idle cluster. But a leader knows when its next heartbeat
//! is due, and a follower that has just heard from its leader won't start an election. So openraft's ticks
//! are only enabled while no leader has been heard from for a while, and the leader's heartbeats are
//! triggered explicitly.

use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::config::{ELECTION_TIMEOUT_MIN, HEARTBEAT};
use super::types::Raft;

/// How long the ticks stay disabled after a message from the leader. As long as the shortest election
/// timeout allows.
const TICK_PAUSE: Duration = Duration::from_millis(250);

const _: () = assert!(TICK_PAUSE.as_millis() > HEARTBEAT.as_millis());
// After the ticks are enabled, the first one comes within a fifth of a heartbeat interval.
const _: () = assert!(TICK_PAUSE.as_millis() + HEARTBEAT.as_millis() / 4 < ELECTION_TIMEOUT_MIN.as_millis());

/// Time of the last message from the leader, or of the last heartbeat if this node is the leader. Other
/// periodic messages are sent at the same time, so that the node wakes up only once.
#[derive(Debug, Clone, Default)]
pub(super) struct HeartbeatTimer(watch::Sender<Option<Instant>>);

impl HeartbeatTimer {
    /// Records a message from the leader, or a heartbeat of this node as the leader.
    pub(super) fn note(&self, at: Instant) {
        self.0.send_modify(|last| *last = (*last).max(Some(at)));
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Option<Instant>> {
        self.0.subscribe()
    }

    /// Returns how long the ticks can stay disabled. `None` if they are needed now.
    fn tick_pause(&self) -> Option<Duration> {
        let last = *self.0.borrow();
        let tick_pause = (last? + TICK_PAUSE).saturating_duration_since(Instant::now());
        (!tick_pause.is_zero()).then_some(tick_pause)
    }

    /// Triggers heartbeats, and enables or disables openraft's ticks, until the group stops.
    pub(super) async fn run(self, raft: Raft) {
        let (mut metrics, mut heard) = (raft.server_metrics(), self.subscribe());
        loop {
            let state = metrics.borrow_watched().state;
            let tick_pause = match state {
                ServerState::Leader => {
                    if raft.trigger().heartbeat().await.is_err() {
                        return;
                    }
                    self.note(Instant::now());
                    Some(HEARTBEAT)
                }
                ServerState::Follower | ServerState::Learner => self.tick_pause(),
                ServerState::Candidate | ServerState::Shutdown => None,
            };
            heard.mark_unchanged();
            raft.runtime_config().tick(tick_pause.is_none());
            tokio::select! {
                changed = metrics.changed() => if changed.is_err() { return },
                Ok(()) = heard.changed(), if state != ServerState::Leader => {}
                () = sleep(tick_pause.unwrap_or(HEARTBEAT)) => {}
            }
        }
    }
}
