//! Watches of keys, for HTTP and gRPC.
//!
//! A watch follows one partition or all of them, through any node. Its position has the next offset of each partition and the epoch of
//! the last command seen, as `partition:offset:epoch`, separated by commas. With it a client resumes at this node or another one. If
//! changes are no longer available, or a failover took them back, the client gets an event `lost` and has to read the keys again.
//!
//! A watch of many partitions has a long position. So changes come with the position in their own partition, and the client gets the
//! complete position only at the beginning and from time to time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use clusterkit::{Epoch, PartitionId};
use clusterkit_api::kv::limits::KEY_BYTES_MAX;
use clusterkit_api::kv::{KvEvent, KvLimit, KvRefusal};
use clusterkit_api::{Namespace, RequestError, ServiceRequest, code};
use clusterkit_data::{Data, EventPredicate, EventsLost, Watch, WatchFilter, WatchPosition};
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{self, BoxStream, SelectAll, StreamExt};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tokio_util::sync::CancellationToken;

use super::limits::{
    SMALL_WATCH_PARTITIONS_MAX, WATCH_CONTACT_INTERVAL, WATCH_OPEN_TIMEOUT, WATCH_PARTITIONS_PER_CHANGE,
    WATCH_POSITION_INTERVAL, WATCHES_MAX,
};
use crate::service::{Call, CallError, NOT_FORMED, Result, Server, invalid};

/// The position of a client that doesn't know it: each partition is reported as `lost`, and watched from now on.
/// Positions that the client has appended since are ignored.
pub(super) const LOST_POSITION: &str = "lost";

/// Watches keys.
#[derive(Debug)]
pub(super) struct WatchKeys {
    pub(super) keys: Keys,
    /// For a prefix: only this partition.
    pub(super) partition: Option<u32>,
    /// The position to resume from, or [`LOST_POSITION`]; partitions that it doesn't name are watched from now on.
    pub(super) resume: String,
}

/// Which keys are watched.
#[derive(Debug, Clone)]
pub(super) enum Keys {
    One(Bytes),
    Prefix(Bytes),
}

impl Keys {
    fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::One(wanted) => wanted == key,
            Self::Prefix(prefix) => key.starts_with(prefix),
        }
    }

    /// Returns true if an encoded event changes one of these keys in `namespace`, or has the encoding of a newer release.
    fn may_be_changed_by(&self, event: &[u8], namespace: &Namespace) -> bool {
        match KvEvent::peek(event) {
            Some((name, key)) => self.contains(key) && name == namespace.as_str().as_bytes(),
            None => matches!(KvEvent::decode(event), Err(RequestError::VersionUnknown(_))),
        }
    }
}

/// Begins a watch. Waits until it has a position in each partition.
pub(super) async fn watch(request: WatchKeys, call: Call<'_>) -> Result<KeyWatch> {
    let WatchKeys { keys, partition, resume } = request;
    let partitions = partitions(call.server, &keys, partition)?;
    let is_lost = resume.split(',').any(|part| part == LOST_POSITION);
    let resume = if is_lost { Positions::new() } else { parse_positions(&resume)? };
    let permits = partitions.len().div_ceil(SMALL_WATCH_PARTITIONS_MAX);
    let permit = call.server.watches.take(call.client, permits).ok_or_else(|| {
        let detail = format!(
            "too many watches of this node (limit {WATCHES_MAX}, of which a client gets half of what other clients leave); close some, or use another node"
        );
        CallError::new(code::TOO_BUSY, detail)
    })?;
    let data = &call.server.data;
    let watches = partitions.into_iter().map(|partition| match resume.get(&partition) {
        Some(next) => (partition, data.watch(partition, *next)),
        None => (partition, data.watch_from_now(partition)),
    });
    let watches = begin(watches.collect()).await?;
    let positions: Positions =
        watches.iter().map(|(partition, position, _)| (*partition, *position)).collect();
    let (namespace, mut filters) = (call.options.namespace.clone(), Vec::new());
    let is_wanted: EventPredicate = Arc::new(move |event| keys.may_be_changed_by(event, &namespace));
    let batches = watches.into_iter().map(|(partition, position, mut watch)| {
        filters.push((partition, watch.filter(is_wanted.clone())));
        let lost = EventsLost { partition, from: 0, next: position.offset };
        let first = is_lost.then_some(PartitionEvents { events: Err(lost), position });
        partition_events(partition, first, watch)
    });
    let mut reports = interval_at(Instant::now() + WATCH_POSITION_INTERVAL, WATCH_POSITION_INTERVAL);
    reports.set_missed_tick_behavior(MissedTickBehavior::Delay);
    Ok(KeyWatch {
        batches: batches.collect(),
        filters,
        losses_due: positions.keys().copied().filter(|_| is_lost).collect(),
        positions,
        unreported: UnreportedProgress::default(),
        reports,
        end: Box::pin(until_end(data.clone(), call.closing.clone())),
        _permit: permit,
    })
}

/// Waits until the port closes, or the node has no contact with a controller. Other nodes may then take writes that this
/// node doesn't hear of, so the client has to resume its watch elsewhere.
async fn until_end(data: Data, closing: CancellationToken) {
    let mut had_contact = true;
    while tokio::time::timeout(WATCH_CONTACT_INTERVAL, closing.cancelled()).await.is_err() {
        let has_contact = data.node().is_some_and(|node| node.protocol().has_controller());
        if !had_contact && !has_contact {
            return;
        }
        had_contact = has_contact;
    }
}

/// Returns the partitions to watch.
fn partitions(server: &Server, keys: &Keys, partition: Option<u32>) -> Result<Vec<PartitionId>> {
    let Some(count) = server.data.partition_count() else {
        return Err(CallError::new(code::NOT_FORMED, NOT_FORMED));
    };
    let (Keys::One(bytes) | Keys::Prefix(bytes)) = keys;
    KvLimit::KeyBytes.check(bytes.len(), KEY_BYTES_MAX)?;
    match (keys, partition) {
        (Keys::One(key), _) if key.is_empty() => Err(KvRefusal::KeyEmpty.into()),
        (Keys::One(key), None) => Ok(vec![server.kv.partition(key)?]),
        (Keys::One(_), Some(_)) => Err(invalid("`partition` doesn't apply to a single key; omit it")),
        (Keys::Prefix(_), Some(partition)) if partition >= count => {
            Err(invalid(format!("invalid `partition` {partition}; use 0 to {}", count - 1)))
        }
        (Keys::Prefix(_), Some(partition)) => Ok(vec![PartitionId(partition)]),
        (Keys::Prefix(_), None) => Ok((0..count).map(PartitionId).collect()),
    }
}

/// The next command of each partition.
type Positions = BTreeMap<PartitionId, WatchPosition>;

/// Formats the position for clients.
fn format_positions(positions: &Positions) -> String {
    positions.iter().map(format_position).collect::<Vec<_>>().join(",")
}

fn format_position((partition, position): (&PartitionId, &WatchPosition)) -> String {
    let epoch = position.epoch.map_or_default(|epoch| format!(":{}", epoch.0));
    format!("{}:{}{epoch}", partition.0, position.offset)
}

fn parse_positions(text: &str) -> Result<Positions> {
    let parse = |position: &str| {
        let (partition, rest) = position.split_once(':')?;
        let (offset, epoch) =
            rest.split_once(':').map_or((rest, None), |(offset, epoch)| (offset, Some(epoch)));
        let epoch = epoch.map(str::parse).transpose().ok()?.map(Epoch);
        let position = WatchPosition { offset: offset.parse().ok()?, epoch };
        Some((PartitionId(partition.parse().ok()?), position))
    };
    let positions = text.split(',').filter(|position| !position.is_empty());
    positions
        .map(|position| {
            parse(position).ok_or_else(|| {
                invalid(format!("invalid position \"{position}\"; use an event id or `resume` of this watch"))
            })
        })
        .collect()
}

/// Changes of one partition.
#[derive(Debug)]
pub(super) struct WatchBatch {
    pub(super) partition: PartitionId,
    /// The position in this partition, after the changes.
    pub(super) position: String,
    /// The changes of whole commands.
    pub(super) changes: Vec<KvEvent>,
    /// True if earlier changes were missed.
    pub(super) is_lost: bool,
    /// True if the client gets the complete position with the changes.
    pub(super) is_position_due: bool,
}

/// Progress since the client last got the complete position.
#[derive(Debug, Default)]
struct UnreportedProgress {
    /// Number of changes that the client got.
    changes: usize,
    /// A partition whose position has changed.
    partition: Option<PartitionId>,
}

impl UnreportedProgress {
    /// Adds `changes` of a partition. Returns true, and starts again, if the complete position is due with them.
    fn add(&mut self, partition: PartitionId, changes: usize, partition_count: usize) -> bool {
        self.changes += changes;
        self.partition = Some(partition);
        let is_due = self.changes * WATCH_PARTITIONS_PER_CHANGE >= partition_count;
        if is_due {
            *self = Self::default();
        }
        is_due
    }
}

/// Events of one partition, and the position after them.
struct PartitionEvents {
    events: Result<Vec<(u64, Bytes)>, EventsLost>,
    position: WatchPosition,
}

impl PartitionEvents {
    /// Returns the changes, and whether some are lost. A change that only a newer release can decode counts as lost,
    /// so that the client reads its keys again.
    fn changes(&self) -> (Vec<KvEvent>, bool) {
        let Ok(events) = &self.events else { return (Vec::new(), true) };
        let decoded = events.iter().filter_map(|(_, event)| KvEvent::decode(event).ok());
        let changes: Vec<_> = decoded.map(|(_, event)| event).collect();
        let is_lost = changes.len() < events.len();
        (changes, is_lost)
    }
}

/// The watch of one client.
pub(crate) struct KeyWatch {
    batches: SelectAll<BoxStream<'static, (PartitionId, PartitionEvents)>>,
    filters: Vec<(PartitionId, WatchFilter)>,
    positions: Positions,
    /// The partitions whose first event `lost` hasn't been sent yet. Until then, resuming must repeat these events.
    losses_due: BTreeSet<PartitionId>,
    unreported: UnreportedProgress,
    reports: Interval,
    end: BoxFuture<'static, ()>,
    _permit: clusterkit::http::Share,
}

impl KeyWatch {
    /// Returns the complete position, from which the client can resume.
    pub(super) fn position(&self) -> String {
        if self.losses_due.is_empty() {
            format_positions(&self.latest_positions())
        } else {
            LOST_POSITION.to_owned()
        }
    }

    /// Returns true if the complete position is short.
    pub(super) fn is_small(&self) -> bool {
        self.positions.len() <= SMALL_WATCH_PARTITIONS_MAX
    }

    /// Waits for the next changes. Returns `None` when the node stops or is cut off.
    ///
    /// A batch without changes only reports the position, from time to time and at the end. Otherwise a client could resume
    /// from a position that is no longer available, after many changes of other keys or after a rolling restart.
    pub(super) async fn next(&mut self) -> Option<WatchBatch> {
        while !self.batches.is_empty() {
            let found = tokio::select! {
                found = self.batches.next() => found,
                () = &mut self.end => None,
                _ = self.reports.tick() => match self.report() {
                    Some(report) => return Some(report),
                    None => continue,
                },
            };
            let Some((partition, found)) = found else {
                self.batches.clear();
                break;
            };
            let batch = self.decode(partition, &found);
            if batch.is_lost || !batch.changes.is_empty() {
                return Some(batch);
            }
        }
        self.report()
    }

    /// Returns a batch without changes if the position has changed since the client last got all of it.
    fn report(&mut self) -> Option<WatchBatch> {
        let positions = self.latest_positions();
        let advanced =
            positions.keys().copied().find(|partition| positions[partition] != self.positions[partition]);
        self.positions = positions;
        let partition = advanced.or(std::mem::take(&mut self.unreported).partition)?;
        let position = format_position((&partition, &self.positions[&partition]));
        Some(WatchBatch { partition, position, changes: Vec::new(), is_lost: false, is_position_due: true })
    }

    /// Returns the positions after the changes of other keys, which the watches have skipped without returning.
    fn latest_positions(&self) -> Positions {
        self.filters
            .iter()
            .map(|(partition, filter)| (*partition, filter.skipped_to().unwrap_or(self.positions[partition])))
            .collect()
    }

    fn decode(&mut self, partition: PartitionId, found: &PartitionEvents) -> WatchBatch {
        self.positions.insert(partition, found.position);
        let is_last_loss = self.losses_due.remove(&partition) && self.losses_due.is_empty();
        let (changes, is_lost) = found.changes();
        let change_count = changes.len() + usize::from(is_lost);
        let is_position_due =
            self.unreported.add(partition, change_count, self.positions.len()) || is_last_loss;
        let position = format_position((&partition, &found.position));
        WatchBatch { partition, position, changes, is_lost, is_position_due }
    }
}

/// Waits until each watch has a position, so that the client misses nothing after the first response.
async fn begin(watches: Vec<(PartitionId, Watch)>) -> Result<Vec<(PartitionId, WatchPosition, Watch)>> {
    let begin = watches.into_iter().map(|(partition, mut watch)| async move {
        let position = tokio::time::timeout(WATCH_OPEN_TIMEOUT, watch.position()).await;
        match position {
            Ok(Some(position)) => Ok((partition, position, watch)),
            Ok(None) => Err(CallError::new(code::NODE_STOPPED, "the node is stopping; use another node")),
            Err(_) => {
                let detail = format!("no replica of {partition} responded in time; try again later");
                Err(CallError::new(code::UNAVAILABLE, detail).at(Some(partition)))
            }
        }
    });
    join_all(begin).await.into_iter().collect()
}

fn partition_events(
    partition: PartitionId,
    first: Option<PartitionEvents>,
    watch: Watch,
) -> BoxStream<'static, (PartitionId, PartitionEvents)> {
    let next = move |mut watch: Watch| async move {
        let events = watch.progress().await?;
        let position = watch.position().await?;
        Some(((partition, PartitionEvents { events, position }), watch))
    };
    stream::iter(first.map(|first| (partition, first))).chain(stream::unfold(watch, next)).boxed()
}

#[cfg(test)]
mod tests {
    use clusterkit_api::kv::{KvEventKind, Version};
    use clusterkit_api::queue::{QueueEvent, QueueName};

    use super::*;

    #[test]
    fn a_change_of_an_unknown_kind_is_reported_as_lost() {
        let known = KvEvent { key: "a".into(), version: Version(1), kind: KvEventKind::Deleted };
        let encoded = known.encode(&Namespace::default());
        let mut unknown = encoded.to_vec();
        *unknown.last_mut().unwrap() = 100;
        assert!(KvEvent::peek(&unknown).is_some());
        let changes = |events| PartitionEvents { events: Ok(events), position: 2.into() }.changes();
        assert_eq!(changes(vec![(0, encoded.clone())]), (vec![known.clone()], false));
        assert_eq!(changes(vec![(0, encoded), (1, unknown.into())]), (vec![known], true));
    }

    #[test]
    fn an_event_in_a_newer_encoding_is_reported_as_lost() {
        let (keys, namespace) = (Keys::One("a".into()), Namespace::default());
        let ready = QueueEvent::Ready(QueueName::new("a").unwrap()).encode(&namespace);
        assert!(!keys.may_be_changed_by(&ready, &namespace));
        let mut newer = ready.to_vec();
        newer[0] += 1;
        assert!(keys.may_be_changed_by(&newer, &namespace));
        let events = PartitionEvents { events: Ok(vec![(0, newer.into())]), position: 1.into() };
        assert_eq!(events.changes(), (Vec::new(), true));
    }

    #[test]
    fn positions_are_parsed_as_they_are_formatted() {
        let check = |text: &str, expect: &[(u32, u64, Option<u64>)]| {
            let position = |(partition, offset, epoch): &(u32, u64, Option<u64>)| {
                (PartitionId(*partition), WatchPosition { offset: *offset, epoch: epoch.map(Epoch) })
            };
            let expect: Positions = expect.iter().map(position).collect();
            assert_eq!(parse_positions(text).ok(), Some(expect.clone()), "{text}");
            assert_eq!(format_positions(&expect), text);
        };
        check("", &[]);
        check("5:17:3", &[(5, 17, Some(3))]);
        check("5:17,6:0,63:1001:2", &[(5, 17, None), (6, 0, None), (63, 1_001, Some(2))]);
        assert_eq!(
            parse_positions("5:17:3,5:18:3").ok(),
            parse_positions("5:18:3").ok(),
            "the latest counts"
        );
        for text in ["5", "5:", ":5", "a:1", "5:-1", "5:1:", "5:1:a", "5:1:2:3", "5:18446744073709551616"] {
            assert!(parse_positions(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_complete_position_is_sent_once_there_are_enough_changes() {
        let check = |partition_count, expect: &[(usize, bool)]| {
            let mut unreported = UnreportedProgress::default();
            for (changes, is_due) in expect {
                let found = unreported.add(PartitionId(0), *changes, partition_count);
                assert_eq!(found, *is_due, "{changes} of {expect:?}");
                assert_eq!(unreported.partition.is_none(), *is_due);
            }
        };
        check(1, &[(1, true), (0, false), (1, true)]);
        check(64, &[(0, false), (7, false), (0, false), (1, true), (1, false)]);
        check(16_384, &[(2_047, false), (1, true), (9_999, true)]);
    }

    #[test]
    fn only_watched_keys_match() {
        let prefix = Keys::Prefix("user:".into());
        assert!(prefix.contains(b"user:1") && prefix.contains(b"user:") && !prefix.contains(b"use"));
        let one = Keys::One("a".into());
        assert!(one.contains(b"a") && !one.contains(b"ab"));
    }
}
