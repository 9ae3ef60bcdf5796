//! Nodes with two partitions that serve the queue `jobs` over HTTP.

use bytes::Bytes;
use clusterkit::{BoxError, Builder, ClusterKit, PartitionId};
use clusterkit_server::Stores;
use clusterkit_sim::cluster::{Cluster, NodeEnvironment};
use hyper::Request;
use hyper::header::CONTENT_TYPE;

use super::{NODES, number};

pub(super) async fn serve(environment: NodeEnvironment) -> Result<ClusterKit, BoxError> {
    serve_with(environment.builder().partitions(2), environment).await
}

pub(super) async fn serve_with(
    builder: Builder,
    environment: NodeEnvironment,
) -> Result<ClusterKit, BoxError> {
    let stores = Stores::new(environment.data());
    let node = stores.attach(builder.insecure()).launch().await?;
    let (routes, background) = stores.run(&node);
    tokio::spawn(background);
    environment.serve(routes).await?;
    node.ready().await?;
    Ok(node)
}

pub(super) fn request(method: &str, path: &str, body: &str) -> Request<Bytes> {
    request_to(method, &format!("/v1/queues/jobs{path}"), body)
}

pub(super) fn request_to(method: &str, uri: &str, body: &str) -> Request<Bytes> {
    let request = Request::builder().method(method).uri(uri);
    request.header(CONTENT_TYPE, "application/json").body(body.to_owned().into()).unwrap()
}

/// Sends a request that must succeed to node 1, and returns the body of the response.
pub(super) fn send(cluster: &mut Cluster<ClusterKit>, request: Request<Bytes>) -> String {
    let response = cluster.request(1, request).unwrap().unwrap();
    assert!(response.status().is_success(), "{response:?}");
    String::from_utf8(response.into_body().into()).unwrap()
}

/// Forms a cluster with an empty queue.
pub(super) fn with_lanes(lanes: u32) -> Cluster<ClusterKit> {
    let mut cluster = Cluster::new(1, serve);
    cluster.form(NODES);
    send(&mut cluster, request("PUT", "", &format!(r#"{{"lanes":{lanes}}}"#)));
    cluster
}

pub(super) fn lane_leader(cluster: &Cluster<ClusterKit>, lane: u32) -> u32 {
    let node = cluster.node(1).unwrap();
    let partition = PartitionId((node.partition(b"jobs").unwrap().0 + lane) % 2);
    number(&node.leader(partition).unwrap().id)
}
