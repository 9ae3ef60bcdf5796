//! Watching keys with server-sent events: `GET /v1/kv/watch` for browsers, and `POST` for clients that send their position in the body.

use axum::http::HeaderName;
use axum::response::IntoResponse;
use axum::response::sse::{Event as SseEvent, KeepAlive, Sse};
use bytes::Bytes;
use clusterkit::http::Endpoint;
use clusterkit_api::code;
use clusterkit_api::kv::json::KvChange;
use futures_util::stream::{self, Stream, StreamExt};

use super::follow::{KeyWatch, Keys, LOST_POSITION, WatchBatch, WatchKeys};
use super::limits::{WATCH_BODY_BYTES_MAX, WATCH_KEEP_ALIVE, WATCH_RETRY};
use crate::service::http::{HttpRequest, Route, get, post};
use crate::service::{Result, Server, invalid, missing};

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// Returns the routes.
pub(super) fn endpoints() -> [Endpoint<Server>; 2] {
    let both = |endpoint: Endpoint<Server>| {
        endpoint
            .accepts(&["key", "prefix", "partition", "ns"])
            .text(
                "text/event-stream",
                "Stream of the events `put`, `deleted`, `expired` and `lost`, each with its fields as JSON.",
            )
            .fails(&[code::INVALID_VALUE, code::MISSING_PARAMETER, code::NODE_STOPPED, code::NOT_FORMED])
            .fails(&[code::TOO_BUSY, code::UNAVAILABLE, code::UNKNOWN_FIELD])
    };
    [
        both(get("/v1/kv/watch"))
            .summary("Streams the changes of a key, or of all keys with a prefix, as server-sent events.")
            .accepts(&["after"])
            .header(
                "last-event-id",
                "The id of the last event that the client received; the stream continues after it.",
            )
            .call(watch, |watch, _| response(watch, header_id)),
        both(post("/v1/kv/watch"))
            .summary("Streams changes like `GET /v1/kv/watch`, after the position in the body, which may be empty.")
            .body_bytes("text/plain")
            .body_bytes_max(WATCH_BODY_BYTES_MAX)
            .fails(&[code::CROSS_SITE])
            .call(watch, |watch, _| response(watch, KeyWatch::position)),
    ]
}

fn watch(request: &mut HttpRequest) -> Result<WatchKeys> {
    let last = request.headers.get(LAST_EVENT_ID).and_then(|id| id.to_str().ok()).map(str::to_owned);
    Ok(WatchKeys {
        keys: keys(request.bytes("key")?, request.bytes("prefix")?)?,
        partition: request.query.partition,
        resume: last
            .or_else(|| request.query.after.take())
            .unwrap_or_else(|| String::from_utf8_lossy(request.body.trim_ascii()).into_owned()),
    })
}

fn keys(key: Option<Bytes>, prefix: Option<Bytes>) -> Result<Keys> {
    match (key, prefix) {
        (Some(key), None) => Ok(Keys::One(key)),
        (None, Some(prefix)) => Ok(Keys::Prefix(prefix)),
        (Some(_), Some(_)) => Err(invalid("both `key` and `prefix` are set; omit one")),
        (None, None) => {
            Err(missing("`key` or `prefix` is missing; set one, or use /v1/kv/%77atch for the key `watch`"))
        }
    }
}

/// Returns the id for an event that has the complete position.
type EventId = fn(&KeyWatch) -> String;

/// Returns an id that fits into a header. Browsers send it when they reconnect, and would retry a longer one forever in vain.
fn header_id(watch: &KeyWatch) -> String {
    if watch.is_small() { watch.position() } else { LOST_POSITION.to_owned() }
}

fn response(watch: KeyWatch, id: EventId) -> impl IntoResponse {
    let keep_alive = KeepAlive::new().interval(WATCH_KEEP_ALIVE).text("");
    Sse::new(events(watch, id)).keep_alive(keep_alive)
}

fn events(watch: KeyWatch, id: EventId) -> impl Stream<Item = Result<SseEvent, !>> + Send {
    // The first event tells the client that the watch has begun, and where to resume it.
    let first = SseEvent::default().id(id(&watch)).comment("watching").retry(WATCH_RETRY);
    let rest = stream::unfold(watch, move |mut watch| async move {
        let batch = watch.next().await?;
        let id = batch.is_position_due.then(|| id(&watch));
        Some((batch_events(batch, id), watch))
    });
    stream::iter([first]).chain(rest.flat_map(stream::iter)).map(Ok)
}

/// Only the last event of a batch has a position: a client that resumes gets all changes of a command or none.
fn batch_events(batch: WatchBatch, id: Option<String>) -> Vec<SseEvent> {
    let partition = batch.partition.0;
    let lost = batch.is_lost.then(|| KvChange::lost(partition));
    let changes = batch.changes.iter().map(|event| KvChange::new(partition, event));
    let mut changes: Vec<_> = lost.into_iter().chain(changes).collect();
    if let Some(last) = changes.last_mut() {
        last.position = Some(batch.position);
    }
    let mut events: Vec<_> = changes.iter().map(event).collect();
    if let Some(id) = id {
        let last = events.pop().unwrap_or_else(|| SseEvent::default().comment("position"));
        events.push(last.id(id));
    }
    events
}

fn event(change: &KvChange) -> SseEvent {
    let data = serde_json::to_string(change).expect("strings and numbers can be written as JSON");
    SseEvent::default().event(&change.kind).data(data)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use clusterkit::PartitionId;
    use clusterkit_api::kv::{KvEvent, KvEventKind, Version};

    use super::*;

    #[test]
    fn only_the_last_change_of_a_batch_has_a_position() {
        let change = KvEvent { key: "a".into(), version: Version(3), kind: KvEventKind::Deleted };
        let batch = WatchBatch {
            partition: PartitionId(5),
            position: "5:17:3".to_owned(),
            changes: vec![change.clone(), change],
            is_lost: false,
            is_position_due: false,
        };
        let events = batch_events(batch, None);
        let has_position = events.iter().map(|event| format!("{event:?}").contains("5:17:3"));
        assert_eq!(has_position.collect::<Vec<_>>(), [false, true]);
    }

    #[test]
    fn either_a_key_or_a_prefix_is_watched() {
        let text = |text: &'static str| Some(Bytes::from_static(text.as_bytes()));
        assert_matches!(keys(text("a/b"), None), Ok(Keys::One(key)) if key == "a/b");
        assert_matches!(keys(None, text("")), Ok(Keys::Prefix(prefix)) if prefix.is_empty());
        assert!(keys(text("a"), text("b")).is_err() && keys(None, None).is_err());
    }
}
