//! HTTP over the simulated network: the servers of programs, and the requests of tests.

use std::io;
use std::sync::Arc;

use axum::Router;
use axum::http::uri::{Authority, Scheme};
use axum::http::{Request, Response, Uri};
use bytes::Bytes;
use clusterkit::BoxError;
use clusterkit::http::Connector;
use clusterkit::net::{Listener, MemHost, Net};
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;

use super::environment::{NodeEnvironment, name};
use super::{Cluster, Task};

/// Port at which the programs serve their clients.
pub(super) const PUBLIC_PORT: u16 = 8_080;
/// Host from which tests send requests.
const CLIENT: &str = "client";

impl NodeEnvironment {
    /// Serves `router` at the public address of the node, over the simulated network, until the node ends.
    /// Returns as soon as the port is open. HTTP/1.1 and HTTP/2 are supported, so the router can have gRPC
    /// services.
    ///
    /// # Errors
    ///
    /// The port is in use: call this method once.
    pub async fn serve(&self, router: Router) -> io::Result<()> {
        let listener = self.net().listen(&format!("0.0.0.0:{PUBLIC_PORT}")).await?;
        tokio::spawn(accept(listener, router));
        Ok(())
    }
}

async fn accept(mut listener: Box<dyn Listener>, router: Router) {
    while let Ok(connection) = listener.accept().await {
        let service = TowerToHyperService::new(router.clone());
        tokio::spawn(async move {
            let builder = Builder::new(TokioExecutor::new());
            // A connection error is the client's problem, not the server's.
            drop(builder.serve_connection(TokioIo::new(connection), service).await);
        });
    }
}

impl<H: Clone + Send + Sync + 'static> Cluster<H> {
    /// Sends an HTTP request to the router that a node [serves](NodeEnvironment::serve), and waits for the
    /// response. The URI of the request is a path, optionally with a query. Redirects are not followed.
    /// Returns `None` if the node isn't running, or ended first.
    ///
    /// # Errors
    ///
    /// The connection failed. The request may have been executed.
    ///
    /// # Panics
    ///
    /// If there is no response within [`WAIT_TIMEOUT`](super::WAIT_TIMEOUT).
    pub fn request(
        &mut self,
        number: u32,
        request: Request<Bytes>,
    ) -> Option<Result<Response<Bytes>, BoxError>> {
        let task = self.spawn_request(number, request);
        self.finish(number, task)
    }

    /// Like [`request`](Self::request), but doesn't wait for the response.
    pub fn spawn_request(
        &self,
        number: u32,
        request: Request<Bytes>,
    ) -> Task<Result<Response<Bytes>, BoxError>> {
        let (done, task) = Task::new();
        let client = self.net.host(CLIENT);
        if let Some(machine) = self.machines.get(&number) {
            machine.spawn(|| async move { drop(done.send(exchange(client, number, request).await)) });
        }
        task
    }
}

async fn exchange(from: MemHost, number: u32, request: Request<Bytes>) -> Result<Response<Bytes>, BoxError> {
    let (mut head, body) = request.into_parts();
    let mut uri = head.uri.into_parts();
    uri.scheme = Some(Scheme::HTTP);
    uri.authority = Some(Authority::try_from(format!("{}:{PUBLIC_PORT}", name(number)))?);
    head.uri = Uri::from_parts(uri)?;
    let connector = Connector::new(Arc::new(from));
    let client = Client::builder(TokioExecutor::new()).build(connector);
    let response = client.request(Request::from_parts(head, Full::new(body))).await?;
    let (head, body) = response.into_parts();
    Ok(Response::from_parts(head, body.collect().await?.to_bytes()))
}
