//! The graph store: applies commands to the state and answers queries. The requests are defined in
//! [`clusterkit_api::graph`].
//!
//! # Rows
//!
//! The key of each row starts with the id of the service (3) and the kind of the row. `namespace`, `node` and
//! `label` are the length of the text in one byte, then the text. Numbers are big-endian, with their size in
//! bytes in parentheses. `id` is text and `cid` a hash, both up to the end of the key.
//!
//! | row | key | value |
//! | --- | --- | --- |
//! | block | `b` namespace cid | the encoded node or edge |
//! | owner | `c` namespace cid | the node or edge that the block belongs to, in any partition |
//! | index | `d` namespace number (8) | the indexed property, and the progress of building the index |
//! | edge | `e` namespace id | CIDs of the edge |
//! | garbage | `g` number (8) | the index was deleted; its entries have to be removed |
//! | in | `i` namespace node label id | the block of an incoming edge |
//! | node | `n` namespace id | CIDs of the node |
//! | out | `o` namespace node label id | the CID of an outgoing edge |
//! | entry | `p` number (8) value id | the id |
//! | stats | `s` namespace | number of nodes and edges |
//! | total | `t` | number of undelivered messages |
//! | message | `x` partition (4) epoch (8) offset (8) index (4) | an undelivered message to that partition |
//! | received | `y` partition (4) | the last processed message of that partition |

mod change;
mod index;
mod limits;
mod messages;
mod read;
mod row;
mod size;
mod store;

#[cfg(test)]
mod tests;

use clusterkit_api::Namespace;
use clusterkit_api::graph::*;
use clusterkit_data::{LogEntry, Transaction};

pub use store::GraphStore;

pub(crate) use read::query;

/// Reason why a command stops early.
type Abort = crate::Abort<RefusedOperation>;

impl From<GraphRefusal> for Abort {
    fn from(refusal: GraphRefusal) -> Self {
        Self::Refused(refusal.into())
    }
}

/// Applies a command.
pub(crate) fn apply(
    namespace: &Namespace,
    command: &GraphCommand,
    entry: &LogEntry<'_>,
    state: &mut Transaction<'_>,
) -> Result<GraphResponse, Abort> {
    command.check_parts().map_err(Abort::Refused)?;
    match command {
        GraphCommand::Execute { operations, layout } => {
            return change::execute(namespace, operations, *layout, entry, state)
                .map(GraphResponse::Executed);
        }
        GraphCommand::Deliver(batches) => {
            batches.iter().try_for_each(|batch| messages::receive(batch, state))?;
        }
        GraphCommand::Delivered(delivered) => messages::remove(delivered, state)?,
        GraphCommand::CreateIndex(index) => index::create(namespace, index, entry.offset + 1, state)?,
        GraphCommand::DeleteIndex(index) => index::delete(namespace, index, state)?,
        GraphCommand::Tick => return Ok(GraphResponse::Done { more: index::tick(state)? }),
    }
    Ok(GraphResponse::Done { more: false })
}
