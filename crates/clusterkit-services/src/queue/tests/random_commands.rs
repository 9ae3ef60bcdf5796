//! Random commands, compared with a reference model and with other batch sizes.

use std::time::Duration;

use super::lab::{Lab, name};
use super::model::ReferenceModel;
use crate::queue::{
    JobId, JobLease, LeaseId, LeasedJob, Millis, NewJob, QueueCommand, QueueQuery, QueueQueryResult,
    QueueResponse,
};
use clusterkit_api::{Namespace, ServiceRequest};
use clusterkit_random::Random;

const SEEDS: u64 = 60;
const COMMANDS: u64 = 300;
const QUEUES: [&str; 2] = ["a", "b"];

/// Generates random commands, some of them for the latest leases.
struct Generator {
    random: Random,
    held: Vec<JobLease>,
}

impl Generator {
    fn below(&mut self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    fn time(&mut self) -> Duration {
        Duration::from_millis(self.below(20))
    }

    fn job(&mut self) -> NewJob {
        NewJob {
            priority: u8::try_from(self.below(3)).expect("small"),
            delay: if self.below(2) == 0 { self.time() } else { Duration::ZERO },
            retries_max: Some(u32::try_from(self.below(3)).expect("small")),
            // Keys outlive the test, so most jobs have none.
            key: (self.below(8) == 0).then(|| self.below(20).to_string().into()),
            group: (self.below(2) == 0).then(|| self.below(3).to_string().into()),
            ..NewJob::new(self.below(100).to_string())
        }
    }

    /// Returns some of the latest leases. Some of their jobs were returned since.
    fn held(&mut self) -> Vec<JobLease> {
        let mut held = self.held.clone();
        held.retain(|_| self.below(4) == 0);
        held
    }

    fn command(&mut self) -> QueueCommand {
        let queue = name(QUEUES[usize::try_from(self.below(2)).expect("small")]);
        let jobs_max = u32::try_from(self.below(4)).expect("small");
        match self.below(40) {
            0..10 => QueueCommand::Enqueue {
                queue,
                jobs: (0..self.below(4)).map(|_| self.job()).collect(),
                lanes: None,
            },
            10..20 => {
                let visibility = Some(Millis(self.time() + Duration::from_millis(1)));
                QueueCommand::Lease { queue, jobs_max, visibility, lanes: None }
            }
            20..26 => QueueCommand::Ack(self.held()),
            26..31 => {
                let (jobs, delay) = (self.held(), Some(Millis(self.time())));
                QueueCommand::Nack { jobs, reason: String::new(), delay, random: 0 }
            }
            31..33 => {
                let (jobs, visibility) = (self.held(), self.time() + Duration::from_millis(1));
                QueueCommand::Extend { jobs, visibility }
            }
            33 => QueueCommand::Cancel(self.held().iter().map(|held| held.job).collect()),
            34..36 => QueueCommand::Replay { queue, jobs_max },
            36 if self.below(4) == 0 => QueueCommand::Purge(queue),
            _ => QueueCommand::Tick,
        }
    }

    fn note(&mut self, jobs: &[LeasedJob]) {
        let held = jobs.iter().map(|job| JobLease { job: job.job, lease: job.lease });
        self.held.extend(held);
        let old = self.held.len().saturating_sub(8);
        self.held.drain(..old);
    }
}

#[test]
fn random_commands_match_the_reference_model() {
    for seed in 0..SEEDS {
        let mut random = Generator { random: Random::new(seed), held: Vec::new() };
        let (mut lab, mut model, mut story) = (Lab::default(), ReferenceModel::default(), Vec::new());
        for _ in 0..COMMANDS {
            lab.now += random.below(4);
            let command = random.command();
            let expect = model.apply(&command, (lab.offset, lab.now));
            story.push((lab.now, command.encode(&Namespace::default())));
            match (lab.run(&command), expect) {
                (QueueResponse::Leased(jobs), Err(expect)) => {
                    assert_eq!(jobs.iter().map(|job| job.job).collect::<Vec<JobId>>(), expect, "{command:?}");
                    assert!(jobs.iter().all(|job| job.lease == LeaseId(lab.offset)));
                    random.note(&jobs);
                }
                (QueueResponse::Done { jobs, .. }, Ok(QueueResponse::Done { jobs: expect, .. }))
                    if command == QueueCommand::Tick =>
                {
                    assert!(jobs >= expect, "timers of purged jobs count, too");
                }
                (answer, expect) => assert_eq!(Ok(answer), expect, "{command:?}"),
            }
            compare(&lab, &model);
        }
        assert_batches_do_not_matter(&lab, &story, &mut random);
    }
}

fn compare(lab: &Lab, model: &ReferenceModel) {
    for queue in QUEUES.map(name) {
        let found = match lab.ask(&QueueQuery::Status(queue.clone())) {
            QueueQueryResult::Status(status) => Some(status.counts),
            _ => None,
        };
        assert_eq!(found, model.counts(&queue));
    }
}

/// Replicas split the log into different batches, so the batch size must not affect the state.
fn assert_batches_do_not_matter(lab: &Lab, story: &[(u64, bytes::Bytes)], random: &mut Generator) {
    let (mut other, mut rest) = (Lab::default(), story);
    while !rest.is_empty() {
        let count = usize::try_from(1 + random.below(20)).expect("small").min(rest.len());
        other.batch(&rest[..count]);
        rest = &rest[count..];
    }
    assert_eq!(lab.digest(), other.digest());
}
