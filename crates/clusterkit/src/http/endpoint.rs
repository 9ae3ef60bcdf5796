//! Table of routes. Both the router and the OpenAPI document are generated from it, so they always match.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};
use serde::de::IgnoredAny;
pub use utoipa::openapi::path::HttpMethod;
use utoipa::openapi::path::{Operation, OperationBuilder, Parameter, ParameterBuilder, ParameterIn};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::schema::{
    AdditionalProperties, KnownFormat, ObjectBuilder, OneOfBuilder, Schema, SchemaFormat, Type,
};
use utoipa::openapi::{Content, Ref, RefOr, Required, Response as ResponseDoc};
use utoipa::{IntoParams, PartialSchema, ToSchema};

use super::Api;
use super::auth::{Requirement, guard};
use super::code::{self, Code};
use super::limits::BODY_BYTES_MAX;
use super::problem::{PROBLEM_JSON, Problem, ProblemBody};
use super::request::{BodyLimit, parse_query, refuse_body};
use crate::net::BoxFuture;
use crate::security::Verb;

/// Media type of JSON.
pub(super) const JSON: &str = "application/json";
/// Media type of plain text responses for people.
pub(super) const TEXT: &str = "text/plain";
/// Media type of event streams.
pub(super) const EVENT_STREAM: &str = "text/event-stream";

/// Schemas by name.
pub(super) type Schemas = BTreeMap<String, RefOr<Schema>>;

/// One method of a route: its handler and its description for the OpenAPI document.
///
/// To add routes to those of a node, pass a list of endpoints to [`router_with`](super::router_with). `S`
/// is the state that the handlers share. Handlers can return a [`Problem`] as error, and
/// use the extractors [`Query`](super::Query) and [`JsonBody`](super::JsonBody).
#[must_use]
pub struct Endpoint<S> {
    pub(super) method: HttpMethod,
    pub(super) path: &'static str,
    pub(super) operation: Operation,
    pub(super) schemas: Schemas,
    pub(super) requirement: Requirement,
    body_bytes_max: usize,
    refuse: fn(Problem) -> Response,
    handler: AnyHandler<S>,
}

/// Handler of a route. All routes share this type, because the compiler generates the code of axum's router
/// again for each type of handler.
type AnyHandler<S> = Arc<dyn Fn(Request, S) -> BoxFuture<'static, Response> + Send + Sync>;

impl<S> fmt::Debug for Endpoint<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint").field("operation", &self.operation.operation_id).finish_non_exhaustive()
    }
}

impl<S: Clone + Send + Sync + 'static> Endpoint<S> {
    /// Creates a `GET` route, which also answers `HEAD`.
    ///
    /// Segments of `path` in braces are parameters, such as `{node}` and `{partition}`. Describe other names
    /// with [`path_parameter`](Self::path_parameter).
    pub fn get<H: Handler<T, S>, T: 'static>(path: &'static str, handler: H) -> Self {
        Self::new(HttpMethod::Get, path).handler(handler)
    }

    /// Creates a `POST` route, for an action.
    pub fn post<H: Handler<T, S>, T: 'static>(path: &'static str, handler: H) -> Self {
        Self::new(HttpMethod::Post, path).handler(handler)
    }

    /// Creates a `PUT` route, for setting a value.
    pub fn put<H: Handler<T, S>, T: 'static>(path: &'static str, handler: H) -> Self {
        Self::new(HttpMethod::Put, path).handler(handler)
    }

    /// Creates a `DELETE` route, for deleting something.
    pub fn delete<H: Handler<T, S>, T: 'static>(path: &'static str, handler: H) -> Self {
        Self::new(HttpMethod::Delete, path).handler(handler)
    }

    /// Creates a route that responds with status 501 until it gets a [`handler`](Self::handler).
    pub fn new(method: HttpMethod, path: &'static str) -> Self {
        // For example `get_v1_nodes_node` for `GET /v1/nodes/{node}`.
        let words = path.split(|character: char| !character.is_ascii_alphanumeric());
        // Ids must be unique, so a path with a trailing slash needs another one than the path without it.
        let slash = (path != "/" && path.ends_with('/')).then_some("slash");
        let id = words
            .filter(|word| !word.is_empty())
            .chain(slash)
            .fold(method_parts(&method).0.to_owned(), |id, word| id + "_" + word);
        let names = path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
        let operation = OperationBuilder::new().operation_id(Some(id)).tag(tag(path));
        let operation = operation.parameters(Some(names.map(Parameter::new))).build();
        let handler = boxed(|| async { StatusCode::NOT_IMPLEMENTED });
        let requirement =
            Requirement::Cluster(if method == HttpMethod::Get { Verb::Read } else { Verb::Admin });
        Self {
            method,
            path,
            operation,
            schemas: Schemas::new(),
            requirement,
            body_bytes_max: BODY_BYTES_MAX,
            refuse: Problem::into_response,
            handler,
        }
        .path_parameter("node", "Id of a node.", "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$")
        .path_parameter(
            "partition",
            "Number or name of a partition: `5` or `partition-5`.",
            "^(partition-)?[0-9]{1,9}$",
        )
    }

    /// Returns the path, with parameters in braces.
    #[must_use]
    pub fn path(&self) -> &'static str {
        self.path
    }

    /// Sets the credentials that the sender needs. Default: the permission to read the cluster for `GET`,
    /// and to administer it for other methods.
    pub fn requires(mut self, requirement: Requirement) -> Self {
        self.requirement = requirement;
        self
    }

    /// Sets the response to a request that is refused outside the handler, for lack of a credential or of memory. For routes
    /// whose clients don't understand problem documents.
    pub fn refusals(mut self, respond: fn(Problem) -> Response) -> Self {
        self.refuse = respond;
        self
    }

    /// Sets the handler.
    pub fn handler<H: Handler<T, S>, T: 'static>(mut self, handler: H) -> Self {
        self.handler = boxed(handler);
        self
    }

    /// Describes the parameter `name` of the path, if the path has it. `pattern` is a regular expression for
    /// its value.
    pub fn path_parameter(mut self, name: &str, description: &str, pattern: &str) -> Self {
        for parameter in self.operation.parameters.iter_mut().flatten() {
            if let RefOr::T(parameter) = parameter
                && (parameter.name.as_str(), &parameter.parameter_in) == (name, &ParameterIn::Path)
            {
                let schema = ObjectBuilder::new().schema_type(Type::String).pattern(Some(pattern)).build();
                parameter.description = Some(description.to_owned());
                parameter.schema = Some(Schema::from(schema).into());
            }
        }
        self
    }

    /// Binds the state of the handler, so that the endpoint can be used in a router with another state
    /// type.
    pub(super) fn with_state<Other>(self, state: S) -> Endpoint<Other> {
        let Self { method, path, operation, schemas, requirement, body_bytes_max, refuse, handler } = self;
        let handler: AnyHandler<Other> = Arc::new(move |request, _| handler(request, state.clone()));
        Endpoint { method, path, operation, schemas, requirement, body_bytes_max, refuse, handler }
    }

    /// Sets the summary in the OpenAPI document: one sentence with a full stop.
    pub fn summary(mut self, summary: &'static str) -> Self {
        self.operation.summary = Some(summary.to_owned());
        self
    }

    /// Declares the query parameters `T`.
    pub fn query<T: IntoParams>(mut self) -> Self {
        let parameters = T::into_params(|| Some(ParameterIn::Query)).into_iter().map(RefOr::T);
        self.operation.parameters.get_or_insert_default().extend(parameters);
        self
    }

    /// Declares those query parameters of `T` that have one of these names.
    pub fn parameters<T: IntoParams>(mut self, names: &[&str]) -> Self {
        let parameters = T::into_params(|| Some(ParameterIn::Query)).into_iter();
        let named = parameters.filter(|parameter| names.contains(&parameter.name.as_str()));
        self.operation.parameters.get_or_insert_default().extend(named.map(RefOr::T));
        self
    }

    /// Returns the names of the declared query parameters.
    #[must_use]
    pub fn parameter_names(&self) -> Vec<String> {
        self.operation
            .parameters
            .iter()
            .flatten()
            .filter_map(|parameter| match parameter {
                RefOr::T(query) if query.parameter_in == ParameterIn::Query => Some(query.name.clone()),
                _ => None,
            })
            .collect()
    }

    /// Returns true if the request header `name` is declared.
    pub fn has_header(&self, name: &str) -> bool {
        self.operation.parameters.iter().flatten().any(|parameter| match parameter {
            RefOr::T(header) => header.parameter_in == ParameterIn::Header && header.name == name,
            _ => false,
        })
    }

    /// Declares an optional request header.
    pub fn header(mut self, name: &str, description: &str) -> Self {
        let parameter = ParameterBuilder::new().name(name).parameter_in(ParameterIn::Header);
        let parameter = parameter.required(Required::False).description(Some(description));
        let parameter = parameter.schema(Some(String::schema())).build();
        self.operation.parameters.get_or_insert_default().push(RefOr::T(parameter));
        self
    }

    /// Declares a JSON request body of type `T`, and the errors of reading it.
    pub fn body<T: ToSchema>(mut self) -> Self {
        let schema = self.reference::<T>();
        self.request_body(JSON, schema).fails(&[
            code::BODY_TOO_LARGE,
            code::MALFORMED_JSON,
            code::UNKNOWN_FIELD,
            code::UNSUPPORTED_MEDIA_TYPE,
        ])
    }

    /// Declares a request body of arbitrary bytes with a media type, and the errors of reading it.
    pub fn body_bytes(self, media_type: &'static str) -> Self {
        self.request_body(media_type, schema_of(media_type))
            .fails(&[code::BODY_TOO_LARGE, code::BODY_TOO_SLOW])
    }

    /// Sets the maximum size of the request body; [`BODY_BYTES_MAX`] by default. [`JsonBody`](super::JsonBody) enforces
    /// the limit. A handler that reads the body itself passes the limit to [`read_body`](super::read_body). axum's own
    /// extractors, such as `Bytes`, ignore the limit, and wait for a slow body without a timeout.
    pub fn body_bytes_max(mut self, bytes_max: usize) -> Self {
        self.body_bytes_max = bytes_max;
        self
    }

    /// Returns the maximum size of the request body; `None` if the route has no body.
    #[must_use]
    pub fn body_limit(&self) -> Option<usize> {
        self.operation.request_body.as_ref().map(|_| self.body_bytes_max)
    }

    fn request_body(mut self, media_type: &str, schema: RefOr<Schema>) -> Self {
        let body = RequestBodyBuilder::new().content(media_type, Content::new(Some(schema)));
        self.operation.request_body = Some(RefOr::T(body.required(Some(Required::True)).build()));
        self
    }

    /// Declares a successful JSON response of type `T`. If the route has several media types, declare JSON first:
    /// generated clients decode only the first.
    pub fn json<T: ToSchema>(mut self, description: &'static str) -> Self {
        let schema = self.reference::<T>();
        self.success(JSON, description, schema)
    }

    /// Declares a second type of successful JSON response, which depends on the query.
    pub fn json_or<T: ToSchema>(mut self) -> Self {
        let other = self.reference::<T>();
        if let Some(RefOr::T(content)) = self.response("200").content.get_mut(JSON)
            && let Some(schema) = &mut content.schema
        {
            let either = OneOfBuilder::new().item(schema.clone()).item(other);
            *schema = Schema::from(either.build()).into();
        }
        self
    }

    /// Declares a successful response with a media type: text for `text/*`, any object for `application/json`, and otherwise bytes.
    pub fn text(self, media_type: &'static str, description: &'static str) -> Self {
        self.success(media_type, description, schema_of(media_type))
    }

    fn success(mut self, media_type: &str, description: &str, schema: RefOr<Schema>) -> Self {
        let response = self.response("200");
        if response.description.is_empty() {
            description.clone_into(&mut response.description);
        }
        response.content.insert(media_type.to_owned(), RefOr::T(Content::new(Some(schema))));
        self
    }

    /// Declares a response without a body, such as status 204.
    pub fn empty_response(mut self, status: StatusCode, description: &str) -> Self {
        *self.response(status.as_str()) = ResponseDoc::new(description);
        self
    }

    /// Declares a response whose body has the same format as for status 200, which must be declared before.
    pub fn other_status(mut self, status: StatusCode, description: &str) -> Self {
        let content = self.response("200").content.clone();
        let response = self.response(status.as_str());
        (response.description, response.content) = (description.to_owned(), content);
        self
    }

    /// Declares the header `if-none-match`, and status 304 for a client that already has the current version.
    pub fn conditional(self) -> Self {
        self.empty_response(StatusCode::NOT_MODIFIED, "The client already has the current version.")
            .header("if-none-match", "`ETag` of the version that the client already has.")
    }

    /// Declares a probe, which needs no credentials. Status 503 has the same body format as status 200, which must be
    /// declared before.
    pub(super) fn probe(self) -> Self {
        let description = "The check failed. The body has the same format as for status 200.";
        self.other_status(StatusCode::SERVICE_UNAVAILABLE, description).requires(Requirement::Nothing)
    }

    /// Declares error codes of the route.
    pub fn fails(mut self, codes: &[Code]) -> Self {
        for code in codes {
            let response = self.response(code.status().as_str());
            let line = format!("- `{}`: {}.", code.name(), code.title());
            let lines: BTreeSet<_> = response.description.lines().chain([line.as_str()]).collect();
            response.description = Vec::from_iter(lines).join("\n");
            let schema = Ref::from_schema_name(ProblemBody::name());
            response.content.insert(PROBLEM_JSON.to_owned(), RefOr::T(Content::new(Some(schema))));
        }
        self
    }

    /// Declares error codes of a route that changes the cluster, in addition to those that every change can
    /// return.
    pub(super) fn changes(self, codes: &[Code]) -> Self {
        self.fails(codes).fails(&[
            code::CROSS_SITE,
            code::NO_CONTROLLER,
            code::NODE_STOPPED,
            code::NOT_FORMED,
            code::OUTCOME_UNKNOWN,
            code::REFUSED,
        ])
    }

    /// Makes a route other than `GET` refuse a query parameter or a body that it hasn't declared. Otherwise the route
    /// would ignore a misplaced `dry_run`, and make the change.
    pub(super) fn strict_if_change(self) -> Self {
        if self.method == HttpMethod::Get {
            return self;
        }
        let (names, has_body) = (self.parameter_names(), self.body_limit().is_some());
        let handler = Arc::clone(&self.handler);
        let strict = move |State(state): State<S>, request: Request| async move {
            let (parts, mut body) = request.into_parts();
            parse_query::<IgnoredAny>(&parts.uri, &names)?;
            if !has_body {
                refuse_body(&parts.headers, std::mem::take(&mut body)).await?;
            }
            Ok::<_, Problem>(handler(Request::from_parts(parts, body), state).await)
        };
        self.handler(strict).fails(&[code::UNKNOWN_FIELD])
    }

    /// Returns the description of the response with this status.
    fn response(&mut self, status: &str) -> &mut ResponseDoc {
        let responses = &mut self.operation.responses.responses;
        match responses.entry(status.to_owned()).or_insert_with(|| RefOr::T(ResponseDoc::default())) {
            RefOr::T(response) => response,
            RefOr::Ref(_) => unreachable!("responses are described in place"),
        }
    }

    /// Adds the schema of a type to `schemas` and returns a reference to it.
    fn reference<T: ToSchema>(&mut self) -> RefOr<Schema> {
        let (name, mut others) = (T::name(), Vec::new());
        T::schemas(&mut others);
        self.schemas.extend(others);
        // Lists have no schema of their own: the schema of the items is added, and the list is written inline.
        if name == "Vec" {
            return T::schema();
        }
        self.schemas.insert(name.clone().into_owned(), T::schema());
        Ref::from_schema_name(name).into()
    }
}

fn boxed<S: 'static, H: Handler<T, S>, T: 'static>(handler: H) -> AnyHandler<S> {
    Arc::new(move |request, state| Box::pin(handler.clone().call(request, state)))
}

/// Returns the schema of a body that has no Rust type. Generated clients take a plain string for UTF-8 text, so bytes need
/// the format `binary`.
fn schema_of(media_type: &str) -> RefOr<Schema> {
    if media_type.starts_with("text/") {
        String::schema()
    } else if media_type == JSON {
        ObjectBuilder::new().additional_properties(Some(AdditionalProperties::FreeForm(true))).into()
    } else {
        let binary = SchemaFormat::KnownFormat(KnownFormat::Binary);
        ObjectBuilder::new().schema_type(Type::String).format(Some(binary)).into()
    }
}

/// Returns the name of the method in OpenAPI, and its filter for the router.
fn method_parts(method: &HttpMethod) -> (&'static str, MethodFilter) {
    match method {
        HttpMethod::Delete => ("delete", MethodFilter::DELETE),
        HttpMethod::Get => ("get", MethodFilter::GET),
        HttpMethod::Head => ("head", MethodFilter::HEAD),
        HttpMethod::Options => ("options", MethodFilter::OPTIONS),
        HttpMethod::Patch => ("patch", MethodFilter::PATCH),
        HttpMethod::Post => ("post", MethodFilter::POST),
        HttpMethod::Put => ("put", MethodFilter::PUT),
        HttpMethod::Trace => ("trace", MethodFilter::TRACE),
    }
}

/// Returns the tag that groups a route in the document: `native` for the routes of ClusterKit, `compatible`
/// for routes that exist for clients of other products.
fn tag(path: &str) -> &'static str {
    match path {
        "/v1/cluster/replication_factor" | "/v1/cluster/min_in_sync" => "native",
        path if path.starts_with("/v1/cluster/") => "compatible",
        path if path.starts_with("/v1/") => "native",
        "/livez" | "/readyz" | "/healthz" | "/health" | "/health/detailed" | "/ready" => "health",
        path if path.starts_with("/metrics") => "metrics",
        "/" | "/ui" | "/ui/" => "page",
        _ => "compatible",
    }
}

/// Builds the router of `endpoints`.
pub(super) fn router(endpoints: Vec<Endpoint<Api>>) -> Router<Api> {
    endpoints.into_iter().fold(Router::new(), |router, endpoint| {
        let (_, filter) = method_parts(&endpoint.method);
        let Endpoint { path, requirement, body_bytes_max, refuse, handler, .. } = endpoint;
        let guarded = move |State(api): State<Api>, mut request: Request| async move {
            if body_bytes_max != BODY_BYTES_MAX {
                request.extensions_mut().insert(BodyLimit(body_bytes_max));
            }
            guard(api.ck.shared(), requirement, request, |request| handler(request, Arc::clone(&api)))
                .await
                .unwrap_or_else(refuse)
        };
        router.route(path, on(filter, guarded))
    })
}
