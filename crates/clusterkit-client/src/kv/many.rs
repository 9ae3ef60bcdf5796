//! Reads and writes of many keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use clusterkit_api::kv::json::{KvBatch, KvOperation, KvOperationKind, KvResult, KvResults};
use hyper::Method;
use tokio::task::{JoinError, JoinSet};

use super::write::checked_value;
use super::{Entry, Kv, Version, checked_key};
use crate::error::{Error, ProtocolFault};
use crate::limits::{BATCH_BYTES_MAX, BATCH_OPS_MAX, BATCH_REQUESTS_MAX};
use crate::net::{Call, CallKind, CallTarget, operation_error};
use crate::options::Read;
use crate::wire::found_entry;

/// The path for several operations in one request.
const BATCH: &str = "/v1/kv/batch";

/// A key and, for a write, its value.
#[derive(Debug, Clone)]
struct BatchItem {
    key: Bytes,
    value: Bytes,
}

impl Kv {
    /// Reads many keys, and returns their values in the order of `keys`. The client reads the keys of each
    /// node together, and all nodes concurrently. The results aren't a snapshot: keys may be read at
    /// different times. Each value is at least as recent as the [`Read`] setting of the [`Kv`] requires.
    ///
    /// Each key has its own result, with the errors listed at [`Kv`]. At most 32 requests run at a time, each with its own
    /// deadline, so the whole call can take longer than the deadline.
    pub async fn get_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Vec<Result<Option<Entry>, Error>> {
        let part = |key: K| {
            let key = Bytes::copy_from_slice(checked_key(key.as_ref())?);
            Ok(BatchItem { key, value: Bytes::new() })
        };
        let parts = keys.into_iter().map(part).collect();
        self.each(parts, |kv, part| kv.read_group_key(&part.key), Self::get_group).await
    }

    /// Sets the values of many keys, and returns the new versions in the order of `pairs`. The client writes
    /// the keys of each partition together, and all partitions concurrently. Each write takes effect once,
    /// even if its request is retried.
    ///
    /// The call isn't atomic: some writes may succeed while others fail. If `pairs` has a key twice, either
    /// value may remain.
    ///
    /// Each pair has its own result, with the errors listed at [`Kv`].
    pub async fn put_many<K: AsRef<[u8]>, V: Into<Bytes>>(
        &self,
        pairs: impl IntoIterator<Item = (K, V)>,
    ) -> Vec<Result<Version, Error>> {
        let part = |(key, value): (K, V)| {
            let key = Bytes::copy_from_slice(checked_key(key.as_ref())?);
            Ok(BatchItem { key, value: checked_value(value.into())? })
        };
        let parts = pairs.into_iter().map(part).collect();
        self.each(parts, |kv, part| kv.write_group_key(&part.key), Self::put_group).await
    }

    /// Groups the parts by `group_key`, executes `act` for each group concurrently, and returns the results in
    /// the order of `parts`.
    async fn each<T, F>(
        &self,
        parts: Vec<Result<BatchItem, Error>>,
        group_key: impl Fn(&Self, &BatchItem) -> GroupKey,
        act: impl Fn(Self, Vec<BatchItem>) -> F,
    ) -> Vec<Result<T, Error>>
    where
        T: Send + 'static,
        F: Future<Output = Vec<Result<T, Error>>> + Send + 'static,
    {
        let mut results: BTreeMap<usize, Result<T, Error>> = BTreeMap::new();
        let mut grouped: BTreeMap<GroupKey, Vec<(usize, BatchItem)>> = BTreeMap::new();
        for (at, part) in parts.into_iter().enumerate() {
            match part {
                Ok(part) => grouped.entry(group_key(self, &part)).or_default().push((at, part)),
                Err(error) => results.extend([(at, Err(error))]),
            }
        }
        let mut running = JoinSet::new();
        for group in grouped.into_values().flat_map(groups) {
            if running.len() >= BATCH_REQUESTS_MAX
                && let Some(done) = running.join_next().await
            {
                results.extend(finished(done));
            }
            let (indices, parts): (Vec<_>, _) = group.into_iter().unzip();
            let outcomes = act(self.clone(), parts);
            running.spawn(async move { indices.into_iter().zip(outcomes.await) });
        }
        while let Some(done) = running.join_next().await {
            results.extend(finished(done));
        }
        results.into_values().collect()
    }

    async fn get_group(self, parts: Vec<BatchItem>) -> Vec<Result<Option<Entry>, Error>> {
        if parts.iter().all(|part| part.key == parts[0].key) {
            return vec![self.get(&parts[0].key).await; parts.len()];
        }
        let target = match self.read_group_key(&parts[0].key) {
            GroupKey::Node(addr) => CallTarget::Node(addr),
            _ => CallTarget::Any,
        };
        let operations = parts.iter().map(|part| KvOperation::new(KvOperationKind::Get, &part.key)).collect();
        let kind = CallKind::Read(Read::Linearizable);
        let call = self.scope.call(Method::POST, self.scope.query().after(BATCH), kind, target);
        let mut entries = match self.batch(call, operations, |result| found_entry(result.entry?)).await {
            Ok(entries) => entries,
            Err(error) => return vec![Err(error); parts.len()],
        };
        // After one key has used up its deadline, the others keep their errors, so that the deadlines don't add up.
        let mut retries = true;
        for (entry, part) in entries.iter_mut().zip(parts) {
            // The error may affect only this key, or only the size of the batch. Read the key alone, with all
            // retries.
            if let Err(error) = entry
                && (retries && error.is_retryable() || matches!(error, Error::TooLarge { .. }))
            {
                *entry = self.get(&part.key).await;
                retries &= !entry.as_ref().is_err_and(Error::is_retryable);
            }
        }
        entries
    }

    async fn put_group(self, parts: Vec<BatchItem>) -> Vec<Result<Version, Error>> {
        if let [part] = parts.as_slice() {
            return vec![self.put(&part.key, part.value.clone()).await];
        }
        let puts =
            parts.iter().map(|part| KvOperation::new(KvOperationKind::Put, &part.key).value(&part.value));
        let target = CallTarget::key(&parts[0].key);
        let call =
            self.scope.call(Method::POST, self.write_query(None).after(BATCH), CallKind::Write, target);
        let versions = self.batch(call, puts.collect(), |result| result.written.version.map(Version)).await;
        versions.unwrap_or_else(|error| vec![Err(error); parts.len()])
    }

    /// Sends several operations in one request. Returns the result of each, as converted by `parse`.
    async fn batch<T>(
        &self,
        call: Call,
        operations: Vec<KvOperation>,
        parse: fn(KvResult) -> Option<T>,
    ) -> Result<Vec<Result<T, Error>>, Error> {
        let (count, atomic) = (operations.len(), call.kind == CallKind::Write);
        let reply = self.scope.run(&call.json(&KvBatch { atomic, operations })).await?.done()?;
        let KvResults { results, places } = reply.json()?;
        self.scope.client.shared.note_places(&places);
        if results.len() != count {
            return Err(Error::protocol(ProtocolFault::ResultCount, &reply.request_id));
        }
        let parsed = results.into_iter().map(|mut result| match result.error.take() {
            Some(error) => Err(operation_error(error, &reply.request_id, atomic)),
            None => parse(result).ok_or_else(|| reply.malformed()),
        });
        Ok(parsed.collect())
    }

    /// Returns the group of a read. Keys with the same leader are read together, linearizably. With
    /// [`Read::Any`], each key is read separately, so that any replica can respond.
    fn read_group_key(&self, key: &Bytes) -> GroupKey {
        let client = &self.scope.client;
        let Some(partition) = client.partition_of(key) else { return GroupKey::Any };
        match self.read {
            Read::Any => GroupKey::Key(key.clone()),
            _ => client.shared.cache.leader(partition).map_or(GroupKey::Any, GroupKey::Node),
        }
    }

    /// Returns the group of a write: its partition. While the partitions are unknown, each key is written
    /// separately.
    fn write_group_key(&self, key: &Bytes) -> GroupKey {
        let partition = self.scope.client.partition_of(key);
        partition.map_or_else(|| GroupKey::Key(key.clone()), |partition| GroupKey::Partition(partition.0))
    }
}

/// The common destination of a group of keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum GroupKey {
    Any,
    Key(Bytes),
    Node(String),
    Partition(u32),
}

/// Splits the parts of one destination into groups that fit into a request.
fn groups(parts: Vec<(usize, BatchItem)>) -> Vec<Vec<(usize, BatchItem)>> {
    let mut groups: Vec<Vec<(usize, BatchItem)>> = Vec::new();
    let mut bytes = 0;
    for (at, part) in parts {
        let part_bytes = part.key.len() + part.value.len();
        match groups.last_mut() {
            Some(group) if group.len() < BATCH_OPS_MAX && bytes + part_bytes <= BATCH_BYTES_MAX => {
                bytes += part_bytes;
                group.push((at, part));
            }
            _ => {
                bytes = part_bytes;
                groups.push(vec![(at, part)]);
            }
        }
    }
    groups
}

/// Returns the result of a task. If the task panicked, the caller panics, too.
fn finished<T>(done: Result<T, JoinError>) -> T {
    done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_limited_by_number_and_size() {
        let check = |sizes: &[usize], expect: &[usize]| {
            let part = |size: &usize| BatchItem { key: "k".into(), value: vec![0; size - 1].into() };
            let parts = sizes.iter().map(part).enumerate().collect();
            let found: Vec<_> = groups(parts).iter().map(Vec::len).collect();
            assert_eq!(found, expect);
        };
        check(&[], &[]);
        check(&[1, 2, 3], &[3]);
        check(&[BATCH_BYTES_MAX, 1], &[1, 1]);
        check(&[1, BATCH_BYTES_MAX + 5, 1], &[1, 1, 1]);
        check(&[1; BATCH_OPS_MAX + 1], &[BATCH_OPS_MAX, 1]);
    }
}
