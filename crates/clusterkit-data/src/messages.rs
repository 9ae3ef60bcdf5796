//! Handles messages from the other nodes.

use std::sync::Weak;

use bytes::Bytes;
use clusterkit::BoxError;
use clusterkit::messages::{Lane, Message, MessageHandler};

use crate::engine::Input;
use crate::error::QueryError;
use crate::router::Router;
use crate::shared::Shared;
use crate::wire::{self, Request, Response};
use crate::{monitoring, notice, relay};

/// Handler of notices and requests from other nodes.
#[derive(Clone)]
pub(crate) struct Messages {
    /// Weak, because the partitions own the node, which owns its message handler.
    pub(crate) shared: Weak<Shared>,
}

impl MessageHandler for Messages {
    fn handle_notice(&self, notice: Message) {
        let Some(shared) = self.shared.upgrade().filter(|shared| *shared.running.borrow()) else { return };
        shared.shards.deliver(&notice.from, notice::messages(&notice.body));
    }

    async fn handle_request(&self, request: Message) -> Result<Bytes, BoxError> {
        let shared = self.shared.upgrade().ok_or("the partitions of this node have stopped")?;
        let Message { ck, from, body, .. } = request;
        let router = Router::for_other_node(&shared);
        let response = match wire::decode(&body) {
            None => Response::Refused,
            Some(Request::Write { partition, entry, ack, deadline_ms, detour }) => {
                Response::Write(router.write_for_node(partition, entry, ack, deadline_ms, detour).await)
            }
            Some(Request::Query { partition, query, read, deadline_ms, detour }) => {
                Response::Query(router.query_for_node(partition, query, read, deadline_ms, detour).await)
            }
            Some(Request::Events { cursors, wait_ms }) => {
                Response::Events(relay::respond(&shared, from, cursors, wait_ms).await)
            }
            Some(Request::Space(space)) => {
                for inputs in shared.shards.all_inputs() {
                    // If the engine has ended, nothing needs the report any more.
                    drop(inputs.send(Input::Space { from: from.clone(), space }).await);
                }
                Response::Received
            }
            Some(Request::Monitoring(request)) => {
                Response::Monitoring(monitoring::respond(&shared, request).await)
            }
            Some(Request::Topology { after }) => {
                let newest = shared.detours.newest(ck.topology());
                Response::Topology((newest.version > after).then_some(newest))
            }
            Some(request) => Response::Snapshot(shared.incoming.handle(&shared, from, request).await),
        };
        let (body, limit) = (wire::encode(&response), Lane::Data.body_bytes_max());
        if body.len() > limit && matches!(response, Response::Query(_)) {
            return Ok(wire::encode(&Response::Query(Err(QueryError::TooLarge {
                bytes: body.len(),
                limit,
            }))));
        }
        Ok(body)
    }
}
