//! Tests of the encoding. Logs contain commands and sessions contain responses, so these bytes must not change.

use clusterkit_api::graph::{
    ChangedElement, Cid, ElementId, ElementKind, GraphCommand, GraphLimit, GraphOperation, GraphRefusal,
    GraphResponse, Layout, Message, MessageId, Properties, PropertyIndex, PropertyValue, ReceivedMessages,
    RefusedOperation,
};
use clusterkit_core::hash::KeyHash;
use clusterkit_core::id::{Epoch, PartitionId};

use crate::golden::Golden;

/// The bytes of [`cid`]: the BLAKE3 hash of no input.
const CID: &str = "af1349b9f5f9a1a6a0404dea36dcc9499bcb25c9adc112b7cc9a93cae41f3262";
const MESSAGE_ID: MessageId = MessageId { epoch: Epoch(6), offset: 7, index: 8 };

fn cid() -> Cid {
    Cid::of(b"")
}

fn id(text: &str) -> ElementId {
    ElementId::new(text).expect("an id")
}

fn property(value: PropertyValue) -> Properties {
    Properties::from([("p".to_owned(), value)])
}

fn execute(operation: GraphOperation) -> GraphCommand {
    let layout = Layout { key_hash: KeyHash::Md5Be32, partition_count: 9 };
    GraphCommand::Execute { operations: vec![operation], layout }
}

#[test]
fn the_encoding_of_commands_is_stable() {
    let mut golden = Golden::default();
    let mut check = |command: GraphCommand, expect: &str| golden.command(&command, expect);
    let hashed = |key_hash| GraphCommand::Execute {
        operations: Vec::new(),
        layout: Layout { key_hash, partition_count: 9 },
    };
    let index = |label: Option<&str>| PropertyIndex { label: label.map(str::to_owned), property: "p".into() };
    check(hashed(KeyHash::Crc16Slots), "00 00 00 09");
    check(hashed(KeyHash::Fnv1a32), "00 00 01 09");
    check(hashed(KeyHash::Md5Be32), "00 00 02 09");
    check(hashed(KeyHash::Sha256Be32), "00 00 03 09");
    check(hashed(KeyHash::Xxh3_64), "00 00 04 09");
    check(GraphCommand::Deliver(Vec::new()), "01 00");
    check(GraphCommand::Delivered(vec![(PartitionId(5), MESSAGE_ID)]), "02 01 05 060708");
    check(GraphCommand::CreateIndex(index(Some("l"))), "03 01016c 0170");
    check(GraphCommand::DeleteIndex(index(None)), "04 00 0170");
    check(GraphCommand::Tick, "05");
    golden.finish();
}

#[test]
fn the_encoding_of_operations_is_stable() {
    use GraphOperation::{CreateEdge, CreateNode, DeleteEdge, DeleteNode, UpdateEdge, UpdateNode};
    let mut golden = Golden::default();
    let mut check = |operation: GraphOperation, expect: &str| {
        golden.command(&execute(operation), &format!("00 01 {expect} 02 09"));
    };
    let (p, expect) = (|| property(PropertyValue::Int(5)), Some(cid()));
    let edge = CreateEdge { id: id("a"), label: "l".into(), from: id("b"), to: id("c"), properties: p() };
    check(CreateNode { id: id("a"), properties: p() }, "00 0161 0101700105");
    check(UpdateNode { id: id("a"), properties: p(), expect }, &format!("01 0161 0101700105 01{CID}"));
    check(DeleteNode { id: id("a"), expect }, &format!("02 0161 01{CID}"));
    check(edge, "03 0161 016c 0162 0163 0101700105");
    check(UpdateEdge { id: id("a"), properties: p(), expect }, &format!("04 0161 0101700105 01{CID}"));
    check(DeleteEdge { id: id("a"), expect }, &format!("05 0161 01{CID}"));
    golden.finish();
}

/// A value is encoded as its length, then its DAG-CBOR.
#[test]
fn the_encoding_of_property_values_is_stable() {
    let mut golden = Golden::default();
    let mut check = |value: PropertyValue, expect: &str| {
        let command = execute(GraphOperation::CreateNode { id: id("a"), properties: property(value) });
        golden.command(&command, &format!("00 01 00 0161 01 0170 {expect} 02 09"));
    };
    check(PropertyValue::Null, "01 f6");
    check(PropertyValue::Bool(true), "01 f5");
    check(PropertyValue::Int(-2), "01 21");
    check(PropertyValue::Float(1.5), "09 fb3ff8000000000000");
    check(PropertyValue::String("s".into()), "02 6173");
    check(PropertyValue::Bytes("b".into()), "02 4162");
    check(PropertyValue::Link(cid()), &format!("29 d82a 5825 00 01711e20 {CID}"));
    check(PropertyValue::Array(vec![PropertyValue::Int(5)]), "02 8105");
    check(PropertyValue::Map(property(PropertyValue::Int(5))), "04 a1617005");
    golden.finish();
}

#[test]
fn the_encoding_of_messages_is_stable() {
    let mut golden = Golden::default();
    let mut check = |message: Message, expect: &str| {
        let received = ReceivedMessages { from: PartitionId(5), messages: vec![(MESSAGE_ID, message)] };
        golden.command(&GraphCommand::Deliver(vec![received]), &format!("01 01 05 01 060708 {expect}"));
    };
    let gone = Message::EdgeGone { namespace: "m".into(), to: id("a"), label: "l".into(), id: id("b") };
    let block = |kind| Message::Block { namespace: "m".into(), cid: cid(), owner: (kind, id("a")) };
    check(Message::Edge { namespace: "m".into(), block: "b".into() }, "00 016d 0162");
    check(gone, "01 016d 0161 016c 0162");
    check(block(ElementKind::Edge), &format!("02 016d {CID} 00 0161"));
    check(block(ElementKind::Node), &format!("02 016d {CID} 01 0161"));
    check(Message::BlockGone { namespace: "m".into(), cid: cid() }, &format!("03 016d {CID}"));
    golden.finish();
}

#[test]
fn the_encoding_of_responses_is_stable() {
    let mut golden = Golden::default();
    let mut check = |response: GraphResponse, expect: &str| golden.response(&response, expect);
    let changed = ChangedElement { id: id("a"), cid: cid() };
    let refused = |refusal| GraphResponse::Refused(RefusedOperation { position: 12, refusal });
    let too_large = |what| refused(GraphRefusal::TooLarge { what, size: 300, limit: 5 });
    check(GraphResponse::Done { more: true }, "00 01");
    check(GraphResponse::Executed(vec![changed]), &format!("01 01 0161 {CID}"));
    check(refused(GraphRefusal::EdgeElsewhere { from: id("a"), tag: "t".into() }), "02 0c 00 0161 0174");
    check(refused(GraphRefusal::Exists { id: id("a"), cid: cid() }), &format!("02 0c 01 0161 {CID}"));
    check(refused(GraphRefusal::Changed { id: id("a"), current: cid() }), &format!("02 0c 02 0161 {CID}"));
    check(refused(GraphRefusal::IndexesFull), "02 0c 03");
    check(refused(GraphRefusal::LabelInvalid), "02 0c 04");
    check(refused(GraphRefusal::LayoutInvalid), "02 0c 05");
    check(refused(GraphRefusal::NotFound(id("a"))), "02 0c 06 0161");
    check(refused(GraphRefusal::OutboxFull), "02 0c 07");
    check(too_large(GraphLimit::BatchBytes), "02 0c 08 00 ac02 05");
    check(too_large(GraphLimit::BlockBytes), "02 0c 08 01 ac02 05");
    check(too_large(GraphLimit::Operations), "02 0c 08 02 ac02 05");
    check(too_large(GraphLimit::PropertyBytes), "02 0c 08 03 ac02 05");
    check(refused(GraphRefusal::TooManyEdges(id("a"))), "02 0c 09 0161");
    check(refused(GraphRefusal::ValueInvalid), "02 0c 0a");
    golden.finish();
}
