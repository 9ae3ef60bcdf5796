//! Generates the OpenAPI document from the table of routes.

use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;
use utoipa::openapi::schema::ComponentsBuilder;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{InfoBuilder, LicenseBuilder, OpenApiBuilder, Paths};
use utoipa::{PartialSchema, ToSchema};

use super::endpoint::{JSON, Schemas};
use super::problem::ProblemBody;
use super::{Api, Endpoint, Requirement};

const DESCRIPTION: &str = "HTTP interface of a ClusterKit node: nodes, partitions, leaders, and the \
    partition of a key. Every response has the headers `ck-topology` (the version of the routes that the \
    node knows) and `x-request-id`. Errors are `application/problem+json` (RFC 9457). Every route can fail with \
    `unknown_host` (421), and every route that needs a token with `unauthenticated` (401), `permission_denied` and \
    `tls_required` (403). Clients on the machine of a node need no token by default.";
/// Name of the security scheme.
const BEARER: &str = "bearer";
/// An SPDX expression.
const LICENSE: &str = env!("CARGO_PKG_LICENSE");

/// Returns the OpenAPI document of all routes of [`router_with`](super::router_with) with these endpoints,
/// as JSON.
#[must_use]
pub fn openapi<S>(endpoints: &[Endpoint<S>]) -> String {
    document(&super::endpoints(), endpoints)
}

/// Returns the document for the endpoints of the node and of its program.
pub(super) fn document<S>(node: &[Endpoint<Api>], program: &[Endpoint<S>]) -> String {
    let (mut schemas, mut paths) = (Schemas::new(), Paths::new());
    schemas.insert(ProblemBody::name().into_owned(), ProblemBody::schema());
    add(node, &mut paths, &mut schemas);
    add(program, &mut paths, &mut schemas);
    let license = LicenseBuilder::new().name(LICENSE).identifier(Some(LICENSE)).build();
    let info = InfoBuilder::new()
        .title("ClusterKit")
        .version(env!("CARGO_PKG_VERSION"))
        .description(Some(DESCRIPTION))
        .license(Some(license));
    let components = ComponentsBuilder::new().schemas_from_iter(schemas);
    let components =
        components.security_scheme(BEARER, SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer))).build();
    let document = OpenApiBuilder::new().info(info.build()).paths(paths).components(Some(components)).build();
    document.to_pretty_json().expect("a document of strings, numbers and maps can be written as JSON") + "\n"
}

fn add<S>(endpoints: &[Endpoint<S>], paths: &mut Paths, schemas: &mut Schemas) {
    for endpoint in endpoints {
        let mut operation = endpoint.operation.clone();
        if endpoint.requirement != Requirement::Nothing {
            operation.security = Some(vec![SecurityRequirement::new(BEARER, [""; 0])]);
        }
        paths.add_path_operation(endpoint.path, vec![endpoint.method.clone()], operation);
        schemas.extend(endpoint.schemas.clone());
    }
}

/// Handles `GET /v1/openapi.json`.
pub(super) async fn serve(State(api): State<Api>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, JSON)], api.openapi.clone())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn schema_names_are_unique() {
        let mut seen = Schemas::new();
        for (name, schema) in super::super::endpoints().into_iter().flat_map(|endpoint| endpoint.schemas) {
            let earlier = seen.insert(name.clone(), schema.clone());
            assert!(earlier.is_none_or(|earlier| earlier == schema), "two types have the name {name}");
        }
    }

    #[test]
    fn operations_have_unique_ids_and_a_summary() {
        let mut ids = BTreeSet::new();
        for endpoint in super::super::endpoints() {
            let (id, operation) = (endpoint.operation.operation_id.clone(), endpoint.operation);
            assert!(ids.insert(id.clone()), "operation id {id:?} is used twice");
            assert!(
                operation.summary.is_some_and(|summary| summary.ends_with('.'))
                    && operation.responses.responses.contains_key("200"),
                "{id:?} needs a summary that ends with a full stop, and a response"
            );
        }
    }
}
