//! Commands that change a queue or many of its jobs.

use super::Abort;
use super::change::Changes;
use super::lanes::share;
use super::limits::DUE_MAX;
use super::row::{self, Bucket, Job};
use clusterkit_api::queue::{
    JobCounts, JobId, JobState, JobTotals, QueueAttributes, QueueId, QueueName, QueueRefusal, QueueResponse,
    QueueSetting, QueueSettings, check_attributes,
};

impl Changes<'_, '_> {
    pub(super) fn configure(
        &mut self,
        name: &QueueName,
        change: &QueueSetting,
    ) -> Result<QueueResponse, Abort> {
        if let QueueSetting::Lanes(lanes) = change {
            self.check_lanes_change(name, *lanes)?;
        }
        let queue = self.find(name)?.unwrap_or_else(|| self.create(name));
        let wakes_workers = match change {
            QueueSetting::Paused(false) => self.queue(queue)?.counts.ready > 0,
            // Workers then also watch the new lanes.
            QueueSetting::Lanes(_) => true,
            _ => false,
        };
        if wakes_workers {
            self.woken.insert(queue);
        }
        let now = self.now;
        let queue = self.queue(queue)?;
        match change {
            QueueSetting::Lanes(lanes) if *lanes != queue.settings.lanes => {
                let QueueSettings { lanes: known, rate, .. } = &mut queue.settings;
                *known = *lanes;
                *rate = rate.map(|rate| share(rate, 0, *lanes));
                queue.bucket = rate.map_or(queue.bucket, |rate| Bucket::full(rate, now));
            }
            QueueSetting::Rate(rate) if *rate != queue.settings.rate => {
                queue.settings.rate = *rate;
                queue.bucket = rate.map_or(queue.bucket, |rate| Bucket::full(rate, now));
            }
            QueueSetting::Lanes(_) | QueueSetting::Rate(_) => {}
            QueueSetting::Paused(is_paused) => queue.settings.is_paused = *is_paused,
            QueueSetting::RetriesMax(retries_max) => queue.settings.retries_max = *retries_max,
            QueueSetting::Visibility(visibility) => queue.settings.visibility = *visibility,
        }
        Ok(done(0, false))
    }

    /// Refuses a change of the number of lanes, unless the queue is empty and has one lane. A node that knows of
    /// several lanes relies on their number, so it can never change again. Existing jobs and keys would be in the
    /// wrong lane.
    fn check_lanes_change(&mut self, name: &QueueName, lanes: u32) -> Result<(), Abort> {
        let found = self.find(name)?;
        let known = self.lanes(found)?;
        if known == lanes {
            return Ok(());
        }
        let is_empty = match found {
            None => true,
            Some(queue) => {
                total(self.queue(queue)?.counts) == 0
                    && self.range(&row::owned(row::KEY, queue).all(), 1)?.entries.is_empty()
            }
        };
        if known == 1 && is_empty { Ok(()) } else { Err(QueueRefusal::LanesFixed(known).into()) }
    }

    pub(super) fn create_with(
        &mut self,
        name: &QueueName,
        attributes: &QueueAttributes,
    ) -> Result<QueueResponse, Abort> {
        if self.find(name)?.is_none() {
            self.create(name);
            self.state.put(row::attributes(self.namespace, name), row::write(attributes));
        }
        Ok(done(0, false))
    }

    pub(super) fn set_attributes(
        &mut self,
        name: &QueueName,
        set: &QueueAttributes,
        remove: &[String],
    ) -> Result<QueueResponse, Abort> {
        self.existing(name)?;
        let row = row::attributes(self.namespace, name);
        let mut attributes: QueueAttributes = self.state.get(&row)?.map_or_default(row::read);
        for name in remove {
            attributes.remove(name);
        }
        attributes.extend(set.clone());
        check_attributes(&attributes)?;
        self.state.put(row, row::write(&attributes));
        Ok(done(0, false))
    }

    pub(super) fn delete(&mut self, name: &QueueName) -> Result<QueueResponse, Abort> {
        let mut queue = self.unregister(name)?;
        self.state.delete(row::attributes(self.namespace, name));
        let jobs = total(queue.counts);
        // Keep the queue if it has several lanes. Nodes that know the number of lanes go on to use all of them,
        // and other nodes have to learn it from the first lane.
        if queue.settings.lanes > 1 {
            queue.settings = QueueSettings { lanes: queue.settings.lanes, ..QueueSettings::default() };
            (queue.counts, queue.totals) = (JobCounts::default(), JobTotals::default());
            self.register(queue);
        }
        Ok(done(jobs, false))
    }

    pub(super) fn purge(&mut self, name: &QueueName) -> Result<QueueResponse, Abort> {
        let mut queue = self.unregister(name)?;
        let jobs = total(queue.counts);
        queue.counts = JobCounts::default();
        self.register(queue);
        Ok(done(jobs, false))
    }

    pub(super) fn purge_dead(&mut self, name: &QueueName, jobs_max: u32) -> Result<QueueResponse, Abort> {
        let queue = self.existing(name)?;
        self.each_dead(queue, jobs_max, |changes, id, job| Ok(changes.discard(id, &job)?))
    }

    pub(super) fn replay(&mut self, name: &QueueName, jobs_max: u32) -> Result<QueueResponse, Abort> {
        let queue = self.existing(name)?;
        let (since, in_group) = (self.now, self.prepare_groups(queue)?);
        self.each_dead(queue, jobs_max, |changes, id, mut job| {
            (job.tries, job.failures, job.lost_leases) = (0, 0, 0);
            let state = if job.group.is_some() { in_group.clone() } else { JobState::Ready { since } };
            Ok(changes.set_state(id, &mut job, state)?)
        })
    }

    fn each_dead(
        &mut self,
        queue: QueueId,
        jobs_max: u32,
        act: impl Fn(&mut Self, JobId, Job) -> Result<(), Abort>,
    ) -> Result<QueueResponse, Abort> {
        let found = self.range(&row::owned(row::DEAD, queue).all(), (jobs_max as usize).clamp(1, DUE_MAX))?;
        let mut dead: Vec<_> = found.entries.iter().map(|(key, _)| row::read_job_id(queue, key)).collect();
        // Jobs that become ready together keep the order in which they were added, also within their groups.
        dead.sort_unstable();
        let jobs = dead.len() as u64;
        for id in dead {
            let job = self.job(id)?.expect("a dead job exists");
            act(self, id, job)?;
        }
        Ok(done(jobs, !found.is_complete))
    }
}

fn total(counts: JobCounts) -> u64 {
    counts.blocked + counts.dead + counts.delayed + counts.leased + counts.ready
}

fn done(jobs: u64, more: bool) -> QueueResponse {
    QueueResponse::Done { jobs: u32::try_from(jobs).unwrap_or(u32::MAX), more }
}
