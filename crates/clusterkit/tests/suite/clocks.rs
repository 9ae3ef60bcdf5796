//! Tests of nodes with faulty clocks.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use clusterkit::core::control::Rejected;
use clusterkit::core::time::Instant;
use clusterkit::net::{BoxFuture, Clock, WallTime};
use clusterkit::testing::{Cluster, SimDisk, TokioClock};
use clusterkit::{Builder, JoinRefusal, StartError};

/// Upper limit for every wait, so that a hanging test fails.
const PATIENCE: Duration = Duration::from_secs(200);
const HOUR_MILLIS: i64 = 3_600_000;

/// A clock whose wall-clock time changes by a fixed step at each reading, and that can be broken.
#[derive(Debug)]
struct OddClock {
    steady: TokioClock,
    wall: AtomicI64,
    wall_step: i64,
    broken: AtomicBool,
}

impl OddClock {
    fn new(wall_step: i64) -> Arc<Self> {
        let wall = AtomicI64::new(1_000 * HOUR_MILLIS);
        Arc::new(Self {
            steady: TokioClock::new(WallTime(0)),
            wall,
            wall_step,
            broken: AtomicBool::new(false),
        })
    }
}

impl Clock for OddClock {
    fn now(&self) -> Instant {
        self.steady.now()
    }

    fn wall(&self) -> WallTime {
        WallTime(self.wall.fetch_add(self.wall_step, Ordering::Relaxed).unsigned_abs())
    }

    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()> {
        assert!(!self.broken.load(Ordering::Relaxed), "the clock is broken");
        self.steady.sleep_until(deadline)
    }
}

/// Returns a builder for node `number` on its own host, with a new disk and the given clock.
fn node(cluster: &mut Cluster, number: u32, host: &str, clock: Arc<OddClock>) -> Builder {
    let net = Arc::new(cluster.net().host(host));
    let builder = cluster.builder(number).environment(clock, net, Arc::new(SimDisk::new()));
    builder.listen(&format!("{host}:7000"))
}

#[tokio::test(start_paused = true)]
async fn node_id_conflicts_are_tolerated_for_a_time_independent_of_the_wall_clock() {
    for step in [HOUR_MILLIS, 0, -HOUR_MILLIS] {
        let mut cluster = Cluster::start(3).await;
        let start = tokio::time::Instant::now();
        let double = node(&mut cluster, 3, "elsewhere", OddClock::new(step));
        let ended = tokio::time::timeout(PATIENCE, double.start()).await;
        let error = ended.expect("response").expect_err("the node id is in use");
        let in_use =
            |refusal: &JoinRefusal| matches!(refusal, JoinRefusal::Rejected(Rejected::NodeIdInUse { .. }));
        assert_matches!(&error, StartError::Refused(refusal) if in_use(refusal), "{error}");
        let took = start.elapsed();
        assert!(took >= Duration::from_secs(3) && took < Duration::from_secs(5), "it took {took:?}");
    }
}

/// Once a node is ready, only the controller's task uses the node's clock for sleeping.
#[tokio::test(start_paused = true)]
async fn a_panic_in_the_controller_task_stops_the_node() {
    let mut cluster = Cluster::new();
    let clock = OddClock::new(1);
    let node = node(&mut cluster, 1, "node-1", clock.clone()).expect(1).start();
    let node = tokio::time::timeout(PATIENCE, node).await.expect("response").expect("cluster is formed");
    clock.broken.store(true, Ordering::Relaxed);
    let error =
        tokio::time::timeout(PATIENCE, node.stopped()).await.expect("node stops").expect_err("node fails");
    assert!(error.to_string().contains("a task of this node panicked"), "{error}");
    assert!(!node.protocol().is_ready());
}
