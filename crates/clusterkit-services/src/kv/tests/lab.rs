//! A single partition in memory. Tests apply commands to it in batches.

use bytes::Bytes;
use clusterkit_core::id::{Epoch, PartitionId};
use clusterkit_core::replica::LogTime;
use clusterkit_data::{LogEntry, QueryRequest as Asked, StateMachine, Transaction, View};
use clusterkit_storage::state_store::{Digest, MemoryStore, ReplicaKey, StateStore};

use crate::Services;
use crate::kv::{
    Change, Deadline, Expiry, KvCommand, KvEvent, KvQuery, KvQueryResult, KvResponse, Version, Write,
};
use clusterkit_api::{Namespace, ServiceRequest, ServiceResponse};

pub(super) const REPLICA: ReplicaKey = ReplicaKey(1);
const PARTITION: PartitionId = PartitionId(3);

#[derive(Debug, Default)]
pub(super) struct Lab {
    pub(super) store: MemoryStore,
    pub(super) offset: u64,
    pub(super) now: u64,
    pub(super) events: Vec<(Namespace, KvEvent)>,
}

impl Lab {
    /// Applies a command as a separate batch.
    pub(super) fn run(&mut self, command: &KvCommand) -> KvResponse {
        let bytes = command.encode(&Namespace::default());
        let answer = self.batch(&[(self.now, bytes)]).remove(0);
        KvResponse::decode(&answer).expect("an answer")
    }

    pub(super) fn write(&mut self, write: Write) -> KvResponse {
        self.run(&KvCommand::Write(write))
    }

    /// Applies commands as one batch, each with its log time.
    pub(super) fn batch(&mut self, commands: &[(u64, Bytes)]) -> Vec<Bytes> {
        let mut state = Transaction::new(View::new(&self.store, REPLICA));
        let mut answers = Vec::new();
        for (time, command) in commands {
            let entry = LogEntry::new(PARTITION, Epoch(1), self.offset, LogTime(*time), command);
            answers
                .push(Services::new().apply(&entry, &mut state).expect("reading from memory doesn't fail"));
            let events = state.take_events();
            self.events.extend(events.iter().map(|event| KvEvent::decode(event).expect("an event")));
            self.offset += 1;
            self.now = *time;
        }
        self.store.apply(REPLICA, &state.into_changes(), self.offset).expect("the store has room");
        answers
    }

    pub(super) fn ask(&self, query: &KvQuery) -> KvQueryResult {
        self.ask_in(&Namespace::default(), query)
    }

    pub(super) fn ask_in(&self, namespace: &Namespace, query: &KvQuery) -> KvQueryResult {
        KvQueryResult::decode(&self.ask_bytes(&query.encode(namespace))).expect("an answer")
    }

    pub(super) fn ask_bytes(&self, query: &Bytes) -> Bytes {
        let asked = Asked::new(PARTITION, self.offset, LogTime(self.now), query);
        Services::new()
            .query(&asked, &View::new(&self.store, REPLICA))
            .expect("reading from memory doesn't fail")
    }

    pub(super) fn digest(&self) -> Digest {
        self.store
            .digest(REPLICA)
            .expect("reading from memory doesn't fail")
            .unwrap_or_else(|| Digest::empty(0))
    }

    /// Returns the value of a key as text, its version, and its expiry.
    pub(super) fn read(&self, key: &'static str) -> Option<(String, u64, Option<u64>)> {
        let KvQueryResult::Read(entry) = self.ask(&KvQuery::Read(key.into())) else { panic!("a value") };
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).expect("text");
        entry.map(|entry| (text(&entry.bytes), entry.version.0, entry.expires_at.map(|at| at.0)))
    }

    /// Returns the events since the last call as text: key, kind and version.
    pub(super) fn take_events(&mut self) -> Vec<String> {
        let short = |(_, event): (Namespace, KvEvent)| {
            let kind = format!("{:?}", event.kind);
            let kind = kind.split([' ', '(']).next().expect("a word").to_owned();
            format!("{} {kind} {}", String::from_utf8_lossy(&event.key), event.version.0)
        };
        self.events.drain(..).map(short).collect()
    }
}

pub(super) fn put_until(key: &'static str, value: &'static str, at: u64) -> Write {
    let expiry = Expiry::Set(Deadline::At(LogTime(at)));
    Write::new(key, Change::Put { value: value.into(), expiry })
}

pub(super) fn version(version: u64) -> Version {
    Version(version)
}
