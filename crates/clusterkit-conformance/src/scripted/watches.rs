//! Cases for the events of watches.

use serde_json::json;

use super::connect;
use super::nodes::{Cluster, Reaction};
use crate::driver::Language;

/// Returns an event. Only the last event of a batch has a `position`.
fn event(kind: &str, partition: u32, key: &str, position: Option<&str>) -> String {
    let mut change = match kind {
        "lost" => json!({"kind": kind, "partition": partition}),
        _ => json!({"kind": kind, "partition": partition, "key": key, "version": 5, "value_base64": "dg=="}),
    };
    position.into_iter().for_each(|position| change["position"] = json!(position));
    format!("event: {kind}\ndata: {change}\n\n")
}

fn stream(events: &str) -> Reaction {
    Reaction::json(events).with("content-type", "text/event-stream")
}

pub(super) async fn a_watch_resumes_after_its_last_position(language: Language) {
    let put = |key, position| event("put", 0, key, position);
    // `b` and `c` are changed by one command, during which the first stream breaks off.
    let first = format!("id: 0:5:1\n\n: alive\n\n{}{}", put("a", Some("0:6:1")), put("b", None));
    let second = format!("id: 0:6:1\n\n{}{}", put("b", None), put("c", Some("0:7:1")));
    let cluster = Cluster::with_reactions([stream(&first), stream(&second), Reaction::Hang]).await;
    let client = connect(&language, &cluster).await;
    client.ok("watch", json!({"prefix": ""})).await;
    for key in ["a", "b", "c"] {
        assert_eq!(
            client.ok("watch_next", json!({})).await,
            json!({"kind": "put", "key": key, "value": "v"})
        );
    }
    assert_eq!([&cluster.seen()[0].body, &cluster.seen()[1].body], ["", "0:6:1"]);
}

pub(super) async fn a_watch_reports_lost_changes_and_resumes_in_all_partitions(language: Language) {
    let first = [
        "id: 0:5:1,1:8:1,2:3:1\n\n".to_owned(),
        event("lost", 1, "", Some("1:20:2")),
        event("kind_of_a_newer_release", 2, "a", Some("2:4:1")),
    ];
    let second = format!("id: 0:5:1,1:20:2,2:4:1\n\n{}", event("put", 0, "b", Some("0:6:1")));
    let cluster = Cluster::with_reactions([stream(&first.concat()), Reaction::HangAfter(second)]).await;
    cluster.publish(2, "crc16-slots", &[("n1", 1); 3]);
    let client = connect(&language, &cluster).await;
    client.ok("watch", json!({"prefix": ""})).await;
    for kind in ["lost", "lost", "put"] {
        assert_eq!(client.ok("watch_next", json!({})).await["kind"], kind);
    }
    let resumed = cluster.seen().swap_remove(1).body;
    let mut positions: Vec<_> = resumed.split(',').collect();
    positions.sort_unstable();
    assert_eq!(positions, ["0:5:1", "1:20:2", "2:4:1"]);
}
