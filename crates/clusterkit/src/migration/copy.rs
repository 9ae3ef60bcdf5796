//! Copying a partition from or to another node.

use std::pin::pin;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use clusterkit_core::id::{NodeId, PartitionId};
use clusterkit_core::text::ErrorChain;
use clusterkit_core::topology::{Node, Topology};
use clusterkit_wire::grpc::migration::v1::migration_service_client::MigrationServiceClient;
use clusterkit_wire::grpc::migration::v1::{self, MigrationState};
use futures_util::stream::{self, Stream, StreamExt, TryStreamExt};
use tonic::Status;
use tonic::transport::Channel;

use super::error::CopyError;
use super::fence::Fence;
use super::journal::IncomingCopy;
use super::limits::{ATTEMPT_PAUSE, ATTEMPTS_MAX, MESSAGE_BYTES_MAX};
use super::source::MigrationSource;
use super::store::{Entry, Size};
use super::verifier::{StreamError, StreamVerifier};
use super::{Inner, Migration};
use crate::handle::ClusterKit;
use crate::hooks::{CatchUp, HookError, HookResult};
use crate::net::Clock;

type Client = MigrationServiceClient<Channel>;

impl Migration {
    /// Implements the hook [`catch_up`](crate::hooks::PartitionHandler::catch_up): deletes the existing data
    /// of the partition and copies everything from the leader. If the hook is cancelled, finishes only a deletion that has begun.
    ///
    /// # Errors
    ///
    /// Refuses with the [`CopyError`] as the reason. If the leader or the replicas of the partition have
    /// changed, defers the hook instead.
    pub async fn catch_up(&self, stage: &CatchUp) -> HookResult {
        if stage.context.cancelled().is_cancelled() {
            return Err(HookError::defer(ATTEMPT_PAUSE));
        }
        // Not interrupted: a deletion that continued in the background could remove the entries of the next copy.
        self.0.store.clear(stage.partition).await.map_err(CopyError::Store)?;
        tokio::select! {
            copied = self.copy(stage, &stage.leader) => match copied {
                Ok(_) => Ok(()),
                Err(error) if error.is_outdated() => Err(HookError::defer(ATTEMPT_PAUSE)),
                Err(error) => Err(error.into()),
            },
            () = stage.context.cancelled().cancelled() => Err(HookError::defer(ATTEMPT_PAUSE)),
        }
    }

    /// Copies all entries of the partition from `source`, in addition to the existing ones, and reports the
    /// progress of the hook. If no single replica has all data, copy from several replicas, in sequence or
    /// concurrently.
    ///
    /// The copy fails as [outdated](CopyError::is_outdated) if the partition's record has changed, and the source is out of sync
    /// when it reads a page. A copy from a source that was out of sync from the start can succeed with entries missing. If
    /// you use [`replicate`](crate::Permit::replicate), copy from the leader: a follower may lack a write in progress.
    ///
    /// # Errors
    ///
    /// See [`CopyError`]. Temporary errors are returned only after several attempts, each of which continues
    /// after the last stored key.
    pub async fn copy(&self, stage: &CatchUp, source: &Node) -> Result<Size, CopyError> {
        let (topology, ck) = (stage.context.topology(), stage.context.ck());
        let mut fence = Fence::of(topology, stage.partition, &source.id, &stage.context.node.id)?;
        // Use the record that the hook was called with: the source may not know a newer one yet.
        (fence.epoch, fence.version, fence.uid) = (stage.epoch, stage.version, stage.uid);
        let mut client = self.client(ck, topology, &source.id)?;
        let size =
            client.get_partition_size(v1::GetPartitionSizeRequest { partition: stage.partition.0 }).await;
        // Only needed for the progress display. If the request fails, the copy reports the error.
        let bytes_total = size.ok().map(|size| size.into_inner().bytes);
        let mut copying = IncomingCopy::begin(&self.0.journal, &fence);
        let mut attempts = Attempts { clock: &*ck.shared().settings.clock, count: 0, keys: 0 };
        loop {
            let mut bytes = copying.progress.bytes_received;
            let report_progress = |entry: &v1::KeyValue| {
                bytes += (entry.key.len() + entry.value.len()) as u64;
                stage.context.progress(bytes, bytes_total.map(|total| total.max(bytes)));
            };
            let request = v1::StreamRequest {
                partition: fence.partition.0,
                fence: Some(fence.to_message()),
                after: copying.progress.last_key.clone(),
                batch_size: 0,
            };
            let attempt = async {
                let messages = client.stream_partition(request).await?.into_inner();
                self.0
                    .receive(messages.map_err(CopyError::from).inspect_ok(report_progress), &mut copying)
                    .await
            };
            let Err(error) = attempt.await else { break };
            attempts.again(error, copying.progress.keys_received).await?;
        }
        Ok(Size { keys: copying.progress.keys_received, bytes: copying.progress.bytes_received })
    }

    /// Sends all entries that this node has of a partition to another holder, which merges them with its own.
    /// Use it in a [`seal`](crate::hooks::PartitionHandler::seal) hook that has to make sure that the next
    /// leader has all data.
    ///
    /// # Errors
    ///
    /// See [`CopyError`]. Temporary errors are returned only after several attempts. While this node is out of sync, any change
    /// of the partition's record makes the copy [outdated](CopyError::is_outdated).
    pub async fn send(
        &self,
        node: &ClusterKit,
        partition: PartitionId,
        target: &NodeId,
    ) -> Result<(), CopyError> {
        let fence = Fence::of(&node.topology(), partition, node.node_id(), target)?;
        let mut client = self.client(node, &node.topology(), target)?;
        let mut attempts = Attempts { clock: &*node.shared().settings.clock, count: 0, keys: 0 };
        let (mut after, mut keys) = (None, 0);
        loop {
            let error = match self.push(&mut client, node, &fence, after.clone()).await {
                Ok(response) if response.success => return Ok(()),
                Ok(response) => {
                    after = response.last_key.or(after);
                    keys += response.keys_received;
                    Status::internal(response.error).into()
                }
                Err(error) => error,
            };
            attempts.again(error, keys).await?;
        }
    }

    fn client(&self, ck: &ClusterKit, topology: &Topology, node: &NodeId) -> Result<Client, CopyError> {
        let client = Client::new(self.0.channels.channel(&ck.shared().public_net(), topology, node)?);
        Ok(client.max_decoding_message_size(MESSAGE_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Makes a single attempt to send the entries after a key.
    async fn push(
        &self,
        client: &mut Client,
        node: &ClusterKit,
        fence: &Fence,
        after: Option<Bytes>,
    ) -> Result<v1::MigrationResponse, CopyError> {
        let partition = fence.partition.0;
        let first = v1::KeyValue { partition, fence: Some(fence.to_message()), ..v1::KeyValue::default() };
        let source = MigrationSource::begin(&self.0, node, fence.clone(), after, 0).await;
        // If the source fails, the stream ends without its final message.
        let failure = Arc::new(OnceLock::<Status>::new());
        let noted = Arc::clone(&failure);
        let entries = source.messages().scan((), move |(), message| {
            std::future::ready(message.map_err(|refusal| noted.set(refusal)).ok())
        });
        let response = client.receive_partition(stream::iter([first]).chain(entries)).await;
        match failure.get() {
            Some(refusal) => Err(refusal.clone().into()),
            None => Ok(response?.into_inner()),
        }
    }
}

impl Inner {
    /// Stores all entries of a stream up to its final message.
    pub(super) async fn receive(
        &self,
        messages: impl Stream<Item = Result<v1::KeyValue, CopyError>>,
        copying: &mut IncomingCopy,
    ) -> Result<(), CopyError> {
        let mut messages = pin!(messages);
        let mut intake = StreamVerifier::new(copying.partition, copying.progress.last_key.clone());
        loop {
            let message = messages.next().await.ok_or(StreamError::Incomplete)??;
            let batch = intake.take(message)?;
            if let Some(key_last) = batch.last().map(|entry| entry.key.clone()) {
                let (keys, bytes) = (batch.len(), batch.iter().map(Entry::bytes).sum());
                self.store.write(copying.partition, batch).await.map_err(CopyError::Store)?;
                copying.took(keys, bytes, key_last);
            }
            if intake.is_complete {
                copying.progress.set_state(MigrationState::Done);
                return Ok(());
            }
        }
    }
}

/// Number of attempts since the copy last made progress.
struct Attempts<'a> {
    clock: &'a dyn Clock,
    count: u32,
    keys: u64,
}

impl Attempts<'_> {
    /// Waits before the next attempt. Returns the error if it is permanent, or after too many attempts
    /// without progress. `keys` is the number of entries copied so far.
    async fn again(&mut self, error: CopyError, keys: u64) -> Result<(), CopyError> {
        self.count = if keys > self.keys { 1 } else { self.count + 1 };
        self.keys = keys;
        if !error.is_retryable() || self.count >= ATTEMPTS_MAX {
            return Err(error);
        }
        tracing::debug!(target: "clusterkit::migration", error = %ErrorChain(&error), keys, "copy interrupted; retrying");
        self.clock.sleep_until(self.clock.now() + ATTEMPT_PAUSE).await;
        Ok(())
    }
}
