//! The actions that delete received messages, or change their visibility.

use std::time::Duration;

use clusterkit_api::code;
use clusterkit_api::queue::{HeldJob, Settle, SettleAction};
use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Queue;
use super::batch::{Batch, valid_only};
use super::error::Result;
use super::message::parse_receipt_handle;
use super::settings::{VISIBILITY, VISIBILITY_MIN};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Receipt {
    receipt_handle: String,
}

pub(super) async fn delete(queue: Queue<'_>, receipt: Receipt) -> Result<Value> {
    delete_all(&queue, vec![receipt]).await?.pop().expect("each receipt has a result")
}

pub(super) async fn delete_batch(queue: Queue<'_>, batch: Batch<Receipt>) -> Result<Value> {
    let (ids, receipts) = batch.split()?;
    ids.respond(delete_all(&queue, receipts).await?)
}

async fn delete_all(queue: &Queue<'_>, receipts: Vec<Receipt>) -> Result<Vec<Result<Value>>> {
    let (jobs, merge) =
        valid_only(receipts.iter().map(|it| parse_receipt_handle(&queue.name, &it.receipt_handle)).collect());
    let results = queue.call(Settle { jobs, action: SettleAction::Ack }).await?;
    let results = results.into_iter().map(|result| match result {
        // As in SQS, deleting twice succeeds, and a standard queue ignores an outdated receipt handle.
        Err(error) if error.code() == code::JOB_NOT_FOUND => Ok(json!({})),
        Err(error) if error.code() == code::STALE_LEASE && !queue.is_fifo() => Ok(json!({})),
        Err(error) => Err(error.into()),
        Ok(()) => Ok(json!({})),
    });
    Ok(merge(results.collect()))
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct VisibilityChange {
    receipt_handle: String,
    visibility_timeout: i64,
}

pub(super) async fn change_visibility(queue: Queue<'_>, change: VisibilityChange) -> Result<Value> {
    change_one(&queue, change).await
}

pub(super) async fn change_visibility_batch(
    queue: Queue<'_>,
    batch: Batch<VisibilityChange>,
) -> Result<Value> {
    let (ids, changes) = batch.split()?;
    ids.respond(join_all(changes.into_iter().map(|change| change_one(&queue, change))).await)
}

async fn change_one(queue: &Queue<'_>, change: VisibilityChange) -> Result<Value> {
    let held = parse_receipt_handle(&queue.name, &change.receipt_handle)?;
    set_visibility(queue, held, VISIBILITY.seconds(change.visibility_timeout)?).await.map(|()| json!({}))
}

/// Keeps a message invisible for this time. Even after 0, the receipt handle can delete it until it is received again.
pub(super) async fn set_visibility(queue: &Queue<'_>, held: HeldJob, visibility: Duration) -> Result<()> {
    settle_one(queue, held, SettleAction::Extend(visibility.max(VISIBILITY_MIN))).await?;
    if visibility.is_zero() {
        // The next receive of this client has to find the message.
        tokio::time::sleep(VISIBILITY_MIN).await;
    }
    Ok(())
}

pub(super) async fn settle_one(queue: &Queue<'_>, held: HeldJob, action: SettleAction) -> Result<()> {
    let mut results = queue.call(Settle { jobs: vec![held], action }).await?;
    Ok(results.pop().expect("each job has a result")?)
}
