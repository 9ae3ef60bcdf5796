//! The client of the work queues inside a node.

mod queues;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::id::{Epoch, PartitionId};
use clusterkit_core::time::Instant;
use clusterkit_data::{Data, QueryError, ReadConsistency, Watch, WriteError};
use futures_util::FutureExt;
use futures_util::future::{join_all, select_all};
use futures_util::stream::{self, StreamExt};

use super::lanes::{Lanes, RoundRobinKind, spread};
use super::limits::{
    HEAD_START, HEAD_STARTS_PER_DEADLINE, JOBS_MAX, LANE_TIMEOUT, PARTITIONS_AT_ONCE_MAX, RETURNED_BYTES_MAX,
    TICK_EVERY,
};
use crate::maintenance::MaintenanceTask;
use crate::request::{RequestOptions, Result, ServiceError, UNEXPECTED, grouped, send_grouped};
use clusterkit_api::queue::{
    HeldJob, JobHandle, JobInfo, LeasedJob, Millis, NewJob, PeekRequest, QueueCommand, QueueEvent,
    QueueLimit, QueueName, QueueQuery, QueueQueryResult, QueueRefusal, QueueResponse, SettleAction,
    SettleOutcome, check_jobs, job_bytes,
};
use clusterkit_api::{Namespace, ServiceRequest, ServiceResponse};

/// The work queues of a cluster. Every node accepts requests for all queues and forwards them to the leader
/// of the partition. Clones share their state.
#[derive(Debug, Clone)]
pub struct QueueStore {
    data: Data,
    lanes: Arc<Lanes>,
}

/// A page of the jobs of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobPage {
    /// The jobs, in order. May be empty although there are more pages.
    pub jobs: Vec<(JobHandle, JobInfo)>,
    /// Cursor of the next page. `None` after the last page.
    pub cursor: Option<Bytes>,
}

/// A request to lease jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseRequest {
    /// Maximum number of jobs.
    pub jobs_max: u32,
    /// Duration of the leases. `None` for the default of the queue.
    pub visibility: Option<Duration>,
}

impl LeaseRequest {
    fn command(&self, queue: &QueueName, lanes: Option<u32>) -> QueueCommand {
        let visibility = self.visibility.map(Millis);
        QueueCommand::Lease { queue: queue.clone(), jobs_max: self.jobs_max, visibility, lanes }
    }
}

/// Whether a queue has a job that can be leased.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readiness {
    /// A job can be leased now.
    Ready,
    /// No lane has a job that can be leased.
    Empty,
    /// Some lanes didn't respond or aren't writable, and the others are empty. Check again later: a [`ReadyWatch`] reports each job
    /// only once.
    Uncertain,
}

impl QueueStore {
    /// Creates the service for the partitions of a node. Their state machine has to be
    /// [`Services`](crate::Services).
    #[must_use]
    pub fn new(data: Data) -> Self {
        Self { data, lanes: Arc::default() }
    }

    /// Processes due work in the partitions that this node leads, until the future is dropped: delayed jobs,
    /// expired leases, and rows of deleted queues. Run it once on each node. Without it, waiting workers may
    /// learn late that a delayed job became ready.
    pub async fn tick(&self) {
        let task = MaintenanceTask {
            query: QueueQuery::Due.encode(&Namespace::default()),
            due: |response| match QueueQueryResult::decode(response) {
                Ok(QueueQueryResult::Due(at)) => Some(at),
                _ => None,
            },
            command: QueueCommand::Tick.encode(&Namespace::default()),
            has_more: |response| {
                matches!(QueueResponse::decode(response), Ok(QueueResponse::Done { more: true, .. }))
            },
            every: TICK_EVERY,
        };
        task.run(&self.data).await;
    }

    /// Returns the partition of a queue. If the queue has several lanes, this is the partition of the first
    /// lane.
    ///
    /// # Errors
    ///
    /// Fails if the cluster hasn't formed yet.
    pub fn partition(&self, queue: &QueueName) -> Result<PartitionId> {
        Ok(self.data.partition(queue.as_str().as_bytes()).ok_or(QueryError::NoPartition)?)
    }

    /// Returns the partition of a lane.
    fn lane(&self, queue: &QueueName, lane: u32) -> Result<PartitionId> {
        let count = self.data.partition_count().ok_or(QueryError::NoPartition)?;
        Ok(PartitionId((self.partition(queue)?.0 + lane) % count))
    }

    /// Returns the writable lanes in turn, starting at lane `first`. If no lane is writable, returns all lanes, so that the
    /// request waits for them or gets their error.
    fn usable_lanes(&self, queue: &QueueName, first: u32, lanes: u32) -> impl Iterator<Item = u32> {
        let is_writable = move |lane| self.lane(queue, lane).is_ok_and(|lane| self.data.is_writable(lane));
        let start = (first..first + lanes).map(|lane| lane % lanes).find(|lane| is_writable(*lane));
        let first = start.unwrap_or(first);
        // The first lane isn't checked again, so the result is never empty.
        (first..first + lanes)
            .map(move |lane| lane % lanes)
            .filter(move |lane| start.is_none() || *lane == first || is_writable(*lane))
    }

    /// Returns the usable lane whose turn it is.
    fn next_lane(&self, namespace: &Namespace, queue: &QueueName, lanes: u32, turn: RoundRobinKind) -> u32 {
        let due = self.lanes.next(namespace, queue, turn);
        let lane = self.usable_lanes(queue, due, lanes).next().unwrap_or(due);
        // Use up the skipped turns, so that the usable lanes get equal shares.
        for _ in 0..(lane + lanes - due) % lanes {
            self.lanes.next(namespace, queue, turn);
        }
        lane
    }

    /// Returns the partitions of a queue with this number of lanes, in the order of lanes. Empty if the
    /// cluster hasn't formed yet.
    #[must_use]
    pub fn partitions(&self, queue: &QueueName, lanes: u32) -> Vec<PartitionId> {
        (0..lanes).map_while(|lane| self.lane(queue, lane).ok()).collect()
    }

    /// Returns the number of lanes of a queue. A result above 1 is certain; 1 may be outdated.
    fn known_lanes(&self, namespace: &Namespace, queue: &QueueName) -> u32 {
        match self.lanes.of(namespace, queue) {
            Some((lanes, unclean)) if unclean == self.last_unclean_election(queue) => lanes,
            _ => 1,
        }
    }

    fn learn_lanes(&self, namespace: &Namespace, queue: &QueueName, lanes: u32) {
        if lanes > 1 {
            self.lanes.learn(namespace, queue, lanes, self.last_unclean_election(queue));
        }
    }

    fn last_unclean_election(&self, queue: &QueueName) -> Option<Epoch> {
        self.data.node()?.topology().partition(self.partition(queue).ok()?)?.unclean
    }

    /// Returns the number of lanes of an existing queue.
    async fn lane_count(&self, queue: &QueueName, options: &RequestOptions) -> Result<u32> {
        match self.known_lanes(&options.namespace, queue) {
            1 => Ok(self.status_in(queue, 0, options).await?.settings.lanes),
            lanes => Ok(lanes),
        }
    }

    async fn run(
        &self,
        partition: PartitionId,
        command: &QueueCommand,
        options: &RequestOptions,
    ) -> Result<QueueResponse> {
        command.check()?;
        match options.write(&self.data, partition, command).await?.value.ok_or(UNEXPECTED)? {
            QueueResponse::Refused(refusal) => Err(refusal.into()),
            response => Ok(response),
        }
    }

    /// Like [`run`](Self::run), as one of several steps of a request that ends at `until`.
    async fn run_until(
        &self,
        partition: PartitionId,
        command: &QueueCommand,
        until: Instant,
        options: &RequestOptions,
    ) -> Result<QueueResponse> {
        let Ok(options) = options.until(until, &self.data) else {
            return Err(WriteError::Unavailable.into());
        };
        self.run(partition, command, &options).await
    }

    async fn query(
        &self,
        partition: PartitionId,
        query: &QueueQuery,
        options: &RequestOptions,
    ) -> Result<QueueQueryResult> {
        match options.query(&self.data, partition, query).await?.value {
            QueueQueryResult::QueueUnknown => Err(QueueRefusal::QueueUnknown.into()),
            found => Ok(found),
        }
    }
}

// Jobs.
impl QueueStore {
    /// Adds jobs to a queue, all or none. For each job, returns true if it had already been added with the
    /// same idempotency key.
    ///
    /// If the queue has several lanes, the jobs of each lane are added all or none. If only some lanes accept
    /// their jobs, the outcome is unknown. Repeating the request doesn't add duplicates if the jobs have
    /// idempotency keys or the request belongs to a session.
    ///
    /// # Errors
    ///
    /// Fails if the request is refused ([`ServiceError::Queue`]), refused by only some lanes
    /// ([`ServiceError::PartlyRefused`]), or not confirmed ([`ServiceError::Write`]).
    pub async fn enqueue(
        &self,
        queue: &QueueName,
        mut jobs: Vec<NewJob>,
        options: &RequestOptions,
    ) -> Result<Vec<(JobHandle, bool)>> {
        let until = self.data.now() + options.deadline;
        let mut lanes = self.known_lanes(&options.namespace, queue);
        if lanes == 1 {
            let partition = self.partition(queue)?;
            let command = QueueCommand::Enqueue { queue: queue.clone(), jobs, lanes: Some(1) };
            match self.run(partition, &command, options).await {
                Err(ServiceError::Queue(QueueRefusal::LanesOther(known))) => lanes = known,
                // Enqueues to several lanes neither need their session nor renew it.
                Err(expired @ ServiceError::Write(WriteError::SessionExpired)) => {
                    let Ok(reads) = for_reads(options).until(until, &self.data) else { return Err(expired) };
                    let known = self.lane_count(queue, &reads).await;
                    lanes = known.ok().filter(|lanes| *lanes > 1).ok_or(expired)?;
                }
                response => return enqueued(partition, response?),
            }
            self.learn_lanes(&options.namespace, queue, lanes);
            let QueueCommand::Enqueue { jobs: refused, .. } = command else {
                unreachable!("as created above")
            };
            jobs = refused;
        }
        // Check the jobs first, because other lanes may already have accepted theirs when one refuses.
        check_jobs(&jobs)?;
        let turn = match options.session {
            // A repeated request uses the same lane as before.
            Some(request) => u32::try_from(request.sequence % u64::from(lanes))
                .expect("the remainder is below the number of lanes"),
            None => self.next_lane(&options.namespace, queue, lanes, RoundRobinKind::Enqueue),
        };
        let groups = spread(jobs, lanes, turn, options.session);
        let options = &RequestOptions { session: None, ..options.across(lanes) };
        let enqueue_in_lane = async |lane, jobs| {
            let (partition, lanes) = (self.lane(queue, lane)?, (lane == 0).then_some(lanes));
            let command = QueueCommand::Enqueue { queue: queue.clone(), jobs, lanes };
            enqueued(partition, self.run_until(partition, &command, until, options).await?)
        };
        let results = send_grouped(groups, PARTITIONS_AT_ONCE_MAX, enqueue_in_lane).await;
        let may_have_jobs = |result: &Result<_>| {
            matches!(result, Ok(_) | Err(ServiceError::Write(WriteError::OutcomeUnknown)))
        };
        let is_partial = results.iter().any(may_have_jobs);
        // A refusal ends the retries of a client, but a lane that fails for another reason may have jobs of an earlier attempt.
        let mut errors = results.iter().filter_map(|result| result.as_ref().err());
        if !is_partial && let Some(error) = errors.find(|error| !matches!(error, ServiceError::Queue(_))) {
            return Err(error.clone());
        }
        let results: Result<Vec<_>> = results.into_iter().collect();
        results.map_err(|error| match error {
            ServiceError::Queue(_) if is_partial => ServiceError::PartlyRefused(Box::new(error)),
            _ if is_partial => WriteError::OutcomeUnknown.into(),
            error => error,
        })
    }

    /// Leases jobs that are ready. Returns an empty list if there are none.
    ///
    /// If the queue has several lanes, this asks first the lane whose turn it is, then the others. As soon as
    /// there is a job, it doesn't wait for further lanes. A lane that doesn't respond or isn't
    /// [writable](Data::is_writable) is skipped, so an empty list doesn't prove that the queue is empty. If another lane
    /// refuses the lease and no job is found, the request fails. All lanes share the deadline, so the request also fails if
    /// it finds its first job in the second half of that time, or if the first lane with jobs doesn't commit in time.
    ///
    /// # Errors
    ///
    /// Fails if the request is refused ([`ServiceError::Queue`]) or not confirmed ([`ServiceError::Write`]). If
    /// the outcome is unknown, jobs may have been leased without a worker. They are ready again when their
    /// leases expire. The request has no session and isn't repeated, so the outcome is unknown if the
    /// leader doesn't respond.
    pub async fn lease(
        &self,
        queue: &QueueName,
        wanted: &LeaseRequest,
        options: &RequestOptions,
    ) -> Result<Vec<(JobHandle, LeasedJob)>> {
        let begun = self.data.now();
        let mut lanes = self.known_lanes(&options.namespace, queue);
        if lanes == 1 {
            match self.lease_in(queue, wanted, 0, 1, options).await {
                Err(ServiceError::Queue(QueueRefusal::LanesOther(known))) => lanes = known,
                leased => return leased,
            }
            self.learn_lanes(&options.namespace, queue, lanes);
        }
        // Empty lanes get no command, but an invalid request is still refused.
        wanted.command(queue, None).check()?;
        self.lease_in_lanes(queue, wanted, lanes, begun, &options.across(lanes)).await
    }

    async fn lease_in_lanes(
        &self,
        queue: &QueueName,
        wanted: &LeaseRequest,
        lanes: u32,
        begun: Instant,
        options: &RequestOptions,
    ) -> Result<Vec<(JobHandle, LeasedJob)>> {
        let time_left = || options.deadline.saturating_sub(self.data.now().since(begun));
        let turn = self.next_lane(&options.namespace, queue, lanes, RoundRobinKind::Lease);
        let probe = |lane, timeout: Duration| {
            let options = RequestOptions { deadline: timeout.min(time_left()), ..for_reads(options) };
            async move { (lane, self.is_ready_in(queue, lane, &options).await) }
        };
        let first = stream::once(probe(turn, HEAD_START.min(options.deadline / HEAD_STARTS_PER_DEADLINE)));
        let others =
            stream::iter(self.usable_lanes(queue, turn + 1, lanes)).map(|lane| probe(lane, LANE_TIMEOUT));
        let mut probes = Box::pin(first.chain(others.buffer_unordered(PARTITIONS_AT_ONCE_MAX)));
        let jobs_max = (wanted.jobs_max as usize).clamp(1, JOBS_MAX);
        let (mut jobs, mut bytes) = (Vec::new(), 0);
        let (mut read_error, mut write_error, mut has_response) = (None, None, false);
        while jobs.len() < jobs_max && bytes < RETURNED_BYTES_MAX {
            let probed =
                if jobs.is_empty() { probes.next().await } else { probes.next().now_or_never().flatten() };
            let Some((lane, found)) = probed else { break };
            has_response |= found.is_ok();
            if !matches!(found, Ok((true, _))) {
                read_error = found.err();
                continue;
            }
            // A write that runs out of time leases jobs without a worker, so it needs as much time as all steps before.
            let deadline = time_left();
            if deadline <= options.deadline / 2 {
                write_error.get_or_insert(WriteError::Unavailable.into());
                break;
            }
            let options = RequestOptions { deadline, ..options.clone() };
            let left = u32::try_from(jobs_max - jobs.len()).expect("the number is limited");
            let wanted = LeaseRequest { jobs_max: left, ..*wanted };
            match self.lease_in(queue, &wanted, lane, lanes, &options).await {
                Ok(more) => {
                    bytes += more.iter().map(|(_, job)| job_bytes(&job.payload, &job.headers)).sum::<usize>();
                    jobs.extend(more);
                }
                // The lane was deleted after it was read, but a queue with several lanes always exists.
                Err(ServiceError::Queue(QueueRefusal::QueueUnknown)) => {}
                // Jobs may have been leased without a worker, so this error replaces a refusal.
                Err(error @ ServiceError::Write(WriteError::OutcomeUnknown)) => write_error = Some(error),
                Err(error) => write_error = write_error.or(Some(error)),
            }
        }
        let error = if has_response { write_error } else { read_error };
        error.filter(|_| jobs.is_empty()).map_or(Ok(jobs), Err)
    }

    async fn lease_in(
        &self,
        queue: &QueueName,
        wanted: &LeaseRequest,
        lane: u32,
        lanes: u32,
        options: &RequestOptions,
    ) -> Result<Vec<(JobHandle, LeasedJob)>> {
        let partition = self.lane(queue, lane)?;
        let command = wanted.command(queue, (lane == 0).then_some(lanes));
        // A session would allow repeating the request, but the partition would have to keep the response with
        // all jobs.
        let options = RequestOptions { session: None, repeat: false, ..options.clone() };
        let QueueResponse::Leased(jobs) = self.run(partition, &command, &options).await? else {
            return Err(UNEXPECTED);
        };
        Ok(jobs.into_iter().map(|job| (JobHandle { partition, job: job.job }, job)).collect())
    }

    /// Checks whether a job of a queue can be leased now.
    ///
    /// # Errors
    ///
    /// Fails if the queue doesn't exist ([`ServiceError::Queue`]) or no lane responds in time
    /// ([`ServiceError::Query`]).
    pub async fn readiness(&self, queue: &QueueName, options: &RequestOptions) -> Result<Readiness> {
        let mut lanes = self.known_lanes(&options.namespace, queue);
        if lanes == 1 {
            let (is_ready, known) = self.is_ready_in(queue, 0, options).await?;
            if known == 1 {
                return Ok(if is_ready { Readiness::Ready } else { Readiness::Empty });
            }
            self.learn_lanes(&options.namespace, queue, known);
            lanes = known;
        }
        let deadline = options.deadline.min(LANE_TIMEOUT);
        let options = &RequestOptions { deadline, ..options.across(lanes) };
        let usable: Vec<_> = self.usable_lanes(queue, 0, lanes).collect();
        let mut failure = (usable.len() < lanes as usize).then(|| QueryError::Unavailable.into());
        let mut probes = stream::iter(usable)
            .map(|lane| self.is_ready_in(queue, lane, options))
            .buffer_unordered(PARTITIONS_AT_ONCE_MAX);
        let mut has_response = false;
        while let Some(found) = probes.next().await {
            match found {
                Ok((true, _)) => return Ok(Readiness::Ready),
                Ok((false, _)) => has_response = true,
                Err(error) => failure = Some(error),
            }
        }
        match failure {
            None => Ok(Readiness::Empty),
            Some(_) if has_response => Ok(Readiness::Uncertain),
            Some(error) => Err(error),
        }
    }

    /// Returns true if a lane has a job that can be leased, and the number of lanes that it knows. A lane that has
    /// never had a job doesn't exist yet.
    async fn is_ready_in(
        &self,
        queue: &QueueName,
        lane: u32,
        options: &RequestOptions,
    ) -> Result<(bool, u32)> {
        let query = QueueQuery::Ready(queue.clone());
        match self.query(self.lane(queue, lane)?, &query, options).await {
            Ok(QueueQueryResult::Ready { is_ready, lanes }) => Ok((is_ready, lanes)),
            Err(ServiceError::Queue(QueueRefusal::QueueUnknown)) if lane > 0 => Ok((false, 1)),
            Ok(_) => Err(UNEXPECTED),
            Err(error) => Err(error),
        }
    }

    /// Watches for jobs of a queue that become ready from now on. The reports can come from a follower, so only a
    /// linearizable read is certain to find a job that was reported.
    ///
    /// # Errors
    ///
    /// Fails if the cluster hasn't formed yet.
    pub fn watch(&self, namespace: &Namespace, queue: &QueueName) -> Result<ReadyWatch> {
        let watch = |lane| {
            let mut watch = self.data.watch_from_now(self.lane(queue, lane)?);
            let ready = QueueEvent::Ready(queue.clone()).encode(namespace);
            watch.filter(Arc::new(move |event| event == ready));
            Ok((watch, false))
        };
        let watches = (0..self.known_lanes(namespace, queue)).map(watch).collect::<Result<_>>()?;
        Ok(ReadyWatch { watches, namespace: namespace.clone(), queue: queue.clone(), store: self.clone() })
    }

    /// Ends or extends leases. Returns the result for each job, in order. Each partition succeeds or fails
    /// separately. `random` is a random number for the jitter of the backoff; use a new one for each call.
    pub async fn settle(
        &self,
        jobs: &[HeldJob],
        action: &SettleAction,
        random: u64,
        options: &RequestOptions,
    ) -> Vec<Result<SettleOutcome>> {
        let command = |jobs| match action {
            SettleAction::Ack => QueueCommand::Ack(jobs),
            SettleAction::Extend(visibility) => QueueCommand::Extend { jobs, visibility: *visibility },
            SettleAction::Nack { reason, delay } => {
                QueueCommand::Nack { jobs, reason: reason.clone(), delay: delay.map(Millis), random }
            }
        };
        self.settle_each(jobs.iter().map(HeldJob::split), command, options).await
    }

    /// Removes jobs in any state. Returns the result for each job, in order. Each partition succeeds or fails
    /// separately.
    pub async fn cancel(&self, jobs: &[JobHandle], options: &RequestOptions) -> Vec<Result<SettleOutcome>> {
        let jobs = jobs.iter().map(|handle| (handle.partition, handle.job));
        self.settle_each(jobs, QueueCommand::Cancel, options).await
    }

    async fn settle_each<T>(
        &self,
        jobs: impl ExactSizeIterator<Item = (PartitionId, T)>,
        command: impl Fn(Vec<T>) -> QueueCommand,
        options: &RequestOptions,
    ) -> Vec<Result<SettleOutcome>> {
        if let Err(refusal) = QueueLimit::Jobs.check(jobs.len(), JOBS_MAX) {
            return (0..jobs.len()).map(|_| Err(refusal.clone().into())).collect();
        }
        let until = self.data.now() + options.deadline;
        let settle = async |partition, jobs| {
            let response = self.run_until(partition, &command(jobs), until, options).await?;
            let QueueResponse::Settled(outcomes) = response else { return Err(UNEXPECTED) };
            Ok(outcomes)
        };
        send_grouped(grouped(jobs), PARTITIONS_AT_ONCE_MAX, settle).await
    }

    /// Reads a job in any state. Returns `None` if it doesn't exist.
    ///
    /// # Errors
    ///
    /// Fails if the partition doesn't respond in time ([`ServiceError::Query`]).
    pub async fn job(&self, job: JobHandle, options: &RequestOptions) -> Result<Option<JobInfo>> {
        match self.query(job.partition, &QueueQuery::Job(job.job), options).await? {
            QueueQueryResult::Job(job) => Ok(job),
            _ => Err(UNEXPECTED),
        }
    }

    /// Lists jobs of a queue without leasing them, in pages, lane by lane.
    ///
    /// # Errors
    ///
    /// Fails if the queue doesn't exist ([`ServiceError::Queue`]) or the partition doesn't respond in time
    /// ([`ServiceError::Query`]).
    pub async fn peek(
        &self,
        queue: &QueueName,
        peek: PeekRequest,
        options: &RequestOptions,
    ) -> Result<JobPage> {
        let lanes = self.lane_count(queue, options).await?;
        // A cursor consists of the lane and the cursor within the lane.
        let cursor = peek.cursor.unwrap_or_default();
        let mut lane = cursor.first().map_or(0, |lane| u32::from(*lane)).min(lanes - 1);
        let mut cursor = (cursor.len() > 1).then(|| cursor.slice(1..));
        let (options, until) = (options.across(lanes), self.data.now() + options.deadline);
        let (partition, jobs, after) = loop {
            let query = QueueQuery::Peek {
                queue: queue.clone(),
                page: PeekRequest { cursor: cursor.take(), ..peek },
            };
            let partition = self.lane(queue, lane)?;
            let (jobs, after) = match self.query(partition, &query, &options.until(until, &self.data)?).await
            {
                Ok(QueueQueryResult::Page { jobs, cursor }) => (jobs, cursor),
                Err(ServiceError::Queue(QueueRefusal::QueueUnknown)) if lane > 0 => (Vec::new(), None),
                Ok(_) => return Err(UNEXPECTED),
                Err(error) => return Err(error),
            };
            // Skip empty lanes: an empty first page looks like an empty queue.
            if !jobs.is_empty() || after.is_some() || lane + 1 == lanes {
                break (partition, jobs, after);
            }
            lane += 1;
        };
        let next_lane = (lane + 1 < lanes).then(|| (lane + 1, Bytes::new()));
        let cursor = after.map(|after| (lane, after)).or(next_lane).map(|(lane, after)| {
            let lane = u8::try_from(lane).expect("the number of lanes is limited");
            Bytes::from([&[lane], &after[..]].concat())
        });
        let jobs = jobs.into_iter().map(|job| (JobHandle { partition, job: job.job }, job)).collect();
        Ok(JobPage { jobs, cursor })
    }
}

/// Returns the options for reads that prepare a write.
fn for_reads(options: &RequestOptions) -> RequestOptions {
    RequestOptions { read: ReadConsistency::Leader, ..options.clone() }
}

fn enqueued(partition: PartitionId, response: QueueResponse) -> Result<Vec<(JobHandle, bool)>> {
    let QueueResponse::Enqueued(jobs) = response else { return Err(UNEXPECTED) };
    Ok(jobs.into_iter().map(|job| (JobHandle { partition, job: job.job }, job.is_known)).collect())
}

/// Reports when jobs of a queue become ready.
#[derive(Debug)]
pub struct ReadyWatch {
    /// Watch of each lane, and true if its start position is known.
    watches: Vec<(Watch, bool)>,
    namespace: Namespace,
    queue: QueueName,
    store: QueueStore,
}

impl ReadyWatch {
    /// Waits until the watches of all lanes have started. A lane without a leader starts once it has one.
    /// Without this call, [`ready`](Self::ready) returns when a lane starts, because jobs may have become
    /// ready before.
    pub async fn begin(&mut self) {
        let starts = self.watches.iter_mut().map(|(watch, has_started)| async {
            watch.position().await;
            *has_started = true;
        });
        join_all(starts).await;
    }

    /// Waits until jobs have become ready since the last call, or may have. Returns false when the node
    /// stops. No event is lost if the future is dropped.
    pub async fn ready(&mut self) -> bool {
        select_all(self.watches.iter_mut().map(|watch| Box::pin(until_ready(watch)))).await.0
    }

    /// Returns true if the queue has got more lanes, which this watch doesn't cover.
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        self.store.known_lanes(&self.namespace, &self.queue) as usize != self.watches.len()
    }
}

async fn until_ready((watch, has_started): &mut (Watch, bool)) -> bool {
    if !*has_started {
        // Jobs that became ready before the start aren't reported.
        *has_started = watch.position().await.is_some();
        return *has_started;
    }
    watch.next().await.is_some()
}
