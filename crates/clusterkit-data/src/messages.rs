//! Handles messages from the other nodes.

use std::sync::Weak;

use bytes::Bytes;
use clusterkit::BoxError;
use clusterkit::messages::{Message, MessageHandler};

use crate::engine::Input;
use crate::notice;
use crate::relay;
use crate::router::Router;
use crate::shared::Shared;
use crate::wire::{self, Request, Response};

/// Handler of notices and requests from other nodes.
#[derive(Clone)]
pub(crate) struct Messages {
    /// Weak, because the partitions own the node, which owns its message handler.
    pub(crate) shared: Weak<Shared>,
}

impl MessageHandler for Messages {
    /// Drops messages for which the engine's inbox has no room. Their senders repeat them.
    fn handle_notice(&self, notice: Message) {
        let Some(shared) = self.shared.upgrade().filter(|shared| *shared.running.borrow()) else { return };
        let Message { from, body, .. } = notice;
        for message in notice::messages(&body) {
            let input = Input::Message { from: from.clone(), message };
            if shared.inbox.try_send(input).is_err() {
                return;
            }
        }
    }

    async fn handle_request(&self, request: Message) -> Result<Bytes, BoxError> {
        let shared = self.shared.upgrade().ok_or("the partitions of this node have stopped")?;
        let Message { from, body, .. } = request;
        let response = match wire::decode(&body) {
            None => Response::Refused,
            Some(Request::Write { partition, entry, ack, deadline_ms, detour }) => {
                let router = Router::for_other_node(&shared);
                Response::Write(match detour {
                    false => router.write_local(partition, entry, ack, deadline_ms).await,
                    true => router.relay_write(partition, entry, ack, deadline_ms).await,
                })
            }
            Some(Request::Query { partition, query, read, deadline_ms, detour }) => {
                let router = Router::for_other_node(&shared);
                Response::Query(match detour {
                    false => router.query_local(partition, query, read, deadline_ms).await,
                    true => router.relay_query(partition, query, read, deadline_ms).await,
                })
            }
            Some(Request::Events { cursors, wait_ms }) => {
                Response::Events(relay::respond(&shared, from, cursors, wait_ms).await)
            }
            Some(Request::Space(space)) => {
                shared.send_input(Input::Space { from, space }).await;
                Response::Received
            }
            Some(request) => Response::Snapshot(shared.incoming.handle(&shared, from, request).await),
        };
        Ok(wire::encode(&response))
    }
}
