//! Schedule of a node's heartbeats.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// Schedule of heartbeats. Heartbeats are sent together with those of the control plane's Raft group where
/// possible, so that an idle machine wakes up once for both.
#[derive(Debug)]
pub(super) struct HeartbeatSchedule {
    every: Duration,
    last: Option<Instant>,
    raft_heartbeats: watch::Receiver<()>,
}

impl HeartbeatSchedule {
    /// Creates a schedule that starts immediately and repeats after about `every`: 25 % earlier at most, or
    /// 20 % later.
    pub(super) fn new(every: Duration, raft_heartbeats: watch::Receiver<()>) -> Self {
        Self { every, last: None, raft_heartbeats }
    }

    /// Waits for the next heartbeat. Cancel-safe.
    pub(super) async fn next(&mut self) {
        if let Some(last) = self.last {
            let (soonest, latest) = (last + self.every / 4 * 3, last + self.every / 5 * 6);
            loop {
                tokio::select! {
                    Ok(()) = self.raft_heartbeats.changed() => if Instant::now() >= soonest { break },
                    () = sleep_until(latest) => break,
                }
            }
        }
        self.last = Some(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVERY: Duration = Duration::from_millis(200);

    async fn beats_of(count: usize, raft_heartbeats: watch::Receiver<()>) -> Vec<u128> {
        let (start, mut beats) = (Instant::now(), HeartbeatSchedule::new(EVERY, raft_heartbeats));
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
