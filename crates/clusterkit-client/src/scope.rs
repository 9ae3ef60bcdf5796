//! State and settings that the handles of all services share.

use std::sync::Arc;
use std::time::Duration;

use clusterkit_api::Namespace;
use clusterkit_api::text::Query;
use hyper::Method;
use serde::de::DeserializeOwned;

use crate::client::Client;
use crate::error::Error;
use crate::net::{Call, CallKind, CallTarget, Reply};

/// The namespace of a service, and the deadline of calls.
#[derive(Debug, Clone)]
pub(crate) struct Scope {
    pub(crate) client: Client,
    pub(crate) deadline: Duration,
    namespace: Option<Arc<str>>,
}

impl Scope {
    pub(crate) fn new(client: Client) -> Self {
        let deadline = client.shared.options.deadline;
        Self { client, deadline, namespace: None }
    }

    pub(crate) fn namespace(&self, name: &str) -> Result<Self, Error> {
        name.parse::<Namespace>().map_err(|error| Error::invalid(error.to_string()))?;
        Ok(Self { namespace: Some(name.into()), ..self.clone() })
    }

    /// Returns a query with the namespace.
    pub(crate) fn query(&self) -> Query {
        Query::new().option("ns", self.namespace.as_deref())
    }

    /// Returns a call with the deadline of this scope. `path` must include the [`query`](Self::query).
    pub(crate) fn call(&self, method: Method, path: String, kind: CallKind, target: CallTarget) -> Call {
        Call::new(method, path, kind, target, self.deadline)
    }

    pub(crate) async fn run(&self, call: &Call) -> Result<Reply, Error> {
        self.client.shared.run(call).await
    }

    /// Executes a call and returns the JSON of its response.
    pub(crate) async fn json<T: DeserializeOwned>(&self, call: &Call) -> Result<T, Error> {
        self.run(call).await?.found()?.json()
    }
}
