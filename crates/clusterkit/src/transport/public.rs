//! Requests the node address of a node from its public address.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, CONNECTION, HOST};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use tokio::time::timeout;

use super::limits::{PUBLIC_HEAD_BYTES_MAX, PUBLIC_RESPONSE_BYTES_MAX};
use crate::error::BoxError;
use crate::net::Net;

const PATH: &str = "/v1/discovery";

/// The part of the response that is needed.
#[derive(Deserialize)]
struct PublicInfo {
    node_addr: String,
}

/// Returns the node address of the node with the public address `addr`, or `None` if no ClusterKit node
/// responds there. Does not follow redirects.
pub async fn fetch_node_addr(net: &dyn Net, addr: &str, patience: Duration) -> Option<String> {
    timeout(patience, fetch(net, addr)).await.ok()?.ok()
}

async fn fetch(net: &dyn Net, addr: &str) -> Result<String, BoxError> {
    // The node at the returned address is checked when it is greeted.
    let connection = net.connect_allowing_stale(addr).await?;
    // A node answers to its IP address, but may not know the name under which it is a seed.
    let host = connection.peer_addr().to_owned();
    let connection = TokioIo::new(connection);
    let (mut sender, driver) =
        http1::Builder::new().max_buf_size(PUBLIC_HEAD_BYTES_MAX).handshake(connection).await?;
    // Moves the bytes until `sender` is dropped. If it fails, the request returns the error.
    tokio::spawn(driver);
    let request = Request::get(PATH).header(HOST, host).header(ACCEPT, "application/json");
    let request = request.header(CONNECTION, "close").body(Empty::<Bytes>::new())?;
    let response = sender.send_request(request).await?;
    if response.status() != StatusCode::OK {
        return Err(response.status().to_string().into());
    }
    let body = Limited::new(response.into_body(), PUBLIC_RESPONSE_BYTES_MAX).collect().await?;
    Ok(serde_json::from_slice::<PublicInfo>(&body.to_bytes())?.node_addr)
}
