//! All routes of the public port beside those of the cluster.

use axum::Router;
use clusterkit::http::Endpoint;

use crate::service::Server;
use crate::{compat, graph, kv, monitoring, page, queue, sqs};

const KEY_NOTE: &str = "Key. In the path, it is percent-encoded, as in `%2F`; generated clients do that. The keys `batch`, `sessions` and `watch` name other routes; \
    use them in `POST /v1/kv/batch`.";
/// Generated clients check a pattern before they percent-encode the value, so the pattern has to allow `/`.
const NOT_EMPTY: &str = r"^[\s\S]+$";

/// Returns everything that the public port serves: HTTP and gRPC, for the cluster and the services.
pub(crate) fn app(server: &Server) -> Router {
    let services =
        vec![kv::service(server.clone()), queue::service(server.clone()), graph::service(server.clone())];
    let grpc = clusterkit::grpc::routes_with(&server.ck, services);
    clusterkit::http::router_with(&server.ck, endpoints(), server.clone()).merge(kv::keyless()).merge(grpc)
}

/// Returns the HTTP routes of the services.
pub(crate) fn endpoints() -> Vec<Endpoint<Server>> {
    let groups = [
        kv::endpoints(),
        queue::endpoints(),
        graph::endpoints(),
        compat::endpoints(),
        sqs::endpoints(),
        monitoring::endpoints(),
        page::endpoints(),
    ];
    let describe = |endpoint: Endpoint<Server>| {
        endpoint
            .path_parameter("cid", "Content identifier of a block.", "^b[a-z2-7]+$")
            .path_parameter("id", "Id of a graph node or edge, encoded like a key.", NOT_EMPTY)
            .path_parameter("job", "Id of a job.", "^[0-9]+(-[0-9]+){3}$")
            .path_parameter("key", KEY_NOTE, NOT_EMPTY)
            .path_parameter("namespace", "Name of a namespace.", "^[A-Za-z0-9._-]{1,64}$")
            .path_parameter("queue", "Name of a queue.", "^[A-Za-z0-9._:-]{1,128}$")
    };
    groups.into_iter().flatten().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use clusterkit::http::openapi;

    use super::*;

    #[test]
    fn openapi_document_is_up_to_date() {
        let described = openapi(&endpoints());
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/openapi-server.json");
        if std::env::var_os("BLESS").is_some() {
            std::fs::write(&file, &described).expect("the file can be written");
        }
        let golden = std::fs::read_to_string(&file).unwrap_or_default();
        assert!(golden == described, "docs/openapi-server.json is outdated; run this test with BLESS=1");
    }
}
