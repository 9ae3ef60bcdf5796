//! Requests that concern a queue as a whole.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::ops::Range;
use std::time::Duration;

use clusterkit_api::queue::limits::LANES_MAX;
use clusterkit_api::queue::{
    JobCounts, QueueAction, QueueAttributes, QueueCommand, QueueName, QueueQuery, QueueQueryResult,
    QueueRefusal, QueueResponse, QueueSetting, QueueSettings, QueueStatus,
};
use clusterkit_core::id::PartitionId;
use clusterkit_core::time::Instant;
use clusterkit_data::{QueryError, ReadConsistency, WriteError};
use futures_util::stream::{self, StreamExt};

use super::super::lanes::{corrections, of_each_lane, share};
use super::super::limits::PARTITIONS_AT_ONCE_MAX;
use super::{QueueStore, for_reads};
use crate::request::{RequestOptions, Result, ServiceError, UNEXPECTED};

impl QueueStore {
    /// Changes a setting of a queue. Creates the queue if it is missing. After concurrent calls that succeed, all
    /// lanes have the same settings, except that their shares of a rate limit can be off by one token.
    ///
    /// # Errors
    ///
    /// Fails if the setting is refused ([`ServiceError::Queue`]) or not confirmed ([`ServiceError::Write`]).
    /// Then some lanes may have the new setting; repeat the call.
    pub async fn configure(
        &self,
        queue: &QueueName,
        change: QueueSetting,
        options: &RequestOptions,
    ) -> Result<()> {
        let until = self.data.now() + options.deadline;
        if let QueueSetting::Lanes(lanes) = change {
            return self.set_lanes(queue, lanes, until, options).await;
        }
        let mut lanes = match self.lane_count(queue, &for_reads(options)).await {
            Err(ServiceError::Queue(QueueRefusal::QueueUnknown)) => 1,
            lanes => lanes?,
        };
        // Repeats at most once, if the queue gets its lanes meanwhile.
        loop {
            self.configure_lanes(queue, 0..lanes, lanes, &[change], until, options).await?;
            match self.align_lanes(queue, Some(change), until, options).await? {
                found if found > lanes => lanes = found,
                _ => return Ok(()),
            }
        }
    }

    /// Copies the settings of the first lane to the lanes that differ, until none differs. Returns the number of lanes.
    ///
    /// Concurrent requests write to the lanes in any order. Each request calls this after its last write, so the
    /// request that writes last leaves the lanes in agreement. With `only`, settings of other kinds are left alone,
    /// because another request may be in the middle of changing them.
    async fn align_lanes(
        &self,
        queue: &QueueName,
        only: Option<QueueSetting>,
        until: Instant,
        options: &RequestOptions,
    ) -> Result<u32> {
        let options =
            RequestOptions { read: ReadConsistency::Linearizable, forward: true, ..options.clone() };
        loop {
            let first = self.settings_in(queue, 0, &options.until(until, &self.data)?).await?;
            self.learn_lanes(&options.namespace, queue, first.lanes);
            let mut is_aligned = true;
            for lane in 1..first.lanes {
                let own = self.settings_in(queue, lane, &options.until(until, &self.data)?).await?;
                for change in corrections(own, first)
                    .filter(|change| only.is_none_or(|only| discriminant(&only) == discriminant(change)))
                {
                    is_aligned = false;
                    let command = QueueCommand::Configure { queue: queue.clone(), change };
                    self.run_until(self.lane(queue, lane)?, &command, until, &options).await?;
                }
            }
            if is_aligned {
                return Ok(first.lanes);
            }
        }
    }

    /// Returns the settings of a lane, or the defaults if the lane doesn't exist.
    async fn settings_in(
        &self,
        queue: &QueueName,
        lane: u32,
        options: &RequestOptions,
    ) -> Result<QueueSettings> {
        match self.status_in(queue, lane, options).await {
            Err(ServiceError::Queue(QueueRefusal::QueueUnknown)) => Ok(QueueSettings::default()),
            status => Ok(status?.settings),
        }
    }

    /// Changes settings of some lanes. Each lane gets its share of a rate limit. The first lane changes last, so
    /// the status doesn't show a pause that a failed request has written to only some lanes.
    async fn configure_lanes(
        &self,
        queue: &QueueName,
        some: Range<u32>,
        lanes: u32,
        changes: &[QueueSetting],
        until: Instant,
        options: &RequestOptions,
    ) -> Result<()> {
        let of_lane = |lane| {
            changes.iter().map(move |change| match change {
                QueueSetting::Rate(Some(rate)) => QueueSetting::Rate(Some(share(*rate, lane, lanes))),
                change => *change,
            })
        };
        // Check all lanes first, so that none changes if the share of one is refused.
        some.clone().flat_map(of_lane).try_for_each(|change| change.check())?;
        let options = options.across(lanes);
        for lane in some.rev() {
            for change in of_lane(lane) {
                let command = QueueCommand::Configure { queue: queue.clone(), change };
                self.run_until(self.lane(queue, lane)?, &command, until, &options).await?;
            }
        }
        Ok(())
    }

    /// Sets the number of lanes. The other lanes get the settings of the first lane before nodes can learn of
    /// them.
    async fn set_lanes(
        &self,
        queue: &QueueName,
        lanes: u32,
        until: Instant,
        options: &RequestOptions,
    ) -> Result<()> {
        let count = self.data.partition_count().ok_or(QueryError::NoPartition)?;
        if !(1..=count.min(LANES_MAX)).contains(&lanes) {
            return Err(QueueRefusal::LanesInvalid.into());
        }
        let settings = match self.status_in(queue, 0, &for_reads(options)).await {
            Ok(QueueStatus { settings, .. }) if settings.lanes == lanes => {
                self.learn_lanes(&options.namespace, queue, lanes);
                return Ok(());
            }
            Ok(QueueStatus { settings, counts, .. })
                if settings.lanes > 1 || counts != JobCounts::default() =>
            {
                return Err(QueueRefusal::LanesFixed(settings.lanes).into());
            }
            Ok(status) => status.settings,
            Err(ServiceError::Queue(QueueRefusal::QueueUnknown)) => QueueSettings::default(),
            Err(error) => return Err(error),
        };
        let written = async {
            // An earlier attempt may have left other settings.
            self.configure_lanes(queue, 1..lanes, lanes, &of_each_lane(settings), until, options).await?;
            // This also reduces the rate limit of the first lane to its share.
            self.configure_lanes(queue, 0..1, lanes, &[QueueSetting::Lanes(lanes)], until, options).await
        };
        let written = written.await;
        // If a concurrent request has set the number first, this one has overwritten the settings of lanes in use.
        if matches!(written, Ok(()) | Err(ServiceError::Queue(_))) {
            self.align_lanes(queue, None, until, options).await?;
        }
        written
    }

    /// Creates a queue with attributes. Changes nothing if the queue exists.
    ///
    /// # Errors
    ///
    /// Fails if the attributes are too large ([`ServiceError::Queue`]) or not confirmed ([`ServiceError::Write`]).
    pub async fn create(
        &self,
        queue: QueueName,
        attributes: QueueAttributes,
        options: &RequestOptions,
    ) -> Result<()> {
        let partition = self.partition(&queue)?;
        self.run(partition, &QueueCommand::Create { queue, attributes }, options).await.map(drop)
    }

    /// Removes the attributes with the names in `remove`, then adds or replaces those in `set`.
    ///
    /// # Errors
    ///
    /// Fails if the queue doesn't exist or the attributes are too large ([`ServiceError::Queue`]), or the change isn't
    /// confirmed ([`ServiceError::Write`]).
    pub async fn set_attributes(
        &self,
        queue: QueueName,
        set: QueueAttributes,
        remove: Vec<String>,
        options: &RequestOptions,
    ) -> Result<()> {
        let partition = self.partition(&queue)?;
        self.run(partition, &QueueCommand::SetAttributes { queue, set, remove }, options).await.map(drop)
    }

    /// Returns the attributes of a queue.
    ///
    /// # Errors
    ///
    /// Fails if the queue doesn't exist ([`ServiceError::Queue`]) or its partition doesn't respond in time
    /// ([`ServiceError::Query`]).
    pub async fn attributes(&self, queue: QueueName, options: &RequestOptions) -> Result<QueueAttributes> {
        match self.query(self.partition(&queue)?, &QueueQuery::Attributes(queue), options).await? {
            QueueQueryResult::Attributes(attributes) => Ok(attributes),
            _ => Err(UNEXPECTED),
        }
    }

    /// Returns the default duration of the leases of a queue.
    ///
    /// # Errors
    ///
    /// Fails if the queue doesn't exist ([`ServiceError::Queue`]) or its first lane doesn't respond in time
    /// ([`ServiceError::Query`]).
    pub async fn visibility(&self, queue: &QueueName, options: &RequestOptions) -> Result<Duration> {
        Ok(self.status_in(queue, 0, options).await?.settings.visibility.0)
    }

    /// Deletes a queue, or changes many of its jobs. Returns the number of jobs.
    ///
    /// # Errors
    ///
    /// Fails if the queue doesn't exist ([`ServiceError::Queue`]) or a lane doesn't confirm
    /// ([`ServiceError::Write`]). If jobs or another lane were changed before, the outcome is unknown.
    pub async fn change(
        &self,
        queue: &QueueName,
        action: QueueAction,
        options: &RequestOptions,
    ) -> Result<u64> {
        let until = self.data.now() + options.deadline;
        let lanes = self.lane_count(queue, &for_reads(options)).await?;
        let (options, mut done) = (options.across(lanes), 0);
        // Even a lane without jobs loses its idempotency keys, and in a deletion its settings.
        let mut has_cleared_lane = false;
        for lane in 0..lanes {
            // The order is that of `peek`, except that the lane with the attributes of the queue is deleted last.
            let lane = if action == QueueAction::Delete { lanes - 1 - lane } else { lane };
            match self.change_in(queue, lane, action, &mut done, until, &options).await {
                Err(ServiceError::Queue(QueueRefusal::QueueUnknown)) if lane > 0 => {}
                // Other errors promise that nothing has changed, so a client could repeat the request and exceed `jobs_max`, or not complete it.
                Err(_) if done > 0 || has_cleared_lane => return Err(WriteError::OutcomeUnknown.into()),
                Err(error) => return Err(error),
                Ok(()) => has_cleared_lane = matches!(action, QueueAction::Delete | QueueAction::Purge),
            }
        }
        if action == QueueAction::Delete && lanes > 1 {
            self.align_lanes(queue, None, until, &options).await.map_err(|_| WriteError::OutcomeUnknown)?;
        }
        Ok(done)
    }

    /// Repeats a command on a lane until no jobs are left, or `done` reaches the limit of the action. Adds the
    /// number of changed jobs to `done`, even if a later command fails.
    async fn change_in(
        &self,
        queue: &QueueName,
        lane: u32,
        action: QueueAction,
        done: &mut u64,
        until: Instant,
        options: &RequestOptions,
    ) -> Result<()> {
        let done_max = match action {
            QueueAction::Delete | QueueAction::Purge => u64::MAX,
            QueueAction::PurgeDead { jobs_max } | QueueAction::Replay { jobs_max } => {
                if *done >= jobs_max.into() {
                    return Ok(());
                }
                // Jobs that die in the meantime aren't included.
                let reads = for_reads(options).until(until, &self.data)?;
                let dead = self.status_in(queue, lane, &reads).await?.counts.dead;
                (*done + dead).min(jobs_max.into())
            }
        };
        let partition = self.lane(queue, lane)?;
        while *done < done_max {
            let queue = queue.clone();
            let jobs_max = u32::try_from(done_max - *done).unwrap_or(u32::MAX);
            let command = match action {
                QueueAction::Delete => QueueCommand::Delete(queue),
                QueueAction::Purge => QueueCommand::Purge(queue),
                QueueAction::PurgeDead { .. } => QueueCommand::PurgeDead { queue, jobs_max },
                QueueAction::Replay { .. } => QueueCommand::Replay { queue, jobs_max },
            };
            let response = self.run_until(partition, &command, until, options).await?;
            let QueueResponse::Done { jobs, more } = response else { return Err(UNEXPECTED) };
            *done += u64::from(jobs);
            if !more {
                break;
            }
        }
        Ok(())
    }

    /// Returns the settings and statistics of a queue, summed over its lanes.
    ///
    /// # Errors
    ///
    /// Fails if the queue doesn't exist ([`ServiceError::Queue`]) or a lane doesn't respond in time
    /// ([`ServiceError::Query`]).
    pub async fn status(&self, queue: &QueueName, options: &RequestOptions) -> Result<QueueStatus> {
        let mut status = self.status_in(queue, 0, options).await?;
        self.learn_lanes(&options.namespace, queue, status.settings.lanes);
        let options = &options.across(status.settings.lanes);
        let mut others = stream::iter(1..status.settings.lanes)
            .map(|lane| self.status_in(queue, lane, options))
            .buffer_unordered(PARTITIONS_AT_ONCE_MAX);
        while let Some(other) = others.next().await {
            match other {
                // The lane has never had a job.
                Err(ServiceError::Queue(QueueRefusal::QueueUnknown)) => {}
                other => status.add(&other?),
            }
        }
        Ok(status)
    }

    pub(super) async fn status_in(
        &self,
        queue: &QueueName,
        lane: u32,
        options: &RequestOptions,
    ) -> Result<QueueStatus> {
        let query = QueueQuery::Status(queue.clone());
        match self.query(self.lane(queue, lane)?, &query, options).await? {
            QueueQueryResult::Status(status) => Ok(status),
            _ => Err(UNEXPECTED),
        }
    }

    /// Lists all queues of a namespace with their status, sorted by name.
    ///
    /// # Errors
    ///
    /// Fails if a partition doesn't respond in time ([`ServiceError::Query`]).
    pub async fn queues(&self, options: &RequestOptions) -> Result<BTreeMap<QueueName, QueueStatus>> {
        let count = self.data.partition_count().ok_or(QueryError::NoPartition)?;
        let mut found = stream::iter(0..count)
            .map(|partition| self.queues_of(PartitionId(partition), options))
            .buffer_unordered(PARTITIONS_AT_ONCE_MAX);
        let (mut queues, mut lanes) = (BTreeMap::new(), Vec::new());
        while let Some(some) = found.next().await {
            let (partition, some) = some?;
            for (name, status) in some {
                if self.partition(&name)? == partition {
                    queues.insert(name, status);
                } else {
                    lanes.push((name, partition, status));
                }
            }
        }
        for (name, partition, lane) in lanes {
            // Skip lanes that a deletion or a failed change of the lanes has left behind.
            if let Some(status) = queues.get_mut(&name)
                && self.partitions(&name, status.settings.lanes).contains(&partition)
            {
                status.add(&lane);
            }
        }
        Ok(queues)
    }

    async fn queues_of(
        &self,
        partition: PartitionId,
        options: &RequestOptions,
    ) -> Result<(PartitionId, Vec<(QueueName, QueueStatus)>)> {
        let mut all: Vec<(QueueName, QueueStatus)> = Vec::new();
        loop {
            let after = all.last().map(|(name, _)| name.clone());
            let found = self.query(partition, &QueueQuery::Queues(after), options).await?;
            let QueueQueryResult::Queues { queues, more } = found else { return Err(UNEXPECTED) };
            let is_over = !more || queues.is_empty();
            all.extend(queues);
            if is_over {
                return Ok((partition, all));
            }
        }
    }

    /// Lists all queues and lanes of a partition, in all namespaces: namespace, name and status.
    ///
    /// # Errors
    ///
    /// Fails if the partition doesn't respond in time ([`ServiceError::Query`]).
    pub async fn everything(
        &self,
        partition: PartitionId,
        options: &RequestOptions,
    ) -> Result<Vec<(String, QueueName, QueueStatus)>> {
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let found = self.query(partition, &QueueQuery::Everything(after), options).await?;
            let QueueQueryResult::Everything { queues, more } = found else { return Err(UNEXPECTED) };
            after = queues.last().map(|(id, ..)| *id);
            all.extend(queues.into_iter().map(|(_, namespace, name, status)| (namespace, name, status)));
            if !more || after.is_none() {
                return Ok(all);
            }
        }
    }
}
