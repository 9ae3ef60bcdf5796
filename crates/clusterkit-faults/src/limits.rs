//! Limits and timeouts of the test suite.

use std::time::Duration;

/// Maximum number of nodes. Each is a process on this machine.
pub(crate) const NODES_MAX: u32 = 9;
/// Maximum number of replicas of a partition. A smaller cluster has one on each node.
pub(crate) const COPIES_MAX: usize = 3;
/// Maximum time for a cluster to recover after all faults have been lifted.
pub(crate) const HEAL_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum time until nodes are idle after the load has ended and all replicas are in sync. Until then they
/// write checkpoints and finish catching up.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum CPU usage of a node without load, in percent of a core. A single spinning task uses 100 %.
pub(crate) const IDLE_PERCENT_MAX: f64 = 25.0;
/// Duration of a measurement of the CPU usage.
pub(crate) const IDLE_MEASURED: Duration = Duration::from_secs(2);
/// Number of faults after which at least one must have had an effect.
pub(crate) const FAULTS_FOR_EFFECT_MIN: u32 = 5;
/// Maximum time without an acknowledged write in a partition while enough of its replicas are connected, on
/// a machine with other load. A lost leader is normally replaced within one or two seconds.
pub(crate) const FAILOVER_MAX: Duration = Duration::from_secs(10);
/// Maximum time until a node under load has to stop if its disk neither writes nor syncs.
pub(crate) const ENDING_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval for polling a condition.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout of a request for the state of the cluster.
pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout that clients send to the nodes with each request.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of the clients themselves. It is longer, so that a node can report its own timeout.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
/// Time during which clients avoid a node that has not responded.
pub(crate) const AVOIDED: Duration = Duration::from_secs(1);
/// Maximum time for which a numbered write is repeated.
pub(crate) const REPEAT_TIMEOUT: Duration = Duration::from_secs(90);
/// Pause before a failed request is repeated.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// Maximum number of violations with a description in the report.
pub(crate) const FINDINGS_MAX: usize = 20;
/// Number of keys per page when all keys are read in the end.
pub(crate) const PAGE_KEYS: u32 = 1_000;

const _: () = assert!(REQUEST_TIMEOUT.as_millis() < ANSWER_TIMEOUT.as_millis());
