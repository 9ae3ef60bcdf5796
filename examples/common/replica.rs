//! Requests that write or read a single replica.
//!
//! | request | sender |
//! | --- | --- |
//! | `POST /replica/write` | a leader, or a client that writes all replicas itself |
//! | `POST /replica/read` | a client that reads several replicas |
//!
//! Whole partitions are copied by `clusterkit::migration`.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use clusterkit::PartitionId;
use clusterkit::http::JsonBody;
use serde::{Deserialize, Serialize};

use crate::http::{Http, HttpError, HttpRequest};
use crate::store::{Entry, RouteVersion, Store, StoreError};

/// A request to write a key of one replica.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Write {
    /// Partition of the key.
    pub partition: PartitionId,
    /// Epoch and version of the record by which the request was routed.
    pub routed: RouteVersion,
    /// Key to write.
    pub key: String,
    /// New entry of the key.
    pub entry: Entry,
}

/// A request to read a key of one replica.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Read {
    /// Partition of the key.
    pub partition: PartitionId,
    /// Epoch and version of the record by which the request was routed.
    pub routed: RouteVersion,
    /// Key to read.
    pub key: String,
}

/// A request to a replica failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReplicaError {
    /// There was no valid response, so the outcome is unknown.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// The replica refused the request. Nothing changed.
    #[error("the replica refused the request")]
    Refused(#[source] StoreError),
}

/// Client side of the requests.
impl Http {
    /// Writes a key of the replica on the node at `addr`, within the timeout `patience`.
    ///
    /// # Errors
    ///
    /// Returns a [`ReplicaError`], which says whether the write may have taken effect.
    pub async fn write_copy(
        &self,
        addr: &str,
        write: &Write,
        patience: Duration,
    ) -> Result<(), ReplicaError> {
        self.ask_replica(&HttpRequest::post(addr, "/replica/write", write)?, patience).await
    }

    /// Reads a key of the replica on the node at `addr`, within the timeout `patience`.
    ///
    /// # Errors
    ///
    /// Returns a [`ReplicaError`] if there is no valid response, or the replica refused the request.
    pub async fn read_copy(
        &self,
        addr: &str,
        read: &Read,
        patience: Duration,
    ) -> Result<Option<Entry>, ReplicaError> {
        self.ask_replica(&HttpRequest::post(addr, "/replica/read", read)?, patience).await
    }

    async fn ask_replica<T: serde::de::DeserializeOwned>(
        &self,
        ask: &HttpRequest,
        patience: Duration,
    ) -> Result<T, ReplicaError> {
        let reply = self.send(ask, patience).await?;
        if reply.status == StatusCode::CONFLICT {
            return Err(ReplicaError::Refused(reply.json()?));
        }
        Ok(reply.success()?)
    }
}

/// Returns the routes that serve the requests on a node.
pub fn routes(store: Arc<Store>) -> Router {
    Router::new().route("/replica/write", post(write)).route("/replica/read", post(read)).with_state(store)
}

async fn write(State(store): State<Arc<Store>>, JsonBody(write): JsonBody<Write>) -> Response {
    answer(store.write(write.partition, write.routed, &write.key, write.entry))
}

async fn read(State(store): State<Arc<Store>>, JsonBody(read): JsonBody<Read>) -> Response {
    answer(store.read(read.partition, read.routed, &read.key))
}

fn answer<T: Serialize>(outcome: Result<T, StoreError>) -> Response {
    match outcome {
        Ok(done) => Json(done).into_response(),
        Err(refused) => (StatusCode::CONFLICT, Json(refused)).into_response(),
    }
}
