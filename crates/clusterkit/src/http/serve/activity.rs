//! Tracks the activity of a connection, to close connections that are silent for too long.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hyper::Version;
use tokio::time::{Instant, sleep_until};

use crate::http::limits::{FIRST_REQUEST_TIMEOUT, HEADER_TIMEOUT, IDLE_TIMEOUT, SILENCE_CHECK_INTERVAL};

/// Activity of one connection. Clones share it.
///
/// Changes three times per request. The task that closes silent connections polls it: waking the task at
/// each change would cost more than everything else here.
#[derive(Debug, Clone)]
pub(super) struct Activity(Arc<Mutex<State>>);

/// State of a connection.
#[derive(Debug)]
struct State {
    /// Number of requests in progress.
    requests: usize,
    /// When a connection without requests in progress has been silent for too long.
    deadline: Instant,
    /// True if the next bytes start a request. On HTTP/2, bytes after the first request can belong to the
    /// connection itself.
    awaits_headers: bool,
}

impl Activity {
    pub(super) fn new() -> Self {
        let deadline = Instant::now() + FIRST_REQUEST_TIMEOUT;
        Self(Arc::new(Mutex::new(State { requests: 0, deadline, awaits_headers: true })))
    }

    /// Records that bytes have arrived.
    pub(super) fn read(&self) {
        let mut state = self.state();
        if state.requests == 0 && state.awaits_headers {
            state.deadline = Instant::now() + HEADER_TIMEOUT;
            state.awaits_headers = false;
        }
    }

    /// Records the start of a request. The request ends when the returned value is dropped.
    pub(super) fn begin(&self, version: Version) -> Count {
        let mut state = self.state();
        state.requests += 1;
        state.awaits_headers = version != Version::HTTP_2;
        Count(self.clone())
    }

    /// Returns when the connection has been silent for too long and should be closed.
    pub(super) async fn silence(&self) {
        loop {
            let (now, deadline) = (Instant::now(), self.deadline());
            if deadline.is_some_and(|deadline| deadline <= now) {
                return;
            }
            // No deadline that is set during the pause can pass before the next check.
            let check_at = now + SILENCE_CHECK_INTERVAL;
            sleep_until(deadline.map_or(check_at, |deadline| deadline.min(check_at))).await;
        }
    }

    /// Returns when the connection has been silent for too long. `None` while requests are in progress.
    fn deadline(&self) -> Option<Instant> {
        let state = self.state();
        (state.requests == 0).then_some(state.deadline)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A request in progress. Dropping it ends the request.
#[derive(Debug)]
pub(super) struct Count(Activity);

impl Drop for Count {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.requests -= 1;
        state.deadline = Instant::now() + IDLE_TIMEOUT;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout_at;

    use super::*;

    async fn silent_after(activity: &Activity) -> Duration {
        let start = Instant::now();
        activity.silence().await;
        start.elapsed().round_to_seconds()
    }

    trait RoundToSeconds {
        fn round_to_seconds(self) -> Duration;
    }

    impl RoundToSeconds for Duration {
        fn round_to_seconds(self) -> Duration {
            Duration::from_secs_f64(self.as_secs_f64().round())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn connection_without_a_request_times_out() {
        assert_eq!(silent_after(&Activity::new()).await, FIRST_REQUEST_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_headers_time_out() {
        let activity = Activity::new();
        let dripping = activity.clone();
        let drip = async move {
            loop {
                dripping.read();
                tokio::time::sleep(Duration::from_secs(3)).await; // tidy: the pace of a slow client, in virtual time
            }
        };
        tokio::select! {
            () = drip => unreachable!("the client sends bytes forever"),
            after = silent_after(&activity) => assert_eq!(after, HEADER_TIMEOUT),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn connection_with_a_running_request_is_never_silent() {
        let activity = Activity::new();
        let (first, second) = (activity.begin(Version::HTTP_11), activity.begin(Version::HTTP_11));
        drop(first);
        let long = timeout_at(Instant::now() + IDLE_TIMEOUT * 10, activity.silence()).await;
        assert!(long.is_err(), "one request is still running");
        drop(second);
        assert_eq!(silent_after(&activity).await, IDLE_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_after_a_request_start_the_next_one_only_on_http_1() {
        let check = |version| async move {
            let activity = Activity::new();
            drop(activity.begin(version));
            activity.read();
            silent_after(&activity).await
        };
        assert_eq!(check(Version::HTTP_11).await, HEADER_TIMEOUT);
        assert_eq!(check(Version::HTTP_2).await, IDLE_TIMEOUT);
    }
}
