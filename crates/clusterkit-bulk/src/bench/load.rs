//! Sends the requests of a benchmark, and measures them.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clusterkit_client::Error;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use super::pace::{Bounds, Pace, ScheduledRequest};
use super::report::Report;

/// Interval between two updates of the progress.
const SHOW_EVERY: Duration = Duration::from_millis(250);

/// A part of a benchmark, in which a number of clients send requests.
pub struct Part {
    /// Number of concurrent requests.
    pub clients: u32,
    /// The limits and the rate of the part.
    pub bounds: Bounds,
    /// Receives a line with the progress, several times per second.
    pub show: Box<dyn FnMut(&str) + Send>,
}

impl fmt::Debug for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Part").field("bounds", &self.bounds).finish_non_exhaustive()
    }
}

/// Runs a part of a benchmark. Returns the results of each kind of request.
///
/// `kind` returns the index in `kinds` of the request with a number, and `request` sends it with the state `load` that all
/// clients share. `request` returns the number of keys, jobs or graph elements; 0 if something was missing, and `None` if
/// no work is left. A client stops when one of its requests is denied.
pub(super) async fn run<L, F>(
    load: &Arc<L>,
    Part { clients, bounds, mut show }: Part,
    kinds: &[&str],
    kind: impl Fn(u64) -> usize + Clone + Send + 'static,
    request: impl Fn(Arc<L>, u64) -> F + Clone + Send + 'static,
) -> Vec<Report>
where
    L: Send + Sync + 'static,
    F: Future<Output = Option<Result<u32, Error>>> + Send + 'static,
{
    let begun = Instant::now();
    let pace = Arc::new(Pace::new(bounds, begun));
    let reports: Vec<_> = kinds.iter().map(|kind| Report::new(kind, clients)).collect();
    let reports = Arc::new(Mutex::new(reports));
    let mut running = JoinSet::new();
    for _ in 0..clients {
        let (pace, reports) = (Arc::clone(&pace), Arc::clone(&reports));
        let (load, kind, request) = (Arc::clone(load), kind.clone(), request.clone());
        running.spawn(async move {
            while let Some(ScheduledRequest { number, due, is_missed }) = pace.next(Instant::now()) {
                if is_missed {
                    reports.lock()[kind(number)].note_missed(due.elapsed());
                    continue;
                }
                // Sleep only if necessary: even a sleep until a past time lasts until the next tick of the timer.
                if due > Instant::now() {
                    tokio::time::sleep_until(due.into()).await;
                }
                let Some(result) = request(Arc::clone(&load), number).await else { return };
                let is_denied = matches!(result, Err(Error::Denied { .. }));
                reports.lock()[kind(number)].note(due.elapsed(), result);
                if is_denied {
                    return;
                }
            }
        });
    }
    let mut tick = tokio::time::interval(SHOW_EVERY);
    loop {
        tokio::select! {
            ended = running.join_next() => if ended.is_none() { break },
            _ = tick.tick() => {
                let percent = pace.progress(Instant::now()) * 100.0;
                let counts: Vec<_> = reports.lock().iter().map(|report| format!("{} {}s", report.keys, report.op)).collect();
                show(&format!("{percent:3.0} %  {}", counts.join(", ")));
            }
        }
    }
    let (mut reports, duration) = (std::mem::take(&mut *reports.lock()), pace.duration(Instant::now()));
    reports.iter_mut().for_each(|report| report.duration = duration);
    reports
}
