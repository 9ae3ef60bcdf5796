//! Work queues over gRPC: `clusterkit.queue.v1.QueueService`. Each call does the same as the HTTP route of its name.

use std::time::Duration;

use clusterkit_api::codec::millis;
use clusterkit_api::queue::json::QueueSettings;
use clusterkit_api::queue::{
    CancelJobs, ChangeQueue, ConfigureQueue, Enqueue, GetQueue, HeldJob, JobHandle, JobInfo, JobSelection,
    Lease, LeaseId, LeasedJob, ListJobs, ListQueues, NewJob, PeekRequest, QueueAction, QueueName,
    QueueSetting, QueueStatus, RateLimit, Settle, SettleAction,
};
use clusterkit_wire::grpc::kv::v1::Failure;
use clusterkit_wire::grpc::queue::v1;
use clusterkit_wire::grpc::queue::v1::queue_service_server::SERVICE_NAME;

use super::limits::{BATCH_BODY_BYTES_MAX, GRPC_RESPONSE_BYTES_MAX, PAGE_LIMIT_DEFAULT, WAIT_MAX};
use super::{rate, settings};
use crate::service::{Caller, Result, Server, grpc_options, grpc_service, invalid, parse};

fn held(jobs: Vec<v1::HeldJob>) -> Result<Vec<HeldJob>> {
    jobs.into_iter()
        .map(|job| Ok(HeldJob { job: parse(&job.job_id)?, lease: LeaseId(job.lease_id) }))
        .collect()
}

fn new_job(job: v1::NewJob) -> Result<NewJob> {
    Ok(NewJob {
        payload: job.payload,
        headers: job.headers.into_iter().collect(),
        priority: u8::try_from(job.priority).map_err(|_| invalid("invalid `priority`; use 0 to 9"))?,
        delay: Duration::from_millis(job.delay_ms),
        retries_max: job.max_retries,
        key: Some(job.idempotency_key).filter(|key| !key.is_empty()),
        group: Some(job.group).filter(|group| !group.is_empty()),
    })
}

fn leased_job((handle, job): (JobHandle, LeasedJob)) -> v1::LeasedJob {
    v1::LeasedJob {
        job_id: handle.to_string(),
        lease_id: job.lease.0,
        payload: job.payload,
        headers: job.headers.into_iter().collect(),
        priority: job.priority.into(),
        tries: job.tries,
        leased_until_ms: job.until.0,
        enqueued_at_ms: job.enqueued_at.0,
    }
}

fn job((handle, job): (JobHandle, JobInfo)) -> v1::Job {
    v1::Job {
        job_id: handle.to_string(),
        at_ms: job.state.time().0,
        reason: job.state.reason().unwrap_or_default().to_owned(),
        state: job.state.name().to_owned(),
        payload: job.payload,
        headers: job.headers.into_iter().collect(),
        priority: job.priority.into(),
        tries: job.tries,
        enqueued_at_ms: job.enqueued_at.0,
        max_retries: job.retries_max,
        group: job.group.unwrap_or_default(),
        lost_leases: job.lost_leases,
    }
}

fn rate_limit(rate: RateLimit) -> v1::RateLimit {
    v1::RateLimit { capacity: rate.capacity, refill_rate: rate.refill_rate() }
}

fn settled(results: Vec<Result<()>>) -> v1::SettleResponse {
    let results = results.into_iter().map(|result| {
        let Err(error) = result else { return v1::Settled { success: true, ..v1::Settled::default() } };
        let Failure { reason, detail, .. } = error.into();
        v1::Settled { success: false, reason, detail }
    });
    v1::SettleResponse { results: results.collect() }
}

fn queue(server: &Server, name: &QueueName, status: &QueueStatus) -> v1::Queue {
    let QueueStatus { settings, counts, totals, ready_since, now } = status;
    let partitions = server.queue.partitions(name, settings.lanes);
    v1::Queue {
        name: name.to_string(),
        ready: counts.ready,
        blocked: counts.blocked,
        inflight: counts.leased,
        delayed: counts.delayed,
        dlq: counts.dead,
        oldest_ready_ms: ready_since.map(|since| now.0.saturating_sub(since.0)),
        paused: settings.is_paused,
        max_retries: settings.retries_max,
        visibility_ms: millis::of(settings.visibility.0),
        rate_limit: settings.rate.map(rate_limit),
        enqueued_total: totals.enqueued,
        leased_total: totals.leased,
        acked_total: totals.acked,
        nacked_total: totals.nacked,
        expired_total: totals.expired,
        lanes: settings.lanes,
        partitions: partitions.iter().map(|partition| partition.0).collect(),
    }
}

async fn change(
    caller: &Caller,
    queue: &str,
    namespace: &str,
    action: QueueAction,
) -> Result<v1::CountResponse> {
    let jobs = caller.call_in(namespace, ChangeQueue { queue: parse(queue)?, action }).await?;
    Ok(v1::CountResponse { jobs })
}

grpc_service! {
    SERVICE_NAME, BATCH_BODY_BYTES_MAX, GRPC_RESPONSE_BYTES_MAX;
    streams []
    |caller|

    Enqueue(EnqueueRequest { queue, jobs, namespace, timeout_ms }) -> EnqueueResponse {
        let options = grpc_options(&namespace, timeout_ms, 0)?;
        let jobs = jobs.into_iter().map(new_job).collect::<Result<_>>()?;
        let jobs = caller.call(Enqueue { queue: parse(&queue)?, jobs }, &options).await?.into_iter();
        let jobs = jobs.map(|(job, duplicate)| v1::Enqueued { job_id: job.to_string(), duplicate }).collect();
        v1::EnqueueResponse { jobs }
    }

    Lease(LeaseRequest { queue, max_jobs, visibility_ms, wait_ms, namespace, timeout_ms }) -> LeaseResponse {
        let options = grpc_options(&namespace, timeout_ms, 0)?;
        let wait = Duration::from_millis(wait_ms.into());
        if wait > WAIT_MAX {
            let max = WAIT_MAX.as_millis();
            return Err(invalid(format!("invalid `wait_ms` {wait_ms}; use at most {max}")).into());
        }
        let visibility = visibility_ms.map(Duration::from_millis);
        let lease = Lease { queue: parse(&queue)?, jobs_max: max_jobs, visibility, wait };
        v1::LeaseResponse { jobs: caller.call(lease, &options).await?.into_iter().map(leased_job).collect() }
    }

    Ack(AckRequest { jobs, namespace, timeout_ms }) -> SettleResponse {
        let options = grpc_options(&namespace, timeout_ms, 0)?;
        settled(caller.call(Settle { jobs: held(jobs)?, action: SettleAction::Ack }, &options).await?)
    }

    Nack(NackRequest { jobs, reason, delay_ms, namespace, timeout_ms }) -> SettleResponse {
        let options = grpc_options(&namespace, timeout_ms, 0)?;
        let action = SettleAction::Nack { reason, delay: delay_ms.map(Duration::from_millis) };
        settled(caller.call(Settle { jobs: held(jobs)?, action }, &options).await?)
    }

    Extend(ExtendRequest { jobs, visibility_ms, namespace, timeout_ms }) -> SettleResponse {
        let options = grpc_options(&namespace, timeout_ms, 0)?;
        let action = SettleAction::Extend(Duration::from_millis(visibility_ms));
        settled(caller.call(Settle { jobs: held(jobs)?, action }, &options).await?)
    }

    Cancel(CancelRequest { job_ids, namespace, timeout_ms }) -> SettleResponse {
        let options = grpc_options(&namespace, timeout_ms, 0)?;
        let jobs = job_ids.iter().map(|job| parse(job)).collect::<Result<_>>()?;
        settled(caller.call(CancelJobs(jobs), &options).await?)
    }

    Stats(StatsRequest { queue: name, namespace }) -> StatsResponse {
        let name: QueueName = parse(&name)?;
        let status = caller.call_in(&namespace, GetQueue(name.clone())).await?;
        v1::StatsResponse { queue: Some(queue(&caller.server, &name, &status)) }
    }

    ListQueues(ListQueuesRequest { namespace }) -> ListQueuesResponse {
        let queues = caller.call_in(&namespace, ListQueues).await?;
        let queues = queues.iter().map(|(name, status)| queue(&caller.server, name, status)).collect();
        v1::ListQueuesResponse { queues }
    }

    Peek(PeekRequest { queue, dead, limit, cursor, namespace, all }) -> PeekResponse {
        let selection = match (all, dead) {
            (true, _) => JobSelection::All,
            (false, true) => JobSelection::Dead,
            (false, false) => JobSelection::Ready,
        };
        let jobs_max = if limit == 0 { PAGE_LIMIT_DEFAULT } else { limit };
        let cursor = Some(cursor).filter(|cursor| !cursor.is_empty());
        let page = PeekRequest { selection, jobs_max, cursor };
        let page = caller.call_in(&namespace, ListJobs { queue: parse(&queue)?, page }).await?;
        let jobs = page.jobs.into_iter().map(job).collect();
        v1::PeekResponse { jobs, next_cursor: page.cursor.unwrap_or_default() }
    }

    Configure(ConfigureRequest { queue, paused, max_retries, visibility_ms, namespace, lanes })
        -> ConfigureResponse
    {
        let settings = settings(QueueSettings { lanes, max_retries, visibility_ms, paused });
        caller.call_in(&namespace, ConfigureQueue { queue: parse(&queue)?, settings }).await?;
        v1::ConfigureResponse {}
    }

    SetRateLimit(SetRateLimitRequest { queue, rate_limit: limit, namespace }) -> SetRateLimitResponse {
        let limit = limit.map(|limit| rate(limit.capacity, limit.refill_rate)).transpose()?;
        let settings = vec![limit.unwrap_or(QueueSetting::Rate(None))];
        caller.call_in(&namespace, ConfigureQueue { queue: parse(&queue)?, settings }).await?;
        v1::SetRateLimitResponse {}
    }

    GetRateLimit(GetRateLimitRequest { queue, namespace }) -> GetRateLimitResponse {
        let status = caller.call_in(&namespace, GetQueue(parse(&queue)?)).await?;
        v1::GetRateLimitResponse { rate_limit: status.settings.rate.map(rate_limit) }
    }

    ReplayDead(DeadRequest { queue, max_jobs, namespace }) -> CountResponse {
        let jobs_max = max_jobs.unwrap_or(u32::MAX);
        change(caller, &queue, &namespace, QueueAction::Replay { jobs_max }).await?
    }

    PurgeDead(DeadRequest { queue, max_jobs, namespace }) -> CountResponse {
        let jobs_max = max_jobs.unwrap_or(u32::MAX);
        change(caller, &queue, &namespace, QueueAction::PurgeDead { jobs_max }).await?
    }

    Purge(QueueRequest { queue, namespace }) -> CountResponse {
        change(caller, &queue, &namespace, QueueAction::Purge).await?
    }

    Delete(QueueRequest { queue, namespace }) -> CountResponse {
        change(caller, &queue, &namespace, QueueAction::Delete).await?
    }
}
