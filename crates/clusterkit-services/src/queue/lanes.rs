//! Queues whose jobs are spread over several partitions.
//!
//! The first lane of a queue is in the partition of its name, and lane `k` is `k` partitions after it. The
//! first lane stores the number of lanes. Each request to the first lane contains the number that the sender
//! assumes, so a node learns the right number when it needs it. A queue with several lanes keeps their number
//! forever, even if it is deleted, so a node that knows the number can use all lanes without asking the first
//! one. Only an unclean election in the partition of the first lane can change the number.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use clusterkit_core::hash::KeyHash;
use clusterkit_core::id::Epoch;
use clusterkit_core::replica::SessionRequest;
use parking_lot::RwLock;

use super::limits::{LANES_KNOWN_MAX, REQUEST_KEY};
use crate::request::grouped;
use clusterkit_api::Namespace;
use clusterkit_api::queue::{NewJob, QueueName, QueueSetting, QueueSettings, RateLimit};

/// The number of lanes of queues, as far as this node knows.
#[derive(Debug, Default)]
pub(super) struct Lanes {
    /// Queues with more than one lane.
    known: RwLock<BTreeMap<(Namespace, QueueName), QueueLanes>>,
}

/// The lanes of one queue. If queues or kinds of requests shared a counter, alternating requests would always skip
/// the same lanes.
#[derive(Debug, Default)]
struct QueueLanes {
    count: u32,
    /// The last unclean election in the partition of the first lane, when `count` was learned.
    unclean: Option<Epoch>,
    enqueues: AtomicU32,
    leases: AtomicU32,
}

/// The kinds of requests that use the lanes in turn.
#[derive(Debug, Clone, Copy)]
pub(super) enum RoundRobinKind {
    Enqueue,
    Lease,
}

impl Lanes {
    /// Returns the number of lanes and the epoch that were passed to [`learn`](Self::learn).
    pub(super) fn of(&self, namespace: &Namespace, queue: &QueueName) -> Option<(u32, Option<Epoch>)> {
        let known = self.known.read();
        if known.is_empty() {
            return None;
        }
        known.get(&(namespace.clone(), queue.clone())).map(|lanes| (lanes.count, lanes.unclean))
    }

    pub(super) fn learn(&self, namespace: &Namespace, queue: &QueueName, lanes: u32, unclean: Option<Epoch>) {
        if self.of(namespace, queue) == Some((lanes, unclean)) {
            return;
        }
        let mut known = self.known.write();
        if known.len() >= LANES_KNOWN_MAX {
            known.clear();
        }
        known.insert(
            (namespace.clone(), queue.clone()),
            QueueLanes { count: lanes, unclean, ..QueueLanes::default() },
        );
    }

    /// Returns the next lane, in turn.
    pub(super) fn next(&self, namespace: &Namespace, queue: &QueueName, turn: RoundRobinKind) -> u32 {
        let known = self.known.read();
        let Some(lanes) = known.get(&(namespace.clone(), queue.clone())) else { return 0 };
        let counter = match turn {
            RoundRobinKind::Enqueue => &lanes.enqueues,
            RoundRobinKind::Lease => &lanes.leases,
        };
        counter.fetch_add(1, Ordering::Relaxed) % lanes.count
    }
}

/// Assigns jobs to lanes: by group, otherwise by idempotency key, otherwise to the lane `turn`. Returns the
/// jobs of each lane, and their positions in the request.
///
/// Sessions belong to a single partition, so they can't prevent duplicates in several lanes. If the request
/// belongs to a session, each job without an idempotency key gets one that is derived from the request.
pub(super) fn spread(
    jobs: Vec<NewJob>,
    lanes: u32,
    turn: u32,
    request: Option<SessionRequest>,
) -> BTreeMap<u32, (Vec<usize>, Vec<NewJob>)> {
    grouped(jobs.into_iter().enumerate().map(|(position, mut job)| {
        let name = job.group.as_ref().or(job.key.as_ref());
        let lane = name.map_or(turn, |name| KeyHash::Crc16Slots.partition_of(name, lanes).0);
        if let Some(request) = request {
            job.key.get_or_insert_with(|| key(request, position));
        }
        (lane, job)
    }))
}

/// The first byte and the four numbers keep these keys apart from keys of users.
fn key(request: SessionRequest, position: usize) -> Bytes {
    let SessionRequest { session, sequence } = request;
    let name = format!("{}.{}.{sequence}.{position}", session.epoch, session.offset);
    [&[REQUEST_KEY], name.as_bytes()].concat().into()
}

/// Returns the share of a lane in a rate limit. The shares of all lanes add up to the whole limit.
pub(super) fn share(rate: RateLimit, lane: u32, lanes: u32) -> RateLimit {
    let part = |whole: u64| whole / u64::from(lanes) + u64::from(whole % u64::from(lanes) > u64::from(lane));
    RateLimit {
        capacity: u32::try_from(part(rate.capacity.into())).expect("a share is at most the whole"),
        refill_millis: part(rate.refill_millis),
    }
}

/// Returns the settings that each lane stores for itself.
pub(super) fn of_each_lane(settings: QueueSettings) -> [QueueSetting; 4] {
    [
        QueueSetting::Paused(settings.is_paused),
        QueueSetting::RetriesMax(settings.retries_max),
        QueueSetting::Visibility(settings.visibility),
        QueueSetting::Rate(settings.rate),
    ]
}

/// Returns the changes that make the settings of a lane agree with those of the `first` lane.
pub(super) fn corrections(
    own: QueueSettings,
    mut first: QueueSettings,
) -> impl Iterator<Item = QueueSetting> {
    // The share of the first lane is rounded up.
    if let (Some(own), Some(share)) = (own.rate, &mut first.rate)
        && matches!(share.capacity.checked_sub(own.capacity), Some(0 | 1))
        && matches!(share.refill_millis.checked_sub(own.refill_millis), Some(0 | 1))
    {
        *share = own;
    }
    of_each_lane(first).into_iter().filter(move |setting| !of_each_lane(own).contains(setting))
}

#[cfg(test)]
mod tests {
    use clusterkit_core::replica::SessionId;

    use super::*;

    fn job(group: Option<&'static str>, key: Option<&'static str>) -> NewJob {
        NewJob { group: group.map(Into::into), key: key.map(Into::into), ..NewJob::new("") }
    }

    #[test]
    fn jobs_with_a_group_or_key_always_use_the_same_lane() {
        let lane_of = |job: NewJob, turn| spread(vec![job], 8, turn, None).into_keys().next().expect("one");
        for turn in 0..8 {
            assert_eq!(lane_of(job(None, None), turn), turn);
            assert_eq!(lane_of(job(Some("a"), Some("b")), turn), lane_of(job(Some("a"), None), 0));
            assert_eq!(lane_of(job(None, Some("b")), turn), lane_of(job(None, Some("b")), 0));
        }
        let groups = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];
        let used: std::collections::BTreeSet<_> =
            groups.into_iter().map(|group| lane_of(job(Some(group), None), 0)).collect();
        assert!(used.len() > 3, "{used:?}");
    }

    #[test]
    fn jobs_of_a_session_get_idempotency_keys_and_one_lane() {
        let session = SessionId { epoch: Epoch(3), offset: 7 };
        let request = Some(SessionRequest { session, sequence: 4 });
        let loads = spread(vec![job(None, None), job(None, None)], 8, 5, request);
        let (places, jobs) = &loads[&5];
        assert_eq!((loads.len(), &places[..]), (1, &[0, 1][..]));
        let keys: Vec<_> = jobs.iter().filter_map(|job| job.key.clone()).collect();
        assert_eq!(keys, ["\x003.7.4.0", "\x003.7.4.1"]);
        assert_eq!(spread(vec![job(None, Some("own"))], 1, 0, request)[&0].1[0].key, Some("own".into()));
    }

    #[test]
    fn the_lanes_divide_the_whole_rate_limit() {
        let rate = RateLimit { capacity: 10, refill_millis: 5 };
        let shares: Vec<_> = (0..4).map(|lane| share(rate, lane, 4)).collect();
        assert_eq!(shares.iter().map(|share| share.capacity).collect::<Vec<_>>(), [3, 3, 2, 2]);
        assert_eq!(shares.iter().map(|share| share.refill_millis).collect::<Vec<_>>(), [2, 1, 1, 1]);
    }

    #[test]
    fn the_number_of_remembered_queues_is_limited() {
        let (lanes, namespace) = (Lanes::default(), Namespace::default());
        let name = |number: usize| QueueName::new(format!("q{number}")).expect("a name");
        for number in 0..=LANES_KNOWN_MAX {
            lanes.learn(&namespace, &name(number), 4, None);
        }
        assert_eq!(lanes.of(&namespace, &name(LANES_KNOWN_MAX)), Some((4, None)));
        assert_eq!(lanes.of(&namespace, &name(0)), None, "the queue was forgotten");
    }
}
