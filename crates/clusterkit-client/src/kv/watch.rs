//! Watching keys.

use std::collections::VecDeque;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use clusterkit_api::kv::json::{KvChange, WatchPositions};
use clusterkit_api::text::{bytes_of, from_base64};
use clusterkit_core::id::PartitionId;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::scan::checked_prefix;
use super::{Kv, Version};
use crate::error::Error;
use crate::limits::BACKOFF_FIRST;
use crate::net::{EventStream, StreamEvent};
use crate::wire::{optional, time};

/// A change of a watched key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchEvent {
    /// The key was deleted.
    Deleted {
        /// The key.
        key: Bytes,
        /// The version of the deletion.
        version: Version,
    },
    /// The key has expired.
    Expired {
        /// The key.
        key: Bytes,
        /// The version of the removal.
        version: Version,
    },
    /// Changes in a partition were missed, because they are no longer available, a failover undid them, or only a newer
    /// release knows their kind. Read the watched keys of this partition again.
    Lost {
        /// The partition.
        partition: PartitionId,
    },
    /// The key has a new value.
    Put {
        /// The key.
        key: Bytes,
        /// The value; `None` if it is larger than 64 KiB. In that case, read the key.
        value: Option<Bytes>,
        /// The new version.
        version: Version,
        /// The time at which the key expires, by the clocks of the nodes; `None` if the key doesn't expire.
        expires_at: Option<SystemTime>,
    },
}

/// A watch of all keys with a prefix. Returned by [`Kv::watch`].
///
/// Changes of one key arrive in order, each once, also after a failover or a broken connection: the watch reconnects and continues where
/// it was. Changes of different partitions have no order. If the cluster is replaced by a cluster that was formed from empty disks,
/// start a new watch: the old watch can skip changes without [`WatchEvent::Lost`].
#[derive(Debug)]
pub struct Watch {
    kv: Kv,
    path: String,
    /// Where the watch continues after a broken connection.
    positions: WatchPositions,
    stream: Option<EventStream>,
    /// The task that opens the next stream. It continues if the caller drops the future of `next`.
    opening: JoinSet<Result<(EventStream, StreamEvent), Error>>,
    /// Changes that the caller gets next.
    ready: VecDeque<WatchEvent>,
    /// Changes of a command whose last event hasn't arrived yet.
    partial: Vec<WatchEvent>,
}

impl Kv {
    /// Watches all keys that begin with `prefix`; all keys of the namespace if it is empty. Reports changes from now on.
    ///
    /// # Errors
    ///
    /// See [`Kv`]. [`Error::Unavailable`] also if every node has too many watches.
    pub async fn watch(&self, prefix: impl AsRef<[u8]>) -> Result<Watch, Error> {
        let prefix = checked_prefix(prefix.as_ref())?;
        let path = self.scope.query().bytes("prefix", &prefix).after("/v1/kv/watch");
        let mut watch = Watch {
            kv: self.clone(),
            path,
            positions: WatchPositions::default(),
            stream: None,
            opening: JoinSet::new(),
            ready: VecDeque::new(),
            partial: Vec::new(),
        };
        watch.connect().await?;
        Ok(watch)
    }
}

impl Watch {
    /// Waits for the next change. Dropping the future loses nothing.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if no node accepts the watch within the deadline of the [`Kv`]. Call `next` again to continue.
    pub async fn next(&mut self) -> Result<WatchEvent, Error> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                return Ok(event);
            }
            let Some(stream) = &mut self.stream else {
                self.connect().await?;
                continue;
            };
            match self.kv.scope.client.shared.next_event(stream).await {
                Some(event) => self.receive(event)?,
                None => {
                    self.stream = None;
                    self.partial.clear();
                    self.kv.scope.client.shared.note_stream_ended();
                    // A proxy may end every stream at once.
                    self.open_after(BACKOFF_FIRST);
                }
            }
        }
    }

    fn open_after(&mut self, pause: Duration) {
        let (scope, path, body) = (self.kv.scope.clone(), self.path.clone(), self.positions.to_string());
        self.opening.spawn(async move {
            sleep(pause).await;
            scope.client.shared.open_stream(&path, body.into(), scope.deadline).await
        });
    }

    async fn connect(&mut self) -> Result<(), Error> {
        let mut opened = self.opening.join_next().await;
        // There is no task yet, or it has ended with the runtime of an earlier call.
        if !matches!(opened, Some(Ok(_))) {
            self.open_after(Duration::ZERO);
            opened = self.opening.join_next().await;
        }
        let (stream, first) = opened.expect("a task was spawned").expect("the runtime is still running")?;
        self.stream = Some(stream);
        // The first event has the position from which changes are reported.
        self.receive(first)
    }

    fn receive(&mut self, event: StreamEvent) -> Result<(), Error> {
        let mut position = event.id;
        if let Some(data) = event.data {
            let mut change: KvChange =
                serde_json::from_str(&data).map_err(|error| Error::malformed(error, ""))?;
            position = position.or(change.position.take());
            let partition = PartitionId(change.partition);
            // A newer node may report changes of other kinds: reading the keys again shows their effect.
            self.partial.push(parse(change).unwrap_or(WatchEvent::Lost { partition }));
        }
        // Only the last change of a command has a position. Until then the command is reported again after a reconnect.
        if let Some(position) = position {
            self.positions.update(&position);
            self.ready.extend(self.partial.drain(..));
        }
        Ok(())
    }
}

fn parse(change: KvChange) -> Option<WatchEvent> {
    if change.kind == "lost" {
        return Some(WatchEvent::Lost { partition: PartitionId(change.partition) });
    }
    let key = bytes_of("key", change.key, change.key_base64.as_deref()).ok()??;
    let version = Version(change.version?);
    match change.kind.as_str() {
        "deleted" => Some(WatchEvent::Deleted { key, version }),
        "expired" => Some(WatchEvent::Expired { key, version }),
        "put" => {
            let value = optional(change.value_base64, from_base64)?;
            let expires_at = optional(change.expires_at, time)?;
            Some(WatchEvent::Put { key, value, version, expires_at })
        }
        _ => None,
    }
}
