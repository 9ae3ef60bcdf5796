//! gRPC: each method is one row of a table.

use std::task::{Context, Poll};

use axum::body::Body;
use axum::http::{HeaderMap, Request};
use clusterkit::http::read_body;
use clusterkit_api::code;
use futures_util::stream;
use tonic::Status;
use tonic::codegen::Service;
use tonic::server::NamedService;

use super::CallError;
use super::decoded_size::{GRPC_HEADER_BYTES, check_grpc};

/// Defines the function `service`, which returns a gRPC service. The first line has the trait and the server that were
/// generated from the schema, and the maximum sizes of a request and of a response.
///
/// Each row has a method and the fields of its request, and returns the response. `$server` is the [`Caller`](super::Caller).
/// The braces before the rows have the methods that need more than the fields.
macro_rules! grpc_service {
    (
        $service:ident in $generated:ident, $request_bytes_max:ident, $response_bytes_max:ident;
        { $($other:tt)* }
        |$server:ident| $(
            $method:ident($request:ident { $($field:tt)* }) -> $response:ident { $($body:tt)* }
        )+
    ) => {
        /// Returns the gRPC service.
        pub(crate) fn service(server: Server) -> clusterkit::grpc::Service {
            let service = $generated::new(Methods(server))
                .max_decoding_message_size($request_bytes_max)
                .max_encoding_message_size($response_bytes_max);
            let service = crate::service::CheckedService { service, bytes_max: $request_bytes_max };
            clusterkit::grpc::Service::new(service, clusterkit_wire::grpc::FILE_DESCRIPTOR_SET)
                .requires(clusterkit::http::Requirement::Credential)
        }

        struct Methods(Server);

        // The compiler can't reuse its proofs of `Send` in a function with lifetime bounds, which all methods of the trait
        // have. So an inner function creates each future.
        #[tonic::async_trait]
        impl $service for Methods {
            $($other)*

            $(fn $method<'a: 'b, 'b>(
                &'a self,
                request: tonic::Request<v1::$request>,
            ) -> crate::service::GrpcFuture<'b, v1::$response> {
                fn start(
                    server: Server,
                    mut request: tonic::Request<v1::$request>,
                ) -> crate::service::GrpcFuture<'static, v1::$response> {
                    Box::pin(async move {
                        let $server = &crate::service::Caller::new(server, request.extensions_mut());
                        let v1::$request { $($field)* } = request.into_inner();
                        let response = { $($body)* };
                        $server.respond(response)
                    })
                }
                start(self.0.clone(), request)
            })+
        }
    };
}
pub(crate) use grpc_service;

/// A service without request streams, whose requests are [checked](check_grpc) before they are decoded.
#[derive(Clone)]
pub(crate) struct CheckedService<S> {
    pub(crate) service: S,
    /// Maximum size of a request message.
    pub(crate) bytes_max: usize,
}

impl<S: NamedService> NamedService for CheckedService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<Request<Body>>> Service<Request<tonic::body::Body>> for CheckedService<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: Request<tonic::body::Body>) -> S::Future {
        let (uri, bytes_max) = (request.uri().clone(), self.bytes_max);
        let checked = move |body| async move {
            let body = read_body(&HeaderMap::new(), Body::new(body), GRPC_HEADER_BYTES + bytes_max).await;
            let body = body.map_err(|problem| match problem.code() {
                code::BODY_TOO_LARGE => {
                    let detail = format!("the request has more than {bytes_max} bytes; send less");
                    CallError::new(code::TOO_LARGE, detail).into()
                }
                // The request is incomplete, so nothing has happened.
                _ => Status::unavailable(problem.detail()),
            })?;
            check_grpc(uri.path(), &body)?;
            Ok::<_, Status>(body)
        };
        self.service.call(request.map(|body| Body::from_stream(stream::once(checked(body)))))
    }
}
