//! The requests of queues as [`Operation`]s.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use clusterkit::PartitionId;
use clusterkit_api::code;
use clusterkit_api::queue::limits::JOBS_MAX;
use clusterkit_api::queue::{
    CancelJobs, ChangeQueue, ConfigureQueue, CreateQueue, Enqueue, GetJob, GetQueue, GetQueueAttributes,
    GetVisibility, HeldJob, JobHandle, JobInfo, Lease, LeasedJob, ListJobs, ListQueues, Pop, QueueAction,
    QueueAttributes, QueueLimit, QueueName, QueueRefusal, QueueSetting, QueueStatus, SetQueueAttributes,
    Settle, SettleAction, SettleOutcome, WaitForJob,
};
use clusterkit_services::queue::{JobPage, LeaseRequest, Readiness, is_session_key};
use clusterkit_services::{RequestOptions, ServiceError};
use tokio::time::Instant;

use super::wait::{lease_ready, wait_for_job};
use crate::service::{Call, CallError, Operation, OperationKind, Result, Server, invalid, operations};

impl From<QueueRefusal> for CallError {
    fn from(refusal: QueueRefusal) -> Self {
        let code = match refusal {
            QueueRefusal::QueueUnknown => code::QUEUE_NOT_FOUND,
            QueueRefusal::RateLimited { after_millis } => {
                let error = Self::new(code::RATE_LIMITED, refusal.to_string());
                return error.retry_after(Duration::from_millis(after_millis));
            }
            QueueRefusal::TooLarge { what, .. } if what != QueueLimit::Priority => code::TOO_LARGE,
            _ => code::INVALID_VALUE,
        };
        Self::new(code, refusal.to_string())
    }
}

/// Returns the partition of a queue, or of its first lane.
fn partition_of(server: &Server, queue: &QueueName) -> Option<PartitionId> {
    server.queue.partition(queue).ok()
}

operations! {
    // Returns the id of each job, and whether a job with the same idempotency key existed.
    Enqueue => Vec<(JobHandle, bool)>: "queue.enqueue", needs Write, SessionWrite [queue],
        |request, call| enqueue(request, call);
    Lease => Vec<(JobHandle, LeasedJob)>: "queue.lease", needs Write, Write [queue],
        |Lease { queue, jobs_max, visibility, wait }, call|
            lease(call, &queue, LeaseRequest { jobs_max, visibility }, Instant::now() + wait);
    Pop => Option<(JobHandle, LeasedJob)>: "queue.pop", needs Write, Write [queue], |request, call| pop(request, call);
    WaitForJob => bool: "queue.wait", needs Read, Read [queue], |request, call| wait(request, call);
    // `Settle` and `CancelJobs` return a result for each job.
    Settle => Vec<Result<()>>: "queue.settle", needs Write parts (<[_]>::iter),
        SessionWrite (|settle, _| common_partition(settle.jobs.iter().map(|held| held.job))),
        |request, call| settle(request, call);
    CancelJobs => Vec<Result<()>>: "queue.cancel", needs Write parts (<[_]>::iter),
        Write (|CancelJobs(jobs), _| common_partition(jobs.iter().copied())),
        |CancelJobs(jobs), call| cancel(jobs, call);
    ConfigureQueue => (): "queue.configure", needs Admin audits (|it| it.queue.to_string()), Write [queue],
        |request, call| configure(request, call);
    CreateQueue => (): "queue.create", needs Admin audits (|it| it.queue.to_string()), Write [queue],
        |create, call| call.server.queue.create(create.queue, create.attributes, call.options);
    SetQueueAttributes => (): "queue.set_attributes", needs Admin audits (|it| it.queue.to_string()), Write [queue],
        |change, call| call.server.queue.set_attributes(change.queue, change.set, change.remove, call.options);
    GetQueueAttributes => QueueAttributes: "queue.get_attributes", needs Read, Read [0],
        |GetQueueAttributes(queue), call| call.server.queue.attributes(queue, call.options);
    GetVisibility => Duration: "queue.get_visibility", needs Read, Read [0],
        |GetVisibility(queue), call| call.server.queue.visibility(&queue, call.options);
    // Returns the number of jobs.
    ChangeQueue => u64: "queue.change", needs Admin audits (|it| format!("{} {:?}", it.queue, it.action)), Write [queue],
        |request, call| change(request, call);
    GetJob => JobInfo: "queue.get_job", needs Read, Read (|GetJob(job), _| Some(job.partition)),
        |GetJob(handle), call| job(handle, call);
    GetQueue => QueueStatus: "queue.get", needs Read, Read [0],
        |GetQueue(queue), call| call.server.queue.status(&queue, call.options);
    ListJobs => JobPage: "queue.list_jobs", needs Read, Read [queue],
        |list, call| call.server.queue.peek(&list.queue, list.page, call.options);
    ListQueues => BTreeMap<QueueName, QueueStatus>: "queue.list", needs Read, Read,
        |_, call| call.server.queue.queues(call.options);
}

async fn enqueue(Enqueue { queue, jobs }: Enqueue, call: Call<'_>) -> Result<Vec<(JobHandle, bool)>> {
    // Otherwise a client could make the job of another user's session look like a duplicate.
    if jobs.iter().any(|job| job.key.as_deref().is_some_and(is_session_key)) {
        return Err(invalid(
            "the idempotency key has a form that is reserved for sessions; use a key that doesn't start with a NUL byte",
        ));
    }
    let enqueued = call.server.queue.enqueue(&queue, jobs, call.options).await;
    let error = match &enqueued {
        Err(ServiceError::PartlyRefused(error)) => Some(&**error),
        other => other.as_ref().err(),
    };
    if matches!(error, Some(ServiceError::Queue(QueueRefusal::RateLimited { .. }))) {
        call.server.measures.note_rejected(&call.options.namespace, &queue);
    }
    Ok(enqueued?)
}

/// Leases jobs. If none is ready, waits for some until the time is up or the port closes.
async fn lease(
    call: Call<'_>,
    queue: &QueueName,
    request: LeaseRequest,
    until: Instant,
) -> Result<Vec<(JobHandle, LeasedJob)>> {
    let mut permit = None;
    loop {
        let leased = lease_ready(call, queue, &request).await;
        drop(permit);
        let is_empty = match &leased {
            Ok(jobs) => jobs.is_empty(),
            Err(error) => matches!(error, ServiceError::Queue(QueueRefusal::QueueUnknown)),
        };
        if !is_empty || until <= Instant::now() {
            return Ok(leased?);
        }
        permit = wait_for_job(call, queue, until).await?;
        if permit.is_none() {
            return Ok(Vec::new());
        }
    }
}

async fn pop(Pop { queue, wait, is_escaped }: Pop, call: Call<'_>) -> Result<Option<(JobHandle, LeasedJob)>> {
    let growth_max = if is_escaped { r"\u0000".len() } else { 1 };
    let until = Instant::now() + wait;
    loop {
        let request = LeaseRequest { jobs_max: 1, visibility: None };
        let leased = lease(call, &queue, request, until).await?.into_iter().next();
        let Some((handle, job)) = leased else { return Ok(None) };
        // After the acknowledgement, the response has the only copy of the job.
        if let Some(memory) = call.memory {
            memory.promise_response(job.payload.len() * growth_max)?;
        }
        let held = HeldJob { job: handle, lease: job.lease };
        // The job can be in a lane that another node leads. A timeout would lose the job, so the time starts again.
        let options = RequestOptions { forward: true, ..call.options.clone() };
        let acked = call.server.queue.settle(&[held], &SettleAction::Ack, 0, &options).await.pop();
        if acked.transpose()? == Some(SettleOutcome::Done) {
            return Ok(Some((handle, job)));
        }
        // The lease has expired, or the job was removed: another client may have it.
        if Instant::now() >= until + call.options.deadline / 2 {
            let message = "the lease of a job ended before the job was removed; try again, or raise `visibility_ms` of the queue";
            return Err(CallError::new(code::UNAVAILABLE, message));
        }
    }
}

async fn wait(WaitForJob { queue, wait }: WaitForJob, call: Call<'_>) -> Result<bool> {
    if wait.is_zero() {
        return Ok(call.server.queue.readiness(&queue, call.options).await? == Readiness::Ready);
    }
    Ok(wait_for_job(call, &queue, Instant::now() + wait).await?.is_some())
}

async fn configure(ConfigureQueue { queue, settings }: ConfigureQueue, call: Call<'_>) -> Result<()> {
    settings.iter().try_for_each(QueueSetting::check)?;
    if settings.is_empty() {
        return Ok(call.server.queue.create(queue, QueueAttributes::default(), call.options).await?);
    }
    let start = Instant::now();
    for (position, setting) in settings.into_iter().enumerate() {
        let options = call.with_time_left(start);
        let Err(error) = call.server.queue.configure(&queue, setting, &options).await else { continue };
        let is_refusal = matches!(error, ServiceError::Queue(_));
        let error = CallError::from(error);
        // Each setting is a write to each lane.
        let is_unchanged = position == 0 && (is_refusal || error.code() == code::NOT_LEADER);
        return Err(if is_unchanged {
            error
        } else if is_refusal {
            error.partial("some settings or lanes may already have changed")
        } else {
            error.partial("some settings or lanes may already have changed; send the same request again, with a longer `timeout` for many lanes")
        });
    }
    Ok(())
}

async fn change(ChangeQueue { queue, action }: ChangeQueue, call: Call<'_>) -> Result<u64> {
    call.server
        .queue
        .change(&queue, action, call.options)
        .await
        .map_err(|error| change_error(action, error.into()))
}

/// Warns that a deletion with an unknown outcome can still remove jobs that are added later.
fn change_error(action: QueueAction, error: CallError) -> CallError {
    match (action, error.code()) {
        (QueueAction::Delete | QueueAction::Purge, code::OUTCOME_UNKNOWN) => {
            error.partial("the deletion may be incomplete or still under way, so repeat it, and use a new queue name for new jobs")
        }
        _ => error,
    }
}

async fn settle(request: Settle, call: Call<'_>) -> Result<Vec<Result<()>>> {
    QueueLimit::Jobs.check(request.jobs.len(), JOBS_MAX)?;
    let Settle { jobs, action } = request;
    // Jobs can be in several partitions, and no node leads all of them.
    let options = RequestOptions { forward: true, ..call.options.clone() };
    // Each `RandomState` has its own random keys, which is enough to vary the delay of retries.
    let random = RandomState::new().hash_one(jobs.len());
    let outcomes = call.server.queue.settle(&jobs, &action, random, &options).await;
    // In a session, all jobs are in one command. Its failure is that of the request, so that the client repeats it.
    if let (Some(_), Some(Err(error))) = (&options.session, outcomes.first()) {
        return Err(error.clone().into());
    }
    Ok(settled(call.server, jobs.iter().map(|held| held.job), outcomes))
}

async fn cancel(jobs: Vec<JobHandle>, call: Call<'_>) -> Result<Vec<Result<()>>> {
    QueueLimit::Jobs.check(jobs.len(), JOBS_MAX)?;
    let outcomes = call.server.queue.cancel(&jobs, call.options).await;
    Ok(settled(call.server, jobs.into_iter(), outcomes))
}

/// Returns the partition of the jobs; `None` if there are no jobs, or they are in several partitions.
fn common_partition(mut jobs: impl Iterator<Item = JobHandle>) -> Option<PartitionId> {
    let first = jobs.next()?.partition;
    jobs.all(|job| job.partition == first).then_some(first)
}

fn settled(
    server: &Server,
    jobs: impl Iterator<Item = JobHandle>,
    outcomes: Vec<Result<SettleOutcome, ServiceError>>,
) -> Vec<Result<()>> {
    jobs.zip(outcomes)
        .map(|(job, outcome)| {
            let result = outcome.map_err(CallError::from).and_then(check_settled);
            result.map_err(|error| error.at(Some(job.partition)).explain(&server.ck, None))
        })
        .collect()
}

fn check_settled(outcome: SettleOutcome) -> Result<()> {
    match outcome {
        SettleOutcome::Done => Ok(()),
        SettleOutcome::Stale => Err(CallError::new(
            code::STALE_LEASE,
            "the lease has ended or its id is wrong, and another worker may have the job; stop working on it",
        )),
        SettleOutcome::Unknown => Err(CallError::new(
            code::JOB_NOT_FOUND,
            "there is no such job; check the id and the namespace, unless the job was acknowledged, cancelled or purged",
        )),
    }
}

async fn job(handle: JobHandle, call: Call<'_>) -> Result<JobInfo> {
    let job = call.server.queue.job(handle, call.options).await?;
    job.ok_or_else(|| {
        CallError::new(code::JOB_NOT_FOUND, "there is no such job; check the id and the namespace")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_refusal_has_its_code() {
        let check = |refusal: QueueRefusal, expect| assert_eq!(CallError::from(refusal).code(), expect);
        check(QueueRefusal::QueueUnknown, code::QUEUE_NOT_FOUND);
        check(QueueRefusal::RateLimited { after_millis: 1 }, code::RATE_LIMITED);
        check(QueueRefusal::TooLarge { what: QueueLimit::JobBytes, size: 2, limit: 1 }, code::TOO_LARGE);
        check(QueueRefusal::TooLarge { what: QueueLimit::Priority, size: 10, limit: 9 }, code::INVALID_VALUE);
        check(QueueRefusal::KeyEmpty, code::INVALID_VALUE);
    }

    #[test]
    fn only_a_held_job_is_settled() {
        let check =
            |outcome, expect| assert_eq!(check_settled(outcome).map_err(|error| error.code()), expect);
        check(SettleOutcome::Done, Ok(()));
        check(SettleOutcome::Stale, Err(code::STALE_LEASE));
        check(SettleOutcome::Unknown, Err(code::JOB_NOT_FOUND));
    }

    #[test]
    fn a_deletion_with_an_unknown_outcome_warns_of_new_jobs() {
        let warns =
            |action, code| change_error(action, CallError::new(code, "")).to_string().contains("new jobs");
        assert!(warns(QueueAction::Delete, code::OUTCOME_UNKNOWN));
        assert!(warns(QueueAction::Purge, code::OUTCOME_UNKNOWN));
        assert!(!warns(QueueAction::Purge, code::UNAVAILABLE));
        assert!(!warns(QueueAction::Replay { jobs_max: 1 }, code::OUTCOME_UNKNOWN));
    }
}
