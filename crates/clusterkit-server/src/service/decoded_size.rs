//! Refuses requests that would take too much memory once they are decoded.
//!
//! Two bytes of JSON or protobuf can become several hundred, so the limit of a body doesn't bound its memory. The limits
//! of batches don't either, because they apply after decoding.

use std::collections::HashMap;
use std::sync::LazyLock;

use clusterkit_api::code;
use clusterkit_wire::grpc::FILE_DESCRIPTOR_SET;
use prost::Message as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_types::field_descriptor_proto::Label;
use prost_types::{DescriptorProto, FileDescriptorSet};
use serde::de::IgnoredAny;

use super::{CallError, Result, invalid};

/// Maximum estimated memory of a decoded request, without its texts and bytes.
const DECODED_BYTES_MAX: usize = 64 << 20;
/// Estimated memory of an element of a list or map.
const VALUE_BYTES: usize = 64;
/// Estimated memory of an object or map. The first node of a `BTreeMap` has room for eleven entries.
const MAP_BYTES: usize = 768;
/// Bodies up to this size need no check, because each value has at least two bytes.
const UNCHECKED_BYTES_MAX: usize = DECODED_BYTES_MAX / MAP_BYTES * 2;
/// Size of the compression flag and the length before a gRPC message.
pub(super) const GRPC_HEADER_BYTES: usize = 5;

/// The protobuf messages by their full names, and the requests by the paths of their methods.
static MESSAGES: LazyLock<HashMap<String, DescriptorProto>> = LazyLock::new(|| {
    let mut messages = HashMap::new();
    for file in FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).expect("a valid compiled schema").file {
        let mut scopes = vec![(format!(".{}", file.package()), &file.message_type)];
        while let Some((scope, types)) = scopes.pop() {
            for message in types {
                let name = format!("{scope}.{}", message.name());
                messages.insert(name.clone(), message.clone());
                scopes.push((name, &message.nested_type));
            }
        }
        for service in &file.service {
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                messages.insert(path, messages[method.input_type()].clone());
            }
        }
    }
    messages
});

/// Checks a JSON body. The values of fields named `raw_field` don't count, because they stay text.
pub(crate) fn check_json(mut json: &[u8], raw_field: Option<&str>) -> Result<()> {
    if json.len() <= UNCHECKED_BYTES_MAX {
        return Ok(());
    }
    let (mut bytes, mut last_text) = (0, &json[..0]);
    while let Some((byte, mut rest)) = json.split_first() {
        match byte {
            b'{' => bytes += MAP_BYTES,
            b'[' | b',' => bytes += VALUE_BYTES,
            b'"' => (last_text, rest) = split_value(json),
            b':' if raw_field.is_some_and(|name| is_quoted(last_text, name)) => rest = split_value(rest).1,
            _ => {}
        }
        json = rest;
    }
    check(bytes)
}

fn is_quoted(text: &[u8], name: &str) -> bool {
    matches!(text, [_, inner @ .., _] if inner == name.as_bytes())
}

/// Splits off the first value. Nothing follows a malformed value, because the decoder stops there.
fn split_value(json: &[u8]) -> (&[u8], &[u8]) {
    let mut values = serde_json::Deserializer::from_slice(json).into_iter::<IgnoredAny>();
    json.split_at(if let Some(Ok(_)) = values.next() { values.byte_offset() } else { json.len() })
}

/// Checks the body of a gRPC request. A large body must have exactly one message, because only the first is checked.
pub(super) fn check_grpc(path: &str, body: &[u8]) -> Result<()> {
    match body.split_first_chunk::<GRPC_HEADER_BYTES>() {
        _ if body.len() <= UNCHECKED_BYTES_MAX => Ok(()),
        Some(([0, length @ ..], message)) if u32::from_be_bytes(*length) as usize == message.len() => {
            check_protobuf(path, message)
        }
        _ => Err(invalid("the request isn't one complete message; send exactly one, uncompressed")),
    }
}

/// Checks the request message of the gRPC method with this path.
fn check_protobuf(path: &str, message: &[u8]) -> Result<()> {
    let mut pending = Vec::from_iter(MESSAGES.get(path).map(|schema| (schema, message)));
    let mut bytes = 0;
    while let Some((schema, mut message)) = pending.pop() {
        while !message.is_empty() {
            let malformed = || invalid("the request is not valid protobuf; check the client and its schema");
            let (number, content) = next_field(&mut message).ok_or_else(malformed)?;
            let Some(field) = schema.field.iter().find(|field| field.number() == number as i32) else {
                continue;
            };
            let nested = field.type_name.as_ref().and_then(|name| MESSAGES.get(name));
            // The entries of a map are a nested type.
            bytes += match nested {
                Some(nested) if !nested.nested_type.is_empty() => MAP_BYTES,
                None if field.label() != Label::Repeated => 0,
                _ => VALUE_BYTES,
            };
            check(bytes)?;
            if let Some(nested) = nested {
                // prost ignores the wire type of a map, and would take a number for the length of an entry.
                pending.push((nested, content.ok_or_else(malformed)?));
            }
        }
    }
    Ok(())
}

/// Returns the number and the content of the next field; numbers have no content. Returns `None` if the field is malformed.
fn next_field<'a>(message: &mut &'a [u8]) -> Option<(u32, Option<&'a [u8]>)> {
    let (number, wire_type) = decode_key(message).ok()?;
    if wire_type == WireType::LengthDelimited {
        let length = usize::try_from(decode_varint(message).ok()?).ok()?;
        return Some((number, Some(message.split_off(..length)?)));
    }
    skip_field(wire_type, number, message, DecodeContext::default()).ok()?;
    Some((number, None))
}

fn check(bytes: usize) -> Result<()> {
    if bytes <= DECODED_BYTES_MAX {
        return Ok(());
    }
    let (values, maps) = (DECODED_BYTES_MAX / VALUE_BYTES, MAP_BYTES / VALUE_BYTES);
    let detail = format!(
        "the request has too many values (limit {values}; a map counts as {maps}); split the request"
    );
    Err(CallError::new(code::TOO_LARGE, detail))
}

#[cfg(test)]
mod tests {
    use clusterkit_wire::grpc::graph::v1;

    use super::*;

    const EXECUTE: &str = "/clusterkit.graph.v1.GraphService/Execute";

    fn create_node(kind: v1::value::Kind) -> Vec<u8> {
        let properties = [("p".to_owned(), v1::Value { kind: Some(kind) })].into();
        let kind = Some(v1::operation::Kind::CreateNode(v1::NewNode { id: "a".into(), properties }));
        v1::ExecuteRequest { operations: vec![v1::Operation { kind }], ..Default::default() }.encode_to_vec()
    }

    #[test]
    fn texts_and_raw_fields_of_json_do_not_count() {
        let many = format!("[{}0]", "{},".repeat(100_000));
        let fits = |json: &str| check_json(json.replace('#', &many).as_bytes(), Some("raw")).is_ok();
        assert!(fits(r##"{"a":"\"#"}"##) && fits(r#"{"raw" : #}"#));
        assert!(!fits(r#"{"a\\":#}"#) && !fits(r#"{"raw":1,"a":#}"#) && !fits(r#"["raw",#]"#));
    }

    #[test]
    fn nested_values_of_protobuf_count_but_bytes_do_not() {
        let value = v1::Value { kind: Some(v1::value::Kind::Float(0.5)) };
        let array =
            |count| create_node(v1::value::Kind::Array(v1::Array { values: vec![value.clone(); count] }));
        assert!(check_protobuf(EXECUTE, &array(1_000_000)).is_ok());
        assert!(check_protobuf(EXECUTE, &array(1_050_000)).is_err());
        assert!(
            check_protobuf(EXECUTE, &create_node(v1::value::Kind::Bytes(array(1_050_000).into()))).is_ok()
        );
    }

    #[test]
    fn a_map_with_the_wire_type_of_a_number_is_refused() {
        assert!(check_protobuf(EXECUTE, b"\x0a\x04\x0a\x02\x12\x00").is_ok());
        assert!(check_protobuf(EXECUTE, b"\x0a\x04\x0a\x02\x10\x00").is_err());
    }

    #[test]
    fn a_second_message_is_refused() {
        assert!(check_grpc(EXECUTE, &vec![0; UNCHECKED_BYTES_MAX * GRPC_HEADER_BYTES]).is_err());
    }

    #[test]
    fn a_field_that_is_longer_than_its_message_is_refused() {
        // prost notices this only after it has decoded the field.
        assert!(check_protobuf(EXECUTE, b"\x0a\x02\x0a\x02\x0a\x00").is_err());
    }
}
