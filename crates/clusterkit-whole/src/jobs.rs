//! Clients that put jobs into queues and work on them, and rules that must hold for every job whatever
//! happens to the nodes.
//!
//! Each job carries its own number. If two jobs carry the same number, an enqueue took effect twice. If a job
//! is missing that was enqueued but not acknowledged, it is lost. The leases of a job show whether it was
//! leased while another worker held it, or after it was completed. All times are those of the log, which are
//! the same under every leader.

use std::collections::BTreeMap;
use std::time::Duration;

use clusterkit_api::queue::limits::LOST_LEASES_MAX;
use clusterkit_api::queue::{
    HeldJob, JobHandle, JobInfo, JobState, LeaseId, LeasedJob, NewJob, QueueName, QueueRefusal, QueueSetting,
    SettleAction, SettleOutcome,
};
use clusterkit_data::{LogTime, WriteError};
use clusterkit_services::queue::{LeaseRequest, QueueStore};
use clusterkit_services::{RequestOptions, ServiceError};
use clusterkit_sim::Random;
use clusterkit_sim::cluster::{Cluster, Progress, Task};

use crate::run::Node;

/// Number of clients. Each has one request at a time.
const CLIENTS: u32 = 4;
/// Number of queues. The last queue has lanes.
const QUEUES: u64 = 3;
const LANES: u32 = 3;
/// In how many of a thousand steps an idle client sends a request.
const ASKS_PERMILLE: u64 = 6;
/// How many of a thousand leased jobs are returned to their queue.
const NACKS_PERMILLE: u64 = 200;
/// Maximum time that a client waits for a response.
const DEADLINE: Duration = Duration::from_secs(3);
/// Duration of a lease. Some faults last longer than this.
const VISIBILITY: Duration = Duration::from_secs(6);

/// A request of a client.
#[derive(Debug, Clone)]
enum Request {
    /// Gives a queue several lanes.
    Spread {
        queue: QueueName,
    },
    Enqueue {
        queue: QueueName,
        number: u64,
    },
    Lease {
        queue: QueueName,
    },
    Ack {
        number: u64,
        job: HeldJob,
    },
    /// Returns a job to its queue, for another worker.
    Nack {
        number: u64,
        job: HeldJob,
    },
}

/// Response to a client.
#[derive(Debug, Clone)]
enum Response {
    Spread,
    Enqueued(JobHandle),
    Leased(Vec<(JobHandle, LeasedJob)>),
    Settled(SettleOutcome),
    /// Nothing was done.
    Refused(String),
    /// The request was refused, although no client has done anything that explains it.
    Impossible(String),
    Unknown,
}

/// The clients' knowledge of one numbered job.
#[derive(Debug, Default)]
struct Known {
    queue: Option<QueueName>,
    handle: Option<JobHandle>,
    /// Start and end of each known lease.
    leases: BTreeMap<LeaseId, (LogTime, LogTime)>,
    /// Lease under which the completion of the job was acknowledged.
    done: Option<LeaseId>,
    /// Latest lease under which the job may have been completed.
    maybe_done: Option<LeaseId>,
    /// True if the enqueue was refused, so that the job must not exist.
    is_refused: bool,
}

impl Known {
    /// Returns whether the job must exist. `None` if this is unknown. A later lease shows that an ack had no effect.
    fn must_exist(&self) -> Option<bool> {
        let is_unclear =
            self.maybe_done.is_some() && self.maybe_done.as_ref() == self.leases.keys().next_back();
        if self.done.is_some() { Some(false) } else { (!is_unclear).then_some(true) }
    }
}

/// The clients, and what they know of jobs.
#[derive(Default)]
pub(crate) struct Jobs {
    /// True if the last queue has its lanes. It isn't used before, because a queue with jobs can't get lanes.
    is_spread: bool,
    clients: [Option<(Request, Task<Response>)>; CLIENTS as usize],
    number_next: u64,
    known: BTreeMap<u64, Known>,
    /// Jobs that were leased, and neither completed nor returned yet.
    held: Vec<(u64, HeldJob)>,
    /// Total number of jobs whose completion was acknowledged.
    pub(crate) done: u64,
}

impl Jobs {
    /// Returns true if no client waits for a response.
    pub(crate) fn is_idle(&self) -> bool {
        self.clients.iter().all(Option::is_none)
    }

    /// Handles the responses to clients, and returns them as lines for the trace. Lets idle clients send
    /// requests, unless `ends` is true.
    ///
    /// # Errors
    ///
    /// A violation of the rules.
    pub(crate) fn step(
        &mut self,
        cluster: &Cluster<Node>,
        random: &mut Random,
        ends: bool,
    ) -> Result<Vec<String>, String> {
        let mut trace_lines = Vec::new();
        for client in 0..CLIENTS as usize {
            if let Some((ask, reply)) = self.take_completed(client) {
                let text = match &reply {
                    Response::Refused(why) => format!("refused: {why}"),
                    other => format!("{other:?}"),
                };
                trace_lines.push(format!("worker {client}: {ask:?} -> {text}"));
                self.note(&ask, &reply)?;
            }
            if self.clients[client].is_none() && !ends && random.permille(ASKS_PERMILLE) {
                self.ask(cluster, random, client);
            }
        }
        Ok(trace_lines)
    }

    fn take_completed(&mut self, client: usize) -> Option<(Request, Response)> {
        let (_, task) = self.clients[client].as_mut()?;
        let reply = match task.progress() {
            Progress::Done(reply) => reply,
            Progress::Lost => Response::Unknown,
            Progress::Running => return None,
        };
        let (ask, _) = self.clients[client].take()?;
        Some((ask, reply))
    }

    fn ask(&mut self, cluster: &Cluster<Node>, random: &mut Random, client: usize) {
        let up: Vec<u32> =
            cluster.running().into_iter().filter(|number| cluster.node(*number).is_some()).collect();
        let Some(node) = random.pick(&up) else { return };
        let number = random.below(QUEUES);
        let queue = queue_name(number);
        let ask = match random.below(10) {
            _ if number == QUEUES - 1 && !self.is_spread => Request::Spread { queue },
            0..4 => {
                self.number_next += 1;
                Request::Enqueue { queue, number: self.number_next }
            }
            4..7 if !self.held.is_empty() => {
                let (number, job) = self.held.swap_remove(random.below(self.held.len() as u64) as usize);
                if random.permille(NACKS_PERMILLE) {
                    Request::Nack { number, job }
                } else {
                    Request::Ack { number, job }
                }
            }
            _ => Request::Lease { queue },
        };
        let asked = ask.clone();
        let task = cluster.spawn_on(node, |node| execute(node.queue, asked));
        self.clients[client] = Some((ask, task));
    }

    fn note(&mut self, ask: &Request, reply: &Response) -> Result<(), String> {
        match (ask, reply) {
            (_, Response::Impossible(why)) => return Err(format!("{ask:?} is refused: {why}")),
            (Request::Spread { .. }, Response::Spread) => self.is_spread = true,
            (Request::Enqueue { number, queue }, Response::Enqueued(handle)) => {
                self.note_handle(*number, queue, *handle)?;
            }
            (Request::Enqueue { number, .. }, Response::Refused(_)) => {
                self.known.entry(*number).or_default().is_refused = true;
            }
            (Request::Lease { queue }, Response::Leased(jobs)) => {
                for (handle, job) in jobs {
                    let number = self.note_lease(queue, *handle, job)?;
                    self.held.push((number, HeldJob { job: *handle, lease: job.lease }));
                }
            }
            (Request::Ack { number, job }, Response::Settled(SettleOutcome::Done)) => {
                if self.known.entry(*number).or_default().done.replace(job.lease).is_some() {
                    return Err(format!("job {number} was completed twice"));
                }
                self.done += 1;
            }
            (Request::Ack { number, job }, Response::Unknown) => {
                let known = self.known.entry(*number).or_default();
                known.maybe_done = known.maybe_done.max(Some(job.lease));
            }
            // From now on, other workers may lease the job.
            (Request::Nack { number, job }, Response::Settled(SettleOutcome::Done) | Response::Unknown) => {
                let leases = &mut self.known.entry(*number).or_default().leases;
                leases.entry(job.lease).and_modify(|(from, until)| *until = *from);
            }
            _ => {}
        }
        Ok(())
    }

    /// Notes that a client has leased a job, and returns the job's number.
    pub(crate) fn note_lease(
        &mut self,
        queue: &QueueName,
        handle: JobHandle,
        job: &LeasedJob,
    ) -> Result<u64, String> {
        let number = number_in(&job.payload).ok_or("a job has a payload that was not enqueued")?;
        self.note_handle(number, queue, handle)?;
        match self.known.entry(number).or_default().leases.insert(job.lease, held(job.until)) {
            None => Ok(number),
            Some(_) => Err(format!("job {number} was leased twice under {:?}", job.lease)),
        }
    }

    fn note_handle(&mut self, number: u64, queue: &QueueName, handle: JobHandle) -> Result<(), String> {
        let known = self.known.entry(number).or_default();
        known.queue.get_or_insert_with(|| queue.clone());
        let known = known.handle.get_or_insert(handle);
        if *known == handle { Ok(()) } else { Err(format!("job {number} exists as {known} and as {handle}")) }
    }

    /// Checks that the known leases and completions of each job are consistent.
    ///
    /// # Errors
    ///
    /// A violation of the rules.
    pub(crate) fn check(&self) -> Result<(), String> {
        for (number, known) in &self.known {
            if known.is_refused && known.handle.is_some() {
                return Err(format!("job {number} exists, although its enqueue was refused"));
            }
            let mut before: Option<LogTime> = None;
            for (lease, (from, until)) in &known.leases {
                if before.is_some_and(|before| *from < before) {
                    return Err(format!(
                        "job {number} was leased under {lease:?} while another worker held it"
                    ));
                }
                if known.done.is_some_and(|done| done < *lease) {
                    return Err(format!("job {number} was leased under {lease:?} after it was completed"));
                }
                before = Some(*until);
            }
        }
        self.check_groups()
    }

    /// Checks that no job is leased after a later job of its group.
    fn check_groups(&self) -> Result<(), String> {
        let mut groups = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (number, known) in &self.known {
            if let (Some(group), Some(handle)) = (group_of(*number), known.handle) {
                groups.entry((&known.queue, group)).or_default().insert(handle, (number, known));
            }
        }
        for jobs in groups.values() {
            let mut last: Option<(LogTime, &u64)> = None;
            for (number, known) in jobs.values() {
                let given = || known.leases.values().map(|(from, _)| *from);
                let is_early = |first| last.is_some_and(|(given, _)| first < given);
                if given().min().is_some_and(is_early) {
                    return Err(format!(
                        "job {number} was leased before {last:?}, an earlier job of its group"
                    ));
                }
                last = last.max(given().max().map(|time| (time, *number)));
            }
        }
        Ok(())
    }

    /// Returns the jobs that were certainly enqueued, and whether each of them must still exist. `None` if
    /// this is unknown.
    pub(crate) fn expected(&self) -> Vec<(u64, JobHandle, Option<bool>)> {
        self.known
            .iter()
            .filter_map(|(number, known)| Some((*number, known.handle?, known.must_exist())))
            .collect()
    }

    /// Returns the jobs that certainly exist.
    pub(crate) fn waiting(&self) -> BTreeMap<u64, JobHandle> {
        let expected = self.expected().into_iter();
        expected
            .filter(|(.., is_there)| *is_there == Some(true))
            .map(|(number, handle, _)| (number, handle))
            .collect()
    }
}

/// Returns true if a job is dead, and has failed often enough for that.
pub(crate) fn is_rightly_dead(job: &JobInfo) -> bool {
    let failures = job.tries.saturating_sub(job.lost_leases);
    matches!(job.state, JobState::Dead { .. })
        && (failures > job.retries_max || job.lost_leases >= LOST_LEASES_MAX)
}

/// Returns start and end of a lease that ends at `until`.
fn held(until: LogTime) -> (LogTime, LogTime) {
    (LogTime(until.0.saturating_sub(VISIBILITY.as_millis() as u64)), until)
}

/// Leases jobs from all queues, and completes them. Returns them, whether the completion was
/// acknowledged or not.
pub(crate) async fn lease_and_complete(queue: QueueStore) -> Vec<(QueueName, JobHandle, LeasedJob)> {
    let options = RequestOptions::default();
    let mut leased = Vec::new();
    for name in (0..QUEUES).map(queue_name) {
        let wanted = LeaseRequest { jobs_max: 100, visibility: Some(VISIBILITY) };
        // A queue that no client has used is unknown.
        let jobs = queue.lease(&name, &wanted, &options).await.unwrap_or_default();
        let held: Vec<HeldJob> =
            jobs.iter().map(|(handle, job)| HeldJob { job: *handle, lease: job.lease }).collect();
        drop(queue.settle(&held, &SettleAction::Ack, 0, &options).await);
        leased.extend(jobs.into_iter().map(|(handle, job)| (name.clone(), handle, job)));
    }
    leased
}

/// Returns the group of a job. Every third job belongs to one of two groups.
fn group_of(number: u64) -> Option<u64> {
    number.is_multiple_of(3).then_some(number % 2)
}

fn queue_name(number: u64) -> QueueName {
    QueueName::new(format!("queue-{number}")).expect("the name is valid")
}

fn number_in(payload: &[u8]) -> Option<u64> {
    std::str::from_utf8(payload).ok()?.parse().ok()
}

async fn execute(queue: QueueStore, ask: Request) -> Response {
    let options = RequestOptions { deadline: DEADLINE, ..RequestOptions::default() };
    let outcome = match ask {
        Request::Spread { queue: name } => {
            let spread = queue.configure(&name, QueueSetting::Lanes(LANES), &options).await;
            spread.map(|()| Response::Spread)
        }
        Request::Enqueue { queue: name, number } => {
            let mut job = NewJob::new(number.to_string());
            job.group = group_of(number).map(|group| group.to_string().into());
            let enqueued = queue.enqueue(&name, vec![job], &options).await;
            enqueued.map(|jobs| Response::Enqueued(jobs[0].0))
        }
        Request::Lease { queue: name } => {
            let wanted = LeaseRequest { jobs_max: 3, visibility: Some(VISIBILITY) };
            queue.lease(&name, &wanted, &options).await.map(Response::Leased)
        }
        Request::Ack { job, .. } => {
            let mut settled = queue.settle(&[job], &SettleAction::Ack, 0, &options).await;
            settled.pop().expect("there is an outcome for each job").map(Response::Settled)
        }
        Request::Nack { number, job } => {
            let action = SettleAction::Nack { reason: "not now".to_owned(), delay: None };
            let mut settled = queue.settle(&[job], &action, number, &options).await;
            settled.pop().expect("there is an outcome for each job").map(Response::Settled)
        }
    };
    match outcome {
        Ok(reply) => reply,
        Err(
            ServiceError::Write(WriteError::OutcomeUnknown)
            | ServiceError::PartlyRefused(_)
            | ServiceError::Response(_),
        ) => Response::Unknown,
        Err(ServiceError::Queue(QueueRefusal::QueueUnknown)) => Response::Leased(Vec::new()),
        Err(ServiceError::Queue(refusal @ QueueRefusal::LanesFixed(..))) => {
            Response::Impossible(refusal.to_string())
        }
        Err(error) => Response::Refused(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays `events` for job 1 after its enqueue, and returns whether the job must exist. Each event is a lease, and the
    /// response to its ack.
    fn must_exist(enqueued: &Response, events: &[(u64, Option<Response>)]) -> Result<Option<bool>, String> {
        let (mut jobs, queue) = (Jobs::default(), queue_name(0));
        jobs.note(&Request::Enqueue { queue: queue.clone(), number: 1 }, enqueued)?;
        for (lease, acked) in events {
            let job = LeasedJob {
                job: handle().job,
                lease: LeaseId(*lease),
                until: LogTime(lease * 10_000),
                payload: "1".into(),
                headers: clusterkit_api::queue::Headers::default(),
                priority: 0,
                tries: 1,
                enqueued_at: LogTime(0),
            };
            jobs.note_lease(&queue, handle(), &job)?;
            let ack = Request::Ack { number: 1, job: HeldJob { job: handle(), lease: job.lease } };
            acked.iter().try_for_each(|acked| jobs.note(&ack, acked))?;
        }
        jobs.check().map(|()| jobs.expected()[0].2)
    }

    fn handle() -> JobHandle {
        "0-1-2-3".parse().expect("a valid handle")
    }

    const DONE: Option<Response> = Some(Response::Settled(SettleOutcome::Done));
    const UNKNOWN: Option<Response> = Some(Response::Unknown);

    #[test]
    fn an_ack_with_an_unknown_outcome_counts_only_until_the_next_lease() {
        let enqueued = Response::Enqueued(handle());
        assert_eq!(must_exist(&enqueued, &[(1, UNKNOWN)]), Ok(None));
        assert_eq!(must_exist(&enqueued, &[(1, UNKNOWN), (2, None)]), Ok(Some(true)));
        assert_eq!(must_exist(&enqueued, &[(1, UNKNOWN), (2, DONE)]), Ok(Some(false)));
    }

    #[test]
    fn lost_acks_shared_leases_and_refused_jobs_are_violations() {
        let check = |enqueued, events: &[_], expect: &str| {
            let violation = must_exist(&enqueued, events).expect_err(expect);
            assert!(violation.contains(expect), "{violation}");
        };
        check(Response::Unknown, &[(1, DONE), (2, DONE)], "completed twice");
        check(Response::Unknown, &[(1, None), (1, None)], "leased twice");
        check(Response::Refused(String::new()), &[(1, DONE)], "was refused");
    }
}
