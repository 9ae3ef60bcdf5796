//! The attributes of an SQS queue, which are stored as attributes of the work queue.

use std::ops::RangeInclusive;
use std::time::Duration;

use clusterkit_api::queue::QueueAttributes;
use clusterkit_api::queue::limits::{JOB_BYTES_MAX, VISIBILITY_MAX};
use serde_json::{Value, json};

use super::Queue;
use super::error::{ErrorKind, Result, invalid};

/// A number that a queue has as an attribute, and that some actions accept as a parameter.
pub(super) struct NumericAttribute {
    pub(super) name: &'static str,
    range: RangeInclusive<u64>,
}

pub(super) const DELAY: NumericAttribute = NumericAttribute { name: "DelaySeconds", range: 0..=900 };
pub(super) const MESSAGE_BYTES: NumericAttribute =
    NumericAttribute { name: "MaximumMessageSize", range: 1_024..=JOB_BYTES_MAX as u64 };
pub(super) const RETENTION: NumericAttribute =
    NumericAttribute { name: "MessageRetentionPeriod", range: 60..=1_209_600 };
pub(super) const VISIBILITY: NumericAttribute =
    NumericAttribute { name: "VisibilityTimeout", range: 0..=VISIBILITY_MAX.as_secs() };
pub(super) const WAIT: NumericAttribute =
    NumericAttribute { name: "ReceiveMessageWaitTimeSeconds", range: 0..=20 };
pub(super) const WAIT_PARAMETER: NumericAttribute = NumericAttribute { name: "WaitTimeSeconds", ..WAIT };
const RECEIVES: NumericAttribute = NumericAttribute { name: "maxReceiveCount", range: 1..=1_000 };
/// Value of `maxReceiveCount` if a redrive policy has none.
const RECEIVES_DEFAULT: u64 = 10;
/// Maximum size of a redrive policy. Parsed JSON can take a hundred times as much memory.
const REDRIVE_BYTES_MAX: usize = 4 << 10;

/// Stands for a visibility timeout of 0, which a lease can't have.
pub(super) const VISIBILITY_MIN: Duration = Duration::from_millis(1);
/// The default retention of SQS, in seconds. Clients expect to read it, but it applies only if they set it.
const RETENTION_REPORTED: u64 = 345_600;

pub(super) const FIFO: &str = "FifoQueue";
pub(super) const REDRIVE: &str = "RedrivePolicy";
const CONTENT_BASED: &str = "ContentBasedDeduplication";
const DEDUPLICATION_SCOPE: &str = "DeduplicationScope";
/// The attributes of FIFO queues with their values, of which the first is the default.
const FIFO_CHOICES: [(&str, &[&str]); 4] = [
    (FIFO, &["true"]),
    (CONTENT_BASED, &["false", "true"]),
    (DEDUPLICATION_SCOPE, &["queue", "messageGroup"]),
    ("FifoThroughputLimit", &["perQueue", "perMessageGroupId"]),
];

impl NumericAttribute {
    /// Checks a parameter in seconds.
    pub(super) fn seconds(&self, value: i64) -> Result<Duration> {
        let valid = u64::try_from(value).ok().filter(|value| self.range.contains(value));
        valid.map(Duration::from_secs).ok_or_else(|| invalid(self.rule()))
    }

    fn parse(&self, text: &str) -> Result<u64> {
        let valid = text.parse().ok().filter(|value| self.range.contains(value));
        valid.ok_or_else(|| ErrorKind::InvalidAttributeValue.with(self.rule()))
    }

    fn rule(&self) -> String {
        let (min, max) = (self.range.start(), self.range.end());
        format!("invalid {}; use a whole number from {min} to {max}", self.name)
    }
}

/// The stored attributes of a queue. A queue that another interface has created has none.
pub(super) struct Settings(pub(super) QueueAttributes);

/// Where messages go that were received too often.
pub(super) struct RedrivePolicy {
    pub(super) target_arn: String,
    pub(super) receives_max: u64,
}

impl Settings {
    pub(super) fn seconds(&self, number: &NumericAttribute) -> Option<Duration> {
        self.number(number).map(Duration::from_secs)
    }

    pub(super) fn message_bytes_max(&self) -> usize {
        self.number(&MESSAGE_BYTES).map_or(JOB_BYTES_MAX, |bytes| bytes as usize)
    }

    pub(super) fn is_content_based(&self) -> bool {
        self.0.get(CONTENT_BASED).is_some_and(|value| value == "true")
    }

    pub(super) fn deduplicates_per_group(&self) -> bool {
        self.0.get(DEDUPLICATION_SCOPE).is_some_and(|value| value == "messageGroup")
    }

    pub(super) fn redrive(&self) -> Option<RedrivePolicy> {
        parse_redrive(self.0.get(REDRIVE)?).ok()
    }

    fn number(&self, number: &NumericAttribute) -> Option<u64> {
        self.0.get(number.name)?.parse().ok()
    }
}

/// Returns the values of the attributes that aren't stored. `visibility` is the setting of the work queue.
pub(super) fn defaults(queue: &Queue<'_>, visibility: Duration) -> QueueAttributes {
    let numbers = [
        (DELAY, 0),
        (RETENTION, RETENTION_REPORTED),
        (MESSAGE_BYTES, JOB_BYTES_MAX as u64),
        (VISIBILITY, visibility.as_secs()),
        (WAIT, 0),
    ];
    let numbers = numbers.map(|(number, value)| (number.name.to_owned(), value.to_string()));
    let choices = FIFO_CHOICES.iter().filter(|_| queue.is_fifo());
    let choices = choices.map(|(name, values)| ((*name).to_owned(), values[0].to_owned()));
    numbers.into_iter().chain(choices).collect()
}

/// Checks attributes that a client wants to set, and returns them as they are stored. An empty value removes one.
pub(super) async fn check(queue: &Queue<'_>, attributes: QueueAttributes) -> Result<QueueAttributes> {
    let mut checked = QueueAttributes::new();
    for (name, value) in attributes {
        let number =
            [DELAY, MESSAGE_BYTES, RETENTION, VISIBILITY, WAIT].into_iter().find(|it| it.name == name);
        let choices = FIFO_CHOICES.iter().find(|it| it.0 == name && queue.is_fifo());
        let value = match (name.as_str(), number, choices) {
            (REDRIVE, ..) if value.is_empty() => value,
            (REDRIVE, ..) => check_redrive(queue, &value).await?,
            (_, Some(number), _) => number.parse(&value)?.to_string(),
            (_, _, Some((_, values))) => {
                let known = values.iter().find(|known| known.eq_ignore_ascii_case(&value));
                let Some(&known) = known else {
                    let rule = format!("invalid {name}; use {}", values.join(" or "));
                    return Err(ErrorKind::InvalidAttributeValue.with(rule));
                };
                known.to_owned()
            }
            // Tools send these to state what a standard queue does anyway.
            ("KmsMasterKeyId" | "Policy" | "RedriveAllowPolicy", ..) if value.is_empty() => continue,
            (FIFO | CONTENT_BASED | "SqsManagedSseEnabled", ..) if value.eq_ignore_ascii_case("false") => {
                continue;
            }
            _ => {
                let message = format!(
                    "{name:.80} can't be set for this queue; see docs/sqs.md for the supported attributes"
                );
                return Err(ErrorKind::InvalidAttributeName.with(message));
            }
        };
        checked.insert(name, value);
    }
    Ok(checked)
}

async fn check_redrive(queue: &Queue<'_>, text: &str) -> Result<String> {
    let policy = parse_redrive(text)?;
    let target = queue.sqs.queue_of(&policy.target_arn)?;
    // Receivers move the messages, with their permissions, which are per namespace.
    let is_near = target.options.request.namespace == queue.options.request.namespace;
    if !is_near || target.name == queue.name || target.is_fifo() != queue.is_fifo() {
        return Err(invalid(
            "invalid dead-letter queue; use another queue of the same namespace and the same type",
        ));
    }
    target.settings().await.map_err(|error| match error.kind {
        ErrorKind::QueueDoesNotExist => invalid("the dead-letter queue doesn't exist; create it first"),
        _ => error,
    })?;
    Ok(json!({"deadLetterTargetArn": target.arn(), "maxReceiveCount": policy.receives_max}).to_string())
}

fn parse_redrive(text: &str) -> Result<RedrivePolicy> {
    if text.len() > REDRIVE_BYTES_MAX {
        let message = format!("the RedrivePolicy is too long; use at most {REDRIVE_BYTES_MAX} bytes");
        return Err(ErrorKind::InvalidAttributeValue.with(message));
    }
    let policy: Value = serde_json::from_str(text).unwrap_or_default();
    let Some(target_arn) = policy["deadLetterTargetArn"].as_str().map(str::to_owned) else {
        let message = "invalid RedrivePolicy; use a JSON object with deadLetterTargetArn and maxReceiveCount";
        return Err(ErrorKind::InvalidAttributeValue.with(message));
    };
    let receives_max = match &policy[RECEIVES.name] {
        Value::Null => RECEIVES_DEFAULT,
        Value::String(text) => RECEIVES.parse(text)?,
        other => RECEIVES.parse(&other.to_string())?,
    };
    Ok(RedrivePolicy { target_arn, receives_max })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_redrive_policy_is_not_parsed() {
        let policy = |count| json!({"deadLetterTargetArn": "a", "more": vec![0; count]}).to_string();
        assert!(parse_redrive(&policy(1)).is_ok() && parse_redrive(&policy(10_000)).is_err());
    }
}
