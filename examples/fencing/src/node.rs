//! One node of the example. It writes to the stores while it leads, and takes them over from the previous
//! leader.

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use clusterkit::hooks::{Activate, HookError, HookResult, PartitionHandler};
use clusterkit::{ClusterKit, Epoch, Lease, LeaseLost, PartitionId, Permit, Route, StartError};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::limits::{LOOK_PAUSE, NODES, ROUTE_PATIENCE, WRITE_TIME_MIN};
use crate::pipe::{Attempts, NodeCommand, Report, Tally, machine_time};
use crate::stores::{FencedValue, Kind, Store, StoreError, StoreLocations, WriteResult};

/// The only partition of the cluster.
const PARTITION: PartitionId = PartitionId(0);
/// Public address of the node. Not used, since there are no clients.
const PUBLIC_ADDR: &str = "127.0.0.1:0";

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[arg(long)]
    id: String,
    #[arg(long)]
    data_dir: PathBuf,
    /// Address of a member to join. Without it, this node forms a new cluster.
    #[arg(long)]
    seed: Option<String>,
    #[command(flatten)]
    places: StoreLocations,
}

/// Runs the node until its standard input ends.
pub(crate) fn run(options: Options) -> Result<(), NodeError> {
    let runtime = tokio::runtime::Runtime::new()?;
    let ended = runtime.block_on(serve(options));
    runtime.shutdown_background();
    ended
}

async fn serve(options: Options) -> Result<(), NodeError> {
    let stores: Arc<[Store]> = options.places.connect().await?.into();
    let node = ClusterKit::builder(&options.id, PUBLIC_ADDR)
        .listen("127.0.0.1:0")
        .data_dir(options.data_dir)
        .seeds(options.seed)
        .partitions(1)
        .handler(Arc::new(FencingHook { stores: Arc::clone(&stores) }))
        .launch()
        .await?;
    report(&Report::Listening { addr: node.protocol().node_addr() });
    node.ready().await?;
    let owner = Owner { node: node.clone(), stores, halt: CancellationToken::new() };
    tokio::select! {
        ended = node.stopped() => Ok(ended?),
        ended = follow_orders(owner) => ended,
        never = tell_when_whole(&node) => match never {},
    }
}

/// The hook that closes the stores to all previous leaders.
struct FencingHook {
    stores: Arc<[Store]>,
}

impl PartitionHandler for FencingHook {
    /// Runs before the lease opens. A store refuses epochs older than the newest it has seen. So this
    /// writes the new epoch to each store, after which delayed writes of previous leaders are refused.
    async fn activate(&self, stage: Activate) -> HookResult {
        for store in self.stores.iter() {
            let held = FencedValue { epoch: stage.epoch, value: store.read().await?.value };
            if store.write(&held).await? == WriteResult::Stale {
                return Err(HookError::refuse(format!("the {} has a newer epoch", store.kind())));
            }
            report(&Report::TookOver(held));
        }
        Ok(())
    }
}

/// Writes to the stores while this node leads the partition.
#[derive(Clone)]
struct Owner {
    node: ClusterKit,
    stores: Arc<[Store]>,
    halt: CancellationToken,
}

impl Owner {
    async fn write_while_leading(self) {
        let mut topology = self.node.watch();
        while !self.halt.is_cancelled() {
            let route = tokio::select! {
                route = self.node.protocol().route_partition_settled(PARTITION, ROUTE_PATIENCE) => route,
                () = self.halt.cancelled() => return,
            };
            match route {
                Route::Local(lease) => self.write_under(&lease).await,
                Route::Remote { .. } => tokio::select! {
                    _ = topology.changed() => {}
                    () = self.halt.cancelled() => {}
                },
                _ => {}
            }
        }
    }

    /// Writes until the lease has ended.
    async fn write_under(&self, lease: &Lease) {
        let mut count = 0_u64;
        while !self.halt.is_cancelled() {
            count += 1;
            let value = format!("write {count} of {} under epoch {}", self.node.node_id(), lease.epoch());
            if let Err(failed) = self.write(lease, value).await {
                let (epoch, in_flight) = (lease.epoch(), failed.in_flight());
                report(&Report::Failed { epoch, in_flight, why: failed.to_string() });
                return sleep(LOOK_PAUSE).await;
            }
        }
    }

    /// Makes one write under a permit of the lease, in the way that every program with external stores
    /// should.
    async fn write(&self, lease: &Lease, value: String) -> Result<(), WriteError> {
        let permit = lease.begin().map_err(WriteError::NotBegun)?;
        let held = FencedValue { epoch: permit.epoch(), value };
        for store in self.stores.iter() {
            if store.write(&held).await? == WriteResult::Stale {
                return Err(WriteError::Fenced { store: store.kind() });
            }
        }
        sleep(WRITE_TIME_MIN).await;
        let looked = machine_time();
        permit.confirm().map_err(WriteError::NotConfirmed)?;
        // The write is complete only after the permit was confirmed.
        report(&Report::Wrote { held, looked });
        Ok(())
    }
}

/// A write was not confirmed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
enum WriteError {
    /// A store refused the write. Other stores may have accepted it; the new leader decides which value
    /// remains.
    #[error("the {store} has already accepted a newer epoch")]
    Fenced { store: Kind },
    /// Nothing changed.
    #[error("the write was not begun: {0}")]
    NotBegun(LeaseLost),
    /// The outcome is unknown.
    #[error("the write was not confirmed: {0}")]
    NotConfirmed(LeaseLost),
    /// The outcome is unknown.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl WriteError {
    fn in_flight(&self) -> bool {
        !matches!(self, Self::NotBegun(_))
    }
}

/// Executes the orders that arrive on standard input, until it ends.
async fn follow_orders(owner: Owner) -> Result<(), NodeError> {
    let mut writing = Some(tokio::spawn(owner.clone().write_while_leading()));
    let mut prepared = None;
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        match serde_json::from_str(&line)? {
            NodeCommand::Prepare { writes } => prepared = prepare(&owner, writes),
            NodeCommand::Attempt => attempt(&owner, prepared.take()).await,
            NodeCommand::Halt => halt(&owner, writing.take()).await,
        }
    }
    Ok(())
}

/// Writes that were begun and not finished before the owner is stopped.
struct Prepared {
    lease: Lease,
    permits: Vec<Permit>,
}

fn prepare(owner: &Owner, writes: u32) -> Option<Prepared> {
    let prepared = owner.node.lead(PARTITION).and_then(|lease| {
        let permits = (0..writes).map(|_| lease.begin()).collect::<Result<_, _>>()?;
        Ok(Prepared { lease, permits })
    });
    let prepared = prepared.ok();
    report(&Report::Prepared { epoch: prepared.as_ref().map(|prepared| prepared.lease.epoch()) });
    prepared
}

async fn attempt(owner: &Owner, prepared: Option<Prepared>) {
    let attempted = match prepared {
        Some(prepared) => prepared.attempt(&owner.stores).await.map_err(|error| error.to_string()),
        None => Err("no writes were prepared".to_owned()),
    };
    report(&Report::Attempted(attempted));
}

impl Prepared {
    /// Tries the stale writes while another node leads: first through the lease, then directly on the
    /// stores.
    async fn attempt(self, stores: &[Store]) -> Result<Attempts, StoreError> {
        let (lease, writes) = (self.lease, self.permits.len());
        let confirm = self.permits.into_iter().map(|permit| permit.confirm().is_ok()).collect();
        let begin = (0..writes).map(|_| lease.begin().is_ok()).collect();
        let mut attempts = Attempts { confirm, begin, stores: Default::default() };
        for store in stores {
            attempts.stores.insert(store.kind(), write_stale(store, lease.epoch(), writes).await?);
        }
        Ok(attempts)
    }
}

/// Writes to a store with the old epoch and without checking the lease, like a write that was sent before
/// the stop and arrives after it.
async fn write_stale(store: &Store, epoch: Epoch, writes: usize) -> Result<Tally, StoreError> {
    let mut tally = Tally::default();
    for number in 1..=writes {
        let stale = FencedValue { epoch, value: format!("stale write {number}") };
        tally.count(store.write(&stale).await? == WriteResult::Accepted);
    }
    Ok(tally)
}

async fn halt(owner: &Owner, writing: Option<JoinHandle<()>>) {
    owner.halt.cancel();
    if let Some(writing) = writing {
        // The task ends after its current write, and does not panic.
        drop(writing.await);
    }
    report(&Report::Halted);
}

/// Reports once the cluster is complete. Never returns, so that it can be polled together with other
/// futures.
async fn tell_when_whole(node: &ClusterKit) -> ! {
    while !is_whole(node) {
        sleep(LOOK_PAUSE).await;
    }
    report(&Report::Whole);
    std::future::pending().await
}

/// Returns true if every node is a voter and has an in-sync replica of the partition.
fn is_whole(node: &ClusterKit) -> bool {
    let in_sync = node.protocol().partition_info(PARTITION).map_or(0, |record| record.in_sync.len());
    in_sync == NODES && node.protocol().control_plane().voters.len() == NODES
}

fn report(report: &Report) {
    let line = serde_json::to_string(report).expect("a report is valid JSON");
    // A write error means that the parent process has ended, and then this node ends as well.
    drop(writeln!(io::stdout().lock(), "{line}"));
}

/// The node failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum NodeError {
    #[error("cannot read standard input: {0}")]
    Io(#[from] io::Error),
    #[error("invalid order: {0}")]
    Order(#[from] serde_json::Error),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Store(#[from] StoreError),
}
