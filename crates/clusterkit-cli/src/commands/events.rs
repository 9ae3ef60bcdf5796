//! `clusterkit events`: prints recent events, and new ones with `--follow`.

use clusterkit::EventId;
use clusterkit_api::cluster::{Event, EventsLost};
use clusterkit_client::EventStream;

use super::failover::KnownNodes;
use super::{admin, get_request, print_event};
use crate::cli::{self, Output};
use crate::failure::{Failure, Result};
use crate::terminal::note;

pub(crate) async fn run(options: &cli::Events) -> Result {
    let (admin, output) = (admin(&options.remote.endpoint)?, options.remote.output());
    // The stream is opened before the list is requested, so that no event is missed in between.
    let stream = if options.follow { Some(admin.stream(get_request("/v1/events")).await?) } else { None };
    let mut nodes = KnownNodes::new(admin.clone());
    if options.follow {
        nodes.discover().await;
    }
    let mut last = None;
    for event in admin.events().await? {
        last = id(&event);
        print_event(output, &event, line)?;
    }
    let Some(mut stream) = stream else { return Ok(()) };
    loop {
        nodes.discover_during(print_events(stream, &mut last, output)).await?;
        let mut request = get_request("/v1/events");
        if let Some(id) = last.and_then(|id| id.to_string().parse().ok()) {
            request.headers_mut().insert("last-event-id", id);
        }
        stream = nodes.reopen(&request).await?;
        note(&format!("the events continue at {}", nodes.current.url()));
    }
}

/// Prints the events after `last` until the stream ends.
async fn print_events(mut stream: EventStream, last: &mut Option<EventId>, output: Output) -> Result {
    while let Some(event) = stream.next().await {
        let Some(data) = event.data else { continue };
        match serde_json::from_str::<Event>(&data) {
            Ok(event) if id(&event) > *last => {
                *last = id(&event);
                print_event(output, &event, line)?;
            }
            Ok(_) => {}
            Err(_) => {
                let lost: EventsLost = serde_json::from_str(&data).map_err(Failure::Event)?;
                print_event(output, &lost, |EventsLost { kind, count }| {
                    let count = count.map_or_default(|count| format!("{count} or more events"));
                    format!("{:<24}  {kind:<18}  {count}", "").trim_end().to_owned()
                })?;
            }
        }
    }
    Ok(())
}

/// Returns the id of an event for comparisons. Ids are compared as numbers, not as text.
fn id(event: &Event) -> Option<EventId> {
    event.id.parse().ok()
}

pub(super) fn line(event: &Event) -> String {
    let named = |name: &str, value: &Option<String>| value.as_ref().map(|value| format!("{name} {value}"));
    let about = [
        event.partition.map(|partition| format!("partition-{partition}")),
        event.node.clone(),
        named("leader", &event.leader),
        event.epoch.map(|epoch| format!("epoch {epoch}")),
        named("origin", &event.origin),
        named("before", &event.previous),
        event.in_sync.as_ref().map(|nodes| format!("in sync: {}", nodes.join(" "))),
        named("from", &event.source),
        named("to", &event.target),
        event.stage.clone(),
        event.arrived.map(|arrived| if arrived { "arrived" } else { "given up" }.to_owned()),
    ];
    let about: Vec<String> = about.into_iter().flatten().collect();
    format!("{:<24}  {:<18}  {}", event.at, event.kind, about.join(" ")).trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn events_are_ordered_by_their_numeric_ids() {
        let id = |text: &str| id(&Event { id: text.to_owned(), ..Event::default() });
        assert!(id("7.10") > id("7.9"), "ids are compared as numbers, not as text");
        assert!(id("10.0") > id("9.9"));
        assert_eq!(id("x"), None);
    }

    #[test]
    fn an_event_is_printed_as_one_line() {
        let check = |event: Value, expect: &str| {
            assert_eq!(line(&serde_json::from_value(event).expect("an event")), expect);
        };
        let at = "2025-01-02T03:04:05.678Z";
        check(
            json!({"id": "7.0", "at": at, "kind": "leader_elected", "partition": 5, "leader": "node-2", "epoch": 4, "origin": "handover", "previous": "node-1"}),
            "2025-01-02T03:04:05.678Z  leader_elected      partition-5 leader node-2 epoch 4 origin handover before node-1",
        );
        check(
            json!({"id": "7.1", "at": at, "kind": "move_finished", "partition": 5, "source": "a", "target": "b", "arrived": true}),
            "2025-01-02T03:04:05.678Z  move_finished       partition-5 from a to b arrived",
        );
        check(
            json!({"id": "7.2", "at": at, "kind": "hook_overran", "partition": 5, "node": "b", "stage": "catch_up"}),
            "2025-01-02T03:04:05.678Z  hook_overran        partition-5 b catch_up",
        );
        check(
            json!({"id": "7.3", "at": at, "kind": "move_advanced", "partition": 5, "source": "a", "target": "b", "stage": "seal"}),
            "2025-01-02T03:04:05.678Z  move_advanced       partition-5 from a to b seal",
        );
        check(
            json!({"id": "1.0", "at": at, "kind": "cluster_formed"}),
            "2025-01-02T03:04:05.678Z  cluster_formed",
        );
    }
}
