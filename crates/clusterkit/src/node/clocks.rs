//! Reads the wall clocks of the voters, for the time of the cluster (rule W3).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::cluster_clock::CLOCK_TOLERANCE;
use clusterkit_core::topology::Node;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::timeout;
use tracing::{info, warn};

use super::message::kind;
use super::shared::Shared;
use crate::coordinator::raft::{ControlView, RaftGroup};
use crate::net::WallTime;

/// Pause between two readings of the clocks.
const READING_PAUSE: Duration = Duration::from_secs(10);
/// Pause after a live voter has failed to respond.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl Shared {
    /// Returns the time of the cluster.
    pub(crate) fn cluster_time(&self) -> WallTime {
        WallTime(self.cluster_clock.read().time(self.now(), self.settings.clock.wall().0))
    }
}

/// Waits until other voters have confirmed this node's clock, or all have responded, because the node may lead at once.
pub(super) async fn check_at_start(shared: &Shared, view: &ControlView) {
    // When the whole cluster starts, a voter can respond before it is recorded as alive.
    let mut readings: FuturesUnordered<_> =
        other_voters(shared, view).map(|node| read(shared, node)).collect();
    let count = readings.len();
    let is_confirmed =
        || shared.cluster_clock.read().is_confirmed(shared.now(), shared.settings.clock.wall().0, count);
    let checked = async { while !is_confirmed() && readings.next().await.is_some() {} };
    // The node sends no heartbeats yet, so a voter that hangs must not delay it for long.
    timeout(shared.patience() / 4, checked).await.unwrap_or_default();
}

/// Reads the clocks of the live voters regularly, and whenever these voters change.
pub(super) async fn run(shared: Arc<Shared>, raft: RaftGroup) {
    let live_runs = |view: &ControlView| -> Vec<_> {
        let live = other_voters(&shared, view).filter(|node| node.is_live());
        live.map(|node| (node.store, node.incarnation)).collect()
    };
    let (mut views, mut has_warned) = (raft.views.clone(), false);
    loop {
        let view = raft.view();
        let live = other_voters(&shared, &view).filter(|node| node.is_live());
        let readings: FuturesUnordered<_> = live.map(|node| read(&shared, node)).collect();
        let responded: Vec<bool> = readings.collect().await;
        shared.cluster_clock.write().handle_voters(&raft.view().voters);
        has_warned = log_difference(&shared, has_warned);
        let pause = if responded.contains(&false) { RETRY_PAUSE } else { READING_PAUSE };
        let asked = live_runs(&view);
        if let Ok(Err(_closed)) = timeout(pause, views.wait_for(|view| live_runs(view) != asked)).await {
            return;
        }
    }
}

fn other_voters<'a>(shared: &Shared, view: &'a ControlView) -> impl Iterator<Item = &'a Node> {
    let others = view.voters.iter().filter(|store| **store != shared.store);
    others.filter_map(|store| view.state.topology.node_of_store(*store))
}

/// Reads the clock of a voter. Returns false if the voter doesn't respond.
async fn read(shared: &Shared, voter: &Node) -> bool {
    let asked_at = shared.now();
    let Ok(wall_ms) = shared.ask(&voter.into(), kind::WALL_CLOCK, Bytes::new(), CLOCK_TOLERANCE).await else {
        return false;
    };
    shared.cluster_clock.write().handle_reading(shared.now(), voter.store, asked_at, wall_ms);
    true
}

/// Logs when this node's wall clock begins or ceases to differ from the time of the cluster. Returns true if it differs.
fn log_difference(shared: &Shared, has_warned: bool) -> bool {
    let own = shared.settings.clock.wall().0;
    let ahead_ms = i128::from(own) - i128::from(shared.cluster_clock.read().time(shared.now(), own));
    if ahead_ms != 0 && !has_warned {
        warn!(
            target: "clusterkit::node", ahead_ms,
            "the wall clock of this node differs from those of other nodes; data expires by their time; check the time synchronization of all machines"
        );
    } else if ahead_ms == 0 && has_warned {
        info!(target: "clusterkit::node", "the wall clock of this node agrees with the cluster again");
    }
    ahead_ms != 0
}
