//! How a message is stored as a job.
//!
//! The body is the payload. A message attribute of the type `String` is a header of the same name, so that other clients
//! can read and write it. An attribute of another type is the header `name:type`, with binary values in base64. The
//! names of the headers for system attributes start with a colon.

use std::collections::BTreeMap;

use clusterkit_api::queue::{Headers, HeldJob, JobHandle, LeaseId, QueueName};
use clusterkit_api::text::{from_base64, is_name, to_base64, to_hex};
use md5::{Digest as _, Md5};
use serde::{Deserialize, Serialize};

use super::error::{ErrorKind, Result, invalid};

/// Headers of system attributes.
pub(super) const DEDUPLICATION_ID: &str = ":MessageDeduplicationId";
pub(super) const GROUP_ID: &str = ":MessageGroupId";
pub(super) const SOURCE_ARN: &str = ":DeadLetterQueueSourceArn";
pub(super) const TRACE_HEADER: &str = ":AWSTraceHeader";
/// Header with the id that a message had before it was moved to a dead-letter queue.
pub(super) const MESSAGE_ID: &str = ":MessageId";

const ATTRIBUTES_MAX: usize = 10;
/// Maximum length of the name or the type of an attribute, in bytes.
const NAME_BYTES_MAX: usize = 256;

pub(super) type MessageAttributes = BTreeMap<String, AttributeValue>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct AttributeValue {
    /// `String`, `Number` or `Binary`, maybe followed by a dot and a label.
    data_type: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) string_value: Option<String>,
    /// In base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    binary_value: Option<String>,
}

impl AttributeValue {
    /// Returns the attribute with this type and text, if it is valid.
    pub(super) fn new(data_type: &str, text: &str) -> Option<Self> {
        let (string_value, binary_value) = match data_type.split('.').next()? {
            "String" if is_valid_text(text) => (Some(text.to_owned()), None),
            "Number" if text.parse::<f64>().is_ok_and(f64::is_finite) => (Some(text.to_owned()), None),
            // SDKs fail on base64 without padding, and misread the URL-safe alphabet.
            "Binary" => (None, Some(to_base64(&from_base64(text)?))),
            _ => return None,
        };
        let is_valid = !text.is_empty() && data_type.len() <= NAME_BYTES_MAX;
        is_valid.then(|| Self { data_type: data_type.to_owned(), string_value, binary_value })
    }

    fn is_binary(&self) -> bool {
        self.data_type.starts_with("Binary")
    }

    fn text(&self) -> &str {
        if self.is_binary() { &self.binary_value } else { &self.string_value }.as_deref().unwrap_or_default()
    }
}

/// Checks message attributes, and returns them as headers.
pub(super) fn to_headers(attributes: &MessageAttributes) -> Result<Headers> {
    if attributes.len() > ATTRIBUTES_MAX {
        return Err(invalid(format!(
            "the message has too many attributes ({}, limit {ATTRIBUTES_MAX}); remove some",
            attributes.len()
        )));
    }
    let mut headers = Vec::new();
    for (name, value) in attributes {
        if !is_attribute_name(name) {
            let rule = format!("use 1 to {NAME_BYTES_MAX} ASCII letters, digits, `.`, `-` and `_`");
            return Err(invalid(format!("invalid name of the message attribute {name:.80}; {rule}")));
        }
        if !value.is_binary() && !is_valid_text(value.text()) {
            return Err(invalid(format!(
                "the message attribute {name} has a character that SQS doesn't allow; use the type Binary"
            )));
        }
        if AttributeValue::new(&value.data_type, value.text()).is_none() {
            let rule = "use the type String, Number or Binary, and a value of that type that isn't empty";
            return Err(invalid(format!("invalid message attribute {name}; {rule}")));
        }
        let name =
            if value.data_type == "String" { name.clone() } else { format!("{name}:{}", value.data_type) };
        headers.push((name, value.text().to_owned()));
    }
    Ok(headers)
}

/// Returns the headers that are valid message attributes.
pub(super) fn from_headers(headers: &Headers) -> MessageAttributes {
    headers
        .iter()
        .filter_map(|(header, text)| {
            let (name, data_type) = header.split_once(':').unwrap_or((header, "String"));
            let value = AttributeValue::new(data_type, text)?;
            is_attribute_name(name).then(|| (name.to_owned(), value))
        })
        .collect()
}

pub(super) fn header<'a>(headers: &'a Headers, name: &str) -> Option<&'a str> {
    headers.iter().find(|header| header.0 == name).map(|header| header.1.as_str())
}

fn is_attribute_name(name: &str) -> bool {
    is_name(name, NAME_BYTES_MAX, b".-_")
}

/// Returns true if a text has only characters that XML 1.0 allows, as SQS requires.
pub(super) fn is_valid_text(text: &str) -> bool {
    text.chars().all(|it| matches!(it, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..))
}

pub(super) fn md5_of_body(body: &str) -> String {
    to_hex(&Md5::digest(body))
}

/// Returns the digest that SDKs verify; see "Calculating the MD5 message digest for message attributes" in the Amazon
/// SQS Developer Guide.
pub(super) fn md5_of_attributes(attributes: &MessageAttributes) -> String {
    let mut digest = Md5::new();
    let sized = |bytes: &[u8]| [&(bytes.len() as u32).to_be_bytes(), bytes].concat();
    for (name, value) in attributes {
        digest.update(sized(name.as_bytes()));
        digest.update(sized(value.data_type.as_bytes()));
        if value.is_binary() {
            digest.update([2]);
            digest.update(sized(&from_base64(value.text()).unwrap_or_default()));
        } else {
            digest.update([1]);
            digest.update(sized(value.text().as_bytes()));
        }
    }
    to_hex(&digest.finalize())
}

/// Returns the id of a job in the form of a UUID, because some clients parse it.
pub(super) fn message_id(JobHandle { partition, job }: JobHandle) -> String {
    let digits = format!("{:08x}{:016x}{:08x}", partition.0, job.entry, job.index);
    [&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]].join("-")
}

/// Returns a number that grows with each job of a group.
pub(super) fn sequence_number(JobHandle { job, .. }: JobHandle) -> String {
    format!("{:016}{:04}", job.entry, job.index)
}

pub(super) fn receipt_handle(queue: &QueueName, held: HeldJob) -> String {
    format!("{}.{}.{queue}", held.job, held.lease.0)
}

pub(super) fn parse_receipt_handle(queue: &QueueName, text: &str) -> Result<HeldJob> {
    let held = || {
        let (job, lease) = text.strip_suffix(queue.as_str())?.strip_suffix('.')?.split_once('.')?;
        Some(HeldJob { job: job.parse().ok()?, lease: LeaseId(lease.parse().ok()?) })
    };
    let message = "invalid receipt handle; use one that ReceiveMessage has returned for this queue";
    held().ok_or_else(|| ErrorKind::ReceiptHandleIsInvalid.with(message))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn attributes_are_read_as_they_are_written() {
        let attributes: MessageAttributes = serde_json::from_value(json!({
            "a": {"DataType": "String", "StringValue": "x"},
            "b": {"DataType": "Number.int", "StringValue": "-7"},
            "c": {"DataType": "Binary", "BinaryValue": "AP8="},
        }))
        .unwrap();
        let headers = to_headers(&attributes).unwrap();
        assert_eq!(
            headers.iter().map(|it| it.0.as_str()).collect::<Vec<_>>(),
            ["a", "b:Number.int", "c:Binary"]
        );
        assert_eq!(from_headers(&headers), attributes);
    }

    #[test]
    fn an_attribute_with_a_control_character_is_refused_for_that_reason() {
        let attributes = json!({"a": {"DataType": "String", "StringValue": "\u{1b}"}});
        let error = to_headers(&serde_json::from_value(attributes).unwrap()).unwrap_err();
        assert!(format!("{error:?}").contains("a has a character that SQS"), "{error:?}");
    }

    #[test]
    fn binary_attributes_are_returned_in_standard_base64() {
        for (stored, returned) in [("YQ", "YQ=="), ("--__", "++//")] {
            let headers = vec![("x:Binary".to_owned(), stored.to_owned())];
            assert_eq!(from_headers(&headers)["x"].text(), returned);
        }
    }

    #[test]
    fn headers_that_sqs_does_not_allow_are_left_out() {
        let headers =
            [(GROUP_ID, "g"), ("a b", "x"), ("empty", ""), ("n:Number", "x"), ("t:Time", "1"), ("c", "\0")];
        let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
        assert_eq!(from_headers(&headers), MessageAttributes::new());
    }
}
