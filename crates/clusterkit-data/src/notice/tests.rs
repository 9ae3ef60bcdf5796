use std::time::Duration;

use clusterkit_core::replica::{LogTime, Operation, SessionId, SessionRequest, Shard};
use clusterkit_wire::frame::{CallId, Frame, MessageType};
use proptest::prelude::*;

use super::*;

fn support(millis: u64) -> Message {
    Message::SupportRequest {
        incarnation: Incarnation(3),
        sent_at: Duration::from_millis(millis),
        shard: Shard::WHOLE,
    }
}

fn replica(body: ReplicaMessageBody) -> Message {
    Message::Replica(ReplicaMessage {
        partition: PartitionId(1),
        epoch: Epoch(2),
        uid: ReplicaUid(3),
        incarnation: Incarnation(4),
        body,
    })
}

fn notice(messages: &[Message]) -> Bytes {
    let mut notice = Notice::default();
    messages.iter().for_each(|message| notice.push(message));
    notice.into_bytes()
}

fn read(notice: impl Into<Bytes>) -> Vec<Message> {
    messages(&notice.into()).collect()
}

fn entries() -> impl Strategy<Value = Operation> {
    let request = (any::<u64>(), any::<u64>(), any::<u64>()).prop_map(|(epoch, offset, sequence)| {
        SessionRequest { session: SessionId { epoch: Epoch(epoch), offset }, sequence }
    });
    let payload = proptest::collection::vec(any::<u8>(), 0..64).prop_map(Bytes::from);
    let write = (proptest::option::of(request), payload);
    prop_oneof![
        Just(Operation::NoOp),
        Just(Operation::OpenSession),
        write.prop_map(|(request, payload)| Operation::Write { request, payload }),
    ]
}

fn bodies() -> impl Strategy<Value = ReplicaMessageBody> {
    let record = (any::<u64>(), any::<u64>(), entries());
    let record =
        record.prop_map(|(epoch, time, entry)| Record { epoch: Epoch(epoch), time: LogTime(time), entry });
    let records = proptest::collection::vec(record, 0..5);
    prop_oneof![
        (any::<u64>(), any::<u64>(), records, any::<u64>()).prop_map(|(start, previous, records, commit)| {
            ReplicaMessageBody::Append { start, previous_epoch: Epoch(previous), records, commit }
        }),
        (any::<u64>(), any::<u64>())
            .prop_map(|(durable, commit)| ReplicaMessageBody::Ack { durable, commit }),
        (any::<u64>(), any::<u64>())
            .prop_map(|(log_end, epoch)| ReplicaMessageBody::Attach { log_end, last_epoch: Epoch(epoch) }),
        any::<u64>().prop_map(|round| ReplicaMessageBody::Barrier { round }),
        Just(ReplicaMessageBody::Fenced),
        any::<u64>().prop_map(|epoch| ReplicaMessageBody::Conflict { commit_epoch: Epoch(epoch) }),
        Just(ReplicaMessageBody::Superseded),
    ]
}

fn any_message() -> impl Strategy<Value = Message> {
    let ids = (any::<u32>(), any::<u64>(), any::<u64>(), any::<u64>());
    let of_replica = (ids, bodies()).prop_map(|((partition, epoch, uid, incarnation), body)| {
        Message::Replica(ReplicaMessage {
            partition: PartitionId(partition),
            epoch: Epoch(epoch),
            uid: ReplicaUid(uid),
            incarnation: Incarnation(incarnation),
            body,
        })
    });
    prop_oneof![9 => of_replica, 1 => any::<u32>().prop_map(|millis| support(millis.into()))]
}

proptest! {
    #[test]
    fn decoding_returns_the_encoded_messages(messages in proptest::collection::vec(any_message(), 0..6)) {
        prop_assert_eq!(read(notice(&messages)), messages);
    }

    #[test]
    fn a_truncated_notice_returns_the_messages_before_the_cut(messages in proptest::collection::vec(any_message(), 1..4)) {
        let whole = notice(&messages);
        for end in 0..whole.len() {
            let found = read(whole.slice(..end));
            prop_assert!(found.len() < messages.len(), "{} bytes of {}", end, whole.len());
            prop_assert_eq!(&found[..], &messages[..found.len()]);
        }
    }

    #[test]
    fn a_flipped_bit_is_refused_by_the_frame_and_harmless_without_it(messages in proptest::collection::vec(any_message(), 1..3)) {
        let body = notice(&messages);
        let frame = Frame { kind: 1, exchange: MessageType::OneWay, call: CallId(0), cluster: None, epoch: Epoch(0), body };
        let sent = frame.encode(usize::MAX).expect("the frame is small enough");
        for bit in 0..8 * sent.len() {
            let mut flipped = BytesMut::from(&sent[..]);
            flipped[bit / 8] ^= 1 << (bit % 8);
            let read = Frame::take_from(&mut flipped, usize::MAX);
            prop_assert!(!matches!(read, Ok(Some(_))), "bit {}", bit);
        }
        for bit in 0..8 * frame.body.len() {
            let mut flipped = frame.body.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            // The changed notice is read to its end, and has no more messages than bytes.
            prop_assert!(read(flipped).len() <= frame.body.len());
        }
    }

    #[test]
    fn random_bytes_do_no_harm(rubbish in proptest::collection::vec(any::<u8>(), 0..200)) {
        let versioned = [&[0, VERSION][..], &rubbish].concat();
        prop_assert!(read(versioned).len() <= rubbish.len());
    }
}

#[test]
fn the_format_does_not_change() {
    let check = |message, expect: &[u8]| {
        let length = u32::try_from(expect.len()).expect("the message is short").to_le_bytes();
        assert_eq!(notice(&[message])[..], [&[0, 3][..], &length, expect].concat()[..]);
    };
    let head = b"\x01\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0";
    let ack = b"\x05\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0";
    check(replica(ReplicaMessageBody::Ack { durable: 5, commit: 6 }), &[&[2][..], head, ack].concat());
    let write = |payload| Operation::Write { request: None, payload: Bytes::from_static(payload) };
    let records = [Operation::NoOp, write(b"xy")];
    let records = records.map(|entry| Record { epoch: Epoch(8), time: LogTime(9), entry }).to_vec();
    let append = ReplicaMessageBody::Append { start: 5, previous_epoch: Epoch(6), records, commit: 7 };
    let expect = [
        &[1][..],
        head,
        b"\x05\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0",
        b"\x12\0\0\0\x01\x00\x08\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0",
        b"\x14\0\0\0\x01\x02\x08\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0xy",
    ];
    check(replica(append), &expect.concat());
    check(replica(ReplicaMessageBody::Barrier { round: 5 }), b"\x00\x00\x01\x02\x03\x04\x04\x05");
    check(support(1), b"\x00\x01\x03\x00\xc0\x84\x3d\x00\x00");
}

#[test]
fn payloads_are_slices_of_the_notice() {
    let payload = Bytes::from(vec![7; 1_000]);
    let entry = Operation::Write { request: None, payload: payload.clone() };
    let records = vec![Record { epoch: Epoch(1), time: LogTime(2), entry }];
    let body = ReplicaMessageBody::Append { start: 0, previous_epoch: Epoch(0), records, commit: 0 };
    let sent = notice(&[replica(body)]);
    let Some(Message::Replica(ReplicaMessage { body: ReplicaMessageBody::Append { records, .. }, .. })) =
        read(sent.clone()).pop()
    else {
        panic!("expected an Append message")
    };
    let Operation::Write { payload: found, .. } = &records[0].entry else { panic!("expected a write") };
    assert_eq!(*found, payload);
    assert!(sent.as_ptr_range().contains(&found.as_ptr()), "the payload was copied");
}

#[test]
fn a_notice_of_another_version_is_ignored() {
    let mut other = notice(&[support(1)]).to_vec();
    other[1] = VERSION + 1;
    assert_eq!(read(other), []);
    assert_eq!(read(Bytes::new()), []);
}
