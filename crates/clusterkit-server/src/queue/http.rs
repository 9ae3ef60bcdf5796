//! The routes below `/v1/queues` and `/v1/jobs`, and those that end or extend leases.

use std::time::Duration;

use axum::Json;
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use clusterkit::http::Endpoint;
use clusterkit_api::queue::json::{
    Queue, QueueAckJobs, QueueDead, QueueEnqueued, QueueEnqueuedJobs, QueueExtend, QueueExtendJobs,
    QueueHeldJob, QueueJob, QueueJobs, QueueLease, QueueLeased, QueueLeasedJob, QueueNack, QueueNackJobs,
    QueueNewJob, QueueNewJobs, QueueRate, QueueRateLimit, QueueReady, QueueRemoved, QueueReplayed,
    QueueSettings, QueueSettled, QueueStats, QueueSuccess, Queues,
};
use clusterkit_api::queue::{
    CancelJobs, ChangeQueue, ConfigureQueue, Enqueue, GetJob, GetQueue, HeldJob, JobHandle, JobSelection,
    Lease, LeaseId, LeasedJob, ListJobs, ListQueues, NewJob, PeekRequest, Pop, QueueAction, QueueName,
    QueueSetting, QueueStatus, Settle, SettleAction, WaitForJob,
};
use clusterkit_api::text::{from_base64, to_base64_url};
use clusterkit_api::{OperationError, code};
use clusterkit_services::queue::JobPage;

use super::limits::{BATCH_BODY_BYTES_MAX, HELD_BODY_BYTES_MAX, JOB_BODY_BYTES_MAX, PAGE_LIMIT_DEFAULT};
use super::{rate, settings};
use crate::service::http::{HttpRequest, Route, batch_errors, delete, get, post, put};
use crate::service::{CallError, Result, Server, invalid, parse};

const BYTES: &str = "application/octet-stream";

/// Returns the routes of queues and jobs.
pub(crate) fn endpoints() -> Vec<Endpoint<Server>> {
    reads().into_iter().chain(changes()).chain(jobs()).chain(leases()).collect()
}

/// The routes that read queues and jobs.
fn reads() -> Vec<Endpoint<Server>> {
    let of_queue = |endpoint: Endpoint<Server>| endpoint.reads().fails(&[code::QUEUE_NOT_FOUND]);
    let page = |endpoint: Endpoint<Server>| {
        of_queue(endpoint.accepts(&["limit", "cursor"])).json::<QueueJobs>("A page of jobs.")
    };
    let list = |path| {
        get(path)
            .reads()
            .summary("Lists all queues of a namespace.")
            .json::<Queues>("The queues with their settings and counts.")
            .call(
                |_| Ok(ListQueues),
                |queues, request| {
                    let items =
                        queues.iter().map(|(name, status)| queue_json(request, name, status)).collect();
                    Json(Queues { queues: queues.keys().map(ToString::to_string).collect(), items })
                },
            )
    };
    vec![
        list("/v1/queues"),
        list("/v1/queues/"),
        of_queue(get("/v1/queues/{queue}"))
            .summary("Returns the settings and counts of a queue.")
            .json::<Queue>("The settings and counts.")
            .call(get_queue, |status, request| {
                request.name().map(|name| Json(queue_json(request, &name, &status)))
            }),
        of_queue(get("/v1/queues/{queue}/stats"))
            .summary("Returns the number of jobs in each state.")
            .json::<QueueStats>("The number of jobs in each state.")
            .call(get_queue, |status, _| Json(QueueStats::from(&status))),
        of_queue(get("/v1/queues/{queue}/rate_limit"))
            .summary("Returns the rate limit of a queue.")
            .json::<QueueRateLimit>("The rate limit of the queue.")
            .call(get_queue, |status, _| Json(QueueRateLimit::from(status.settings.rate))),
        page(get("/v1/queues/{queue}/jobs"))
            .summary("Lists all jobs of a queue, in the order in which they were added.")
            .call(|request| list_jobs(request, JobSelection::All), page_json),
        page(get("/v1/queues/{queue}/peek"))
            .summary("Lists the ready jobs of a queue, in the order in which they would be leased.")
            .call(|request| list_jobs(request, JobSelection::Ready), page_json),
        page(get("/v1/queues/{queue}/dlq"))
            .summary("Lists the dead jobs of a queue lane by lane, the oldest first.")
            .call(|request| list_jobs(request, JobSelection::Dead), page_json),
        get("/v1/jobs/{job}")
            .reads()
            .summary("Returns a job.")
            .json::<QueueJob>("The job.")
            .fails(&[code::JOB_NOT_FOUND])
            .call(
                |request| request.name().map(GetJob),
                |job, request| request.name().map(|handle| Json(QueueJob::new(handle, job))),
            ),
    ]
}

/// The routes that change queues, or remove jobs.
fn changes() -> Vec<Endpoint<Server>> {
    let change = |endpoint: Endpoint<Server>| endpoint.writes().fails(&[code::QUEUE_NOT_FOUND]);
    let set = |endpoint: Endpoint<Server>| endpoint.writes().json::<QueueSuccess>("The setting is stored.");
    vec![
        set(put("/v1/queues/{queue}"))
            .summary("Changes settings of a queue, one after the other, and creates the queue if it doesn't exist.")
            .body::<QueueSettings>()
            .call(|request| configure(request, settings(request.json()?)), success),
        set(post("/v1/queues/{queue}/pause"))
            .summary("Pauses a queue: jobs can be added but not leased.")
            .call(|request| configure(request, vec![QueueSetting::Paused(true)]), success),
        set(post("/v1/queues/{queue}/resume"))
            .summary("Resumes a paused queue.")
            .call(|request| configure(request, vec![QueueSetting::Paused(false)]), success),
        set(post("/v1/queues/{queue}/rate_limit"))
            .summary("Limits how many jobs can be added, with a token bucket.")
            .body::<QueueRate>()
            .call(|request| {
                let QueueRate { capacity, refill_rate } = request.json()?;
                configure(request, vec![rate(capacity, refill_rate)?])
            }, success),
        set(delete("/v1/queues/{queue}/rate_limit"))
            .summary("Removes the rate limit.")
            .call(|request| configure(request, vec![QueueSetting::Rate(None)]), success),
        change(delete("/v1/queues/{queue}"))
            .summary("Deletes a queue with all its jobs.")
            .json::<QueueRemoved>("The number of removed jobs.")
            .call(|request| change_queue(request, QueueAction::Delete), removed),
        change(post("/v1/queues/{queue}/purge"))
            .summary("Removes all jobs of a queue, also leased ones. Its settings stay.")
            .json::<QueueRemoved>("The number of removed jobs.")
            .call(|request| change_queue(request, QueueAction::Purge), removed),
        change(post("/v1/queues/{queue}/dlq/replay"))
            .summary("Makes dead jobs ready again, as if they had never been tried.")
            .body::<QueueDead>()
            .json::<QueueReplayed>("The number of jobs that are ready again.")
            .call(|request| {
                let jobs_max = request.json::<QueueDead>()?.max_jobs.unwrap_or(u32::MAX);
                change_queue(request, QueueAction::Replay { jobs_max })
            }, |replayed, _| Json(QueueReplayed { replayed })),
        change(post("/v1/queues/{queue}/dlq/purge"))
            .summary("Removes dead jobs.")
            .body::<QueueDead>()
            .json::<QueueRemoved>("The number of removed jobs.")
            .call(|request| {
                let jobs_max = request.json::<QueueDead>()?.max_jobs.unwrap_or(u32::MAX);
                change_queue(request, QueueAction::PurgeDead { jobs_max })
            }, removed),
        change(delete("/v1/jobs/{job}"))
            .summary("Removes a job, also a leased one.")
            .json::<QueueSuccess>("The job is removed.")
            .fails(&[code::JOB_NOT_FOUND])
            .call(|request| Ok(CancelJobs(vec![request.name()?])), settled),
    ]
}

/// The routes that add and lease jobs.
fn jobs() -> Vec<Endpoint<Server>> {
    let enqueue = |endpoint: Endpoint<Server>| endpoint.writes().in_session().fails(&[code::RATE_LIMITED]);
    let wait = |endpoint: Endpoint<Server>| {
        endpoint.accepts(&["wait"]).fails(&[code::QUEUE_NOT_FOUND, code::TOO_BUSY])
    };
    vec![
        enqueue(post("/v1/queues/{queue}/enqueue"))
            .summary("Adds a job to a queue, and creates the queue if it doesn't exist.")
            .body::<QueueNewJob>()
            .json::<QueueEnqueued>("The job is stored.")
            .body_bytes_max(JOB_BODY_BYTES_MAX)
            .call(|request| {
                Ok(Enqueue { queue: request.name()?, jobs: vec![request.json::<QueueNewJob>()?.try_into()?] })
            }, enqueued),
        enqueue(post("/v1/queues/{queue}/enqueue/batch"))
            .summary("Adds up to 1,024 jobs to a queue, all or none; with lanes, all or none of each lane.")
            .body::<QueueNewJobs>()
            .json::<QueueEnqueuedJobs>("The jobs are stored.")
            .body_bytes_max(BATCH_BODY_BYTES_MAX)
            .call(|request| {
                let jobs = request.json::<QueueNewJobs>()?.jobs.into_iter().map(NewJob::try_from);
                Ok(Enqueue { queue: request.name()?, jobs: jobs.collect::<Result<_, _>>()? })
            }, |jobs, _| Json(QueueEnqueuedJobs { jobs: jobs.into_iter().map(Into::into).collect() })),
        enqueue(post("/v1/queues/{queue}/push"))
            .summary("Adds a job with the request body as payload, and creates the queue if it doesn't exist.")
            .body_bytes(BYTES)
            .json::<QueueEnqueued>("The job is stored.")
            .body_bytes_max(JOB_BODY_BYTES_MAX)
            .call(|request| {
                Ok(Enqueue { queue: request.name()?, jobs: vec![NewJob::new(request.body.clone())] })
            }, enqueued),
        wait(post("/v1/queues/{queue}/lease"))
            .summary("Leases jobs: by priority, then by due time, then in the order in which they were added.")
            .writes()
            .body::<QueueLease>()
            .json::<QueueLeased>("The leased jobs. No other worker gets a job until its lease ends.")
            .call(|request| {
                let QueueLease { max_jobs, visibility_ms } = request.json()?;
                let visibility = visibility_ms.map(Duration::from_millis);
                let (queue, wait) = (request.name()?, request.wait()?);
                Ok(Lease { queue, jobs_max: max_jobs.unwrap_or(1), visibility, wait })
            }, |jobs, request| {
                let queue: QueueName = request.name()?;
                let jobs = jobs.into_iter().map(|(handle, job)| QueueLeasedJob::new(&queue, handle, job)).collect();
                Ok::<_, CallError>(Json(QueueLeased { jobs }))
            }),
        wait(post("/v1/queues/{queue}/pop"))
            .summary("Removes and returns a job; status 204 if no job is ready. A lost response loses the job; `lease` is safe.")
            .writes()
            .text(BYTES, "The payload. The header `ck-job` has the job id.")
            .empty_response(StatusCode::NO_CONTENT, "No job is ready.")
            .call(|request| Ok(Pop { queue: request.name()?, wait: request.wait()?, is_escaped: false }), popped),
        wait(get("/v1/queues/{queue}/ready"))
            .summary("Waits until a job is ready. Another worker may lease it first.")
            .reads()
            .json::<QueueReady>("`ready` is true if a job can be leased now.")
            .call(|request| Ok(WaitForJob { queue: request.name()?, wait: request.wait()? }), |ready, _| {
                Json(QueueReady { ready })
            }),
    ]
}

/// The routes that end and extend leases.
fn leases() -> Vec<Endpoint<Server>> {
    let write = |endpoint: Endpoint<Server>| endpoint.writes().in_session();
    let one = |endpoint| {
        write(endpoint).json::<QueueSuccess>("Job updated.").fails(&[code::JOB_NOT_FOUND, code::STALE_LEASE])
    };
    let many = |endpoint| write(endpoint).json::<QueueSettled>("The result for each job.");
    vec![
        one(post("/v1/ack"))
            .summary("Acknowledges a job: it is removed and never leased again.")
            .body::<QueueHeldJob>()
            .call(|request| settle(&[request.json()?], SettleAction::Ack), settled),
        many(post("/v1/ack/batch"))
            .summary("Acknowledges up to 1,024 jobs of any queues.")
            .body::<QueueAckJobs>()
            .body_bytes_max(HELD_BODY_BYTES_MAX)
            .call(|request| settle(&request.json::<QueueAckJobs>()?.jobs, SettleAction::Ack), each_settled),
        one(post("/v1/nack"))
            .summary("Reports that a job failed: it is retried later, or dead after too many failures.")
            .body::<QueueNack>()
            .call(nack, settled),
        many(post("/v1/nack/batch"))
            .summary("Reports that up to 1,024 jobs of any queues failed.")
            .body::<QueueNackJobs>()
            .body_bytes_max(HELD_BODY_BYTES_MAX)
            .call(nack_jobs, each_settled),
        one(post("/v1/extend"))
            .summary("Extends a lease to the given duration from now on.")
            .body::<QueueExtend>()
            .call(extend, settled),
        many(post("/v1/extend/batch"))
            .summary("Extends up to 1,024 leases of jobs of any queues.")
            .body::<QueueExtendJobs>()
            .body_bytes_max(HELD_BODY_BYTES_MAX)
            .call(extend_jobs, each_settled),
    ]
}

/// Describes a queue, with the partitions that it is in.
fn queue_json(request: &HttpRequest, name: &QueueName, status: &QueueStatus) -> Queue {
    Queue::new(name, status, &request.caller.server.queue.partitions(name, status.settings.lanes))
}

fn get_queue(request: &mut HttpRequest) -> Result<GetQueue> {
    request.name().map(GetQueue)
}

fn list_jobs(request: &mut HttpRequest, selection: JobSelection) -> Result<ListJobs> {
    let cursor = match &request.query.cursor {
        Some(text) => Some(
            from_base64(text)
                .ok_or_else(|| invalid("invalid `cursor`; pass the `next_cursor` of the previous page"))?,
        ),
        None => None,
    };
    let jobs_max = request.query.limit.unwrap_or(PAGE_LIMIT_DEFAULT);
    Ok(ListJobs { queue: request.name()?, page: PeekRequest { selection, jobs_max, cursor } })
}

fn page_json(page: JobPage, _: &HttpRequest) -> Json<QueueJobs> {
    let items = page.jobs.into_iter().map(|(handle, job)| QueueJob::new(handle, job)).collect();
    Json(QueueJobs { items, next_cursor: page.cursor.map(|cursor| to_base64_url(&cursor)) })
}

fn configure(request: &HttpRequest, settings: Vec<QueueSetting>) -> Result<ConfigureQueue> {
    Ok(ConfigureQueue { queue: request.name()?, settings })
}

fn change_queue(request: &HttpRequest, action: QueueAction) -> Result<ChangeQueue> {
    Ok(ChangeQueue { queue: request.name()?, action })
}

fn success((): (), _: &HttpRequest) -> Json<QueueSuccess> {
    Json(QueueSuccess { success: true })
}

fn removed(removed: u64, _: &HttpRequest) -> Json<QueueRemoved> {
    Json(QueueRemoved { removed })
}

fn enqueued(jobs: Vec<(JobHandle, bool)>, _: &HttpRequest) -> Result<Json<QueueEnqueued>> {
    let job = jobs.into_iter().next().ok_or_else(|| {
        invalid("the session already used this number for another request; use a new number")
    })?;
    Ok(Json(job.into()))
}

fn popped(popped: Option<(JobHandle, LeasedJob)>, _: &HttpRequest) -> Response {
    const CK_JOB: HeaderName = HeaderName::from_static("ck-job");
    let Some((handle, job)) = popped else { return StatusCode::NO_CONTENT.into_response() };
    ([(header::CONTENT_TYPE, BYTES.to_owned()), (CK_JOB, handle.to_string())], job.payload).into_response()
}

fn settle(jobs: &[QueueHeldJob], action: SettleAction) -> Result<Settle> {
    let mut held = Vec::with_capacity(jobs.len());
    for QueueHeldJob { job_id, lease_id } in jobs {
        let job = parse(job_id)?;
        let lease = lease_id.parse().map_err(|_| {
            invalid(format!("invalid `lease_id` \"{lease_id}\"; use the `lease_id` that `lease` returned"))
        })?;
        held.push(HeldJob { job, lease: LeaseId(lease) });
    }
    Ok(Settle { jobs: held, action })
}

fn nack(request: &mut HttpRequest) -> Result<Settle> {
    let QueueNack { job_id, lease_id, reason, delay_ms } = request.json()?;
    let action = SettleAction::Nack { reason, delay: delay_ms.map(Duration::from_millis) };
    settle(&[QueueHeldJob { job_id, lease_id }], action)
}

fn nack_jobs(request: &mut HttpRequest) -> Result<Settle> {
    let QueueNackJobs { jobs, reason, delay_ms } = request.json()?;
    settle(&jobs, SettleAction::Nack { reason, delay: delay_ms.map(Duration::from_millis) })
}

fn extend(request: &mut HttpRequest) -> Result<Settle> {
    let QueueExtend { job_id, lease_id, visibility_ms } = request.json()?;
    let action = SettleAction::Extend(Duration::from_millis(visibility_ms));
    settle(&[QueueHeldJob { job_id, lease_id }], action)
}

fn extend_jobs(request: &mut HttpRequest) -> Result<Settle> {
    let QueueExtendJobs { jobs, visibility_ms } = request.json()?;
    settle(&jobs, SettleAction::Extend(Duration::from_millis(visibility_ms)))
}

/// The response to a request for one job.
fn settled(results: Vec<Result<()>>, request: &HttpRequest) -> Result<Json<QueueSuccess>> {
    results.into_iter().collect::<Result<(), _>>()?;
    Ok(success((), request))
}

/// The response to a request for several jobs.
fn each_settled(results: Vec<Result<()>>, _: &HttpRequest) -> Response {
    let errors = batch_errors(&results);
    let results = results.into_iter().map(|result| result.map_err(OperationError::from).into()).collect();
    (errors, Json(QueueSettled { results })).into_response()
}
