//! gRPC: each method is one row of a table.
//!
//! The servers that tonic generates compile its framing and streaming again for each method. Here tonic sees only bytes,
//! so that code is compiled once, and each method decodes and encodes its own messages.

use std::marker::PhantomData;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::http::{HeaderMap, Request, Response};
use bytes::{Buf as _, Bytes};
use clusterkit::http::{Requirement, read_body};
use clusterkit_api::code;
use clusterkit_wire::grpc::FILE_DESCRIPTOR_SET;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use prost::Message;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::server::{Grpc, NamedService};
use tower::Service;

use super::decoded_size::{GRPC_HEADER_BYTES, check_grpc};
use super::{CallError, Caller, GrpcResult, Server};

/// Defines the function `service`, which returns a gRPC service. The first line has the name of the service, and the maximum
/// sizes of a request and of a response.
///
/// The list after `streams` has the methods that respond with a stream, each with its function. Then each row has a method and the
/// fields of its request, and returns the response. `$caller` is the [`Caller`].
macro_rules! grpc_service {
    (
        $name:ident, $request_bytes_max:ident, $response_bytes_max:ident;
        streams [$($stream:ident($stream_request:ident) => $open:ident),*]
        |$caller:ident| $(
            $method:ident($request:ident { $($field:tt)* }) -> $response:ident { $($body:tt)* }
        )+
    ) => {
        /// Returns the gRPC service.
        pub(crate) fn service(server: Server) -> clusterkit::grpc::Service {
            struct Name;
            impl tonic::server::NamedService for Name {
                const NAME: &'static str = $name;
            }
            let (request_bytes_max, response_bytes_max) = ($request_bytes_max, $response_bytes_max);
            crate::service::GrpcMethods { server, find, request_bytes_max, response_bytes_max }.named::<Name>()
        }

        fn find(method: &str) -> Option<crate::service::GrpcHandler> {
            Some(match method {
                $(stringify!($stream) => |caller, request| Box::pin(async move {
                    $open(&caller, crate::service::decode::<v1::$stream_request>(request)?).await
                }),)*
                $(stringify!($method) => |caller, request| Box::pin(async move {
                    let $caller = &caller;
                    let v1::$request { $($field)* } = crate::service::decode(request)?;
                    let response: v1::$response = { $($body)* };
                    caller.respond(response)
                }),)+
                _ => return None,
            })
        }

        #[test]
        fn the_methods_are_those_of_the_schema() {
            let methods = [
                $(concat!(stringify!($stream), " ", stringify!($stream_request), " stream"),)*
                $(concat!(stringify!($method), " ", stringify!($request), " ", stringify!($response)),)+
            ];
            assert_eq!(crate::service::methods_in_schema($name), methods.map(String::from).into());
        }
    };
}
pub(crate) use grpc_service;

/// Carries out an encoded request.
pub(crate) type GrpcHandler = fn(Caller, Bytes) -> BoxFuture<'static, GrpcResult<GrpcMessages>>;

/// The messages of a response. On the wire, a unary response is a stream of one message.
pub(crate) type GrpcMessages = BoxStream<'static, Result<GrpcMessage, Status>>;

/// A message of any type, which encodes itself.
pub(crate) struct GrpcMessage(Box<dyn FnOnce(&mut EncodeBuf<'_>) + Send>);

impl GrpcMessage {
    pub(crate) fn new(message: impl Message + 'static) -> Self {
        Self(Box::new(move |buffer| message.encode(buffer).expect("the buffer grows as needed")))
    }

    /// Returns a response with only this message.
    pub(super) fn into_response(self) -> tonic::Response<GrpcMessages> {
        tonic::Response::new(Box::pin(stream::iter([Ok(self)])))
    }
}

/// Decodes a request. A malformed request has the status `INTERNAL`, as the list of gRPC status codes requires.
pub(crate) fn decode<T: Message + Default>(request: Bytes) -> Result<T, Status> {
    T::decode(request).map_err(|error| Status::internal(error.to_string()))
}

/// The methods of a service without request streams.
#[derive(Clone)]
pub(crate) struct GrpcMethods {
    pub(crate) server: Server,
    /// Returns the handler of the method with this name.
    pub(crate) find: fn(&str) -> Option<GrpcHandler>,
    pub(crate) request_bytes_max: usize,
    pub(crate) response_bytes_max: usize,
}

impl GrpcMethods {
    /// Returns the service with the name of `N`.
    pub(crate) fn named<N: NamedService + Send + Sync + 'static>(self) -> clusterkit::grpc::Service {
        let service = Named::<N>(self, PhantomData);
        clusterkit::grpc::Service::new(service, FILE_DESCRIPTOR_SET).requires(Requirement::Credential)
    }

    /// Answers a request. The request is [checked](check_grpc) before it is decoded.
    async fn answer(self, request: Request<tonic::body::Body>) -> Result<Response<tonic::body::Body>, !> {
        let Self { server, find, request_bytes_max, response_bytes_max } = self;
        let uri = request.uri().clone();
        let Some(handler) = uri.path().splitn(3, '/').nth(2).and_then(find) else {
            let detail = "unknown method; use one from the .proto file of this version";
            return Ok(Status::unimplemented(detail).into_http());
        };
        let checked = move |body| async move {
            let body = read_request(Body::new(body), request_bytes_max).await?;
            check_grpc(uri.path(), &body)?;
            Ok::<_, Status>(body)
        };
        let request = request.map(|body| Body::from_stream(stream::once(checked(body))));
        let mut grpc = Grpc::new(BytesCodec)
            .max_decoding_message_size(request_bytes_max)
            .max_encoding_message_size(response_bytes_max);
        let method = tower::service_fn(move |mut request: tonic::Request<Bytes>| {
            handler(Caller::new(server.clone(), request.extensions_mut()), request.into_inner())
        });
        Ok(grpc.server_streaming(method, request).await)
    }
}

async fn read_request(body: Body, bytes_max: usize) -> Result<Bytes, Status> {
    let body = read_body(&HeaderMap::new(), body, GRPC_HEADER_BYTES + bytes_max).await;
    body.map_err(|problem| match problem.code() {
        code::BODY_TOO_LARGE => {
            let detail = format!("the request has more than {bytes_max} bytes; send less");
            CallError::new(code::TOO_LARGE, detail).into()
        }
        // The request is incomplete, so nothing has happened.
        _ => Status::unavailable(problem.detail()),
    })
}

/// A service as tonic's router takes it: with its name in its type.
struct Named<N>(GrpcMethods, PhantomData<N>);

impl<N> Clone for Named<N> {
    fn clone(&self) -> Self {
        Self(self.0.clone(), PhantomData)
    }
}

impl<N: NamedService> NamedService for Named<N> {
    const NAME: &'static str = N::NAME;
}

impl<N> Service<Request<tonic::body::Body>> for Named<N> {
    type Response = Response<tonic::body::Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Self::Response, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<tonic::body::Body>) -> Self::Future {
        Box::pin(self.0.clone().answer(request))
    }
}

/// Passes requests on as bytes, without a copy.
struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = GrpcMessage;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for BytesCodec {
    type Item = GrpcMessage;
    type Error = Status;

    fn encode(&mut self, message: GrpcMessage, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        (message.0)(buffer);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// Returns each method of a service as its name, its request, and its response or `stream`.
#[cfg(test)]
pub(crate) fn methods_in_schema(service: &str) -> std::collections::BTreeSet<String> {
    let (package, name) = service.rsplit_once('.').unwrap();
    let files = prost_types::FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap().file;
    let mut services = files.iter().filter(|file| file.package() == package).flat_map(|file| &file.service);
    let methods = services.find(|service| service.name() == name).unwrap().method.iter().map(|method| {
        assert!(!method.client_streaming());
        let response = if method.server_streaming() { "stream" } else { method.output_type() };
        format!("{} {} {response}", method.name(), method.input_type()).replace(&format!(".{package}."), "")
    });
    methods.collect()
}
