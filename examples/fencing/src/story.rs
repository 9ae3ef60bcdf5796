//! The sequence of events: the owner writes, is stopped and replaced, resumes, and tries its stale writes.

use std::io;
use std::path::Path;
use std::time::Duration;

use clusterkit::Epoch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::Options;
use crate::cluster::{Cluster, ClusterError, EpochWrites, View, name};
use crate::limits::{DEADLINE, GOOD_WRITES_MIN, LOOK_PAUSE, NODES, PREPARATIONS_MAX, STOPS_MAX};
use crate::outcome::{GoodWrites, Local, Outcome, StoreOutcome, Trial, seconds};
use crate::pipe::{Attempts, NodeCommand, Tally, machine_time};
use crate::processes::{self, Processes};
use crate::servers::{self, ServerError, Skipped};
use crate::stores::{FencedValue, FileStore, Store, StoreError, StoreLocations};

/// Runs the story once. The caller ends the processes in `processes`.
pub(crate) async fn tell(
    home: &Path,
    options: &Options,
    processes: &mut Processes,
) -> Result<Outcome, StoryError> {
    let (places, skipped) = servers::start(home, processes).await?;
    let stores = places.connect().await?;
    for store in &stores {
        store.create().await?;
    }
    say_stores(options, &stores, &skipped);
    let cluster = Cluster::start(home, &places, processes).await?;
    let mut story = Story { options, places, stores, skipped, cluster };
    let owner = story.prepare().await?;
    let absence = story.stop(&owner).await?;
    let attempts = story.go_on(&owner, &absence).await?;
    story.finish(&owner, absence, &attempts).await
}

fn say_stores(options: &Options, stores: &[Store], skipped: &[Skipped]) {
    for store in stores {
        options.say(&format!("store with fencing: {}", store.kind()));
    }
    for Skipped { kind, reason } in skipped {
        options.say(&format!("skipped the {kind}: {reason}"));
    }
}

struct Story<'a> {
    options: &'a Options,
    places: StoreLocations,
    stores: Vec<Store>,
    skipped: Vec<Skipped>,
    cluster: Cluster,
}

/// The node that is stopped.
struct Owner {
    number: usize,
    /// The node's epoch at that time.
    epoch: Epoch,
}

/// The time during which the owner was stopped.
struct StopPeriod {
    until_takeover: Duration,
    whole: Duration,
    /// Time of [`machine_time`] at which the owner was resumed.
    end: Duration,
}

impl Story<'_> {
    /// Lets the leader write for a while, and has it begin the writes that it will try to finish after the
    /// stop.
    async fn prepare(&mut self) -> Result<Owner, StoryError> {
        for _ in 0..PREPARATIONS_MAX {
            let writer = |views: &[View]| writer_since(views, Epoch::default());
            let (number, _) = self.cluster.until("a node leads and writes", writer).await?;
            if let Some(epoch) = self.cluster.prepare(number, self.options.writes).await? {
                let (name, writes) = (name(number), self.options.writes);
                self.options.say(&format!(
                    "\n{name} leads under epoch {epoch}; {writes} more writes are begun but not finished"
                ));
                return Ok(Owner { number, epoch });
            }
        }
        Err(StoryError::NoOwner)
    }

    /// Stops the owner until another node has taken over, and at least for the requested time.
    async fn stop(&mut self, owner: &Owner) -> Result<StopPeriod, StoryError> {
        let stopped = self.stop_outside_of_the_lock(owner).await?;
        self.options.say(&format!("stopped {}", name(owner.number)));
        let successor = |views: &[View]| writer_since(views, owner.epoch.next());
        let (number, epoch) = self.cluster.until("another node leads and writes", successor).await?;
        let until_takeover = stopped.elapsed();
        self.options.say(&format!(
            "{} leads under epoch {epoch} and has made {GOOD_WRITES_MIN} writes, {:.1} s later",
            name(number),
            until_takeover.as_secs_f64()
        ));
        sleep_until(stopped + self.options.stop_for).await;
        // The command waits in the pipe, so that the owner reads it right after it resumes.
        self.cluster.order(owner.number, &NodeCommand::Attempt).await?;
        let end = machine_time();
        processes::resume(self.cluster.pid(owner.number))?;
        Ok(StopPeriod { until_takeover, whole: stopped.elapsed(), end })
    }

    /// Stops the owner at a moment when it doesn't hold the lock of the file. Otherwise its successor could
    /// not write either until the owner resumes, which would be correct but isn't the case to demonstrate.
    async fn stop_outside_of_the_lock(&self, owner: &Owner) -> Result<Instant, StoryError> {
        let (file, pid) = (FileStore::new(&self.places.file), self.cluster.pid(owner.number));
        for _ in 0..STOPS_MAX {
            processes::stop(pid).await?;
            if !file.is_locked()? {
                return Ok(Instant::now());
            }
            processes::resume(pid)?;
            sleep(LOOK_PAUSE).await;
        }
        Err(StoryError::AlwaysLocked)
    }

    /// Waits until the old owner has tried its stale writes, and the new owner has written again.
    async fn go_on(&mut self, owner: &Owner, absence: &StopPeriod) -> Result<Attempts, StoryError> {
        let (name, whole) = (name(owner.number), absence.whole.as_secs_f64());
        self.options.say(&format!("resumed {name} after {whole:.1} s; it tries to finish its writes"));
        let attempted = |views: &[View]| views[owner.number].attempted.clone();
        let attempts = self.cluster.until("the old owner has tried the stale writes", attempted).await?;
        let attempts = attempts.map_err(|why| StoryError::NotTried { why })?;
        let ended = |views: &[View]| led(views, owner).failure.clone();
        let failure = self.cluster.until("the old lease has ended", ended).await?;
        self.options.say(&format!("the write loop of {name} has ended: {}", failure.why));
        let before = writes_since(&self.cluster.views(), owner.epoch.next());
        let more = |views: &[View]| {
            (writes_since(views, owner.epoch.next()) >= before + GOOD_WRITES_MIN).then_some(())
        };
        self.cluster.until("the new owner writes again", more).await?;
        Ok(attempts)
    }

    /// Stops the writes of all nodes, and compares the contents of the stores with the last write.
    async fn finish(
        &mut self,
        owner: &Owner,
        absence: StopPeriod,
        attempts: &Attempts,
    ) -> Result<Outcome, StoryError> {
        for number in 0..NODES {
            self.cluster.order(number, &NodeCommand::Halt).await?;
        }
        let halted = |views: &[View]| views.iter().all(|view| view.has_halted).then_some(());
        self.cluster.until("all nodes have stopped writing", halted).await?;
        let stores = self.trials(attempts).await?;
        let views = self.cluster.views();
        let old = led(&views, owner);
        let outcome = Outcome {
            ok: false,
            nodes: NODES,
            writes: self.options.writes,
            stopped_s: seconds(absence.whole),
            takeover_s: seconds(absence.until_takeover),
            epoch_old: owner.epoch,
            epoch_new: newest(&views).epoch,
            good_writes: GoodWrites { before: old.writes, after: writes_since(&views, owner.epoch.next()) },
            local: Local {
                confirm: attempts.confirm,
                begin: attempts.begin,
                in_flight: in_flight(&old, absence.end),
            },
            stores,
        };
        Ok(outcome.judged())
    }

    /// Returns the result for each store.
    async fn trials(&self, attempts: &Attempts) -> Result<Vec<StoreOutcome>, StoryError> {
        let mut outcomes = Vec::new();
        for store in &self.stores {
            let stale = attempts.stores.get(&store.kind()).copied().unwrap_or_default();
            let trial = Trial::Ran { stale, holds_newest: self.holds_newest(store).await? };
            outcomes.push(StoreOutcome { store: store.kind(), trial });
        }
        for Skipped { kind, reason } in &self.skipped {
            outcomes.push(StoreOutcome { store: *kind, trial: Trial::Skipped(reason.clone()) });
        }
        Ok(outcomes)
    }

    /// Returns true if `store` holds the last write of the newest epoch. Waits for a while, since
    /// leadership may just have moved.
    async fn holds_newest(&self, store: &Store) -> Result<bool, StoryError> {
        let deadline = Instant::now() + DEADLINE / 4;
        while store.read().await? != newest(&self.cluster.views()) {
            if Instant::now() > deadline {
                return Ok(false);
            }
            sleep(LOOK_PAUSE).await;
        }
        Ok(true)
    }
}

/// Returns the node that has made enough writes under the newest epoch, unless that epoch is older than
/// `epoch`.
fn writer_since(views: &[View], epoch: Epoch) -> Option<(usize, Epoch)> {
    let all = views
        .iter()
        .enumerate()
        .flat_map(|(number, view)| view.led.iter().map(move |(epoch, led)| (*epoch, number, led.writes)));
    let (newest, number, writes) = all.max()?;
    (newest >= epoch && writes >= GOOD_WRITES_MIN).then_some((number, newest))
}

/// Returns the number of confirmed writes under `epoch` and later epochs.
fn writes_since(views: &[View], epoch: Epoch) -> u64 {
    let epochs = views.iter().flat_map(|view| view.led.range(epoch..));
    epochs.map(|(_, led)| led.writes).sum()
}

/// Returns the value that every store should hold once all writes have ended.
fn newest(views: &[View]) -> FencedValue {
    let all = views.iter().flat_map(|view| view.led.values());
    all.map(|led| &led.newest).max_by_key(|held| held.epoch).cloned().unwrap_or_default()
}

/// Returns the owner's writes under the epoch in which it was stopped.
fn led(views: &[View], owner: &Owner) -> EpochWrites {
    views[owner.number].led.get(&owner.epoch).cloned().unwrap_or_default()
}

/// Returns the outcome of the write that was in progress in the owner's write loop when it was stopped, if
/// there was one.
fn in_flight(old: &EpochWrites, end: Duration) -> Tally {
    let is_confirmed = old.looked > end;
    let is_refused = old.failure.as_ref().is_some_and(|failure| failure.in_flight);
    Tally { tried: u32::from(is_confirmed) + u32::from(is_refused), accepted: u32::from(is_confirmed) }
}

/// The story could not be completed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum StoryError {
    #[error("could not stop the owner: it held the lock of the file at every attempt")]
    AlwaysLocked,
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("interrupted; all child processes were stopped")]
    Interrupted,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("no node led the partition for long enough")]
    NoOwner,
    #[error("could not try the stale writes: {why}")]
    NotTried { why: String },
    #[error(transparent)]
    Server(#[from] ServerError),
    #[error(transparent)]
    Store(#[from] StoreError),
}
