//! gRPC services of the program that embeds a node.

use std::fmt;

use axum::response::IntoResponse;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic_reflection::server::Builder;

use crate::http::Requirement;

/// gRPC service of the program that embeds a node. [`routes_with`](super::routes_with) serves it together
/// with the services of the node, including reflection and health checks.
pub struct Service {
    pub(super) name: &'static str,
    pub(super) schema: &'static [u8],
    pub(super) routes: axum::Router,
    pub(super) requirement: Requirement,
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Service {
    /// Creates a service from a server that tonic generated. `schema` is the compiled schema of the
    /// service, an encoded `FileDescriptorSet`. The schema may contain other services; they aren't served.
    pub fn new<S>(server: S, schema: &'static [u8]) -> Self
    where
        S: tower::Service<axum::http::Request<Body>, Error = !>
            + NamedService
            + Clone
            + Send
            + Sync
            + 'static,
        S::Response: IntoResponse,
        S::Future: Send + 'static,
    {
        let routes = Routes::from(axum::Router::new()).add_service(server);
        Self { name: S::NAME, schema, routes: routes.into_axum_router(), requirement: Requirement::Node }
    }

    /// Sets the credentials that callers need. Default [`Requirement::Node`].
    #[must_use]
    pub fn requires(mut self, requirement: Requirement) -> Self {
        self.requirement = requirement;
        self
    }
}

/// Returns the reflection service, in the current version of its protocol (`v1`) and in the previous one
/// (`v1alpha`).
///
/// # Panics
///
/// Panics if the schema of a service is invalid.
pub(super) fn reflection(services: &[Service]) -> axum::Router {
    // Most services share one schema, which is slow to decode.
    let mut schemas: Vec<_> = services.iter().map(|service| service.schema).collect();
    schemas.dedup();
    let builder = || {
        let builder =
            schemas.iter().copied().fold(Builder::configure(), Builder::register_encoded_file_descriptor_set);
        services.iter().map(|service| service.name).fold(builder, Builder::with_service_name)
    };
    let current = builder().build_v1().expect("valid compiled schemas");
    let before = builder().build_v1alpha().expect("valid compiled schemas");
    Routes::from(axum::Router::new()).add_service(current).add_service(before).into_axum_router()
}
