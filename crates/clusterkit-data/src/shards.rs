//! Divides the partitions of a node into shards. Each shard has its own [engine](crate::engine), so a node can use
//! many cores. The shards share the log, whose syncs serve all of them, and the connections to other nodes.

use std::num::NonZero;
use std::sync::Arc;
use std::thread::available_parallelism;

use clusterkit_core::id::{NodeId, PartitionId};
use clusterkit_core::replica::{Message, SHARDS_MAX, Shard};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;

use crate::engine::Input;
use crate::limits::{INBOX_MAX, INPUT_MESSAGES_MAX};
use crate::storage::{EventSink, Queue, StorageEvent};

/// Returns the default number of shards: one for every two cores. The other cores are for connections and storage.
pub(crate) fn count_default() -> usize {
    available_parallelism().map_or(1, NonZero::get) / 2
}

/// The receiving side of a shard's queues.
pub(crate) struct Inbox {
    pub(crate) shard: Shard,
    pub(crate) inputs: mpsc::Receiver<Input>,
    /// Events of the storage. Bounded by what the shard has requested.
    pub(crate) events: Arc<Queue<StorageEvent>>,
}

/// The sending side of the queues of all shards, in the order of their indexes.
#[derive(Clone)]
pub(crate) struct Shards(Vec<ShardHandle>);

#[derive(Clone)]
struct ShardHandle {
    shard: Shard,
    inputs: mpsc::Sender<Input>,
    events: Arc<Queue<StorageEvent>>,
}

impl Shards {
    /// Creates the queues. `count` is rounded as by [`Shard::all`].
    pub(crate) fn new(count: usize) -> (Self, Vec<Inbox>) {
        let queues = Shard::all(count).map(|shard| {
            let ((sender, inputs), events) = (mpsc::channel(INBOX_MAX), Queue::new(|_| 0));
            (ShardHandle { shard, inputs: sender, events: events.clone() }, Inbox { shard, inputs, events })
        });
        let (handles, inboxes) = queues.unzip();
        (Self(handles), inboxes)
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns the queue of inputs for a partition.
    pub(crate) fn inputs(&self, partition: PartitionId) -> &mpsc::Sender<Input> {
        &self.of(partition).inputs
    }

    /// Returns the queue of inputs of each shard.
    pub(crate) fn all_inputs(&self) -> impl Iterator<Item = &mpsc::Sender<Input>> {
        self.0.iter().map(|handle| &handle.inputs)
    }

    fn of(&self, partition: PartitionId) -> &ShardHandle {
        &self.0[partition.index() % self.0.len()]
    }

    /// Passes the messages of another node to their shards, in order. Drops messages for which a shard has no room;
    /// their senders repeat them.
    pub(crate) fn deliver(&self, from: &NodeId, messages: impl Iterator<Item = Message>) {
        let send = |handle: &ShardHandle, messages| {
            drop(handle.inputs.try_send(Input::Messages { from: from.clone(), messages }));
        };
        let mut batches: [Vec<Message>; SHARDS_MAX] = Default::default();
        let mut add = |handle: &ShardHandle, message| {
            let batch = &mut batches[handle.shard.index()];
            batch.push(message);
            if batch.len() == INPUT_MESSAGES_MAX {
                send(handle, std::mem::take(batch));
            }
        };
        for message in messages {
            if let Message::Replica(replica) = &message {
                add(self.of(replica.partition), message);
            } else {
                let receivers = self.0.iter().filter(|handle| message.is_for(handle.shard));
                receivers.for_each(|handle| add(handle, message.clone()));
            }
        }
        for (handle, batch) in self.0.iter().zip(batches).filter(|(_, batch)| !batch.is_empty()) {
            send(handle, batch);
        }
    }

    /// Returns the callback that passes the events of the storage to their shards.
    pub(crate) fn event_sink(&self) -> EventSink {
        let shards = self.clone();
        Arc::new(move |event| shards.emit(event))
    }

    fn emit(&self, event: StorageEvent) {
        match event {
            StorageEvent::Applied { key, .. }
            | StorageEvent::Damaged { key }
            | StorageEvent::Fetched { key, .. }
            | StorageEvent::QueryDone { key, .. }
            | StorageEvent::Released { key, .. } => self.of(key.partition).events.push(event),
            StorageEvent::Durable(changes) => {
                for ShardHandle { shard, events, .. } in &self.0 {
                    let own = changes.iter().filter(|(key, _)| shard.contains(key.partition));
                    let own: Vec<_> = own.copied().collect();
                    if !own.is_empty() {
                        events.push(StorageEvent::Durable(own));
                    }
                }
            }
            StorageEvent::Failed(error) => {
                self.0.iter().for_each(|handle| handle.events.push(StorageEvent::Failed(error.clone())));
            }
            StorageEvent::SpaceChanged => {
                self.0.iter().for_each(|handle| handle.events.push(StorageEvent::SpaceChanged));
            }
        }
    }
}

/// Data of all partitions, split so that no two shards use the same lock (lock striping).
#[derive(Debug, Default)]
pub(crate) struct Striped<T>([Stripe<T>; SHARDS_MAX]);

/// Aligned to keep the locks in different cache lines.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Stripe<T>(Mutex<T>);

impl<T> Striped<T> {
    /// Locks the part that has the data of a partition.
    pub(crate) fn lock(&self, partition: PartitionId) -> MutexGuard<'_, T> {
        self.0[partition.index() % SHARDS_MAX].0.lock()
    }

    /// Locks all parts, one after the other.
    pub(crate) fn lock_each(&self) -> impl Iterator<Item = MutexGuard<'_, T>> {
        self.0.iter().map(|stripe| stripe.0.lock())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use clusterkit_core::id::{Epoch, Incarnation, ReplicaUid};
    use clusterkit_core::replica::{LogChangeId, ReplicaKey, ReplicaMessage, ReplicaMessageBody};

    use super::*;

    fn barrier(partition: u32, round: u64) -> Message {
        let (partition, body) = (PartitionId(partition), ReplicaMessageBody::Barrier { round });
        let (epoch, uid, incarnation) = (Epoch(1), ReplicaUid(1), Incarnation(1));
        Message::Replica(ReplicaMessage { partition, epoch, uid, incarnation, body })
    }

    /// Delivers messages to a node with four shards, and returns what each shard got.
    fn delivered(messages: &[Message]) -> Vec<Vec<Message>> {
        let (shards, inboxes) = Shards::new(4);
        shards.deliver(&NodeId::new("a").unwrap(), messages.iter().cloned());
        let received = |mut inbox: Inbox| {
            let inputs = std::iter::from_fn(|| match inbox.inputs.try_recv().ok()? {
                Input::Messages { messages, .. } => Some(messages),
                other => panic!("{other:?}"),
            });
            inputs.flatten().collect()
        };
        inboxes.into_iter().map(received).collect()
    }

    #[test]
    fn messages_reach_the_shard_of_their_partition_in_order() {
        let many: Vec<_> = (0..=2 * INPUT_MESSAGES_MAX as u64).map(|round| barrier(5, round)).collect();
        let messages = [&many[..], &[barrier(3, 0)]].concat();
        assert_eq!(delivered(&messages), [vec![], many, vec![], vec![barrier(3, 0)]]);
    }

    #[test]
    fn a_request_for_support_reaches_all_shards_with_partitions_of_its_sender() {
        let shard = Shard::all(2).last().unwrap();
        let request =
            vec![Message::SupportRequest { incarnation: Incarnation(1), sent_at: Duration::ZERO, shard }];
        assert_eq!(delivered(&request), [vec![], request.clone(), vec![], request.clone()]);
    }

    #[test]
    fn a_sync_wakes_only_the_shards_whose_changes_it_made_durable() {
        let (shards, inboxes) = Shards::new(4);
        let change = |partition| {
            (ReplicaKey { partition: PartitionId(partition), uid: ReplicaUid(1) }, LogChangeId(1))
        };
        shards.emit(StorageEvent::Durable(vec![change(2), change(0), change(6)]));
        let changes = |inbox: &Inbox| match &inbox.events.take(9)[..] {
            [] => None,
            [StorageEvent::Durable(changes)] => Some(changes.clone()),
            other => panic!("{other:?}"),
        };
        let expected = [Some(vec![change(0)]), None, Some(vec![change(2), change(6)]), None];
        assert_eq!(inboxes.iter().map(changes).collect::<Vec<_>>(), expected);
    }
}
