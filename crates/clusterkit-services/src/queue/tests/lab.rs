//! A single partition in memory. Tests apply commands to it in batches.

use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::id::{Epoch, PartitionId};
use clusterkit_core::replica::LogTime;
use clusterkit_data::{LogEntry, QueryRequest as Asked, StateMachine, Transaction, View};
use clusterkit_storage::state_store::{Digest, MemoryStore, ReplicaKey, StateStore};

use crate::Services;
use crate::queue::{
    JobId, JobLease, LeasedJob, Millis, NewJob, QueueCommand, QueueEvent, QueueName, QueueQuery,
    QueueQueryResult, QueueResponse, QueueStatus, SettleOutcome,
};
use clusterkit_api::{Namespace, ServiceRequest, ServiceResponse};

const REPLICA: ReplicaKey = ReplicaKey(1);
const PARTITION: PartitionId = PartitionId(3);

#[derive(Debug, Default)]
pub(super) struct Lab {
    store: MemoryStore,
    pub(super) offset: u64,
    pub(super) now: u64,
    pub(super) events: Vec<(Namespace, QueueEvent)>,
}

impl Lab {
    /// Applies a command as a separate batch.
    pub(super) fn run(&mut self, command: &QueueCommand) -> QueueResponse {
        let answer = self.batch(&[(self.now, command.encode(&Namespace::default()))]).remove(0);
        QueueResponse::decode(&answer).expect("an answer")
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
            self.events.extend(events.iter().map(|event| QueueEvent::decode(event).expect("an event")));
            self.offset += 1;
            self.now = *time;
        }
        self.store.apply(REPLICA, &state.into_changes(), self.offset).expect("the store has room");
        answers
    }

    pub(super) fn ask(&self, query: &QueueQuery) -> QueueQueryResult {
        let query = query.encode(&Namespace::default());
        let asked = Asked::new(PARTITION, self.offset, LogTime(self.now), &query);
        let answer = Services::new().query(&asked, &View::new(&self.store, REPLICA));
        QueueQueryResult::decode(&answer.expect("reading from memory doesn't fail")).expect("an answer")
    }

    pub(super) fn digest(&self) -> Digest {
        self.store
            .digest(REPLICA)
            .expect("reading from memory doesn't fail")
            .unwrap_or_else(|| Digest::empty(0))
    }

    /// Returns the number of events for ready jobs since the last call.
    pub(super) fn woken(&mut self) -> usize {
        std::mem::take(&mut self.events).len()
    }
}

// Requests to the queue `jobs`.
impl Lab {
    pub(super) fn enqueue(&mut self, jobs: Vec<NewJob>) -> Vec<JobId> {
        let QueueResponse::Enqueued(jobs) =
            self.run(&QueueCommand::Enqueue { queue: name("jobs"), jobs, lanes: None })
        else {
            panic!("the queue accepts jobs")
        };
        jobs.into_iter().map(|job| job.job).collect()
    }

    pub(super) fn put(&mut self, payload: &'static str) -> JobId {
        self.enqueue(vec![NewJob::new(payload)])[0]
    }

    /// Adds jobs of one group to the queue.
    pub(super) fn put_group(&mut self, group: &'static str, payloads: &[&'static str]) -> Vec<JobId> {
        let job = |payload: &&'static str| NewJob { group: Some(group.into()), ..NewJob::new(*payload) };
        self.enqueue(payloads.iter().map(job).collect())
    }

    pub(super) fn lease(&mut self, jobs_max: u32) -> Vec<LeasedJob> {
        let visibility = Some(Millis(Duration::from_secs(10)));
        let answer =
            self.run(&QueueCommand::Lease { queue: name("jobs"), jobs_max, visibility, lanes: None });
        let QueueResponse::Leased(jobs) = answer else { panic!("the queue is there: {answer:?}") };
        jobs
    }

    /// Leases jobs. Returns their payloads.
    pub(super) fn next(&mut self, jobs_max: u32) -> Vec<String> {
        self.lease(jobs_max).iter().map(text).collect()
    }

    pub(super) fn ack(&mut self, job: &LeasedJob) -> SettleOutcome {
        self.settle(&QueueCommand::Ack(vec![held(job)]))
    }

    pub(super) fn nack(&mut self, job: &LeasedJob) -> SettleOutcome {
        let (jobs, reason) = (vec![held(job)], "it broke".to_owned());
        self.settle(&QueueCommand::Nack { jobs, reason, delay: None, random: 0 })
    }

    pub(super) fn take_and_ack(&mut self) {
        let job = self.lease(1).remove(0);
        assert_eq!(self.ack(&job), SettleOutcome::Done);
    }

    pub(super) fn take_and_nack(&mut self) {
        let job = self.lease(1).remove(0);
        assert_eq!(self.nack(&job), SettleOutcome::Done);
    }

    pub(super) fn settle(&mut self, command: &QueueCommand) -> SettleOutcome {
        let QueueResponse::Settled(outcomes) = self.run(command) else { panic!("the command has a job") };
        outcomes[0]
    }

    pub(super) fn status(&self) -> QueueStatus {
        let QueueQueryResult::Status(status) = self.ask(&QueueQuery::Status(name("jobs"))) else {
            panic!("the queue is there")
        };
        status
    }

    /// Returns the number of ready, delayed, leased and dead jobs.
    pub(super) fn counts(&self) -> (u64, u64, u64, u64) {
        let counts = self.status().counts;
        (counts.ready, counts.delayed, counts.leased, counts.dead)
    }
}

pub(super) fn name(name: &str) -> QueueName {
    QueueName::new(name).expect("a name")
}

pub(super) fn held(job: &LeasedJob) -> JobLease {
    JobLease { job: job.job, lease: job.lease }
}

pub(super) fn text(job: &LeasedJob) -> String {
    String::from_utf8(job.payload.to_vec()).expect("text")
}
