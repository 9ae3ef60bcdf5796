//! The gRPC service `clusterkit.migration.v1.MigrationService` of a node.

use std::sync::Arc;

use clusterkit_core::id::{NodeId, PartitionId};
use clusterkit_core::text::ErrorChain;
use clusterkit_wire::grpc::migration::v1;
use clusterkit_wire::grpc::migration::v1::migration_service_server::MigrationService;
use futures_util::stream::{BoxStream, StreamExt};
use tonic::{Request, Response, Status, Streaming};

use super::error::CopyError;
use super::fence::Fence;
use super::journal::IncomingCopy;
use super::limits::ADOPTION_PATIENCE;
use super::refusal;
use super::source::MigrationSource;
use super::{Inner, acquire_permit};
use crate::handle::ClusterKit;

/// Sends and receives copies of the program's partitions.
pub(super) struct MigrationApi {
    pub(super) migration: Arc<Inner>,
    pub(super) node: ClusterKit,
}

impl MigrationApi {
    /// Checks whether this node may send or receive a copy. `asked` is the node that the fence names for this
    /// role.
    async fn admit(&self, fence: &Fence, asked: &NodeId) -> Result<(), Status> {
        if self.node.shared().stop.is_cancelled() {
            return Err(refusal::stopping());
        }
        fence.check_meant(asked, self.node.node_id(), &self.node.topology())?;
        let adopted =
            self.node.protocol().wait_until_adopted(fence.partition, fence.version, ADOPTION_PATIENCE).await;
        adopted.map_err(|_| refusal::not_adopted())?;
        fence.check(&self.node.topology()).map(|_| ())
    }

    fn held(&self, partition: u32) -> Result<PartitionId, Status> {
        let partition = PartitionId(partition);
        match self.node.protocol().partition_info(partition) {
            Some(record) if record.holds(self.node.node_id()) => Ok(partition),
            Some(_) => Err(refusal::not_held(partition, self.node.node_id())),
            None => Err(refusal::no_such_partition(partition)),
        }
    }
}

#[tonic::async_trait]
impl MigrationService for MigrationApi {
    type StreamPartitionStream = BoxStream<'static, Result<v1::KeyValue, Status>>;

    async fn stream_partition(
        &self,
        request: Request<v1::StreamRequest>,
    ) -> Result<Response<Self::StreamPartitionStream>, Status> {
        let v1::StreamRequest { partition, fence, after, batch_size } = request.into_inner();
        let fence = Fence::from_message(partition, fence)?;
        self.admit(&fence, &fence.source).await?;
        let source =
            MigrationSource::begin(&self.migration, &self.node, fence, after, batch_size as usize).await;
        Ok(Response::new(source.messages().boxed()))
    }

    async fn receive_partition(
        &self,
        request: Request<Streaming<v1::KeyValue>>,
    ) -> Result<Response<v1::MigrationResponse>, Status> {
        let mut messages = request.into_inner();
        let first = messages.message().await?.unwrap_or_default();
        let fence = Fence::from_message(first.partition, first.fence)?;
        self.admit(&fence, &fence.target).await?;
        let _permit = acquire_permit(&self.migration.intakes).await;
        let mut copying = IncomingCopy::begin(&self.migration.journal, &fence);
        let still_wanted = messages.map(|message| -> Result<v1::KeyValue, CopyError> {
            fence.check(&self.node.topology())?;
            Ok(message?)
        });
        let taken = self.migration.receive(still_wanted, &mut copying).await;
        let error = match &taken {
            Ok(_) => String::new(),
            // The source shows this text, so it can't say "this node".
            Err(CopyError::Store(cause)) => {
                refusal::store_failed(self.node.node_id(), &**cause).message().to_owned()
            }
            Err(error) => ErrorChain(error).to_string(),
        };
        Ok(Response::new(v1::MigrationResponse {
            success: taken.is_ok(),
            error,
            keys_received: copying.progress.keys_received,
            last_key: copying.progress.last_key.clone(),
        }))
    }

    async fn get_partition_size(
        &self,
        request: Request<v1::GetPartitionSizeRequest>,
    ) -> Result<Response<v1::GetPartitionSizeResponse>, Status> {
        let partition = self.held(request.get_ref().partition)?;
        let size = self.migration.store.size(partition).await;
        let size = size.map_err(|error| refusal::store_failed(self.node.node_id(), &*error))?;
        Ok(Response::new(v1::GetPartitionSizeResponse { keys: size.keys, bytes: size.bytes }))
    }

    async fn check_migration_status(
        &self,
        request: Request<v1::CheckMigrationStatusRequest>,
    ) -> Result<Response<v1::CheckMigrationStatusResponse>, Status> {
        let partition = self.held(request.get_ref().partition)?;
        Ok(Response::new(self.migration.journal.status(partition)))
    }
}
