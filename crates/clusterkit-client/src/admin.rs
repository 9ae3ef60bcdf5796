//! Status and administration of a cluster.

use std::time::Duration;

use bytes::Bytes;
use clusterkit_api::access::{
    CertificateAuthority, CreatedToken, NewToken, RotateAuthority, TokenInfo, TokenList, UserRoles,
};
use clusterkit_api::cluster::{
    Changed, DataLoss, DrainPlan, Event, EventList, MinInSync, Node, PartitionDetail, PartitionMove,
    Partitions, Remove, ReplicationFactor, Route, Status, StopCheck, Topology,
};
use clusterkit_api::text::{Query, escaped};
use hyper::header::{ACCEPT, CONTENT_TYPE, HeaderValue, USER_AGENT};
use hyper::{Method, Request, Response, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::error::{AttemptError, Error, FailedAttempts, ProtocolFault};
use crate::limits::{ADMIN_CONNECT_TIMEOUT, ADMIN_DNS_TIMEOUT, ADMIN_TIMEOUT};
use crate::net::{EventStream, Http, PRODUCT, authority, collect, new_request_id, problem, refusal};
use crate::options::Options;

/// Header that every response of a node has. Without it, the server is not a ClusterKit node.
const NODE_HEADER: &str = "ck-topology";

/// Status and administration of the cluster, through one node. Returned by [`Client::admin`](crate::Client::admin).
///
/// To ask a certain node, or one whose cluster hasn't formed yet, create it with [`new`](Self::new). Each request is
/// sent once, to this node, and has a [timeout](Self::timeout) of 10 s.
///
/// Every call can fail with [`Error::Unavailable`] if the node doesn't respond, and with [`Error::Denied`], [`Error::Protocol`]
/// and [`Error::Refused`]. A refusal may be temporary, as from an overloaded node: see [`Error::is_retryable`].
/// Changes can also fail with [`Error::OutcomeUnknown`]. [`Error::may_have_taken_effect`] tells whether
/// a failed change may have taken effect, also after [`Error::Refused`].
#[derive(Debug, Clone)]
pub struct Admin {
    pub(crate) http: Http,
    pub(crate) addr: String,
    pub(crate) timeout: Duration,
}

impl Admin {
    /// Returns an admin client for the node at `url`, such as `http://10.0.0.1:8080`. The scheme is optional.
    /// Doesn't connect yet.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidArgument`] if the URL is invalid.
    pub fn new(url: &str) -> Result<Self, Error> {
        Self::with_options(url, &Options::default())
    }

    /// Like [`new`](Self::new), with the token and the certificate authorities of `options`.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidArgument`] if the URL, the token or the certificates are invalid.
    pub fn with_options(url: &str, options: &Options) -> Result<Self, Error> {
        let Some(authority) = authority(url) else {
            return Err(Error::invalid(format!(
                "invalid node URL {url:?}; use a URL as in http://127.0.0.1:8080"
            )));
        };
        let addr = authority.to_string();
        Ok(Self {
            http: Http::new(&[url.to_owned()], options, ADMIN_CONNECT_TIMEOUT, ADMIN_DNS_TIMEOUT)?,
            addr,
            timeout: ADMIN_TIMEOUT,
        })
    }

    /// Returns an admin client for another node of the same cluster, with the same credentials. `addr` is its public
    /// address, as `host:port`.
    #[must_use]
    pub fn at(&self, addr: &str) -> Self {
        Self { addr: addr.to_owned(), ..self.clone() }
    }

    /// Returns an admin client that waits up to `timeout` for each response. Default: 10 s.
    #[must_use]
    pub fn timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns the URL of the node.
    #[must_use]
    pub fn url(&self) -> String {
        format!("{}://{}", self.http.scheme, self.addr)
    }

    /// Returns the address of the node, as `host:port`.
    #[must_use]
    pub fn addr(&self) -> &str {
        &self.addr
    }

    /// Returns the status of the cluster, as seen by the node.
    pub async fn status(&self) -> Result<Status, Error> {
        self.get("/v1/status").await
    }

    /// Returns all nodes and partitions.
    pub async fn topology(&self) -> Result<Topology, Error> {
        self.get("/v1/topology").await
    }

    /// Returns the node with this id.
    ///
    /// # Errors
    ///
    /// See [`Admin`]. Also [`Error::NotFound`].
    pub async fn node(&self, id: &str) -> Result<Node, Error> {
        self.get(&node_path(id, "")).await
    }

    /// Returns the details of a partition. `partition` is its number or name, such as `5` or `partition-5`.
    ///
    /// # Errors
    ///
    /// See [`Admin`]. Also [`Error::NotFound`].
    pub async fn partition(&self, partition: &str) -> Result<PartitionDetail, Error> {
        self.get(&format!("/v1/partitions/{}", escaped(partition))).await
    }

    /// Returns the partition of a key, with its leader and its replicas.
    pub async fn route(&self, key: &[u8]) -> Result<Route, Error> {
        self.get(&Query::new().bytes("key", key).after("/v1/route")).await
    }

    /// Checks whether a node can be stopped now without making any partition unavailable.
    ///
    /// # Errors
    ///
    /// See [`Admin`]. Also [`Error::NotFound`].
    pub async fn stop_check(&self, node: &str) -> Result<StopCheck, Error> {
        self.get(&node_path(node, "/stop-check")).await
    }

    /// Returns the plan for a drain of the node, and changes nothing.
    ///
    /// # Errors
    ///
    /// See [`Admin`]. Also [`Error::NotFound`].
    pub async fn drain_plan(&self, node: &str) -> Result<DrainPlan, Error> {
        self.send(Method::POST, &node_path(node, "/drain?dry_run=true"), &Empty {}).await
    }

    /// Starts to drain a node: its partitions move to other nodes, and then it leaves the cluster.
    /// [`status`](Self::status) shows the progress.
    ///
    /// # Errors
    ///
    /// See [`Admin`]. Also [`Error::NotFound`] and [`Error::Refused`].
    pub async fn drain(&self, node: &str) -> Result<Changed, Error> {
        self.send(Method::POST, &node_path(node, "/drain"), &Empty {}).await
    }

    /// Cancels the drain of a node, or allows a node that has left to join again.
    ///
    /// # Errors
    ///
    /// See [`Admin`]. Also [`Error::NotFound`] and [`Error::Refused`].
    pub async fn cancel_drain(&self, node: &str) -> Result<Changed, Error> {
        self.send(Method::POST, &node_path(node, "/cancel-drain"), &Empty {}).await
    }

    /// Deletes the record of a node. With `force`, even if it still has replicas, because its disk is lost for good.
    ///
    /// # Errors
    ///
    /// See [`Admin`]. Also [`Error::NotFound`], and [`Error::Refused`] if the node has replicas, or a partition would
    /// lose its last complete one.
    pub async fn remove_node(&self, node: &str, force: bool) -> Result<Changed, Error> {
        self.send(Method::POST, &node_path(node, "/remove"), &Remove { force }).await
    }

    /// Moves the leadership of a partition to another node. `partition` is its number or name.
    ///
    /// # Errors
    ///
    /// See [`Admin`]. Also [`Error::NotFound`] and [`Error::Refused`].
    pub async fn move_partition(&self, partition: &str, to: &PartitionMove) -> Result<Changed, Error> {
        self.send(Method::POST, &format!("/v1/partitions/{}/move", escaped(partition)), to).await
    }

    /// Sets the number of replicas of every partition.
    ///
    /// # Errors
    ///
    /// See [`Admin`]. Also [`Error::InvalidArgument`].
    pub async fn set_replication_factor(&self, replication_factor: u32) -> Result<Changed, Error> {
        let body = ReplicationFactor { replication_factor };
        self.send(Method::PUT, "/v1/cluster/replication_factor", &body).await
    }

    /// Sets how many in-sync replicas a write needs. `None` for half of the replicas, rounded up.
    ///
    /// # Errors
    ///
    /// See [`Admin`]. Also [`Error::InvalidArgument`].
    pub async fn set_min_in_sync(&self, min_in_sync: Option<u32>) -> Result<Changed, Error> {
        self.send(Method::PUT, "/v1/cluster/min_in_sync", &MinInSync { min_in_sync }).await
    }

    /// Returns the partitions that wait for missing replicas or have lost data.
    pub async fn data_loss(&self) -> Result<DataLoss, Error> {
        self.get("/v1/data_loss").await
    }

    /// Makes partitions available again without the acknowledged writes that only missing replicas have. These writes
    /// are lost for good.
    ///
    /// # Errors
    ///
    /// See [`Admin`]. Also [`Error::NotFound`] and [`Error::Refused`].
    pub async fn accept_data_loss(&self, partitions: Vec<u32>) -> Result<Changed, Error> {
        self.send(Method::POST, "/v1/data_loss/accept", &Partitions { partitions }).await
    }

    /// Clears the health warnings about lost data.
    ///
    /// # Errors
    ///
    /// See [`Admin`]. Also [`Error::NotFound`].
    pub async fn dismiss_data_loss(&self, partitions: Vec<u32>) -> Result<Changed, Error> {
        self.send(Method::POST, "/v1/data_loss/dismiss", &Partitions { partitions }).await
    }

    /// Creates a user, or replaces the roles of a user.
    ///
    /// # Errors
    ///
    /// See [`Admin`]. Also [`Error::InvalidArgument`] if a role doesn't exist.
    pub async fn set_user(&self, name: &str, roles: &[&str]) -> Result<Changed, Error> {
        let body = UserRoles { roles: roles.iter().map(|role| (*role).to_owned()).collect() };
        self.send(Method::PUT, &format!("/v1/users/{}", escaped(name)), &body).await
    }

    /// Creates a token. The cluster can't show it again.
    ///
    /// # Errors
    ///
    /// See [`Admin`]. Also [`Error::InvalidArgument`] if the user doesn't exist.
    pub async fn create_token(&self, token: &NewToken) -> Result<CreatedToken, Error> {
        self.send(Method::POST, "/v1/tokens", token).await
    }

    /// Returns the tokens that have not expired, without their secrets.
    pub async fn tokens(&self) -> Result<Vec<TokenInfo>, Error> {
        Ok(self.get::<TokenList>("/v1/tokens").await?.items)
    }

    /// Replaces the certificate authority, or completes an unfinished rotation. With `force`, also while nodes are down.
    ///
    /// # Errors
    ///
    /// See [`Admin`]. Also [`Error::Refused`] with the code `under_way` if a node doesn't use the new authority yet.
    pub async fn rotate_authority(&self, force: bool) -> Result<CertificateAuthority, Error> {
        self.send(Method::POST, "/v1/ca/rotate", &RotateAuthority { force }).await
    }

    /// Revokes the token with this id.
    ///
    /// # Errors
    ///
    /// See [`Admin`]. Also [`Error::InvalidArgument`] if the token doesn't exist.
    pub async fn revoke_token(&self, id: &str) -> Result<Changed, Error> {
        self.send(Method::DELETE, &format!("/v1/tokens/{}", escaped(id)), &Empty {}).await
    }

    /// Returns the recent events that the node remembers, oldest first.
    pub async fn events(&self) -> Result<Vec<Event>, Error> {
        Ok(self.get::<EventList>("/v1/events?follow=false").await?.items)
    }

    /// Sends a request to a route with server-sent events, such as `/v1/events`, and returns the stream. The URI has only
    /// a path.
    pub async fn stream(&self, mut request: Request<Bytes>) -> Result<EventStream, Error> {
        request.headers_mut().insert(ACCEPT, HeaderValue::from_static("text/event-stream"));
        let (request, request_id) = numbered(request);
        let opened = timeout(self.timeout, self.http.open(&self.addr, request)).await;
        let response = opened.unwrap_or(Err(AttemptError::TimedOut));
        let response = response.map_err(|cause| self.failed(cause, true, &request_id))?;
        if response.status() == StatusCode::OK && response.headers().contains_key(NODE_HEADER) {
            return Ok(EventStream::new(response.into_body()));
        }
        let fault = ProtocolFault::Status(response.status().as_u16());
        let response = timeout(self.timeout, collect(response)).await.unwrap_or(Err(AttemptError::TimedOut));
        let refused = self.checked(response, true, &request_id).err();
        Err(refused.unwrap_or_else(|| Error::protocol(fault, &request_id)))
    }

    /// Sends a request to any route of the node; `docs/http.md` describes them. The URI has only a path.
    ///
    /// # Errors
    ///
    /// See [`Admin`]. Also the error of a response whose status isn't a success.
    pub async fn request(&self, request: Request<Bytes>) -> Result<Response<Bytes>, Error> {
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD)
            || matches!(request.uri().path(), "/v1/graph/explain" | "/v1/graph/query")
            || request.uri().query() == Some("dry_run=true");
        let (request, request_id) = numbered(request);
        self.checked(self.http.send(&self.addr, request, self.timeout).await, is_read, &request_id)
    }

    /// Sends a request as [`request`](Self::request) does, and returns the JSON of the response.
    pub async fn json<T: DeserializeOwned>(&self, request: Request<Bytes>) -> Result<T, Error> {
        let response = self.request(request).await?;
        serde_json::from_slice(response.body()).map_err(|error| Error::malformed(error, ""))
    }

    /// Sends a `GET` request for an escaped path, and returns the JSON of the response. Fails as [`request`](Self::request) does.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.json(Request::get(path).body(Bytes::new()).map_err(Error::invalid_request)?).await
    }

    /// Sends a request with a JSON body, and returns the JSON of the response. Fails as [`request`](Self::request) does.
    pub async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Error> {
        let body = serde_json::to_vec(body).expect("text and numbers make JSON");
        let request = Request::builder().method(method).uri(path).header(CONTENT_TYPE, "application/json");
        self.json(request.body(body.into()).map_err(Error::invalid_request)?).await
    }

    fn checked(
        &self,
        response: Result<Response<Bytes>, AttemptError>,
        is_read: bool,
        request_id: &str,
    ) -> Result<Response<Bytes>, Error> {
        // A node refuses oversized headers before it has a request to which it could add its own.
        let is_of_node = |response: &Response<Bytes>| {
            response.headers().contains_key(NODE_HEADER)
                || response.status() == StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE
        };
        match response {
            Ok(response) if !is_of_node(&response) => {
                // A proxy may have passed the request on, and then failed or removed the header.
                let status = response.status();
                let is_refusal = status.is_client_error() && status != StatusCode::REQUEST_TIMEOUT;
                let is_harmless = is_read || is_refusal || status.is_redirection();
                let cause = AttemptError::NotClusterKit { status: status.as_u16() };
                Err(self.failed(cause, is_harmless, request_id))
            }
            Ok(response) if response.status().is_success() => Ok(response),
            Ok(response) => Err(refusal(response.status(), problem(&response, request_id), None, false)),
            Err(cause) => Err(self.failed(cause, is_read, request_id)),
        }
    }

    fn failed(&self, cause: AttemptError, is_read: bool, request_id: &str) -> Error {
        let is_unsent = matches!(cause, AttemptError::TlsRequired | AttemptError::Unreachable(_));
        let mut reasons = Box::new(FailedAttempts::new(request_id.to_owned()));
        reasons.push(&self.addr, cause);
        if is_read || is_unsent { Error::Unavailable { reasons } } else { Error::OutcomeUnknown { reasons } }
    }
}

/// The body of requests without parameters.
#[derive(Serialize)]
struct Empty {}

fn node_path(node: &str, rest: &str) -> String {
    format!("/v1/nodes/{}{rest}", escaped(node))
}

/// Adds the headers that every request has. Returns the request with its id.
fn numbered(mut request: Request<Bytes>) -> (Request<Bytes>, String) {
    let id = new_request_id();
    let headers = request.headers_mut();
    headers.insert(USER_AGENT, HeaderValue::from_static(PRODUCT));
    let value = HeaderValue::from_str(&id).expect("hexadecimal digits are a valid header");
    headers.insert("x-request-id", value);
    (request, id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheme_and_the_port_of_a_url_are_optional() {
        let check = |url: &str, expect: Option<&str>| {
            let admin = Admin::new(url).ok();
            assert_eq!(admin.as_ref().map(Admin::addr), expect, "{url}");
        };
        check("http://127.0.0.1:8080", Some("127.0.0.1:8080"));
        check("http://127.0.0.1:8080/", Some("127.0.0.1:8080"));
        check("node-1.example:80", Some("node-1.example:80"));
        check("http://node-1.example", Some("node-1.example"));
        check("[::1]:8080", Some("[::1]:8080"));
        check("ftp://127.0.0.1:8080", None);
        check("http://127.0.0.1:8080/ui", None);
        check("http://user@127.0.0.1:8080", None);
        check("http://", None);
        check("", None);
    }
}
