//! gRPC: each method is one row of a table.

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
