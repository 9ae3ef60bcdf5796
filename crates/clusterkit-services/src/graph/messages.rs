//! Messages between partitions.
//!
//! A partition keeps each message until the receiver has processed it. Messages are sent in order, and the
//! receiver stores the id of the last one. So it can skip messages that arrive again, or late from a former
//! leader.

use clusterkit_core::id::PartitionId;
use clusterkit_data::Transaction;
use clusterkit_storage::state_store::StateError;

use super::row;
use crate::rows::first;
use clusterkit_api::Namespace;
use clusterkit_api::graph::{Block, Message, MessageId, ReceivedMessages, check_label};

/// Processes messages of another partition, except for those that were processed before.
pub(super) fn receive(batch: &ReceivedMessages, state: &mut Transaction<'_>) -> Result<(), StateError> {
    let from = batch.from;
    let mut last: Option<MessageId> = state.get(&row::received(from))?.map(row::read);
    for (id, message) in &batch.messages {
        if last.is_none_or(|last| last < *id) {
            apply(message, state);
            last = Some(*id);
        }
    }
    if let Some(last) = last {
        state.put(row::received(from), row::write(&last));
    }
    Ok(())
}

/// Processes a message. An invalid message is ignored, because it may come from a newer version.
pub(super) fn apply(message: &Message, state: &mut Transaction<'_>) {
    let (Message::Edge { namespace, .. }
    | Message::EdgeGone { namespace, .. }
    | Message::Block { namespace, .. }
    | Message::BlockGone { namespace, .. }) = message;
    let Ok(namespace) = Namespace::read(namespace.as_bytes()) else { return };
    match message {
        Message::Edge { block, .. } => {
            if let Some(Block::Edge(edge)) = Block::read(block) {
                state.put(row::edge(&namespace, true, &edge.to, &edge.label, &edge.id), block.clone());
            }
        }
        Message::EdgeGone { to, label, id, .. } => {
            if check_label(label).is_ok() {
                state.delete(row::edge(&namespace, true, to, label, id));
            }
        }
        Message::Block { cid, owner, .. } => state.put(row::owner(&namespace, cid), row::write(owner)),
        Message::BlockGone { cid, .. } => state.delete(row::owner(&namespace, cid)),
    }
}

/// Removes messages that other partitions have processed.
pub(super) fn remove(
    delivered: &[(PartitionId, MessageId)],
    state: &mut Transaction<'_>,
) -> Result<(), StateError> {
    let mut count = 0;
    for (to, through) in delivered {
        let range = row::messages(*to, Some(*through));
        let found = state.range(&first(&range, None, usize::MAX))?;
        count += found.entries.len() as u64;
        found.entries.into_iter().for_each(|(message, _)| state.delete(message));
    }
    let waiting = waiting(state)?;
    state.put(row::total(), row::write(&waiting.saturating_sub(count)));
    Ok(())
}

/// Returns the number of undelivered messages.
pub(super) fn waiting(state: &Transaction<'_>) -> Result<u64, StateError> {
    Ok(state.get(&row::total())?.map_or(0, row::read))
}
