//! Events of the cluster, as a stream or as a list.

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderName};
use axum::response::sse::{Event as SseEvent, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use clusterkit_api::cluster::{Event, EventList, EventsLost};
use clusterkit_core::id::{NodeId, PartitionId};
use clusterkit_core::topology::TopologyEvent;
use futures_util::stream::{self, Stream, StreamExt};
use serde::{Deserialize, Serialize};
use utoipa::IntoParams;

use super::endpoint::EVENT_STREAM;
use super::limits::{EVENT_KEEP_ALIVE, EVENT_RETRY, EVENT_STREAMS_MAX};
use super::text::rfc3339;
use super::{Api, Endpoint, PortClosing, Problem, Query, code};
use crate::events::{ClusterEvent, EVENTS_KEPT, EventId};
use crate::handle::ClusterKit;

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// Name of the event that reports dropped events.
const LOST: &str = "lost";

pub(super) fn endpoints() -> Vec<Endpoint<Api>> {
    vec![
        Endpoint::get("/v1/events", events)
            .summary(
                "Streams new events as server-sent events; `follow=false` returns past events as a list.",
            )
            .query::<EventsQuery>()
            .header(
                "last-event-id",
                "Id of the last event that the client has seen. The stream continues after it.",
            )
            .json::<EventList>("List or stream of events. Each has an id, a kind and its fields as JSON.")
            .text(EVENT_STREAM, "Stream of events.")
            .fails(&[code::INVALID_VALUE, code::TOO_BUSY, code::UNKNOWN_FIELD]),
    ]
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
struct EventsQuery {
    /// Whether to wait for new events. `false` returns the remembered events immediately. Default: `true`.
    follow: Option<bool>,
    /// Id of the last event that the client has seen, for clients that can't set the header
    /// `last-event-id`.
    #[param(pattern = "^([0-9]+\\.[0-9]+)?$")]
    after: Option<String>,
}

async fn events(
    State(api): State<Api>,
    headers: HeaderMap,
    axum::Extension(client): axum::Extension<super::ClientId>,
    Query(query): Query<EventsQuery>,
    closing: PortClosing,
) -> Result<Response, Problem> {
    let last = last_seen(&headers, &query)?;
    if query.follow == Some(false) {
        let events = api.ck.protocol().events_recent(EVENTS_KEPT).into_iter();
        let unseen = events.filter(|event| last.is_none_or(|last| event.id > last));
        let items = unseen.map(|event| event_body(&event)).collect();
        return Ok(Json(EventList { items }).into_response());
    }
    let busy = format!(
        "too many event streams (limit {EVENT_STREAMS_MAX}, of which a client gets half of what other clients leave); poll with `follow=false`"
    );
    let permit = api.event_streams.take(client, 1).ok_or_else(|| Problem::new(code::TOO_BUSY, busy))?;
    let feed = Sse::new(feed(&api.ck, last, closing, permit));
    Ok(feed.keep_alive(KeepAlive::new().interval(EVENT_KEEP_ALIVE).text("")).into_response())
}

fn last_seen(headers: &HeaderMap, query: &EventsQuery) -> Result<Option<EventId>, Problem> {
    let header = headers.get(LAST_EVENT_ID).and_then(|id| id.to_str().ok());
    let Some(id) = header.or(query.after.as_deref()).filter(|id| !id.is_empty()) else { return Ok(None) };
    id.parse().map(Some).map_err(|error| Problem::invalid(format!("{id:?}: {error}")))
}

/// Returns the stream of events to a client that has seen the event `last`. The stream ends when the port
/// closes.
fn feed(
    ck: &ClusterKit,
    last: Option<EventId>,
    closing: PortClosing,
    permit: super::Share,
) -> impl Stream<Item = Result<SseEvent, !>> + Send + use<> {
    // Sent first, so that the client knows immediately that the stream is open.
    let open = SseEvent::default().comment("events").retry(EVENT_RETRY);
    let events = events_and_losses(ck, last).take_until(closing.0.cancelled_owned()).map(move |next| {
        // Held until the stream is dropped.
        let _permit = &permit;
        next.map_or_else(lost, |event| sse_event(&event))
    });
    stream::iter([open]).chain(events).map(Ok)
}

/// Returns the events after `last`. An error is a loss, with the number of lost events if that is known.
fn events_and_losses(
    ck: &ClusterKit,
    last: Option<EventId>,
) -> impl Stream<Item = Result<ClusterEvent, Option<u64>>> + Send + use<> {
    let starting = (!ck.protocol().is_ready()).then(|| ck.clone());
    // Subscribed before the check, so that events which are forgotten in between are noticed.
    let events = last.map_or_else(|| ck.events(), |last| ck.protocol().events_after(last));
    let gap = last.is_some_and(|last| has_gap(ck, last)) && !events.begins_with_loss();
    // A starting node can catch up without events, so the client has to fetch the topology again afterwards.
    let started = stream::iter(starting).filter(move |ck| catch_up(ck.clone(), last)).map(|_| Err(None));
    let events = stream::unfold(events, |mut events| async { Some((events.next().await?, events)) });
    let events = events.map(|next| next.map_err(|lost| Some(lost.count)));
    stream::iter(gap.then_some(Err(None))).chain(started).chain(events)
}

/// Waits until the node is ready, and its topology is as new as the event `last`. Returns false if the node stops first.
async fn catch_up(ck: ClusterKit, last: Option<EventId>) -> bool {
    let mut topology = ck.shared().topology.subscribe();
    let is_current = topology.wait_for(|topology| last.is_none_or(|last| topology.version >= last.version));
    ck.ready().await.is_ok() && ck.shared().stop.run_until_cancelled(is_current).await.is_some()
}

/// Returns true if events after `last` may have been forgotten, because the node remembers no event that is
/// as old. A starting node skips the events that precede its registration. One version can have more events than a
/// node keeps.
fn has_gap(ck: &ClusterKit, last: EventId) -> bool {
    match ck.protocol().events_recent(EVENTS_KEPT).first() {
        Some(oldest) => oldest.id > last,
        None => !ck.protocol().is_ready() || ck.topology().version >= last.version,
    }
}

fn sse_event(event: &ClusterEvent) -> SseEvent {
    let body = event_body(event);
    SseEvent::default().id(&body.id).event(&body.kind).data(json(&body))
}

fn lost(count: Option<u64>) -> SseEvent {
    SseEvent::default().event(LOST).data(json(&EventsLost { kind: LOST.to_owned(), count }))
}

fn json<T: Serialize>(body: &T) -> String {
    serde_json::to_string(body).expect("strings, numbers and lists can be written as JSON")
}

fn event_body(event: &ClusterEvent) -> Event {
    let kind = event.event.kind().to_owned();
    Event { id: event.id.to_string(), kind, at: rfc3339(event.at), ..details(&event.event) }
}

/// Returns the fields that depend on the kind of the event.
fn details(event: &TopologyEvent) -> Event {
    match event {
        TopologyEvent::LeaderElected { partition, leader, epoch, origin, previous } => Event {
            epoch: Some(epoch.0),
            leader: Some(leader.to_string()),
            origin: Some(origin.as_str().to_owned()),
            previous: previous.as_ref().map(ToString::to_string),
            ..of_partition(*partition)
        },
        TopologyEvent::LeaderLost { partition, leader, epoch } => {
            Event { epoch: Some(epoch.0), leader: Some(leader.to_string()), ..of_partition(*partition) }
        }
        TopologyEvent::DataLossPossible { partition, epoch } => {
            Event { epoch: Some(epoch.0), ..of_partition(*partition) }
        }
        TopologyEvent::InSyncChanged { partition, in_sync } => {
            let in_sync = in_sync.iter().map(ToString::to_string).collect();
            Event { in_sync: Some(in_sync), ..of_partition(*partition) }
        }
        TopologyEvent::HookOverran { partition, node, stage } => {
            Event { stage: Some(stage.as_str().to_owned()), ..of_replica(*partition, node) }
        }
        TopologyEvent::MoveAdvanced { partition, source, target, stage } => {
            Event { stage: Some(stage.as_str().to_owned()), ..of_move(*partition, source.as_ref(), target) }
        }
        TopologyEvent::MoveStarted { partition, source, target } => {
            of_move(*partition, source.as_ref(), target)
        }
        TopologyEvent::MoveFinished { partition, source, target, arrived } => {
            Event { arrived: Some(*arrived), ..of_move(*partition, source.as_ref(), target) }
        }
        TopologyEvent::HookOnTime { partition, node }
        | TopologyEvent::ReplicaAdded { partition, node }
        | TopologyEvent::ReplicaRemoved { partition, node } => of_replica(*partition, node),
        TopologyEvent::NodeFailed { node }
        | TopologyEvent::NodeJoined { node }
        | TopologyEvent::NodeLeaving { node }
        | TopologyEvent::NodeLeft { node }
        | TopologyEvent::NodeRecovered { node }
        | TopologyEvent::NodeRegistered { node }
        | TopologyEvent::NodeRemoved { node }
        | TopologyEvent::NodeStopped { node }
        | TopologyEvent::NodeStopping { node }
        | TopologyEvent::NodeSuspected { node } => Event { node: Some(node.to_string()), ..Event::default() },
        _ => Event::default(),
    }
}

fn of_partition(partition: PartitionId) -> Event {
    Event { partition: Some(partition.0), ..Event::default() }
}

fn of_replica(partition: PartitionId, node: &NodeId) -> Event {
    Event { node: Some(node.to_string()), ..of_partition(partition) }
}

fn of_move(partition: PartitionId, source: Option<&NodeId>, target: &NodeId) -> Event {
    let (source, target) = (source.map(ToString::to_string), Some(target.to_string()));
    Event { source, target, ..of_partition(partition) }
}

#[cfg(test)]
mod tests {
    use clusterkit_core::handoff::Stage;
    use clusterkit_core::id::{Epoch, TopologyVersion};
    use clusterkit_core::topology::{EpochOrigin, Topology};
    use futures_util::FutureExt;

    use super::*;
    use crate::net::WallTime;
    use crate::testing::Cluster;

    #[test]
    fn events_contain_only_the_fields_of_their_kind() {
        let check = |event: TopologyEvent, expect: &str| {
            let id = EventId { version: TopologyVersion(42), number: 0 };
            let event = ClusterEvent { id, at: WallTime(0), event };
            assert_eq!(json(&event_body(&event)), expect);
        };
        let node = || NodeId::new("n1").expect("valid node id");
        let head = |kind: &str| format!(r#"{{"id":"42.0","kind":"{kind}","at":"1970-01-01T00:00:00.000Z""#);
        check(
            TopologyEvent::NodeFailed { node: node() },
            &format!(r#"{},"node":"n1"}}"#, head("node_failed")),
        );
        check(TopologyEvent::ClusterFormed, &format!("{}}}", head("cluster_formed")));
        let elected = TopologyEvent::LeaderElected {
            partition: PartitionId(5),
            leader: node(),
            epoch: Epoch(3),
            origin: EpochOrigin::Handover,
            previous: None,
        };
        let expect = r#""partition":5,"epoch":3,"leader":"n1","origin":"handover"}"#;
        check(elected, &format!("{},{expect}", head("leader_elected")));
        let overran =
            TopologyEvent::HookOverran { partition: PartitionId(5), node: node(), stage: Stage::CatchUp };
        let expect = r#""node":"n1","partition":5,"stage":"catch_up"}"#;
        check(overran, &format!("{},{expect}", head("hook_overran")));
        let advanced = TopologyEvent::MoveAdvanced {
            partition: PartitionId(5),
            source: None,
            target: node(),
            stage: Stage::Activate,
        };
        let expect = r#""partition":5,"target":"n1","stage":"activate"}"#;
        check(advanced, &format!("{},{expect}", head("move_advanced")));
    }

    /// Changes the configuration. Returns the id of the resulting event.
    async fn change(ck: &ClusterKit, replicas: u32) -> EventId {
        let mut events = ck.events();
        ck.admin().set_replication_factor(replicas).await.unwrap();
        loop {
            let event = events.next().await.unwrap().unwrap();
            if event.event.kind() == "config_changed" {
                return event.id;
            }
        }
    }

    /// Returns the ids and losses with which a stream resumes after `last`.
    fn resumed(ck: &ClusterKit, last: EventId) -> Vec<Result<EventId, Option<u64>>> {
        let mut items = Box::pin(events_and_losses(ck, Some(last)).map(|item| item.map(|event| event.id)));
        std::iter::from_fn(|| tokio::task::unconstrained(items.next()).now_or_never().flatten()).collect()
    }

    fn first_of(version: u64) -> EventId {
        EventId { version: TopologyVersion(version), number: 0 }
    }

    #[tokio::test(start_paused = true)]
    async fn a_resumed_stream_reports_each_snapshot_before_its_net_changes() {
        let cluster = Cluster::start(1).await;
        let ck = cluster.node(1);
        let [last, first, second] = [change(ck, 4).await, change(ck, 5).await, change(ck, 6).await];
        ck.shared().events.record_skip(last.version, first.version);
        ck.shared().events.record_skip(first.version, second.version);
        assert_eq!(resumed(ck, last), [Err(Some(1)), Ok(first), Err(Some(1)), Ok(second)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_gap_is_reported_unless_the_stream_begins_with_a_snapshot() {
        let cluster = Cluster::start(1).await;
        let ck = cluster.node(1);
        let (newest, oldest) = (change(ck, 4).await, ck.protocol().events_recent(EVENTS_KEPT)[0].id);
        let newer = change(ck, 5).await;
        ck.shared().events.record_skip(newest.version, newer.version);
        assert_eq!(resumed(ck, first_of(0))[..2], [Err(None), Ok(oldest)]);

        let cluster = Cluster::start(1).await;
        let ck = cluster.node(1);
        change(ck, 4).await;
        let oldest = ck.protocol().events_recent(EVENTS_KEPT)[0].id;
        ck.shared().events.record_skip(TopologyVersion(0), oldest.version);
        assert_eq!(resumed(ck, first_of(0))[..2], [Err(Some(1)), Ok(oldest)]);
    }

    #[tokio::test(start_paused = true)]
    async fn forgotten_events_of_the_current_version_are_reported() {
        let mut cluster = Cluster::new();
        cluster.launch([1], |builder| builder.expect(1).partitions(2 * EVENTS_KEPT as u32)).await;
        cluster.ready(1).await.unwrap();
        let (ck, mut topology) = (cluster.node(1), Topology::clone(&cluster.node(1).topology()));
        // A node records the events of a version before it publishes the topology.
        for version in [topology.version, topology.version.next()] {
            topology.version = version;
            ck.shared().events.record(&Topology::default(), &topology);
            assert_eq!(resumed(ck, first_of(version.0)).first(), Some(&Err(None)), "{version}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_subscriber_that_is_ahead_of_the_node_gets_no_older_events_or_losses() {
        let cluster = Cluster::start(1).await;
        let ck = cluster.node(1);
        let current = change(ck, 4).await.version;
        let mut events = ck.protocol().events_after(first_of(current.0 + 2));
        ck.shared().events.record_skip(current, current.next());
        let ids = [change(ck, 5).await, change(ck, 6).await, change(ck, 7).await];
        assert_eq!(ids[1], first_of(current.0 + 2));
        assert_eq!(events.next().await.unwrap().map(|event| event.id), Ok(ids[2]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_starting_node_reports_its_loss_when_it_has_caught_up_with_the_client() {
        let mut cluster = Cluster::start(1).await;
        cluster.net().partition(&[&["node-1"], &["node-2"]]);
        cluster.launch([2], |builder| builder).await;
        let ck = cluster.node(2).clone();
        let mut without_id = Box::pin(events_and_losses(&ck, None));
        let mut ahead = Box::pin(events_and_losses(&ck, Some(first_of(100))));
        assert_eq!(ahead.next().await, Some(Err(None)));
        cluster.net().heal();
        ck.ready().await.unwrap();
        assert_eq!(without_id.next().now_or_never(), Some(Some(Err(None))));
        assert_eq!(ahead.next().now_or_never(), None);
        for replicas in [4, 5].repeat(50) {
            change(&ck, replicas).await;
        }
        assert_eq!(ahead.next().await, Some(Err(None)));
    }
}
