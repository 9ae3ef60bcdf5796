//! Requests to many partitions, of which a third has lost its only replica.

use std::time::Duration;

use bytes::Bytes;
use clusterkit::ClusterKit;
use clusterkit_sim::cluster::{Cluster, Progress};
use clusterkit_sim_disk::SimDisk;
use hyper::{Request, StatusCode};
use serde_json::{Value, json};

use super::queue_http::{request_to, send, serve_with};
use super::{NODES, number};

/// The node that is killed.
pub(super) const DEAD: u32 = 3;

pub(super) fn formed() -> Cluster<ClusterKit> {
    let mut cluster = Cluster::new(1, |environment| {
        serve_with(environment.builder().partitions(64).replication_factor(1), environment)
    });
    cluster.form(NODES);
    cluster
}

/// Returns names whose partitions keep all replicas, and names whose partitions don't.
pub(super) fn names(cluster: &Cluster<ClusterKit>) -> (Vec<String>, Vec<String>) {
    let node = cluster.node(1).unwrap();
    let topology = node.topology();
    (0..100).map(|index| format!("name-{index}")).partition(|name| {
        let partition = topology.partition(node.partition(name.as_bytes()).unwrap()).unwrap();
        partition.holders().all(|holder| number(holder) != DEAD)
    })
}

pub(super) fn kill(cluster: &mut Cluster<ClusterKit>) {
    cluster.kill(DEAD);
    cluster.run_for(Duration::from_secs(5));
}

/// Replaces the disk of the node [`DEAD`], and accepts the loss of the partition of `name`.
pub(super) fn lose_partition(cluster: &mut Cluster<ClusterKit>, name: &str) {
    kill(cluster);
    drop(cluster.exchange_disk(DEAD, SimDisk::new()));
    cluster.start(DEAD);
    cluster.wait_until_up(DEAD);
    cluster.run_for(Duration::from_secs(2));
    let lost = cluster.node(1).unwrap().partition(name.as_bytes()).unwrap();
    cluster.run_on(1, move |node| async move { node.admin().accept_loss(&[lost]).await }).unwrap().unwrap();
    cluster.run_for(Duration::from_secs(2));
}

pub(super) fn call(cluster: &mut Cluster<ClusterKit>, method: &str, uri: &str, body: &Value) -> Value {
    let response = cluster.request(1, request_to(method, uri, &body.to_string())).unwrap().unwrap();
    serde_json::from_slice(response.body()).unwrap()
}

fn sqs_request(action: &str, body: &Value) -> Request<Bytes> {
    let mut request = request_to("POST", "/sqs", &body.to_string());
    request.headers_mut().insert("x-amz-target", format!("AmazonSQS.{action}").parse().unwrap());
    request
}

fn sqs(cluster: &mut Cluster<ClusterKit>, action: &str, body: &Value) -> (StatusCode, Value) {
    let response = cluster.request(1, sqs_request(action, body)).unwrap().unwrap();
    (response.status(), serde_json::from_slice(response.body()).unwrap())
}

/// Creates a queue with one message, and returns its receipt handle.
fn received(cluster: &mut Cluster<ClusterKit>, queue: &str, attributes: &Value) -> Value {
    assert_eq!(sqs(cluster, "CreateQueue", &json!({"QueueName": queue, "Attributes": attributes})).0, 200);
    sqs(cluster, "SendMessage", &json!({"QueueUrl": queue, "MessageBody": "first"}));
    sqs(cluster, "ReceiveMessage", &json!({"QueueUrl": queue})).1["Messages"][0]["ReceiptHandle"].take()
}

fn arn(queue: &str) -> String {
    format!("arn:aws:sqs:local:default:{queue}")
}

#[test]
fn the_retention_of_a_message_follows_the_time_of_its_partition() {
    let mut cluster = formed();
    for (queue, attributes) in [
        ("plain", json!({"MessageRetentionPeriod": "60"})),
        ("visible", json!({"MessageRetentionPeriod": "60", "VisibilityTimeout": "40"})),
    ] {
        assert!(received(&mut cluster, queue, &attributes).is_string(), "{queue}");
        sqs(&mut cluster, "SendMessage", &json!({"QueueUrl": queue, "MessageBody": "second"}));
        let receive = json!({"QueueUrl": queue, "MaxNumberOfMessages": 10});
        cluster.run_for(Duration::from_secs(55));
        let (_, young) = sqs(&mut cluster, "ReceiveMessage", &receive);
        assert_eq!(young["Messages"].as_array().map(Vec::len), Some(2), "{queue}");
        cluster.run_for(Duration::from_secs(45));
        assert_eq!(sqs(&mut cluster, "ReceiveMessage", &receive).1, json!({}), "{queue}");
    }
}

#[test]
fn a_batch_reads_all_keys_of_the_other_partitions() {
    // Small and large values are read in different ways.
    for bytes in [1, 1 << 20] {
        let mut cluster = formed();
        let (alive, dead) = names(&cluster);
        send(&mut cluster, request_to("PUT", &format!("/v1/kv/{}", alive[0]), &"x".repeat(bytes)));
        kill(&mut cluster);
        let gets: Vec<_> = alive.iter().chain(&dead).map(|key| json!({"op": "get", "key": key})).collect();
        let results = call(&mut cluster, "POST", "/v1/kv/batch", &json!({"operations": gets}));
        assert_eq!(results.to_string().matches(r#""found""#).count(), alive.len(), "{bytes} bytes");
    }
}

#[test]
fn a_batch_with_an_unavailable_key_counts_as_failed() {
    let mut cluster = formed();
    let (alive, dead) = names(&cluster);
    kill(&mut cluster);
    let gets = [&alive[0], &dead[0]].map(|key| json!({"op": "get", "key": key}));
    send(&mut cluster, request_to("POST", "/v1/kv/batch", &json!({"operations": gets}).to_string()));
    let metrics = send(&mut cluster, request_to("GET", "/metrics", ""));
    assert!(metrics.contains(r#"clusterkit_service_call_errors_total{code="unavailable"} 1"#), "{metrics}");
}

#[test]
fn a_partial_query_finds_all_nodes_of_the_other_partitions() {
    let mut cluster = formed();
    let (alive, _) = names(&cluster);
    for id in &alive {
        call(&mut cluster, "POST", "/v1/graph/nodes", &json!({"id": id}));
    }
    let topology = cluster.node(1).unwrap().topology();
    let dead = topology.partitions.iter().filter(|record| record.holders().any(|node| number(node) == DEAD));
    let dead: Vec<_> = dead.map(|record| record.id.0).collect();
    kill(&mut cluster);
    for uri in ["/v1/graph/query", "/v1/graph/query?read=any"] {
        let found = call(&mut cluster, "POST", uri, &json!({"find": {"nodes": {}}, "partial": true}));
        assert_eq!(found["nodes"].as_array().map(Vec::len), Some(alive.len()), "{uri}");
        assert_eq!((&found["complete"], &found["missing_partitions"]), (&json!(false), &json!(dead)));
    }
}

#[test]
fn a_partial_query_has_a_cursor_for_the_partitions_that_it_had_no_time_for() {
    let mut cluster = formed();
    cluster.pause(DEAD);
    let query = json!({"find": {"nodes": {}}, "partial": true});
    let found = call(&mut cluster, "POST", "/v1/graph/query?timeout=200ms", &query);
    assert!(found["next_cursor"].is_string(), "{found}");
    assert_eq!(found["missing_partitions"], json!([]), "the next page repeats the reads that were under way");
}

#[test]
fn the_search_for_a_block_ends_at_its_timeout() {
    let mut cluster = formed();
    let (_, dead) = names(&cluster);
    let created = call(&mut cluster, "POST", "/v1/graph/nodes", &json!({"id": dead[0]}));
    kill(&mut cluster);
    let (uri, begun) =
        (format!("/v1/graph/blocks/{}?timeout=1s", created["cid"].as_str().unwrap()), cluster.elapsed());
    assert_eq!(cluster.request(1, request_to("GET", &uri, "")).unwrap().unwrap().status(), 503);
    assert!(cluster.elapsed() - begun < Duration::from_millis(1_100), "{:?}", cluster.elapsed() - begun);
}

#[test]
fn an_index_that_only_some_partitions_have_is_reported_as_partial() {
    let mut cluster = formed();
    kill(&mut cluster);
    for (property, is_partial) in [("age", true), (&*"x".repeat(1_000), false)] {
        let problem = call(&mut cluster, "POST", "/v1/graph/indexes", &json!({"property": property}));
        assert_eq!(problem["detail"].as_str().unwrap().contains("some partitions"), is_partial, "{problem}");
    }
}

#[test]
fn an_sqs_batch_fails_as_a_whole_if_its_queue_is_unavailable() {
    let mut cluster = formed();
    let (_, dead) = names(&cluster);
    let receipt = received(&mut cluster, &dead[0], &json!({}));
    kill(&mut cluster);
    let entries = json!([{"Id": "a", "ReceiptHandle": receipt, "VisibilityTimeout": 5}]);
    for action in ["DeleteMessageBatch", "ChangeMessageVisibilityBatch"] {
        assert_eq!(sqs(&mut cluster, action, &json!({"QueueUrl": dead[0], "Entries": entries})).0, 503);
    }
}

/// Returns a queue whose only message is due for a dead-letter queue that is unavailable. Its leases last 2 s.
fn with_stuck_message(cluster: &mut Cluster<ClusterKit>) -> String {
    let (mut alive, dead) = names(cluster);
    sqs(cluster, "CreateQueue", &json!({"QueueName": dead[0]}));
    let policy = json!({"deadLetterTargetArn": arn(&dead[0]), "maxReceiveCount": 1}).to_string();
    let attributes = json!({"RedrivePolicy": policy});
    sqs(cluster, "CreateQueue", &json!({"QueueName": alive[0], "Attributes": attributes}));
    send(cluster, request_to("PUT", &format!("/v1/queues/{}", alive[0]), r#"{"visibility_ms":2000}"#));
    received(cluster, &alive[0], &attributes);
    kill(cluster);
    alive.swap_remove(0)
}

#[test]
fn an_unavailable_dead_letter_queue_does_not_use_up_the_leases_of_other_messages() {
    for visibility in [None, Some(2)] {
        let mut cluster = formed();
        let queue = with_stuck_message(&mut cluster);
        sqs(&mut cluster, "SendMessage", &json!({"QueueUrl": queue, "MessageBody": "second"}));
        let begun = cluster.elapsed();
        let receive = json!({"QueueUrl": queue, "MaxNumberOfMessages": 2, "VisibilityTimeout": visibility});
        let (_, found) = sqs(&mut cluster, "ReceiveMessage", &receive);
        assert!(found["Messages"][0]["Body"] == "second" && found["Messages"][1].is_null(), "{found}");
        assert!(cluster.elapsed() - begun < Duration::from_secs(1));
    }
}

#[test]
fn a_receive_waits_only_once_for_an_unavailable_dead_letter_queue() {
    let mut cluster = formed();
    let (queue, begun) = (with_stuck_message(&mut cluster), cluster.elapsed());
    assert_eq!(sqs(&mut cluster, "ReceiveMessage", &json!({"QueueUrl": queue})).1, json!({}));
    assert!(cluster.elapsed() - begun < Duration::from_secs(6), "{:?}", cluster.elapsed() - begun);
}

#[test]
fn a_move_of_sqs_messages_does_not_count_new_messages() {
    let mut cluster = formed();
    for body in ["old-1", "old-2", "old-3"] {
        send_to_group(&mut cluster, "from.fifo", body);
    }
    sqs(&mut cluster, "CreateQueue", &json!({"QueueName": "to.fifo", "Attributes": {"FifoQueue": "true"}}));
    // The rate limit delays the move, so that messages arrive during it.
    send(
        &mut cluster,
        request_to("POST", "/v1/queues/to.fifo/rate_limit", r#"{"capacity":1,"refill_rate":1}"#),
    );
    let task = json!({"SourceArn": arn("from.fifo"), "DestinationArn": arn("to.fifo")});
    let mut moving = cluster.spawn_request(1, sqs_request("StartMessageMoveTask", &task));
    cluster.run_for(Duration::from_millis(300));
    let urgent = request_to("POST", "/v1/queues/from.fifo/enqueue", r#"{"payload":"new","priority":9}"#);
    assert!(send(&mut cluster, urgent).contains("job_id"));
    cluster.run_for(Duration::from_secs(10));
    let Progress::Done(response) = moving.progress() else { panic!("no response") };
    assert_eq!(response.unwrap().status(), 200);
    let (_, left) =
        sqs(&mut cluster, "ReceiveMessage", &json!({"QueueUrl": "from.fifo", "MaxNumberOfMessages": 2}));
    assert!(!left.to_string().contains("old-"), "{left}");
}

#[test]
fn sqs_messages_are_not_moved_to_their_own_queue() {
    let mut cluster = formed();
    let id = send_to_group(&mut cluster, "q.fifo", "first");
    let task = json!({"SourceArn": arn("q.fifo"), "DestinationArn": arn("q.fifo")});
    assert_eq!(sqs(&mut cluster, "StartMessageMoveTask", &task).0, 400);
    let (_, found) = sqs(&mut cluster, "ReceiveMessage", &json!({"QueueUrl": "q.fifo"}));
    assert_eq!(found["Messages"][0]["MessageId"], id);
}

#[test]
fn a_move_to_a_missing_queue_does_not_count_as_a_receive() {
    let mut cluster = formed();
    sqs(&mut cluster, "CreateQueue", &json!({"QueueName": "from"}));
    sqs(&mut cluster, "SendMessage", &json!({"QueueUrl": "from", "MessageBody": "x"}));
    let task = json!({"SourceArn": arn("from"), "DestinationArn": arn("missing")});
    assert_eq!(sqs(&mut cluster, "StartMessageMoveTask", &task).0, 400);
    let (_, found) =
        sqs(&mut cluster, "ReceiveMessage", &json!({"QueueUrl": "from", "AttributeNames": ["All"]}));
    assert_eq!(found["Messages"][0]["Attributes"]["ApproximateReceiveCount"], "1");
}

/// Adds a job for each set of headers, without SQS.
fn enqueue_with_headers(cluster: &mut Cluster<ClusterKit>, queue: &str, headers: &[Value]) {
    for headers in headers {
        let job = json!({"payload": 1, "headers": headers}).to_string();
        send(cluster, request_to("POST", &format!("/v1/queues/{queue}/enqueue"), &job));
    }
}

fn ready_jobs(cluster: &mut Cluster<ClusterKit>, queue: &str) -> Value {
    let stats = send(cluster, request_to("GET", &format!("/v1/queues/{queue}/stats"), ""));
    serde_json::from_str::<Value>(&stats).unwrap()["ready"].take()
}

#[test]
fn a_move_to_a_queue_with_a_rate_limit_leaves_no_dead_jobs() {
    let mut cluster = formed();
    sqs(&mut cluster, "CreateQueue", &json!({"QueueName": "to"}));
    send(&mut cluster, request_to("POST", "/v1/queues/to/rate_limit", r#"{"capacity":2,"refill_rate":1}"#));
    enqueue_with_headers(&mut cluster, "from", &vec![json!({}); 30]);
    let task = json!({"SourceArn": arn("from"), "DestinationArn": arn("to")});
    let is_completed = (0..20).any(|_| {
        cluster.run_for(Duration::from_millis(100));
        sqs(&mut cluster, "StartMessageMoveTask", &task).0 == 200
    });
    assert_eq!((is_completed, ready_jobs(&mut cluster, "to")), (true, json!(30)));
}

#[test]
fn messages_without_a_destination_do_not_stop_the_move_of_the_others() {
    let mut cluster = formed();
    sqs(&mut cluster, "CreateQueue", &json!({"QueueName": "to"}));
    let origin = |queue| json!({":DeadLetterQueueSourceArn": arn(queue)});
    enqueue_with_headers(&mut cluster, "from", &[json!({}), origin("deleted")]);
    enqueue_with_headers(&mut cluster, "from", &vec![origin("to"); 70]);
    assert_eq!(sqs(&mut cluster, "StartMessageMoveTask", &json!({"SourceArn": arn("from")})).0, 400);
    cluster.run_for(Duration::from_secs(2));
    assert_eq!(["from", "to"].map(|queue| ready_jobs(&mut cluster, queue)), [2, 70]);
}

#[test]
fn a_message_without_a_destination_does_not_hide_an_unfinished_move() {
    let mut cluster = formed();
    received(&mut cluster, "from", &json!({}));
    enqueue_with_headers(&mut cluster, "from", &[json!({})]);
    assert_eq!(sqs(&mut cluster, "StartMessageMoveTask", &json!({"SourceArn": arn("from")})).0, 503);
}

#[test]
fn a_job_with_an_invalid_group_header_can_be_moved() {
    let mut cluster = formed();
    for queue in ["from.fifo", "to.fifo"] {
        sqs(&mut cluster, "CreateQueue", &json!({"QueueName": queue, "Attributes": {"FifoQueue": "true"}}));
    }
    let headers = [0, 1_000].map(|bytes| json!({":MessageGroupId": "g".repeat(bytes)}));
    enqueue_with_headers(&mut cluster, "from.fifo", &headers);
    let task = json!({"SourceArn": arn("from.fifo"), "DestinationArn": arn("to.fifo")});
    assert_eq!(sqs(&mut cluster, "StartMessageMoveTask", &task).0, 200);
    assert_eq!(ready_jobs(&mut cluster, "to.fifo"), 2);
}

#[test]
fn a_move_of_sqs_messages_is_not_completed_while_a_message_is_leased() {
    let mut cluster = formed();
    sqs(&mut cluster, "CreateQueue", &json!({"QueueName": "to"}));
    received(&mut cluster, "from", &json!({"VisibilityTimeout": "2"}));
    let task = json!({"SourceArn": arn("from"), "DestinationArn": arn("to")});
    assert_eq!(sqs(&mut cluster, "StartMessageMoveTask", &task).0, 503);
    cluster.run_for(Duration::from_secs(4));
    assert_eq!(sqs(&mut cluster, "StartMessageMoveTask", &task).0, 200);
    assert!(send(&mut cluster, request_to("GET", "/v1/queues/to/stats", "")).contains(r#""ready":1"#));
}

#[test]
fn a_message_that_becomes_due_during_a_move_does_not_hide_a_leased_one() {
    let mut cluster = formed();
    sqs(&mut cluster, "CreateQueue", &json!({"QueueName": "to"}));
    send(&mut cluster, request_to("POST", "/v1/queues/to/rate_limit", r#"{"capacity":1,"refill_rate":1}"#));
    received(&mut cluster, "from", &json!({"VisibilityTimeout": "600"}));
    enqueue_with_headers(&mut cluster, "from", &vec![json!({}); 5]);
    sqs(&mut cluster, "SendMessage", &json!({"QueueUrl": "from", "MessageBody": "x", "DelaySeconds": 1}));
    let task = json!({"SourceArn": arn("from"), "DestinationArn": arn("to")});
    assert_eq!(sqs(&mut cluster, "StartMessageMoveTask", &task).0, 503);
    assert_eq!(ready_jobs(&mut cluster, "to"), 6);
}

#[test]
fn sqs_messages_are_not_moved_to_another_namespace() {
    let mut cluster = formed();
    send(&mut cluster, request_to("PUT", "/v1/queues/to?ns=other", "{}"));
    let foreign = "arn:aws:sqs:local:other:to";
    enqueue_with_headers(&mut cluster, "from", &[json!({":DeadLetterQueueSourceArn": foreign})]);
    let policy = json!({"deadLetterTargetArn": foreign, "maxReceiveCount": 1}).to_string();
    for (action, input) in [
        ("StartMessageMoveTask", json!({"SourceArn": arn("from")})),
        ("SetQueueAttributes", json!({"QueueUrl": "from", "Attributes": {"RedrivePolicy": policy}})),
    ] {
        let (status, error) = sqs(&mut cluster, action, &input);
        assert!(status == 400 && error.to_string().contains("namespace"), "{action}: {error}");
    }
}

/// Sends a message to the group `g` of a FIFO queue, which is created if necessary. Returns the id of the message.
fn send_to_group(cluster: &mut Cluster<ClusterKit>, queue: &str, body: &str) -> Value {
    let attributes = json!({"FifoQueue": "true", "ContentBasedDeduplication": "true"});
    sqs(cluster, "CreateQueue", &json!({"QueueName": queue, "Attributes": attributes}));
    let message = json!({"QueueUrl": queue, "MessageBody": body, "MessageGroupId": "g"});
    sqs(cluster, "SendMessage", &message).1["MessageId"].take()
}

#[test]
fn sqs_messages_are_deduplicated_for_five_minutes() {
    let mut cluster = formed();
    let [first, early, late] = [0, 290, 20].map(|seconds| {
        cluster.run_for(Duration::from_secs(seconds));
        send_to_group(&mut cluster, "q.fifo", "same")
    });
    assert!(first == early && late.is_string() && first != late, "{first}, {early}, {late}");
}

#[test]
fn a_moved_sqs_message_blocks_its_group_after_any_number_of_receives() {
    let mut cluster = formed();
    send_to_group(&mut cluster, "from.fifo", "first");
    send_to_group(&mut cluster, "from.fifo", "second");
    sqs(&mut cluster, "CreateQueue", &json!({"QueueName": "q.fifo", "Attributes": {"FifoQueue": "true"}}));
    let task = json!({"SourceArn": arn("from.fifo"), "DestinationArn": arn("q.fifo")});
    assert_eq!(sqs(&mut cluster, "StartMessageMoveTask", &task).0, 200);
    let receive = json!({"QueueUrl": "q.fifo", "MaxNumberOfMessages": 2, "VisibilityTimeout": 1});
    for _ in 0..12 {
        let (_, found) = sqs(&mut cluster, "ReceiveMessage", &receive);
        assert!(found["Messages"][0]["Body"] == "first" && found["Messages"][1].is_null(), "{found}");
        cluster.run_for(Duration::from_secs(2));
    }
}

#[test]
fn messages_to_dead_partitions_do_not_delay_edges_between_the_others() {
    let mut cluster = formed();
    let (alive, _) = names(&cluster);
    kill(&mut cluster);
    // The blocks of these nodes are announced to all partitions.
    create_nodes(&mut cluster, &alive[0], 0..400);
    for to in &alive[1..7] {
        call(&mut cluster, "POST", "/v1/graph/nodes", &json!({"id": to}));
        create_edge(&mut cluster, &format!("{{{}}}0", alive[0]), to);
        cluster.run_for(Duration::from_millis(600));
        assert_eq!(incoming_edge_count(&mut cluster, to), 1, "{to}");
    }
}

#[test]
fn messages_to_a_dead_partition_are_delivered_when_it_returns() {
    let mut cluster = formed();
    let (alive, dead) = names(&cluster);
    for id in [&alive[0], &dead[0]] {
        call(&mut cluster, "POST", "/v1/graph/nodes", &json!({"id": id}));
    }
    kill(&mut cluster);
    create_edge(&mut cluster, &alive[0], &dead[0]);
    cluster.run_for(Duration::from_millis(500));
    cluster.start(DEAD);
    cluster.wait_until_up(DEAD);
    cluster.run_for(Duration::from_secs(2));
    assert_eq!(incoming_edge_count(&mut cluster, &dead[0]), 1);
}

#[test]
fn the_check_of_a_graph_finds_the_edges_that_a_lost_partition_leaves_behind() {
    let mut cluster = formed();
    let (alive, dead) = names(&cluster);
    for id in [&alive[0], &dead[0]] {
        call(&mut cluster, "POST", "/v1/graph/nodes", &json!({"id": id}));
    }
    create_edge(&mut cluster, &alive[0], &dead[0]);
    create_edge(&mut cluster, &dead[0], &alive[0]);
    cluster.run_for(Duration::from_secs(2));
    let check = |cluster: &mut _| call(cluster, "GET", "/v1/graph/check", &Value::Null);
    assert_eq!(check(&mut cluster), json!({"equal": true, "out": 2, "in": 2}));
    lose_partition(&mut cluster, &dead[0]);
    let lost: Vec<_> = cluster
        .node(1)
        .unwrap()
        .topology()
        .partitions
        .iter()
        .filter(|record| record.leader.is_none())
        .map(|record| record.id)
        .collect();
    cluster.run_on(1, move |node| async move { node.admin().accept_loss(&lost).await }).unwrap().unwrap();
    cluster.run_for(Duration::from_secs(2));
    assert_eq!(check(&mut cluster), json!({"equal": false, "out": 1, "in": 1}));
}

pub(super) fn create_edge(cluster: &mut Cluster<ClusterKit>, from: &str, to: &str) {
    let edge = json!({"label": "knows", "from": from, "to": to});
    send(cluster, request_to("POST", "/v1/graph/edges", &edge.to_string()));
}

pub(super) fn incoming_edge_count(cluster: &mut Cluster<ClusterKit>, to: &str) -> usize {
    let found = call(cluster, "POST", "/v1/graph/query", &json!({"find": {"edges": {"to": to}}}));
    found["edges"].as_array().unwrap_or_else(|| panic!("{found}")).len()
}

/// Creates graph nodes in the partition of `tag`.
pub(super) fn create_nodes(cluster: &mut Cluster<ClusterKit>, tag: &str, numbers: std::ops::Range<u32>) {
    let creates: Vec<_> =
        numbers.map(|number| json!({"create_node": {"id": format!("{{{tag}}}{number}")}})).collect();
    send(cluster, request_to("POST", "/v1/graph/operations", &json!({"operations": creates}).to_string()));
}

#[test]
fn a_partial_query_that_times_out_within_a_partition_continues_there() {
    let mut cluster = formed();
    let tag = names(&cluster).1.remove(0);
    // One read examines 8,192 nodes.
    (0..17).for_each(|batch| create_nodes(&mut cluster, &tag, batch * 500..(batch + 1) * 500));
    cluster.delay(DEAD, 1, Duration::from_millis(100));
    let filter = json!({"eq": {"property": "age", "value": 1}});
    let query = json!({"find": {"nodes": {"filter": filter}}, "partial": true});
    let found = call(&mut cluster, "POST", &format!("/v1/graph/query?near={tag}&timeout=160ms"), &query);
    assert!(found["next_cursor"].is_string(), "{found}");
    assert_eq!(
        (&found["limits_reached"][0]["limit"], &found["missing_partitions"]),
        (&json!("time"), &json!([]))
    );
}

/// After each loss, the log of the source starts again, so its message gets the same id.
#[test]
fn a_message_with_the_id_of_a_lost_one_reaches_the_dead_letter_queue() {
    let mut cluster = formed();
    let (alive, dead) = names(&cluster);
    sqs(&mut cluster, "CreateQueue", &json!({"QueueName": alive[0]}));
    let policy = json!({"deadLetterTargetArn": arn(&alive[0]), "maxReceiveCount": 1}).to_string();
    for moved in 1..=3 {
        lose_partition(&mut cluster, &dead[0]);
        received(&mut cluster, &dead[0], &json!({"RedrivePolicy": policy, "VisibilityTimeout": "1"}));
        cluster.run_for(Duration::from_secs(3));
        sqs(&mut cluster, "ReceiveMessage", &json!({"QueueUrl": dead[0]}));
        let status = send(&mut cluster, request_to("GET", &format!("/v1/queues/{}", alive[0]), ""));
        assert!(status.contains(&format!(r#""ready":{moved}"#)), "{moved}: {status}");
    }
}
