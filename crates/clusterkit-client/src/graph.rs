//! The API of the graph store.

use clusterkit_api::graph::json::{GraphCheck, GraphExecuted, GraphResults};
use clusterkit_api::graph::{ChangedElement, Edge, Execute, GraphOperation, Node};
use clusterkit_api::text::escaped;
use hyper::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::error::Error;
use crate::net::{Call, CallKind, CallTarget};
use crate::options::Read;
use crate::scope::Scope;

/// The graph of one namespace: nodes and directed edges, both with properties. Returned by
/// [`Client::graph`](crate::Client::graph). Cheap to clone.
///
/// An edge is stored in the partition of its source node, so its id must have the hash tag of that node; use
/// [`ElementId::random_beside`](crate::ElementId::random_beside) to create one.
///
/// Every call can fail with [`Error::Unavailable`], [`Error::Overloaded`], [`Error::Denied`] and
/// [`Error::Protocol`]. Changes can also fail with [`Error::NoSpace`] and [`Error::OutcomeUnknown`]. A failed
/// change may have taken effect only after `OutcomeUnknown` and `Protocol`.
#[derive(Debug, Clone)]
pub struct Graph {
    pub(crate) scope: Scope,
}

impl Graph {
    /// Returns the graph of another namespace.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidArgument`] unless the name has 1 to 64 letters, digits, `.`, `_` and `-`.
    pub fn namespace(&self, name: &str) -> Result<Self, Error> {
        Ok(Self { scope: self.scope.namespace(name)? })
    }

    /// Executes up to 512 operations, all or none, and returns a result for each. The ids must be in the same
    /// partition. The operations take effect once, even if the request is retried.
    ///
    /// # Errors
    ///
    /// See [`Graph`]. Also:
    ///
    /// - [`Error::AlreadyExists`]: a node or edge to be created exists.
    /// - [`Error::NotFound`]: a node or edge doesn't exist.
    /// - [`Error::VersionMismatch`]: a node or edge doesn't have the `cid` in `expect`.
    /// - [`Error::TooLarge`]: a node, an edge or the request exceeds its limit.
    /// - [`Error::InvalidArgument`]: an operation is invalid, or the ids are in several partitions.
    pub async fn execute(&self, operations: &[GraphOperation]) -> Result<Vec<ChangedElement>, Error> {
        let Some(first) = operations.first() else { return Ok(Vec::new()) };
        let target = CallTarget::key(first.id().as_str().as_bytes());
        let call = self.call(Method::POST, "/v1/graph/operations", CallKind::Write, target);
        let call = call.json(&Execute { operations: operations.to_vec() });
        Ok(self.scope.json::<GraphExecuted>(&call).await?.changed)
    }

    /// Returns a node. `None` if it doesn't exist.
    pub async fn node(&self, id: &str) -> Result<Option<Node>, Error> {
        self.element("nodes", id).await
    }

    /// Returns an edge. `None` if it doesn't exist.
    pub async fn edge(&self, id: &str) -> Result<Option<Edge>, Error> {
        self.element("edges", id).await
    }

    /// Executes a query, such as `json!({"find": {"walk": {"start": ["ann"], "depth": 2}}})`. `docs/graph.md`
    /// describes the query language.
    ///
    /// # Errors
    ///
    /// See [`Graph`]. Also [`Error::InvalidArgument`] if the query is invalid, with the position of the
    /// mistake, and [`Error::TooLarge`] if the query or its result is too large.
    pub async fn query(&self, query: &Value) -> Result<GraphResults, Error> {
        let kind = CallKind::Read(Read::Linearizable);
        self.scope.json(&self.call(Method::POST, "/v1/graph/query", kind, CallTarget::Any).json(query)).await
    }

    /// Compares the outgoing with the incoming edges of a namespace, to detect inconsistencies. Reads all
    /// edges, so it is expensive for large graphs.
    pub async fn check(&self) -> Result<GraphCheck, Error> {
        let kind = CallKind::Read(Read::Linearizable);
        self.scope.json(&self.call(Method::GET, "/v1/graph/check", kind, CallTarget::Any)).await
    }

    async fn element<T: DeserializeOwned>(&self, kind: &str, id: &str) -> Result<Option<T>, Error> {
        let path = format!("/v1/graph/{kind}/{}", escaped(id));
        let target = CallTarget::key(id.as_bytes());
        let call = self.call(Method::GET, &path, CallKind::Read(Read::Linearizable), target);
        self.scope.run(&call).await?.unless_missing().map(|reply| reply.json()).transpose()
    }

    fn call(&self, method: Method, path: &str, kind: CallKind, target: CallTarget) -> Call {
        self.scope.call(method, self.scope.query().after(path), kind, target)
    }
}
