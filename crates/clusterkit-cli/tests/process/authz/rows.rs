//! What each HTTP route, gRPC method and command requires. The requests are valid, so that they reach the authorization.

use clusterkit::security::Verb::{self, Admin, Read, Write};

/// What a request requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Needs {
    Nothing,
    Credential,
    /// The permission to write somewhere.
    AnyWrite,
    /// A verb in the default namespace of a service, or for the cluster.
    Permission(&'static str, Verb),
}

const fn kv(verb: Verb) -> Needs {
    Needs::Permission("kv", verb)
}

const fn queue(verb: Verb) -> Needs {
    Needs::Permission("queue", verb)
}

const fn graph(verb: Verb) -> Needs {
    Needs::Permission("graph", verb)
}

const fn cluster(verb: Verb) -> Needs {
    Needs::Permission("cluster", verb)
}

/// Values for the parameters in paths.
pub(super) const PARAMETERS: &[(&str, &str)] = &[
    ("{cid}", CID),
    ("{id}", "n"),
    ("{job}", JOB),
    ("{key}", "k"),
    ("{name}", "%20"),
    ("{namespace}", "default"),
    ("{node}", "none"),
    ("{partition}", "0"),
    ("{queue}", "q"),
];
const CID: &str = "bafyr4iaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
const JOB: &str = "0-1-1-0";

/// The routes of the SQS protocol. Each action is tried at one of them.
pub(super) const SQS_ROUTES: [&str; 5] =
    ["/sqs", "/sqs/", "/sqs/{namespace}", "/sqs/{namespace}/", "/sqs/{namespace}/{queue}"];
/// Parameters that are valid for all actions, with `QUEUE` for the name of the queue.
pub(super) const SQS_BODY: &str = r#"{"QueueUrl":"http://a/sqs/default/QUEUE","QueueName":"QUEUE","MessageBody":"m",
    "ReceiptHandle":"0-1-1-0.1.QUEUE","VisibilityTimeout":1,"Attributes":{},"SourceArn":"arn:aws:sqs:local:default:QUEUE",
    "Entries":[{"Id":"a","MessageBody":"m","ReceiptHandle":"0-1-1-0.1.QUEUE","VisibilityTimeout":1}]}"#;
/// Each action gets a queue of its own with one job. For `CreateQueue`, it doesn't exist.
pub(super) const SQS_ACTIONS: &[(Needs, &str)] = &[
    (queue(Read), "GetQueueAttributes GetQueueUrl ListQueues ListQueueTags"),
    (queue(Write), "SendMessage SendMessageBatch ReceiveMessage StartMessageMoveTask"),
    (queue(Write), "DeleteMessage DeleteMessageBatch ChangeMessageVisibility ChangeMessageVisibilityBatch"),
    (queue(Admin), "CreateQueue SetQueueAttributes TagQueue UntagQueue PurgeQueue DeleteQueue"),
];

/// Each line has a method, a path with its query, and maybe a body. Requests to change the cluster have none, so that they
/// are refused after the authorization.
pub(super) const ROUTES: &[(Needs, &str)] = &[
    (Needs::Nothing, "GET /livez\nGET /healthz\nGET /readyz\nGET /ready\nGET /v1/discovery\nGET /\nGET /ui\nGET /ui/"),
    (Needs::Credential, "GET /v1/topology\nGET /v1/route?key=k\nGET /v1/ca"),
    (Needs::AnyWrite, "POST /v1/kv/sessions?key=k"),
    (
        cluster(Read),
        "GET /cluster\nGET /cluster/leader\nGET /cluster/nodes\nGET /cluster/partition\nGET /cluster/partitions
         GET /cluster/replicas\nGET /cluster/stats\nGET /consensus/leader\nGET /consensus/stats\nGET /health
         GET /health/detailed\nGET /kv/partitions\nGET /metrics\nGET /metrics/partitions\nGET /nodes\nGET /partitions
         GET /partitions/key\nGET /partitions/stats\nGET /v1/cluster/info\nGET /v1/cluster/members
         GET /v1/cluster/sharding\nGET /v1/cluster/stats\nGET /v1/data_loss\nGET /v1/events\nGET /v1/metrics
         GET /v1/nodes\nGET /v1/nodes/{node}\nGET /v1/nodes/{node}/stop-check\nGET /v1/openapi.json\nGET /v1/partitions
         GET /v1/partitions/{partition}\nGET /v1/partitions/{partition}/replicas\nGET /v1/status\nGET /v1/activity",
    ),
    (
        cluster(Admin),
        r#"POST /join
        POST /v1/cluster/announce
        POST /v1/cluster/join
        POST /v1/cluster/leave
        PUT /v1/cluster/min_in_sync {"unknown":1}
        PUT /v1/cluster/replication_factor
        POST /v1/data_loss/accept
        POST /v1/data_loss/dismiss
        DELETE /v1/nodes/{node}
        POST /v1/nodes/{node}/cancel-drain
        POST /v1/nodes/{node}/drain
        POST /v1/nodes/{node}/remove
        POST /v1/partitions/{partition}/move
        GET /v1/roles
        PUT /v1/roles/{name}
        DELETE /v1/roles/{name}
        GET /v1/users
        PUT /v1/users/{name}
        DELETE /v1/users/{name}
        GET /v1/tokens
        POST /v1/tokens
        DELETE /v1/tokens/{name}
        POST /v1/ca/rotate {"unknown":1}"#,
    ),
    (
        kv(Read),
        r#"GET /kv/get?key=k
        GET /kv/stats
        GET /v1/kv?prefix=
        POST /v1/kv/batch {"operations":[{"op":"get","key":"a"},{"op":"get","key":"b"}]}
        GET /v1/kv/watch?key=k
        POST /v1/kv/watch?prefix=
        GET /v1/kv/{key}
        GET /v1/kv/{key}?redirect=true
        GET /v1/kv/{key}/ttl"#,
    ),
    (
        kv(Write),
        r#"POST /kv/delete?key=k
        DELETE /kv/delete?key=k
        POST /kv/set {"key":"k","value":"1"}
        DELETE /v1/kv?prefix=k
        POST /v1/kv/batch {"operations":[{"op":"get","key":"a"},{"op":"put","key":"b","value":"1"}]}
        POST /v1/kv/batch {"atomic":true,"operations":[{"op":"check","key":"k"},{"op":"delete","key":"k"}]}
        PUT /v1/kv/{key} 1
        DELETE /v1/kv/{key}
        POST /v1/kv/{key}/append 1
        POST /v1/kv/{key}/decr
        POST /v1/kv/{key}/expire?ttl=1h
        POST /v1/kv/{key}/getset 1
        POST /v1/kv/{key}/incr
        POST /v1/kv/{key}/persist"#,
    ),
    (
        queue(Read),
        "GET /topics\nGET /v1/jobs/{job}\nGET /v1/queues\nGET /v1/queues/\nGET /v1/queues/{queue}
         GET /v1/queues/{queue}/dlq\nGET /v1/queues/{queue}/jobs\nGET /v1/queues/{queue}/peek
         GET /v1/queues/{queue}/rate_limit\nGET /v1/queues/{queue}/ready\nGET /v1/queues/{queue}/stats",
    ),
    (
        queue(Write),
        r#"GET /consume?topic=q
        POST /publish?topic=q&payload=p
        POST /v1/ack {"job_id":"0-1-1-0","lease_id":"1"}
        POST /v1/ack/batch {"jobs":[{"job_id":"0-1-1-0","lease_id":"1"}]}
        POST /v1/extend {"job_id":"0-1-1-0","lease_id":"1","visibility_ms":1000}
        POST /v1/extend/batch {"jobs":[{"job_id":"0-1-1-0","lease_id":"1"}],"visibility_ms":1000}
        POST /v1/nack {"job_id":"0-1-1-0","lease_id":"1"}
        POST /v1/nack/batch {"jobs":[{"job_id":"0-1-1-0","lease_id":"1"}]}
        DELETE /v1/jobs/{job}
        POST /v1/queues/{queue}/enqueue {"payload":1}
        POST /v1/queues/{queue}/enqueue/batch {"jobs":[{"payload":1}]}
        POST /v1/queues/{queue}/lease {}
        POST /v1/queues/{queue}/pop
        POST /v1/queues/{queue}/push 1"#,
    ),
    (
        queue(Admin),
        r#"PUT /v1/queues/{queue} {"max_retries":1}
        DELETE /v1/queues/{queue}
        POST /v1/queues/{queue}/dlq/purge {}
        POST /v1/queues/{queue}/dlq/replay {}
        POST /v1/queues/{queue}/pause
        POST /v1/queues/{queue}/purge
        POST /v1/queues/{queue}/rate_limit {"capacity":1000,"refill_rate":1000}
        DELETE /v1/queues/{queue}/rate_limit
        POST /v1/queues/{queue}/resume"#,
    ),
    (
        graph(Read),
        r#"GET /v1/graph/blocks/{cid}
        GET /v1/graph/check
        GET /v1/graph/edges/{id}
        GET /v1/graph/edges/{id}/history
        POST /v1/graph/explain {"find":{"nodes":{}}}
        GET /v1/graph/indexes
        GET /v1/graph/nodes/{id}
        GET /v1/graph/nodes/{id}/edges
        GET /v1/graph/nodes/{id}/history
        POST /v1/graph/query {"find":{"nodes":{}}}
        GET /v1/graph/stats"#,
    ),
    (
        graph(Write),
        r#"POST /v1/graph/edges {"label":"L","from":"n","to":"n"}
        PUT /v1/graph/edges/{id} {"properties":{}}
        DELETE /v1/graph/edges/{id}
        POST /v1/graph/nodes {"id":"n"}
        PUT /v1/graph/nodes/{id} {"properties":{}}
        DELETE /v1/graph/nodes/{id}
        POST /v1/graph/operations {"operations":[{"create_node":{"id":"n"}}]}"#,
    ),
    (
        graph(Admin),
        r#"POST /v1/graph/indexes {"property":"p"}
        POST /v1/graph/indexes/delete {"property":"p"}"#,
    ),
];

/// Encodes a field of a protobuf message that has fewer than 128 bytes.
fn field(number: u8, bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let bytes = bytes.as_ref();
    [&[number << 3 | 2, u8::try_from(bytes.len()).expect("a short field")], bytes].concat()
}

/// Returns the paths of all gRPC methods, each with a request.
pub(super) fn methods() -> Vec<(Needs, String, Vec<u8>)> {
    let name = field(1, "k");
    let with = |rest: &[u8]| [&name, rest].concat();
    let held = field(1, [&field(1, JOB)[..], &[2 << 3, 1]].concat());
    let (none, rate) = (Vec::new(), [&[1 << 3, 100, 2 << 3 | 1][..], &100_f64.to_le_bytes()].concat());
    let of_cluster = vec![
        (Needs::Credential, "GetTopology WatchTopology GetRoute", none.clone()),
        (cluster(Read), "ListNodes GetNode GetPartition GetStatus GetStats", none.clone()),
    ];
    let of_kv = vec![
        (Needs::AnyWrite, "OpenSession", name.clone()),
        (kv(Read), "Get Exists GetTtl BatchGet Scan Watch", name.clone()),
        (kv(Write), "Put GetSet Delete Increment Decrement Append RemoveTtl DeletePrefix", name.clone()),
        (kv(Write), "SetTtl", with(&field(2, [1 << 3, 100]))),
        (kv(Write), "BatchWrite AtomicWrite", field(1, with(&[4 << 3, 1]))),
    ];
    let of_queue = vec![
        (queue(Read), "Stats Peek GetRateLimit", name.clone()),
        (queue(Read), "ListQueues", none.clone()),
        (queue(Write), "Enqueue", with(&field(2, field(1, "1")))),
        (queue(Write), "Lease", with(&[2 << 3, 1])),
        (queue(Write), "Ack Nack", held.clone()),
        (queue(Write), "Extend", [&held[..], &[2 << 3, 100]].concat()),
        (queue(Write), "Cancel", field(1, JOB)),
        (queue(Admin), "Configure ReplayDead PurgeDead Purge Delete", name.clone()),
        (queue(Admin), "SetRateLimit", with(&field(2, rate))),
    ];
    let of_graph = vec![
        (graph(Read), "GetNode GetEdge GetHistory", name.clone()),
        (graph(Read), "GetBlock", field(1, CID)),
        (graph(Read), "Query Explain", field(1, r#"{"find":{"nodes":{}}}"#)),
        (graph(Read), "ListIndexes Stats", none.clone()),
        (graph(Write), "Execute", field(1, field(1, &name))),
        (graph(Admin), "SetIndex", field(1, field(2, "p"))),
    ];
    let services = [
        ("clusterkit.cluster.v1.ClusterService", of_cluster),
        ("clusterkit.kv.v1.KvService", of_kv),
        ("clusterkit.queue.v1.QueueService", of_queue),
        ("clusterkit.graph.v1.GraphService", of_graph),
        (
            "grpc.health.v1.Health",
            vec![(Needs::Nothing, "Check", none.clone()), (Needs::Credential, "Watch", none.clone())],
        ),
        (
            "grpc.reflection.v1.ServerReflection",
            vec![(Needs::Credential, "ServerReflectionInfo", none.clone())],
        ),
        ("grpc.reflection.v1alpha.ServerReflection", vec![(Needs::Credential, "ServerReflectionInfo", none)]),
    ];
    let mut methods = Vec::new();
    for (service, rows) in services {
        for (needs, names, request) in rows {
            methods
                .extend(names.split(' ').map(|name| (needs, format!("/{service}/{name}"), request.clone())));
        }
    }
    methods
}

/// Commands that send no request here. `top` needs a terminal.
pub(super) const LOCAL_COMMANDS: &[&str] = &[
    "completions",
    "context add",
    "context list",
    "context remove",
    "context use",
    "demo",
    "dev",
    "man",
    "recover",
    "serve",
    "sidecar",
    "top",
    "version",
];
/// Commands that run for long if they are allowed. They are run only with credentials that lack the permission.
pub(super) const LONG_COMMANDS: &[&str] = &["bench", "kv watch", "queue worker"];

/// Command lines, separated by commas, and the least that they need.
pub(super) const COMMANDS: &[(Needs, &str)] = &[
    (Needs::Nothing, "ready"),
    (Needs::Credential, "ca show, partition list, partition who k"),
    (
        cluster(Read),
        "status, events, node list, node show none, node stop-check none, partition explain 0, \
         data-loss list",
    ),
    (
        cluster(Admin),
        "node drain none, node cancel-drain none, node rejoin none, node remove none, partition move 0 --to none, \
         data-loss accept 99 --yes, data-loss dismiss 99, queue move q --to none, role list, role set r --allow kv:x:read, \
         role delete none, user list, user set u --role none, user delete none, token list, token create --user none, \
         token revoke none, ca rotate",
    ),
    (kv(Read), "kv get k, kv scan, kv ttl k, kv watch --key k, kv export"),
    (kv(Write), "kv put k 1, kv del k, kv incr k, kv getset k 1, kv import keys.ndjson"),
    (queue(Read), "queue list, queue stats q, queue peek q, queue dlq list q, queue export q"),
    (
        queue(Write),
        "queue enqueue q 1, queue lease q, queue pop q, queue ack 0-1-1-0 1, queue nack 0-1-1-0 1, queue cancel 0-1-1-0, \
         queue import q jobs.ndjson, queue worker q --exec true",
    ),
    (
        queue(Admin),
        "queue set q --max-retries 1, queue purge q --yes, queue delete q --yes, queue pause q, queue resume q, \
         queue rate-limit q --off, queue dlq replay q, queue dlq purge q",
    ),
    (
        graph(Read),
        r#"graph get n, graph walk n, graph path n m, graph query {"find":{"nodes":{}}}, graph stats, graph export, graph index list"#,
    ),
    (
        graph(Write),
        "graph create {}, graph link n L m, graph set n {}, graph delete n, graph import graph.ndjson, graph sample",
    ),
    (graph(Admin), "graph index create p, graph index delete p"),
    (
        Needs::Permission("bench", Write),
        // The long benchmark ends in time only if it stops at the denial.
        "bench all --seconds 1, bench kv --seconds 1, bench queue --seconds 300, bench graph --seconds 1",
    ),
];
