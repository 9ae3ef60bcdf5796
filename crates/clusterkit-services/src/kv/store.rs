//! The client of the key-value service inside a node.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use clusterkit_api::kv::json::KvDeleted;
use clusterkit_api::{LogPosition, Namespace, Reply, ServiceRequest, ServiceResponse};
use clusterkit_core::id::PartitionId;
use clusterkit_core::replica::LogTime;
use clusterkit_data::{Data, QueryError, SessionId, WriteError, WriteOptions};
use futures_util::future::{AbortHandle, Abortable};
use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::limits::{
    KEYS_MAX, QUERIES_AT_ONCE_MAX, REMOVALS_AT_ONCE_MAX, REMOVED_ENTRIES_FIRST, REMOVED_ENTRIES_MAX,
    SWEEP_EVERY, VALUE_BYTES_MAX,
};
use super::multi_read::{ReadTarget, read_all};
use super::{
    EntryInfo, KvCommand, KvQuery, KvQueryResult, KvRefusal, KvResponse, KvStats, Scan, ScanCursor,
    ScanEntry, StoredValue, Write, WriteOutcome,
};
use crate::maintenance::{MaintenanceTask, paced};
use crate::request::{RequestOptions, Result, ServiceError, UNEXPECTED, grouped, send_grouped, split};

/// The keys and values of a cluster. Every node accepts requests for all keys and forwards them to the leader
/// of the partition. Clones share their state.
#[derive(Debug, Clone)]
pub struct KvStore {
    data: Data,
}

/// A page of a scan over all partitions. Entries are sorted by key within each partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScanPage {
    /// The entries. May be empty although there are more pages.
    pub entries: Vec<ScanEntry>,
    /// Cursor of the next page. `None` if the scan is complete.
    pub cursor: Option<ScanCursor>,
    /// Log position of each partition that was read for this page.
    pub places: Vec<LogPosition>,
}

impl KvStore {
    /// Creates the service for the partitions of a node. Their state machine has to be
    /// [`Services`](crate::Services).
    #[must_use]
    pub fn new(data: Data) -> Self {
        Self { data }
    }

    /// Removes expired entries from the partitions that this node leads, until the future is dropped. Run it
    /// once on each node. Without it, expired entries take up space, and replicas that aren't the leader may
    /// still return them.
    pub async fn expire(&self) {
        let task = MaintenanceTask {
            query: KvQuery::ExpiryDue.encode(&Namespace::default()),
            due: |response| match KvQueryResult::decode(response) {
                Ok(KvQueryResult::ExpiryDue(at)) => Some(at),
                _ => None,
            },
            command: KvCommand::Sweep { entries_max: REMOVED_ENTRIES_MAX as u32 }
                .encode(&Namespace::default()),
            has_more: |response| {
                matches!(KvResponse::decode(response), Ok(KvResponse::Swept { more: true, .. }))
            },
            every: SWEEP_EVERY,
        };
        task.run(&self.data).await;
    }

    /// Returns the partition of a key.
    ///
    /// # Errors
    ///
    /// Fails if the cluster hasn't formed yet.
    pub fn partition(&self, key: &[u8]) -> Result<PartitionId> {
        Ok(self.data.partition(key).ok_or(QueryError::NoPartition)?)
    }

    fn partitions(&self) -> Result<impl Iterator<Item = PartitionId> + use<>> {
        let count = self.data.partition_count().ok_or(QueryError::NoPartition)?;
        Ok((0..count).map(PartitionId))
    }

    async fn run(
        &self,
        partition: PartitionId,
        command: &KvCommand,
        options: &RequestOptions,
    ) -> Result<Reply<Option<KvResponse>>> {
        command.check()?;
        match options.write(&self.data, partition, command).await? {
            Reply { value: Some(KvResponse::Refused(refused)), .. } => Err(refused.into()),
            reply => Ok(reply),
        }
    }

    async fn query(
        &self,
        partition: PartitionId,
        query: &KvQuery,
        options: &RequestOptions,
    ) -> Result<Reply<KvQueryResult>> {
        query.check()?;
        match options.query(&self.data, partition, query).await? {
            Reply { value: KvQueryResult::Refused(refusal), .. } => Err(refusal.into()),
            reply => Ok(reply),
        }
    }
}

// Writes.
impl KvStore {
    /// Opens a session with the partition of a key. Each request of a session takes effect once, even if it
    /// is sent several times.
    ///
    /// # Errors
    ///
    /// Fails if the partition doesn't confirm the session in time. A retry opens another session; the first
    /// one expires.
    pub async fn open_session(
        &self,
        key: &[u8],
        options: &RequestOptions,
    ) -> Result<(SessionId, LogPosition)> {
        let partition = self.partition(key)?;
        let RequestOptions { ack, deadline, forward, .. } = *options;
        let options = WriteOptions { ack, deadline, forward, ..WriteOptions::default() };
        let session = self.data.open_session(partition, &options).await?;
        Ok((session, LogPosition { partition, epoch: session.epoch, end: session.offset + 1 }))
    }

    /// Changes an entry.
    ///
    /// # Errors
    ///
    /// Fails if the write is refused ([`ServiceError::Kv`]) or not confirmed ([`ServiceError::Write`]).
    pub async fn write(&self, write: Write, options: &RequestOptions) -> Result<Reply<Option<WriteOutcome>>> {
        let partition = self.partition(&write.key)?;
        let reply = self.run(partition, &KvCommand::Write(write), options).await?;
        reply.try_map(|response| match response {
            Some(KvResponse::Written(outcome)) => Ok(Some(outcome)),
            Some(_) => Err(UNEXPECTED),
            None => Ok(None),
        })
    }

    /// Changes several entries of one partition, all or none.
    ///
    /// # Errors
    ///
    /// Fails if the keys are in several partitions ([`ServiceError::CrossPartition`]), or if a write is
    /// refused ([`ServiceError::Kv`]) or not confirmed ([`ServiceError::Write`]).
    pub async fn write_atomic(
        &self,
        writes: Vec<Write>,
        options: &RequestOptions,
    ) -> Result<Reply<Option<Vec<WriteOutcome>>>> {
        let first = self.partition(writes.first().map_or_default(|write| write.key.as_ref()))?;
        for write in &writes {
            let other = self.partition(&write.key)?;
            if other != first {
                return Err(ServiceError::CrossPartition { first, other });
            }
        }
        self.write_batch(first, writes, options).await
    }

    async fn write_batch(
        &self,
        partition: PartitionId,
        writes: Vec<Write>,
        options: &RequestOptions,
    ) -> Result<Reply<Option<Vec<WriteOutcome>>>> {
        let reply = self.run(partition, &KvCommand::Batch(writes), options).await?;
        reply.try_map(|response| match response {
            Some(KvResponse::BatchWritten(outcomes)) => Ok(Some(outcomes)),
            Some(_) => Err(UNEXPECTED),
            None => Ok(None),
        })
    }

    /// Changes entries of any partitions. The writes of one partition are carried out all or none; each
    /// partition succeeds or fails separately. Returns the result of each write, in order. If a write is
    /// refused, all writes of its partition return the refusal, with the position of the invalid write in
    /// `writes`.
    pub async fn write_many(
        &self,
        writes: Vec<Write>,
        options: &RequestOptions,
    ) -> Vec<Result<Reply<WriteOutcome>>> {
        let writes = writes.into_iter().enumerate();
        let groups =
            grouped(writes.map(|(position, write)| (self.partition(&write.key).ok(), (position, write))));
        let write = async |partition: Option<PartitionId>, writes: Vec<(usize, Write)>| {
            let partition = partition.ok_or(QueryError::NoPartition)?;
            let (positions, writes): (Vec<_>, Vec<_>) = writes.into_iter().unzip();
            match self.write_batch(partition, writes, options).await {
                Ok(reply) => Ok(split(reply.map(|outcomes| {
                    // There are no outcomes if the result isn't waited for.
                    outcomes.unwrap_or_else(|| vec![WriteOutcome::Checked; positions.len()])
                }))),
                Err(ServiceError::Kv(refused)) => Err(refused.among(&positions).into()),
                Err(error) => Err(error),
            }
        };
        send_grouped(groups, usize::MAX, write).await
    }

    /// Removes all entries whose keys begin with a prefix. Returns their number, without entries that had
    /// already expired, and the log position of each partition.
    ///
    /// # Errors
    ///
    /// Fails if a partition doesn't confirm in time. Some entries may have been removed; a retry removes the
    /// rest. Only after [`WriteError::OutcomeUnknown`] can a command still be under way.
    pub async fn delete_prefix(&self, prefix: &Bytes, options: &RequestOptions) -> Result<KvDeleted> {
        let delete = async |partition, entries_max| {
            let command = KvCommand::DeletePrefix { prefix: prefix.clone(), entries_max };
            let Reply { value, position, .. } = self.run(partition, &command, options).await?;
            match value {
                Some(KvResponse::PrefixDeleted { deleted, more }) => Ok((u64::from(deleted), more, position)),
                Some(_) => Err(UNEXPECTED),
                None => Ok((0, false, position)),
            }
        };
        // Small commands run concurrently, so that partitions with few keys take little time. Large commands run one at a
        // time, because other requests wait behind them.
        let has_failed = AtomicBool::new(false);
        let partitions = self.partitions()?.take_while(|_| !has_failed.load(Ordering::Relaxed));
        let first = stream::iter(partitions).map(|partition| delete(partition, REMOVED_ENTRIES_FIRST));
        // An abandoned command could delete keys that are written after a retry, so wait for all that were sent.
        let first: Vec<_> = first
            .buffer_unordered(REMOVALS_AT_ONCE_MAX)
            .inspect_err(|_| has_failed.store(true, Ordering::Relaxed))
            .collect()
            .await;
        if first.contains(&Err(WriteError::OutcomeUnknown.into())) {
            return Err(WriteError::OutcomeUnknown.into());
        }
        let (mut count, mut places) = (0, Vec::new());
        for (mut deleted, mut more, mut position) in first.into_iter().collect::<Result<Vec<_>>>()? {
            count += deleted;
            while more {
                (deleted, more, position) =
                    paced(&self.data, delete(position.partition, REMOVED_ENTRIES_MAX as u32)).await?;
                count += deleted;
            }
            places.push(position);
        }
        places.sort_unstable_by_key(|place| place.partition);
        Ok(KvDeleted { deleted: count, places })
    }
}

// Reads.
impl KvStore {
    /// Reads an entry. Returns `None` if it is missing.
    ///
    /// # Errors
    ///
    /// Fails if the key is invalid ([`ServiceError::Kv`]) or the partition doesn't respond in time
    /// ([`ServiceError::Query`]).
    pub async fn read(&self, key: &Bytes, options: &RequestOptions) -> Result<Reply<Option<StoredValue>>> {
        self.read_up_to(key, VALUE_BYTES_MAX, options).await
    }

    /// Reads an entry whose value has at most `bytes_max` bytes. A larger value doesn't leave its node.
    ///
    /// # Errors
    ///
    /// Fails like [`read`](Self::read), and with [`ServiceError::ResponseTooLarge`] if the value is larger.
    pub async fn read_up_to(
        &self,
        key: &Bytes,
        bytes_max: usize,
        options: &RequestOptions,
    ) -> Result<Reply<Option<StoredValue>>> {
        let reply = self.query_up_to(self.partition(key)?, vec![key.clone()], bytes_max, options).await?;
        reply.try_map(|mut entries| entries.pop().ok_or(UNEXPECTED))
    }

    /// Reads like [`read_many`](Self::read_many), but at most `bytes_max` bytes. Each partition gets a part of this limit,
    /// by its number of keys. Returns `None` as soon as the values of one are larger, without waiting for the others.
    pub async fn read_many_up_to(
        &self,
        keys: &[Bytes],
        bytes_max: usize,
        options: &RequestOptions,
    ) -> Option<Vec<Result<Reply<Option<StoredValue>>>>> {
        let (until, (too_large, registration)) =
            (self.data.now() + options.deadline, AbortHandle::new_pair());
        let read = async |ReadTarget { partition, .. }, own: Vec<Bytes>| {
            let partition = partition.ok_or(QueryError::NoPartition)?;
            let options = options.until(until, &self.data)?;
            let bytes_max = bytes_max / keys.len() * own.len();
            let reply = self.query_up_to(partition, own, bytes_max, &options).await;
            if matches!(reply, Err(ServiceError::ResponseTooLarge)) {
                too_large.abort();
            }
            reply.map(split)
        };
        let groups = grouped(self.targets(keys, options));
        let values = Abortable::new(send_grouped(groups, QUERIES_AT_ONCE_MAX, read), registration).await;
        values.ok().filter(|_| !too_large.is_aborted())
    }

    fn targets(&self, keys: &[Bytes], options: &RequestOptions) -> Vec<(ReadTarget, Bytes)> {
        let is_down = options.down_partitions(&self.data);
        let target =
            |partition: Option<_>| ReadTarget { is_down: partition.is_some_and(&is_down), partition };
        keys.iter().map(|key| (target(self.partition(key).ok()), key.clone())).collect()
    }

    async fn query_up_to(
        &self,
        partition: PartitionId,
        keys: Vec<Bytes>,
        bytes_max: usize,
        options: &RequestOptions,
    ) -> Result<Reply<Vec<Option<StoredValue>>>> {
        if keys.len() > KEYS_MAX {
            return Err(ServiceError::ResponseTooLarge);
        }
        let query = KvQuery::ReadUpTo { keys, bytes_max: u32::try_from(bytes_max).unwrap_or(u32::MAX) };
        query.check()?;
        options.query(&self.data, partition, &query).await?.try_map(|result| match result {
            KvQueryResult::ReadMany(entries) => Ok(entries),
            KvQueryResult::Refused(KvRefusal::TooLarge { .. }) => Err(ServiceError::ResponseTooLarge),
            _ => Err(UNEXPECTED),
        })
    }

    /// Reads the version, size and expiry of an entry, and the current time of the partition's log.
    ///
    /// # Errors
    ///
    /// Fails if the key is invalid ([`ServiceError::Kv`]) or the partition doesn't respond in time
    /// ([`ServiceError::Query`]).
    pub async fn describe(
        &self,
        key: &Bytes,
        options: &RequestOptions,
    ) -> Result<Reply<(Option<EntryInfo>, LogTime)>> {
        let query = KvQuery::Describe(vec![key.clone()]);
        self.query(self.partition(key)?, &query, options).await?.try_map(|result| match result {
            KvQueryResult::Described { mut entries, now } => Ok((entries.pop().ok_or(UNEXPECTED)?, now)),
            _ => Err(UNEXPECTED),
        })
    }

    /// Reads entries of any partitions, in the order of `keys`. Entries of one partition are read at the same
    /// point in time if they fit into one response. All values together have at most
    /// [`GATHERED_BYTES_MAX`](clusterkit_api::kv::limits::GATHERED_BYTES_MAX) bytes; further values return the
    /// error [`ServiceError::ResponseTooLarge`].
    pub async fn read_many(
        &self,
        keys: &[Bytes],
        options: &RequestOptions,
    ) -> Vec<Result<Reply<Option<StoredValue>>>> {
        let until = self.data.now() + options.deadline;
        let read = |partition, keys| async move {
            // Queries may wait for each other, so each gets the remaining time.
            let deadline = until.since(self.data.now());
            let options = RequestOptions { deadline, ..options.clone() };
            self.query(partition, &KvQuery::ReadMany(keys), &options).await?.try_map(|result| match result {
                KvQueryResult::ReadMany(entries) if !entries.is_empty() => Ok(entries),
                _ => Err(UNEXPECTED),
            })
        };
        read_all(self.targets(keys, options), read).await
    }

    /// Reads a page of the entries whose keys begin with a prefix, starting at `cursor`. Ignores
    /// `scan.cursor`. After half of the deadline, the page ends even if it is empty.
    ///
    /// # Errors
    ///
    /// Fails if the cursor is invalid ([`ServiceError::Kv`]) or a partition doesn't respond in time
    /// ([`ServiceError::Query`]).
    pub async fn scan(
        &self,
        cursor: Option<ScanCursor>,
        scan: &Scan,
        options: &RequestOptions,
    ) -> Result<ScanPage> {
        let ScanCursor { partition: first, mut key } =
            cursor.unwrap_or(ScanCursor { partition: PartitionId(0), key: None });
        let mut partitions = self.partitions()?.skip(first.0 as usize).peekable();
        if partitions.peek().is_none() {
            return Err(KvRefusal::CursorInvalid.into());
        }
        let (mut entries, mut places, mut bytes_left) = (Vec::new(), Vec::new(), scan.bytes_max.max(1));
        let begun = self.data.now();
        for partition in partitions {
            let entries_max = scan.entries_max.max(1).saturating_sub(entries.len() as u32);
            let is_late = partition != first && self.data.now().since(begun) > options.deadline / 2;
            if entries_max == 0 || bytes_left == 0 || is_late {
                return Ok(ScanPage { entries, cursor: Some(ScanCursor { partition, key }), places });
            }
            let part = Scan { cursor: key.take(), entries_max, bytes_max: bytes_left, ..scan.clone() };
            let Reply { value: found, position, .. } =
                self.query(partition, &KvQuery::Scan(part), options).await?;
            places.push(position);
            let KvQueryResult::Page { entries: more, cursor: rest } = found else { return Err(UNEXPECTED) };
            let bytes: usize =
                more.iter().map(|entry| entry.key.len() + entry.value.as_ref().map_or(0, Bytes::len)).sum();
            bytes_left = bytes_left.saturating_sub(u32::try_from(bytes).unwrap_or(u32::MAX));
            entries.extend(more);
            if rest.is_some() {
                return Ok(ScanPage { entries, cursor: Some(ScanCursor { partition, key: rest }), places });
            }
        }
        Ok(ScanPage { entries, cursor: None, places })
    }

    /// Returns the size of a namespace in all partitions.
    ///
    /// # Errors
    ///
    /// Fails if a partition doesn't respond in time ([`ServiceError::Query`]).
    pub async fn stats(&self, options: &RequestOptions) -> Result<KvStats> {
        let mut stats = KvStats::default();
        for partition in self.partitions()? {
            let KvQueryResult::Stats(part) = self.query(partition, &KvQuery::Stats, options).await?.value
            else {
                return Err(UNEXPECTED);
            };
            stats.keys += part.keys;
            stats.value_bytes += part.value_bytes;
        }
        Ok(stats)
    }
}
