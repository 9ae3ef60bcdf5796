//! Migration between real nodes over real sockets.

use std::future::Future;
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use clusterkit::hooks::{CatchUp, HookResult, PartitionHandler};
use clusterkit::migration::{Migration, Rate};
use clusterkit::security::{JoinToken, Security};
use clusterkit::{Builder, ClusterKit, PartitionId};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::store::TestStore;

/// Upper limit for every wait, so that a hanging test fails.
const PATIENCE: Duration = Duration::from_secs(60);
const PARTITIONS: u32 = 1;
const KEYS: u64 = 5_000;

static FOUNDING: LazyLock<JoinToken> = LazyLock::new(|| JoinToken::founding().unwrap());

struct Handler(Migration);

impl PartitionHandler for Handler {
    async fn catch_up(&self, stage: CatchUp) -> HookResult {
        self.0.catch_up(&stage).await
    }
}

struct Node {
    kit: ClusterKit,
    store: Arc<TestStore>,
    migration: Migration,
}

async fn within<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, work).await.expect("finished in time")
}

fn builder(dir: &Path, number: u32, public_addr: &str, seeds: &[&Node]) -> Builder {
    ClusterKit::builder(&format!("node-{number}"), public_addr)
        .listen("127.0.0.1:0")
        .data_dir(dir.join(number.to_string()))
        .partitions(PARTITIONS)
        // As between machines, nodes need their certificates.
        .security(Security::default().trust_local(false).join_token(FOUNDING.clone()))
        .seeds(seeds.iter().map(|node| node.kit.protocol().node_addr()))
}

/// Starts a node whose public port is behind `proxy`, if there is one.
async fn start(dir: &Path, number: u32, seeds: &[&Node], store: TestStore, proxy: Option<Proxy>) -> Node {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let own_addr = listener.local_addr().unwrap().to_string();
    let public_addr = proxy.map_or(own_addr.clone(), |proxy| proxy.run(own_addr));
    let store = Arc::new(store);
    let migration = Migration::new(Arc::clone(&store), Rate::default());
    let builder = builder(dir, number, &public_addr, seeds).handler(Arc::new(Handler(migration.clone())));
    let kit = builder.launch().await.unwrap();
    let app = clusterkit::http::router(&kit).merge(migration.routes(&kit));
    let served = kit.clone();
    tokio::spawn(async move {
        clusterkit::http::serve(&served, listener, app, CancellationToken::new()).await;
    });
    within(kit.ready()).await.unwrap();
    Node { kit, store, migration }
}

async fn in_sync(node: &Node, count: usize) {
    let mut topology = node.kit.watch();
    let all = topology.wait_for(|topology| {
        let partitions = &topology.partitions;
        !partitions.is_empty() && partitions.iter().all(|record| record.in_sync.len() == count)
    });
    within(all).await.unwrap();
}

fn check_copied(from: &Node, to: &Node) {
    for partition in (0..PARTITIONS).map(PartitionId) {
        assert_eq!(to.store.entries(partition).len() as u64, KEYS);
        assert!(to.store.entries(partition) == from.store.entries(partition), "{partition} differs");
    }
}

#[tokio::test]
async fn a_new_replica_has_the_same_entries_as_the_leader() {
    let dir = TempDir::new().unwrap();
    let first = start(dir.path(), 1, &[], TestStore::with(PARTITIONS, KEYS), None).await;
    // Entries that the target had before must be removed, because some of them may have been deleted since.
    let second = start(dir.path(), 2, &[&first], TestStore::with(PARTITIONS, KEYS + 7), None).await;
    in_sync(&second, 2).await;
    check_copied(&first, &second);
}

#[tokio::test]
async fn an_interrupted_copy_resumes_after_the_last_received_key() {
    let dir = TempDir::new().unwrap();
    // About half of the data.
    let proxy = Proxy::cutting_after(KEYS * 65).await;
    let first = start(dir.path(), 1, &[], TestStore::with(PARTITIONS, KEYS), Some(proxy)).await;
    let second = start(dir.path(), 2, &[&first], TestStore::default(), None).await;
    in_sync(&second, 2).await;
    check_copied(&first, &second);
    let reads = first.store.read_after(PartitionId(0));
    assert!(!reads.is_sorted_by(|one, next| one < next), "the copy was not interrupted: {reads:?}");
    assert_eq!(
        reads.iter().filter(|after| after.is_none()).count(),
        1,
        "the copy started from the beginning again: {reads:?}"
    );
}

#[tokio::test]
async fn copying_succeeds_after_temporary_storage_errors() {
    let dir = TempDir::new().unwrap();
    let (source, target) = (TestStore::with(PARTITIONS, KEYS), TestStore::default());
    source.fail(2, 3);
    target.fail(3, 1);
    let first = start(dir.path(), 1, &[], source, None).await;
    let second = start(dir.path(), 2, &[&first], target, None).await;
    in_sync(&second, 2).await;
    check_copied(&first, &second);
    assert_eq!((first.store.fails_left(), second.store.fails_left()), (0, 0));
}

#[tokio::test]
async fn a_partition_can_be_sent_to_another_replica() {
    let dir = TempDir::new().unwrap();
    let first = start(dir.path(), 1, &[], TestStore::default(), None).await;
    let second = start(dir.path(), 2, &[&first], TestStore::default(), None).await;
    in_sync(&first, 2).await;
    in_sync(&second, 2).await;
    let sender = Migration::new(Arc::new(TestStore::with(1, KEYS)), Rate::default());
    second.store.fail(2, 1);
    within(sender.send(&first.kit, PartitionId(0), second.kit.node_id())).await.unwrap();
    assert_eq!(second.store.entries(PartitionId(0)).len() as u64, KEYS);
    let nowhere = within(first.migration.send(&first.kit, PartitionId(PARTITIONS), second.kit.node_id()));
    assert!(nowhere.await.is_err());
}

/// Passes the stages of `catch_up` to the test, and never returns from the hook.
struct PassesStage(mpsc::Sender<CatchUp>);

impl PartitionHandler for PassesStage {
    async fn catch_up(&self, stage: CatchUp) -> HookResult {
        self.0.send(stage).await?;
        std::future::pending().await
    }
}

#[tokio::test]
async fn a_cancelled_hook_waits_until_the_partition_is_cleared() {
    let dir = TempDir::new().unwrap();
    let first = start(dir.path(), 1, &[], TestStore::default(), None).await;
    let (stages, mut received) = mpsc::channel(1);
    let builder = builder(dir.path(), 2, "127.0.0.1:1", &[&first]).handler(Arc::new(PassesStage(stages)));
    let _second = builder.launch().await.unwrap();
    let stage = within(received.recv()).await.unwrap();
    let store = Arc::new(TestStore::with(PARTITIONS, KEYS));
    let migration = Migration::new(Arc::clone(&store), Rate::default());
    let cancel = async { stage.context.cancelled().cancel() };
    let (result, ()) = tokio::join!(biased; within(migration.catch_up(&stage)), cancel);
    assert_eq!((result.is_err(), store.entries(stage.partition).len()), (true, 0));

    // A hook that is already cancelled deletes nothing.
    let store = Arc::new(TestStore::with(PARTITIONS, 7));
    let result = within(Migration::new(Arc::clone(&store), Rate::default()).catch_up(&stage)).await;
    assert_eq!((result.is_err(), store.entries(stage.partition).len()), (true, 7));
}

/// Proxy in front of a node. Breaks the first connection on which the node sends more than `bytes_max`
/// bytes.
struct Proxy {
    listener: TcpListener,
    bytes_max: u64,
}

impl Proxy {
    async fn cutting_after(bytes_max: u64) -> Self {
        Self { listener: TcpListener::bind("127.0.0.1:0").await.unwrap(), bytes_max }
    }

    /// Starts the proxy, and returns its address.
    fn run(self, target: String) -> String {
        let addr = self.listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let mut bytes_max = self.bytes_max;
            loop {
                let (client, _) = self.listener.accept().await.unwrap();
                let server = TcpStream::connect(&target).await.unwrap();
                bytes_max = pass_on(client, server, bytes_max).await;
            }
        });
        addr
    }
}

/// Forwards data in both directions, with at most `bytes_max` bytes from the server. Returns the remaining
/// limit. Handles one connection at a time, which is enough because a node opens one connection to each
/// other node.
async fn pass_on(client: TcpStream, server: TcpStream, bytes_max: u64) -> u64 {
    let (mut from_client, mut to_client) = client.into_split();
    let (from_server, mut to_server) = server.into_split();
    let mut from_server = from_server.take(bytes_max);
    let asking = tokio::io::copy(&mut from_client, &mut to_server);
    let answering = tokio::io::copy(&mut from_server, &mut to_client);
    tokio::select! {
        _ = asking => {}
        _ = answering => {}
    }
    drop(to_client.shutdown().await);
    if from_server.limit() == 0 { u64::MAX } else { from_server.limit() }
}
