//! Fuzz targets for the code that parses bytes from a network or a file. A target panics if it finds a bug.
//!
//! `cargo xtask fuzz` builds this program with `--cfg fuzzing`, which replaces `main` with libFuzzer. The inputs to start
//! from are in `corpus/<target>`. A test runs them, too, so an input that has found a bug is kept there.

mod files;
mod requests;

use std::str::FromStr;

use bytes::{Bytes, BytesMut};
use clusterkit::security::{JoinToken, Permission};
use clusterkit::{EventId, PartitionId};
use clusterkit_api::graph::{Block, Cid};
use clusterkit_api::queue::{JobHandle, JobId};
use clusterkit_api::service;
use clusterkit_client::Token;
use clusterkit_data::{LogEntry, LogTime, QueryRequest, StateMachine, Transaction, View};
use clusterkit_services::Services;
use clusterkit_storage::state_store::{MemoryStore, ReplicaKey, StateStore};
use clusterkit_wire::frame::Frame;
use clusterkit_wire::hello::{Hello, Refused, TrafficClass, Welcome};

use crate::config::{self, ByteSize, Span};

/// Returns true if the input is well-formed, so that it has reached the code behind the parser.
type Target = fn(&[u8]) -> bool;

/// The targets, by the names of their directories in `corpus`.
const TARGETS: &[(&str, Target)] = &[
    ("commands", commands),
    ("files", files::damage),
    ("frames", frames),
    ("messages", messages),
    ("requests", requests::send),
    ("text", text),
];

/// Runs the target that the environment variable `FUZZ_TARGET` names.
#[cfg(fuzzing)]
pub fn fuzz(input: &[u8]) {
    static TARGET: std::sync::LazyLock<Target> = std::sync::LazyLock::new(|| {
        target(&std::env::var("FUZZ_TARGET").expect("FUZZ_TARGET names a target"))
    });
    TARGET(input);
}

fn target(name: &str) -> Target {
    TARGETS.iter().find(|(known, _)| *known == name).expect("the target exists").1
}

/// Splits an input at each occurrence of `separator`.
fn split<'a>(input: &'a [u8], separator: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
    let mut rest = Some(input);
    std::iter::from_fn(move || {
        let bytes = rest?;
        let end = bytes.windows(separator.len()).position(|window| window == separator);
        rest = end.map(|end| &bytes[end + separator.len()..]);
        Some(&bytes[..end.unwrap_or(bytes.len())])
    })
}

/// What the node port reads before it knows its peer: frames and the handshake.
fn frames(input: &[u8]) -> bool {
    let (mut buffer, bytes_max) = (BytesMut::from(input), TrafficClass::Control.frame_bytes_max());
    let mut is_decoded = Welcome::decode(input).is_ok() | Refused::decode(input).is_ok();
    while let Ok(Some(frame)) = Frame::take_from(&mut buffer, bytes_max) {
        is_decoded = true;
        let encoded = frame.encode(bytes_max).expect("a frame that was read can be written");
        assert_eq!(Frame::take_from(&mut encoded.into(), bytes_max), Ok(Some(frame)));
    }
    if let Ok(hello) = Hello::decode(input) {
        is_decoded = true;
        assert_eq!(Hello::decode(&hello.encode()), Ok(hello));
    }
    is_decoded
}

/// Messages between nodes, records of the control plane, certificates, and graph blocks. The first byte selects one.
fn messages(input: &[u8]) -> bool {
    match input {
        [0, body @ ..] => clusterkit::decode_for_fuzzing(body),
        [1, body @ ..] => clusterkit_data::decode_for_fuzzing(&Bytes::copy_from_slice(body)),
        [2, body @ ..] => Block::read(body).is_some(),
        _ => false,
    }
}

/// Applies log records to the state machine of the services, and runs each as a query, too. A command that panics would
/// stop all replicas of its partition, at every start.
fn commands(input: &[u8]) -> bool {
    const REPLICA: ReplicaKey = ReplicaKey(1);
    let (store, services, partition) = (MemoryStore::default(), Services::new(), PartitionId(0));
    let mut are_all_decoded = true;
    for (offset, bytes) in (0..).zip(split(input, b"\n\n").map(Bytes::copy_from_slice)) {
        let (time, view) = (LogTime(offset * 10_000), || View::new(&store, REPLICA));
        let mut state = Transaction::new(view());
        let entry = LogEntry::new(partition, clusterkit::Epoch(1), offset, time, &bytes);
        let applied = services.apply(&entry, &mut state).expect("memory can be read");
        store.apply(REPLICA, &state.into_changes(), offset + 1).expect("the changes are within the limits");
        let queried = services
            .query(&QueryRequest::new(partition, offset + 1, time, &bytes), &view())
            .expect("memory can be read");
        // The response to a malformed request names no service.
        are_all_decoded &= [service(&applied), service(&queried)].contains(&service(&bytes));
    }
    are_all_decoded
}

/// Configuration files, tokens, ids and other values in text.
fn text(input: &[u8]) -> bool {
    fn parse<T: FromStr>(text: &str) -> bool {
        text.parse::<T>().is_ok()
    }
    let Ok(text) = str::from_utf8(input) else { return false };
    let parsers = [
        parse::<Cid>,
        parse::<EventId>,
        parse::<JobHandle>,
        parse::<JobId>,
        parse::<JoinToken>,
        parse::<Permission>,
        parse::<ByteSize>,
        parse::<Span>,
        parse::<Token>,
    ];
    let is_config = config::parse_toml(text).is_ok() | config::parse_yaml(text).is_ok();
    parsers.into_iter().fold(is_config, |is_parsed, parse| is_parsed | parse(text))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    use super::*;

    /// After a change of a format, an input could be refused at once, and would leave the fuzzer without a start.
    #[test]
    fn inputs_of_the_corpus_are_well_formed_and_find_no_bug() {
        let mut outdated = Vec::new();
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus");
        assert_eq!(fs::read_dir(&corpus).unwrap().count(), TARGETS.len());
        for (name, _) in TARGETS {
            // Sorted, because all requests go to the same node.
            let files = fs::read_dir(corpus.join(name)).unwrap().map(|entry| entry.unwrap().path());
            for file in BTreeSet::from_iter(files) {
                println!("{}", file.display());
                let is_malformed = file.extension().is_some_and(|extension| extension == "malformed");
                if target(name)(&fs::read(&file).unwrap()) == is_malformed {
                    outdated.push(file);
                }
            }
        }
        assert!(outdated.is_empty(), "exactly the inputs named *.malformed must be refused: {outdated:#?}");
    }
}
