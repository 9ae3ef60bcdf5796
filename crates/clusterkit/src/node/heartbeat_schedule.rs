//! Schedule of a node's heartbeats.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

use super::message::kind;
use super::shared::Shared;
use crate::coordinator::raft::RaftGroup;

/// Pause before the controller is asked again for its interval.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Schedule of heartbeats. Heartbeats are sent together with those of the control plane's Raft group where
/// possible, so that an idle machine wakes up once for both.
#[derive(Debug)]
pub(super) struct HeartbeatSchedule {
    interval: watch::Receiver<Duration>,
    last: Option<Instant>,
    raft_heartbeats: watch::Receiver<()>,
}

impl HeartbeatSchedule {
    /// Creates a schedule that starts immediately. It repeats after this node's interval or the controller's, whichever is
    /// shorter: 25 % earlier at most, or 20 % later.
    pub(super) fn start(shared: &Arc<Shared>, raft: &RaftGroup) -> Self {
        let (sender, interval) = watch::channel(shared.settings.controller.detector.heartbeat);
        shared.spawn_until_stop(follow_controller(Arc::clone(shared), raft.clone(), sender));
        Self { interval, last: None, raft_heartbeats: raft.heartbeats() }
    }

    /// Waits for the next heartbeat. Cancel-safe.
    pub(super) async fn next(&mut self) {
        while let Some(last) = self.last {
            let interval = *self.interval.borrow_and_update();
            let (soonest, latest) = (last + interval / 4 * 3, last + interval / 5 * 6);
            tokio::select! {
                Ok(()) = self.interval.changed() => {}
                Ok(()) = self.raft_heartbeats.changed() => if Instant::now() >= soonest { break },
                () = sleep_until(latest) => break,
            }
        }
        self.last = Some(Instant::now());
    }
}

/// Asks each new controller for its interval, because the controller judges silence by its own settings (rule F1).
async fn follow_controller(shared: Arc<Shared>, raft: RaftGroup, interval: watch::Sender<Duration>) {
    loop {
        let leadership = raft.leadership();
        tokio::select! {
            biased;
            _ = raft.leadership_changed(leadership) => {}
            () = adopt_interval(&shared, &interval) => {}
        }
        if !raft.leadership_changed(leadership).await {
            return;
        }
    }
}

async fn adopt_interval(shared: &Shared, interval: &watch::Sender<Duration>) {
    let (own, expected) =
        (shared.settings.controller.detector.heartbeat, interval_of_controller(shared).await);
    if expected != own {
        warn!(
            target: "clusterkit::node", ?own, ?expected,
            "`heartbeat` differs between this node and the controller; using the shorter interval; set the same value on all nodes"
        );
    }
    let next = own.min(expected);
    if next > *interval.borrow() {
        // The support of the previous controller wouldn't outlast the longer interval, so it must be renewed first.
        sleep(shared.patience()).await;
    }
    interval.send_replace(next);
}

/// Returns the interval of the controller, once there is a controller and it responds.
async fn interval_of_controller(shared: &Shared) -> Duration {
    loop {
        match shared.controller() {
            Some(None) => return shared.settings.controller.detector.heartbeat,
            Some(Some(target)) => {
                if let Ok(interval) =
                    shared.ask(&target, kind::HEARTBEAT_INTERVAL, Bytes::new(), shared.patience()).await
                {
                    return interval;
                }
            }
            None => {}
        }
        sleep(RETRY_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVERY: Duration = Duration::from_millis(200);

    async fn beats_of(count: usize, raft_heartbeats: watch::Receiver<()>) -> Vec<u128> {
        let (start, interval) = (Instant::now(), watch::Sender::new(EVERY).subscribe());
        let mut beats = HeartbeatSchedule { interval, last: None, raft_heartbeats };
        let mut at = Vec::new();
        for _ in 0..count {
            beats.next().await;
            at.push(start.elapsed().as_millis());
        }
        at
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeats_follow_those_of_raft() {
        let raft_heartbeats = watch::Sender::new(());
        let heard = raft_heartbeats.subscribe();
        tokio::spawn(async move {
            for _ in 0..5 {
                tokio::time::sleep(EVERY / 2).await; // tidy: the clock is paused
                raft_heartbeats.send_replace(());
            }
            std::future::pending::<()>().await;
        });
        assert_eq!(beats_of(5, heard).await, [0, 200, 400, 640, 880]);
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeats_continue_without_those_of_raft() {
        let heard = watch::Sender::new(()).subscribe();
        assert_eq!(beats_of(3, heard).await, [0, 240, 480]);
    }
}
