//! Tracks the activity of a connection, to close connections that are silent or don't read for too long.

use std::collections::BTreeMap;
use std::sync::Arc;

use hyper::Version;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use crate::http::limits::{
    CLOSE_TIMEOUT, FIRST_REQUEST_CHECK_INTERVAL, FIRST_REQUEST_TIMEOUT, HEADER_TIMEOUT, IDLE_TIMEOUT,
    SEND_TIMEOUT, SILENCE_CHECK_INTERVAL,
};
use crate::net::Usage;

/// Activity of one connection. Clones share it.
///
/// Changes several times per request. The task that closes silent connections polls it: waking the task at
/// each change would cost more than everything else here.
#[derive(Debug, Clone)]
pub(in crate::http) struct Activity(Arc<Mutex<ConnectionState>>);

/// State of a connection.
#[derive(Debug)]
struct ConnectionState {
    /// The requests in progress, by number. A request whose response waits for the client has a deadline.
    requests: BTreeMap<u64, Option<Instant>>,
    next_number: u64,
    /// When a connection without requests in progress has been silent for too long.
    deadline: Instant,
    /// True if the next bytes start a request. On HTTP/2, bytes after the first request can belong to the
    /// connection itself.
    awaits_headers: bool,
    /// True if a request has had a valid credential, or needs none.
    is_known: bool,
}

impl Activity {
    pub(super) fn new() -> Self {
        let deadline = Instant::now() + FIRST_REQUEST_TIMEOUT;
        Self(Arc::new(Mutex::new(ConnectionState {
            requests: BTreeMap::new(),
            next_number: 0,
            deadline,
            awaits_headers: true,
            is_known: false,
        })))
    }

    /// Records that the client is no stranger, which protects its requests from evictions.
    pub(in crate::http) fn set_known(&self) {
        self.0.lock().is_known = true;
    }

    /// Records that bytes have arrived.
    pub(super) fn read(&self) {
        let mut state = self.0.lock();
        if state.requests.is_empty() && state.awaits_headers {
            state.deadline = Instant::now() + HEADER_TIMEOUT;
            state.awaits_headers = false;
        }
    }

    /// Records the start of a request. The request ends when the returned value is dropped.
    pub(super) fn begin(&self, version: Version) -> RunningRequest {
        let mut state = self.0.lock();
        let number = state.next_number;
        state.next_number += 1;
        state.requests.insert(number, None);
        state.awaits_headers = version != Version::HTTP_2;
        RunningRequest { activity: self.clone(), number }
    }

    pub(super) fn usage(&self) -> Usage {
        let state = self.0.lock();
        match (state.requests.is_empty(), state.is_known) {
            (true, _) if state.next_number == 0 => Usage::New,
            (true, _) => Usage::Idle,
            (false, false) => Usage::Stranger,
            (false, true) => Usage::Busy,
        }
    }

    /// Returns the number of requests so far; `None` while one is in progress.
    pub(super) fn finished_count(&self) -> Option<u64> {
        let state = self.0.lock();
        state.requests.is_empty().then_some(state.next_number)
    }

    /// Returns when the first request has begun, or after [`CLOSE_TIMEOUT`].
    pub(super) async fn first_request(&self) {
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        while self.finished_count() == Some(0) && Instant::now() < deadline {
            sleep(FIRST_REQUEST_CHECK_INTERVAL).await;
        }
    }

    /// Returns when the client has been silent, or has not read a response, for too long.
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

    /// Returns when the connection has to be closed. `None` while the client waits for all of its requests.
    fn deadline(&self) -> Option<Instant> {
        let state = self.0.lock();
        if state.requests.is_empty() {
            Some(state.deadline)
        } else {
            state.requests.values().flatten().min().copied()
        }
    }
}

/// A request in progress. Dropping it ends the request.
#[derive(Debug)]
pub(super) struct RunningRequest {
    activity: Activity,
    number: u64,
}

impl RunningRequest {
    /// Records whether the response waits for the client, which then has [`SEND_TIMEOUT`] to read more of it.
    pub(super) fn set_waits_for_client(&self, waits: bool) {
        self.activity.0.lock().requests.insert(self.number, waits.then(|| Instant::now() + SEND_TIMEOUT));
    }
}

impl Drop for RunningRequest {
    fn drop(&mut self) {
        let mut state = self.activity.0.lock();
        state.requests.remove(&self.number);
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

    #[test]
    fn a_connection_is_new_until_its_first_request() {
        let activity = Activity::new();
        activity.read();
        assert_eq!(activity.usage(), Usage::New);
        drop(activity.begin(Version::HTTP_11));
        assert_eq!(activity.usage(), Usage::Idle);
    }

    #[tokio::test(start_paused = true)]
    async fn connection_without_a_request_times_out() {
        assert_eq!(silent_after(&Activity::new()).await, FIRST_REQUEST_TIMEOUT);
    }

    /// Otherwise a closing port would keep taking requests on this connection.
    #[tokio::test(start_paused = true)]
    async fn the_wait_for_the_first_request_ends_with_that_request() {
        let (activity, start) = (Activity::new(), Instant::now());
        activity.first_request().await;
        assert_eq!(start.elapsed(), CLOSE_TIMEOUT);
        tokio::join!(biased; activity.first_request(), async { activity.begin(Version::HTTP_11) });
        assert!(start.elapsed() < CLOSE_TIMEOUT + CLOSE_TIMEOUT / 10);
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
