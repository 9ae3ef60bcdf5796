//! All limits of this crate, except those of its storage.

use std::time::Duration;

use clusterkit_core::limits::PARTITIONS_MAX;
use clusterkit_storage::limits::{
    SEGMENT_BYTES_DEFAULT, SHARED_SEGMENTS_MAX, STATE_BATCH_BYTES_MAX, STATE_CACHE_BYTES_DEFAULT,
    STATE_CHANGES_MAX, STATE_FILES_DEFAULT, STATE_KEY_BYTES_MAX, STATE_VALUE_BYTES_MAX,
};

/// Maximum size of a key of a state machine, in bytes.
pub const KEY_BYTES_MAX: usize = STATE_KEY_BYTES_MAX - 1;
/// Maximum size of a value of a state machine, in bytes.
pub const VALUE_BYTES_MAX: usize = STATE_VALUE_BYTES_MAX;
/// Maximum size of a state machine's response to a command, in bytes.
pub const RESPONSE_BYTES_MAX: usize = STATE_VALUE_BYTES_MAX - 1;
/// Maximum number of changes (puts and deletes) by one command. Several changes of the same key count
/// separately.
pub const COMMAND_CHANGES_MAX: usize = STATE_CHANGES_MAX / 2;
/// Maximum total size of the keys and values that one command changes, in bytes. Each change adds 1 byte.
pub const COMMAND_BYTES_MAX: usize = STATE_BATCH_BYTES_MAX / 2 - (2 << 20);
/// Default size of the memory cache for the states of all partitions, in bytes.
pub const CACHE_BYTES_DEFAULT: usize = STATE_CACHE_BYTES_DEFAULT;
/// Maximum number of files that a node has open for its partitions, regardless of their number: segments of
/// the log, segments that are being prepared or freed, and state files.
pub const FILES_MAX: usize = SHARED_SEGMENTS_MAX + 16 + STATE_FILES_DEFAULT as usize;

const _: () = assert!(KEY_BYTES_MAX + VALUE_BYTES_MAX < COMMAND_BYTES_MAX);

/// Maximum number of inputs that wait for the engine of a shard. When the inbox is full, requests of clients are
/// refused, messages of replicas are dropped (their senders repeat them), and inputs of this node wait.
pub(crate) const INBOX_MAX: usize = 8_192;
/// Maximum number of messages of replicas in one input.
pub(crate) const INPUT_MESSAGES_MAX: usize = 32;
/// Maximum number of inputs that the engine takes before it carries out the resulting actions.
pub(crate) const TURN_MAX: usize = 512;
/// Size from which on a batch of messages to another node is sent, in bytes. A single message may be larger.
pub(crate) const NOTICE_BYTES_MAX: usize = 1 << 20;
/// Minimum size of a message body to be compressed, in bytes.
pub(crate) const LZ4_BYTES_MIN: usize = 16 << 10;
/// Size of the sample from the middle of a message body that decides whether the body is compressed, in
/// bytes.
pub(crate) const SAMPLE_BYTES: usize = 2 << 10;
/// Maximum decompressed size of a message body, in bytes. Equals the maximum size of any message.
pub(crate) const BODY_BYTES_MAX: usize = 64 << 20;
/// Maximum number of concurrent requests to the control plane, of all shards together.
pub(crate) const CONTROL_CALLS_MAX: usize = 256;
/// Maximum number of client requests that a node holds, forwards or answers at the same time.
pub(crate) const REQUESTS_MAX: usize = 65_536;
/// How long a request waits before it looks up its route again, unless the partition's record changes
/// earlier.
pub(crate) const ROUTE_PAUSE: Duration = Duration::from_millis(20);
/// Longest pause between two attempts of a write that waits for slow followers. The pause doubles from
/// [`ROUTE_PAUSE`], because each attempt sends the whole write to the leader again.
pub(crate) const STALL_PAUSE_MAX: Duration = Duration::from_millis(160);
/// How long a node may leave a request unanswered before it is probed, and the interval between two probes.
pub(crate) const PROBE_EVERY: Duration = Duration::from_millis(150);
/// Timeout of a probe. Pauses of 100 to 200 ms are common on busy machines.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_millis(250);
/// Pause before a node without a controller asks other nodes for their topology, and the timeout of these requests.
pub(crate) const TOPOLOGY_POLL: Duration = Duration::from_secs(1);
/// Maximum number of nodes that are asked for their topology at once.
pub(crate) const TOPOLOGY_SOURCES_MAX: usize = 4;
/// How long a node may be silent, or a newer topology missing, before requests are sent through another node.
/// After a leader's process is killed, requests don't wait this long: a new leader takes over earlier.
pub(crate) const SILENCE_MAX: Duration = Duration::from_millis(400);
/// Maximum deadline of a client request.
pub(crate) const DEADLINE_MAX: Duration = Duration::from_secs(60);
/// Interval of the engine's periodic tasks, such as removing writes whose clients have given up.
pub(crate) const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// Minimum time between two warnings about a wrong clock.
pub(crate) const CLOCK_WARNING_PAUSE: Duration = Duration::from_mins(10);
/// Pause before the state of a replaced replica is copied again, for example after the disk was full.
pub(crate) const SALVAGE_PAUSE: Duration = Duration::from_secs(30);
/// Size of a chunk of a snapshot, in bytes.
pub(crate) const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;
/// Maximum number of snapshots that a node sends at the same time, and that it receives at the same time.
pub(crate) const SNAPSHOTS_MAX: usize = 4;
/// Part of [`SNAPSHOTS_MAX`] that a node sends to the same receiver. This leaves room for another sender,
/// which has its own copy rate. With two, one snapshot is sent while the other waits for a response.
pub(crate) const SNAPSHOTS_PER_RECEIVER_MAX: usize = 2;
/// Number of urgent snapshots in addition to [`SNAPSHOTS_MAX`], for partitions that can't commit without them.
pub(crate) const SNAPSHOTS_URGENT_MAX: usize = 2;
/// Size of the chunks that an urgent snapshot sends before the other snapshots get their turn, in bytes.
pub(crate) const SNAPSHOT_URGENT_TURN_BYTES: usize = 8 * SNAPSHOT_CHUNK_BYTES;
/// Maximum time until the receiver of a snapshot acknowledges a chunk.
pub(crate) const SNAPSHOT_CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before a chunk is sent again after a connection failure. Attempts end after about [`SNAPSHOT_CHUNK_TIMEOUT`].
pub(crate) const SNAPSHOT_RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long log records are kept for a follower that was sent a snapshot and makes no progress. Must be
/// longer than the installation of a snapshot takes.
pub(crate) const TAIL_KEPT_MAX: Duration = Duration::from_mins(1);
/// Timeout of a request to the control plane. Afterwards the engine sends the request again. About as long as
/// it takes to replace a controller that hangs.
pub(crate) const CONTROL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long an incoming snapshot may receive no chunk before it is abandoned.
pub(crate) const SNAPSHOT_IDLE_MAX: Duration = Duration::from_secs(30);
/// Interval at which a waiting hook checks the progress of its replica.
pub(crate) const HOOK_PAUSE: Duration = Duration::from_millis(200);
/// How long a session read waits for this node's replica to catch up, before another replica is tried.
pub(crate) const SESSION_READ_LAG_MAX: Duration = Duration::from_millis(500);
/// Maximum number of events that a node keeps per partition, for watches that are slow or resume.
pub(crate) const EVENTS_KEPT: usize = 4_096;
/// Maximum total size of the events that a node keeps per partition, in bytes.
pub(crate) const EVENTS_BYTES_MAX: usize = 1 << 20;
/// Default rate at which a node sends snapshots, to all receivers together, in bytes per second.
pub const COPY_RATE_DEFAULT: u64 = 64 << 20;
/// Minimum rate at which a node sends snapshots, in bytes per second. At a lower rate, receivers would
/// abandon a snapshot because its chunks arrive too slowly.
pub const COPY_RATE_MIN: u64 = 8 << 20;
/// Default free disk space below which commands that add data are refused, in bytes. The reserve leaves room
/// for a segment of the log, for commands that were already accepted, and for deletes.
pub const DISK_RESERVE_DEFAULT: u64 = 3 * SEGMENT_BYTES_DEFAULT;
/// Interval at which a node repeats the report that its disk is short of space.
pub(crate) const SPACE_REPORT_EVERY: Duration = Duration::from_secs(2);
/// How long the report of a node that is short of disk space is valid.
pub(crate) const SPACE_REPORT_TTL: Duration = Duration::from_secs(10);
/// Timeout of a report about disk space.
pub(crate) const SPACE_REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of calls of watch filters for the commands that are applied together, which delay the task of a shard. If more
/// are needed, all watches are woken and filter the events in their own tasks.
pub(crate) const FILTER_CALLS_MAX: usize = 1 << 17;
/// How long a request for events waits at the other node if nothing happens in its partitions.
pub(crate) const EVENTS_WAIT: Duration = Duration::from_secs(10);
/// Additional time until the response to a request for events must have arrived.
pub(crate) const EVENTS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node isn't asked again for the events of a partition after it couldn't provide them.
pub(crate) const EVENTS_RETRY: Duration = Duration::from_millis(100);
/// Maximum number of concurrent requests for events to one node. A newer request ends the earlier ones.
pub(crate) const EVENTS_REQUESTS_MAX: usize = 2;
/// Maximum number of partitions in a request for events.
pub(crate) const EVENTS_CURSORS_MAX: usize = PARTITIONS_MAX as usize;
/// Size of the events after which no further partition is added to a response, in bytes. The last partition
/// may exceed it.
pub(crate) const EVENTS_RESPONSE_BYTES: usize = 4 << 20;
/// Maximum number of sessions that a node has open with a partition.
pub(crate) const POOL_SESSIONS_MAX: usize = 64;
/// How many sessions of this node a write tries before it fails.
pub(crate) const SESSION_ATTEMPTS_MAX: usize = 4;
/// Maximum number of responses of a partition that are kept for writes that aren't acknowledged yet.
pub(crate) const RESULTS_MAX: usize = 16_384;

// Each of the concurrent transfers gets its turn, which can end with a large entry, long before the receiver abandons it.
const _: () = {
    let turn_bytes = SNAPSHOT_URGENT_TURN_BYTES + KEY_BYTES_MAX + VALUE_BYTES_MAX;
    let round_secs = ((SNAPSHOTS_MAX + SNAPSHOTS_URGENT_MAX) * turn_bytes) as u64 / COPY_RATE_MIN;
    assert!(round_secs + SNAPSHOT_CHUNK_TIMEOUT.as_secs() < SNAPSHOT_IDLE_MAX.as_secs());
};
// A node that answers neither a request nor the following probe counts as silent at once.
const _: () = assert!(PROBE_EVERY.as_millis() + PROBE_TIMEOUT.as_millis() >= SILENCE_MAX.as_millis());
const _: () = assert!(RESULTS_MAX >= 2 * clusterkit_core::replica::WRITES_MAX);
