//! The actions that create, list, change and delete queues.

use clusterkit_api::queue::{
    ChangeQueue, CreateQueue, GetQueue, ListQueues, QueueAction, QueueAttributes, SetQueueAttributes,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::error::{ErrorKind, Result, invalid};
use super::settings::{self, FIFO};
use super::{Queue, Sqs, options};
use crate::monitoring::unix_seconds;
use crate::service::parse;

/// Start of the names under which tags are stored among the attributes.
const TAG_PREFIX: &str = "tag:";
const CREATED: &str = "CreatedTimestamp";
const MODIFIED: &str = "LastModifiedTimestamp";
/// Maximum number of queues in a page.
const PAGE_QUEUES_MAX: usize = 1_000;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct CreateInput {
    queue_name: String,
    #[serde(default)]
    attributes: QueueAttributes,
    #[serde(default, rename = "tags")]
    tags: QueueAttributes,
}

pub(super) async fn create(sqs: &Sqs, input: CreateInput) -> Result<Value> {
    let queue = sqs.queue(sqs.namespace.clone(), parse(&input.queue_name)?);
    let is_fifo = input.attributes.get(FIFO).is_some_and(|value| value.eq_ignore_ascii_case("true"));
    if is_fifo != queue.is_fifo() {
        return Err(invalid(
            "the name and FifoQueue disagree; use both the suffix `.fifo` and FifoQueue=true, or neither",
        ));
    }
    let mut wanted = settings::check(&queue, input.attributes).await?;
    wanted.retain(|_, value| !value.is_empty());
    // Programs create their queues at each start. That needs no permission to administer if the queues exist.
    let actual = match describe(&queue).await {
        Err(error) if error.kind == ErrorKind::QueueDoesNotExist => {
            let times = [CREATED, MODIFIED].map(|name| (name.to_owned(), unix_seconds().to_string()));
            let attributes = wanted.clone().into_iter().chain(times).chain(as_tags(input.tags)).collect();
            queue.call(CreateQueue { queue: queue.name.clone(), attributes }).await?;
            describe(&queue).await?
        }
        found => found?,
    };
    if let Some((name, _)) = wanted.iter().find(|(name, value)| actual.get(*name) != Some(value)) {
        let message =
            format!("the queue exists with another value for {name}; change it with SetQueueAttributes");
        return Err(ErrorKind::QueueNameExists.with(message));
    }
    Ok(json!({"QueueUrl": queue.url()}))
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct UrlInput {
    queue_name: String,
    #[serde(rename = "QueueOwnerAWSAccountId")]
    namespace: Option<String>,
}

pub(super) async fn url(sqs: &Sqs, input: UrlInput) -> Result<Value> {
    let namespace = input.namespace.as_deref().map_or_else(|| Ok(sqs.namespace.clone()), parse)?;
    let queue = sqs.queue(namespace, parse(&input.queue_name)?);
    queue.settings().await?;
    Ok(json!({"QueueUrl": queue.url()}))
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct ListInput {
    queue_name_prefix: String,
    /// The name of the last queue of the previous page.
    next_token: String,
    max_results: Option<usize>,
}

pub(super) async fn list(sqs: &Sqs, input: ListInput) -> Result<Value> {
    let count_max = input.max_results.unwrap_or(PAGE_QUEUES_MAX);
    if !(1..=PAGE_QUEUES_MAX).contains(&count_max) {
        return Err(invalid(format!("invalid MaxResults; use 1 to {PAGE_QUEUES_MAX}")));
    }
    let queues = sqs.caller.call(ListQueues, &options(sqs.namespace.clone())).await?;
    let mut names = queues.into_keys().filter(|name| {
        name.as_str().starts_with(&input.queue_name_prefix) && name.as_str() > input.next_token.as_str()
    });
    let page: Vec<_> =
        names.by_ref().take(count_max).map(|name| sqs.queue(sqs.namespace.clone(), name)).collect();
    let Some(last) = page.last() else { return Ok(json!({})) };
    let mut response = json!({"QueueUrls": page.iter().map(Queue::url).collect::<Vec<_>>()});
    if names.next().is_some() {
        response["NextToken"] = last.name.as_str().into();
    }
    Ok(response)
}

/// Deletes or purges a queue.
pub(super) async fn change(queue: Queue<'_>, action: QueueAction) -> Result<Value> {
    queue.call(ChangeQueue { queue: queue.name.clone(), action }).await?;
    Ok(json!({}))
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct AttributesInput {
    #[serde(default)]
    attribute_names: Vec<String>,
}

pub(super) async fn attributes(queue: Queue<'_>, input: AttributesInput) -> Result<Value> {
    let mut attributes = describe(&queue).await?;
    attributes.retain(|name, _| input.attribute_names.iter().any(|wanted| wanted == "All" || wanted == name));
    Ok(json!({"Attributes": attributes}))
}

/// Returns all attributes that a client can read.
async fn describe(queue: &Queue<'_>) -> Result<QueueAttributes> {
    let status = queue.call(GetQueue(queue.name.clone())).await?;
    let stored = queue.settings().await?.0;
    let mut attributes = settings::defaults(queue, status.settings.visibility.0);
    attributes.extend(stored.into_iter().filter(|(name, _)| !name.starts_with(TAG_PREFIX)));
    let counts = [
        ("ApproximateNumberOfMessages", status.counts.ready + status.counts.blocked),
        ("ApproximateNumberOfMessagesDelayed", status.counts.delayed),
        ("ApproximateNumberOfMessagesNotVisible", status.counts.leased),
    ];
    attributes.extend(counts.map(|(name, count)| (name.to_owned(), count.to_string())));
    attributes.insert("QueueArn".to_owned(), queue.arn());
    Ok(attributes)
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SetAttributesInput {
    attributes: QueueAttributes,
}

pub(super) async fn set_attributes(queue: Queue<'_>, input: SetAttributesInput) -> Result<Value> {
    let checked = settings::check(&queue, input.attributes).await?;
    let (removed, mut set): (QueueAttributes, _) =
        checked.into_iter().partition(|(_, value)| value.is_empty());
    set.insert(MODIFIED.to_owned(), unix_seconds().to_string());
    let remove = removed.into_keys().collect();
    queue.call(SetQueueAttributes { queue: queue.name.clone(), set, remove }).await?;
    Ok(json!({}))
}

pub(super) async fn tags(queue: Queue<'_>) -> Result<Value> {
    let stored = queue.settings().await?.0.into_iter();
    let tags = stored.filter_map(|(name, value)| Some((name.strip_prefix(TAG_PREFIX)?.to_owned(), value)));
    Ok(json!({"Tags": tags.collect::<QueueAttributes>()}))
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct TagsInput {
    /// The tags to set.
    tags: QueueAttributes,
    /// The tags to remove.
    tag_keys: Vec<String>,
}

pub(super) async fn change_tags(queue: Queue<'_>, input: TagsInput) -> Result<Value> {
    let remove = input.tag_keys.iter().map(|key| format!("{TAG_PREFIX}{key}")).collect();
    queue.call(SetQueueAttributes { queue: queue.name.clone(), set: as_tags(input.tags), remove }).await?;
    Ok(json!({}))
}

fn as_tags(tags: QueueAttributes) -> QueueAttributes {
    tags.into_iter().map(|(key, value)| (format!("{TAG_PREFIX}{key}"), value)).collect()
}
