//! Life cycle of a node: start, membership and end.

use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use clusterkit_core::forming::{Candidate, Greeting};
use clusterkit_core::id::{BootId, Incarnation, NodeId, PartitionId, ReplicaUid, StoreId};
use clusterkit_core::limits::VOTERS_MAX;
use clusterkit_core::topology::{MembershipStage, Topology};
use clusterkit_wire::hello;
use futures_util::FutureExt as _;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, error, info, warn};

use super::access::AccessTask;
use super::admission::is_dialable;
use super::cluster;
use super::controller::{self, ControllerInput, INBOX_MAX};
use super::identity::{DataDir, Membership, REPLICAS_FILE};
use super::notes::{self, KnownMembers, ReplicaNotes, StoredRecord};
use super::replica_reports::ReplicaReports;
use super::search;
use super::shared::{Counters, Phase, Shared, StageView, StopReason};
use super::stages::{self, StageRunner};
use super::{agent, campaign, clocks, register, service::NodeService, starting, stop};
use crate::builder::{EarlierRun, OpenStorage, Settings};
use crate::coordinator::raft::{AddressBook, ELECTION_TIMEOUT_MAX, RaftGroup};
use crate::error::{DataDirError, StartError};
use crate::events::{ClusterEvent, EventLog, Events};
use crate::handle::ClusterKit;
use crate::lease::{ControllerSupport, Leases};
use crate::net::{Net, is_loopback};
use crate::security::Tls;
use crate::shares::FairShares;
use crate::transport::{Limits, Options, Transport};

/// Target of the log lines about the node as a whole.
const LOG: &str = "clusterkit::node";
/// Maximum number of greetings that are queued while this node looks for its cluster.
const CLUSTER_INBOX_MAX: usize = 256;
/// How long a founder waits for the first founder to initialize the Raft group before it does so itself.
const INITIALIZE_DELAY: Duration = Duration::from_millis(2 * ELECTION_TIMEOUT_MAX.as_millis() as u64);
/// How long a seed may take to show which local address can reach it.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(1);
/// Addresses that only the default routes of IPv4 and IPv6 lead to (RFC 5737, RFC 3849). Nothing is sent there.
const DEFAULT_ROUTE_ADDRS: [&str; 2] = ["192.0.2.1:9", "[2001:db8::1]:9"];
/// How long a node that was claimed by an older cluster waits after a restart before it serves its own
/// cluster. In this time the members of the older cluster greet it several times and can claim it again.
const SUPERSEDED_DELAY: Duration = Duration::from_secs(2);

/// File that lists the last known addresses of the other members.
pub(crate) const MEMBERS_FILE: &str = "members";

struct Inboxes {
    agent: agent::Inboxes,
    cluster: mpsc::Receiver<Greeting>,
    controller: mpsc::Receiver<ControllerInput>,
}

/// Opens the data directory, starts the node's tasks, and returns as soon as the node listens.
pub(crate) async fn launch(
    mut settings: Settings,
    open_storage: Option<OpenStorage>,
) -> Result<ClusterKit, StartError> {
    let node = settings.check()?;
    let secure =
        |options| Tls::new(options, &settings.cluster_name, node.as_str(), Arc::clone(&settings.clock));
    let tls = settings.security.clone().map(secure).transpose()?.map(Arc::new);
    let store = StoreId(random_u64()?);
    let data_dir = DataDir::open(Arc::clone(&settings.disk), &settings.data_dir, &node, store)?;
    data_dir.check_cluster(settings.cluster)?;
    if settings.in_memory {
        settings.replicas_damaged = earlier_replicas(&settings)?.into_iter().collect();
    }
    if let Some(open) = open_storage {
        let replicas = earlier_replicas(&settings)?.into_iter().collect();
        let founded_alone = data_dir.identity().membership.as_ref().is_some_and(|it| it.founders.len() == 1);
        let earlier = EarlierRun { replicas, founded_alone, store: data_dir.identity().store };
        let (dir, lock) = (settings.data_dir.clone(), data_dir.lock());
        let open = move || {
            let opened = open(&dir, &earlier);
            // Held until here, even if the caller no longer waits.
            drop(lock);
            opened
        };
        let damaged = settings.io.run(1, open).await;
        let damaged = damaged.map_err(|source| StartError::OpenStorage { source: source.into() })?;
        settings.replicas_damaged.extend(damaged);
    }
    let public_addr = reachable(&*settings.net, &settings.seeds, &settings.public_addr).await;
    let (shared, inboxes) = share(settings, node, tls, &data_dir, public_addr)?;
    // From here on, an error or a dropped future stops the node's tasks.
    let node = ClusterKit::new(Arc::clone(&shared));
    let options = Options {
        net: Arc::clone(&shared.settings.net),
        tls: shared.tls.clone(),
        listen_addr: shared.settings.listen.clone(),
        identity: shared.identity.subscribe(),
        service: Arc::new(NodeService { shared: Arc::downgrade(&shared) }),
        tracker: shared.tracker.clone(),
        stop: shared.stop.clone(),
        limits: Limits::DEFAULT,
        memory: Arc::clone(&shared.request_memory),
    };
    let transport = Transport::start(options).await.map_err(|source| StartError::Listen {
        addr: shared.settings.listen.clone(),
        source: Arc::new(source),
    })?;
    let local_addr = transport.local_addr().to_owned();
    shared.transport.get_or_init(|| transport);
    if is_loopback(&local_addr) && !is_loopback(&shared.settings.listen) {
        warn!(
            target: LOG, addr = shared.settings.listen, local_addr,
            "the listen address resolves to loopback, so other machines cannot connect; set --listen to `:PORT`, and --advertise to the name"
        );
    }
    let advertised = shared.settings.advertise.clone().unwrap_or_else(|| local_addr.clone());
    let advertised = with_port_of(&advertised, &local_addr);
    let node_addr = reachable(&*shared.settings.net, &shared.settings.seeds, &advertised).await;
    shared.identity.send_modify(|identity| identity.node_addr = node_addr);
    let access = AccessTask::open(&shared, &data_dir)?;
    // Not tracked, because it waits for the tracked tasks.
    tokio::spawn(run(shared, data_dir, inboxes, access));
    Ok(node)
}

fn share(
    settings: Settings,
    node: NodeId,
    tls: Option<Arc<Tls>>,
    data_dir: &DataDir,
    public_addr: String,
) -> Result<(Arc<Shared>, Inboxes), StartError> {
    let store = data_dir.identity().store;
    let (cluster_inbox, cluster) = mpsc::channel(CLUSTER_INBOX_MAX);
    let (controller_inbox, controller) = mpsc::channel(INBOX_MAX);
    let (stage_inbox, stages) = mpsc::channel(stages::INBOX_MAX);
    let (support_inbox, support_heard) = mpsc::channel(agent::SUPPORT_INBOX_MAX);
    let support = Arc::new(ControllerSupport::new(Arc::clone(&settings.clock)));
    let identity = hello::Identity {
        cluster: data_dir.identity().membership.as_ref().map(|membership| membership.cluster),
        cluster_name: settings.cluster_name.clone(),
        node: node.clone(),
        store,
        incarnation: Incarnation(0),
        // Set once the node listens. No other node sees the address before.
        node_addr: settings.listen.clone(),
        public_addr,
        software: settings.software.clone(),
    };
    let topology = watch::Sender::new(Arc::new(Topology::default()));
    let adopted = watch::Sender::new(Arc::new(Topology::default()));
    let shared = Shared {
        claims: ReplicaReports::new(node.clone(), topology.subscribe()),
        node,
        store,
        boot: BootId(random_u64()?),
        tls,
        directory: watch::Sender::default(),
        logged_access: OnceLock::new(),
        access_confirmed_at: tokio::sync::Mutex::default(),
        authority_in_use: AtomicU64::new(0),
        request_memory: FairShares::new("memory for requests", settings.request_memory_bytes),
        transport: OnceLock::new(),
        raft: OnceLock::new(),
        book: AddressBook::default(),
        identity: watch::Sender::new(identity),
        greeting: watch::Sender::new(None),
        topology,
        phase: watch::Sender::new(Phase::Looking),
        events: Arc::new(EventLog::new(Arc::clone(&settings.clock))),
        cluster_inbox,
        controller_inbox,
        last_known: OnceLock::new(),
        contacts: Mutex::default(),
        cluster_clock: RwLock::default(),
        controller_term: AtomicU64::new(0),
        has_served: AtomicBool::new(false),
        awaits_rejoin: AtomicBool::new(false),
        was_drained: AtomicBool::new(false),
        was_unreachable: AtomicBool::new(false),
        stop_reason: watch::Sender::new(None),
        storage_failure: OnceLock::new(),
        leases: Leases::new(support, adopted.subscribe())
            .with_own_protocol(settings.handler.leads_without_activate()),
        leases_changed: watch::Sender::new(()),
        adopted,
        stages: watch::Sender::new(StageView::default()),
        stage_inbox,
        support_inbox,
        health_reasons: Mutex::default(),
        counters: Counters::default(),
        #[cfg(feature = "http-client")]
        http: OnceLock::new(),
        #[cfg(feature = "grpc")]
        channels: crate::grpc::Channels::default(),
        tracker: TaskTracker::new(),
        stop: CancellationToken::new(),
        asked_to_stop: CancellationToken::new(),
        closing: CancellationToken::new(),
        ports: TaskTracker::new(),
        settings,
    };
    let agent = agent::Inboxes { stages, support: support_heard };
    Ok((Arc::new(shared), Inboxes { agent, cluster, controller }))
}

pub(crate) fn random_u64() -> Result<u64, StartError> {
    let random =
        getrandom::u64().map_err(|error| StartError::Randomness { source: Arc::new(error.into()) })?;
    // Zero is never a valid id, so that an unset field can't be mistaken for one.
    Ok(random.max(1))
}

/// Runs the node until it is told to stop or fails.
async fn run(shared: Arc<Shared>, mut data_dir: DataDir, inboxes: Inboxes, access: Option<AccessTask>) {
    // The end of `live` closes the inboxes, so that nothing waits for tasks that weren't started.
    let reason = tokio::select! {
        ended = AssertUnwindSafe(live(&shared, &mut data_dir, inboxes, access)).catch_unwind() => {
            ended.unwrap_or(StopReason::Failed(StartError::Panicked))
        }
        () = shared.asked_to_stop.cancelled() => StopReason::Asked,
        () = shared.stop.cancelled() => StopReason::Asked,
    };
    stop::shut_down(&shared, &reason).await;
    free(&shared, data_dir);
    match &reason {
        StopReason::Failed(error) if shared.is_ready() => {
            error!(target: LOG, reason = %error, "the node has failed and is stopping");
        }
        StopReason::Left => info!(target: LOG, node = %shared.node, "left the cluster"),
        // If the node was never ready, the program gets the error from `ready`.
        StopReason::Asked | StopReason::Failed(_) => {}
    }
    // Read last, because the storage can also fail during an orderly stop.
    let reason = match (reason, shared.storage_failure.get()) {
        (StopReason::Asked, Some(failure)) => StopReason::Failed(failure.clone()),
        (reason, _) => reason,
    };
    shared.phase.send_replace(Phase::Stopped(reason));
}

/// Runs the node as a member. Returns only if the node can't continue.
async fn live(
    shared: &Arc<Shared>,
    data_dir: &mut DataDir,
    inboxes: Inboxes,
    access: Option<AccessTask>,
) -> StopReason {
    let mut unwanted = shared.stop_reason.subscribe();
    let member = async {
        match become_member(shared, data_dir, inboxes, access).await {
            Ok(raft) => StopReason::Failed(raft.failed().await.into()),
            Err(StartError::Left) => StopReason::Left,
            Err(error) => StopReason::Failed(error),
        }
    };
    tokio::select! {
        reason = member => reason,
        Ok(reason) = unwanted.wait_for(Option::is_some) => reason.clone().unwrap_or(StopReason::Asked),
    }
}

async fn become_member(
    shared: &Arc<Shared>,
    data_dir: &mut DataDir,
    mut inboxes: Inboxes,
    access: Option<AccessTask>,
) -> Result<RaftGroup, StartError> {
    if let Some(mut access) = access {
        access.enrol().await?;
        spawn_vital(shared, access.run());
    }
    let membership = match data_dir.identity().membership.clone() {
        Some(membership) => membership,
        None => cluster::find(shared, data_dir, &mut inboxes.cluster).await?,
    };
    let notes = StoredRecord::<KnownMembers>::new(shared, data_dir, MEMBERS_FILE);
    let mut known = match notes.load() {
        Err(error @ (DataDirError::Damaged { .. } | DataDirError::Unreadable { .. })) => {
            // The message of the error would advise an empty data directory.
            warn!(
                target: "clusterkit::membership", ?error,
                "starting without the last known addresses of the other members; the node rewrites the file, so keep the data directory"
            );
            KnownMembers::default()
        }
        known => known?,
    };
    // Use the founders only if no members are stored, because a founder may have been removed.
    if known == KnownMembers::default() {
        known
            .members
            .extend(membership.founders.iter().filter(|founder| founder.node != shared.node).cloned());
    }
    if !membership.log_written && !membership.founders.is_empty() && known.formed_at.is_none() {
        // Stored before the log is written. If the file is lost later, an old cluster doesn't pass for a new one.
        known.formed_at = Some(shared.settings.clock.wall().0);
        notes.save(known.clone()).await?;
    }
    adopt_membership(shared, &membership, &known.members);
    shared.phase.send_replace(Phase::Registering);
    let is_superseded = known.is_superseded;
    spawn_vital(shared, search::run(Arc::clone(shared), membership.clone(), notes, known, inboxes.cluster));
    if is_superseded {
        tokio::time::sleep(SUPERSEDED_DELAY).await;
    }
    let raft = start_raft(shared, data_dir, &membership).await?;
    let control = controller::run(Arc::clone(shared), raft.clone(), membership.clone(), inboxes.controller);
    spawn_vital(shared, control);
    spawn_vital(shared, publish(Arc::clone(shared), raft.clone()));
    shared.spawn(campaign::run(Arc::clone(shared), raft.clone()));
    shared.spawn_until_stop(clocks::run(Arc::clone(shared), raft.clone()));
    let incarnation = tokio::select! {
        incarnation = enter(shared, &raft) => incarnation?,
        failure = raft.failed() => return Err(failure.into()),
    };
    clocks::check_at_start(shared, &raft.view()).await;
    start_agent(shared, data_dir, inboxes.agent)?;
    shared.phase.send_replace(Phase::Ready);
    shared.spawn(starting::end_start(Arc::clone(shared)));
    info!(target: LOG, node = %shared.node, %incarnation, cluster = %membership.cluster, "ready");
    Ok(raft)
}

/// Reads the replicas that the previous run of this node held.
fn earlier_replicas(settings: &Settings) -> Result<Vec<(PartitionId, ReplicaUid)>, DataDirError> {
    Ok(notes::read(&*settings.disk, &settings.data_dir, REPLICAS_FILE)?.unwrap_or_default())
}

/// Starts the agent, which runs hooks and opens leases.
fn start_agent(shared: &Arc<Shared>, data_dir: &DataDir, inboxes: agent::Inboxes) -> Result<(), StartError> {
    let settings = &shared.settings;
    let notes = ReplicaNotes::new(shared, data_dir, REPLICAS_FILE);
    let runner = StageRunner::new(Arc::clone(shared), notes)?;
    spawn_vital(shared, agent::run(Arc::clone(shared), runner, inboxes));
    shared.spawn_until_stop(observe(Arc::clone(shared)));
    // Reports damaged replicas that didn't fit into the registration. Replicas that were reported there
    // have new uids by now.
    for (partition, uid) in &settings.replicas_damaged {
        shared.claims.report_damaged(*partition, *uid);
    }
    Ok(())
}

/// Passes events to the program's handler, one at a time.
async fn observe(shared: Arc<Shared>) {
    let mut events = Events::subscribe(&shared, None);
    while let Some(next) = events.next().await {
        match next {
            Ok(ClusterEvent { event, .. }) => {
                let handled = async {
                    shared.settings.handler.handle_event(ClusterKit::for_handler(&shared), event).await;
                };
                if AssertUnwindSafe(handled).catch_unwind().await.is_err() {
                    tracing::error!(target: "clusterkit::hooks", "the handler of events panicked; it still gets the next events; see the panic message and fix the handler");
                }
            }
            // Most handlers ignore events, so this is rarely a problem.
            Err(lost) => debug!(
                target: "clusterkit::hooks", %lost,
                "the handler of events has missed some"
            ),
        }
    }
}

/// Registers this run of the node, and waits until the node's own topology contains it.
async fn enter(shared: &Arc<Shared>, raft: &RaftGroup) -> Result<Incarnation, StartError> {
    let incarnation = register::register(shared, raft).await?;
    shared.identity.send_modify(|identity| identity.incarnation = incarnation);
    tokio::select! {
        visible = wait_until_visible(shared, incarnation) => visible?,
        // A node that was removed from the Raft group in the meantime gets no topology that contains its
        // run.
        reason = agent::dismissed(shared) => return Err(reason.to_start_error()),
    }
    Ok(incarnation)
}

/// Makes the node a member of its cluster: all hellos and greetings name the cluster from now on. `known`
/// are the last known other members.
fn adopt_membership(shared: &Shared, membership: &Membership, known: &[Candidate]) {
    // Addresses that were heard during the search are the most recent, then the stored ones, then those of
    // the founders.
    let members = || known.iter().chain(&membership.founders);
    for member in members().filter(|member| member.store != shared.store) {
        shared.book.note_first(member.store, &member.node_addr);
    }
    shared.book.set_founders(members().map(|member| member.store));
    shared.identity.send_modify(|identity| identity.cluster = Some(membership.cluster));
    shared.greeting.send_modify(|greeting| {
        let greeting = greeting.get_or_insert_with(|| Greeting {
            candidate: shared.candidate(),
            cluster_name: membership.cluster_name.clone(),
            expect: None,
            known: Vec::new(),
            vote: None,
            formed: None,
            claim: None,
        });
        greeting.formed = Some(membership.cluster);
    });
}

async fn start_raft(
    shared: &Arc<Shared>,
    data_dir: &mut DataDir,
    membership: &Membership,
) -> Result<RaftGroup, StartError> {
    let files = data_dir.open_raft()?;
    // The file `access` can lag behind the log. Data is served only once `last_known` is set.
    shared.enforce_revocations(shared.logged_access.get_or_init(|| Arc::clone(&files.state().access)));
    let last_known = files.state().topology.clone();
    if let Some(cluster) = &last_known.cluster {
        if cluster.id != membership.cluster {
            return Err(StartError::RecoveryInterrupted);
        }
        shared.last_known.get_or_init(|| (Arc::new(last_known), shared.now()));
    }
    let raft = RaftGroup::start(shared, &membership.cluster_name, files, data_dir.lock()).await?;
    let raft = shared.raft.get_or_init(|| raft).clone();
    // A founder observes the first log entry. Nodes that join later start with existing history, which
    // isn't an event.
    if raft.is_pristine().await && !membership.founders.is_empty() {
        shared.events.open();
    }
    initialize(shared, &raft, membership);
    Ok(raft)
}

/// Initializes the Raft group. The first founder does so immediately, the others only if it doesn't.
fn initialize(shared: &Arc<Shared>, raft: &RaftGroup, membership: &Membership) {
    let founders: Vec<_> = membership.founders.iter().take(VOTERS_MAX).cloned().collect();
    let Some(place) = founders.iter().position(|founder| founder.store == shared.store) else { return };
    let raft = raft.clone();
    shared.spawn_until_stop(async move {
        tokio::time::sleep(if place == 0 { Duration::ZERO } else { INITIALIZE_DELAY }).await;
        if let Err(error) = raft.initialize(&founders).await {
            warn!(target: "clusterkit::raft", %error, "cannot initialize the Raft group");
        }
    });
}

/// Starts a task, and stops the node if it panics: without its controller or its topology, the node must not
/// continue.
fn spawn_vital(shared: &Arc<Shared>, task: impl Future<Output = ()> + Send + 'static) {
    let (owner, task) = (Arc::clone(shared), shared.tracker.spawn(task.boxed()));
    shared.spawn(async move {
        if task.await.is_err_and(|error| error.is_panic()) {
            owner.stop_reason.send_replace(Some(StopReason::Failed(StartError::Panicked)));
        }
    });
}

/// Publishes each applied state, and updates the addresses of the other nodes.
async fn publish(shared: Arc<Shared>, raft: RaftGroup) {
    let mut views = raft.views.clone();
    loop {
        let view = Arc::clone(&views.borrow_and_update());
        let known = shared.topology.borrow().version;
        if view.state.topology.version > known {
            note_addrs(&shared, &view.state.topology);
            if let Some(own) = view.state.topology.node_of_store(shared.store) {
                shared.was_drained.store(own.stage != MembershipStage::Member, Ordering::Relaxed);
            }
            shared.topology.send_replace(Arc::new(view.state.topology.clone()));
        }
        tokio::select! {
            changed = views.changed() => if changed.is_err() { return },
            () = shared.stop.cancelled() => return,
        }
    }
}

/// Updates the address book from a new topology. An address of a changed record replaces the known one. An
/// address of an unchanged record may be older than what the node itself has said, so it is only used if
/// none is known. The same applies to the first topology after a start, which comes from the last snapshot.
fn note_addrs(shared: &Shared, topology: &Topology) {
    shared.book.set_recorded(topology.nodes.values().map(|node| node.store));
    let earlier = shared.topology();
    let is_first = earlier.cluster.is_none();
    for node in topology.nodes.values().filter(|node| node.store != shared.store) {
        let unchanged = earlier.node(&node.id).is_some_and(|known| known.boot == node.boot);
        if unchanged || is_first {
            shared.book.note_first(node.store, &node.node_addr);
        } else {
            shared.book.note(node.store, &node.node_addr);
        }
    }
}

/// Waits until this node's own topology contains this run.
async fn wait_until_visible(shared: &Shared, incarnation: Incarnation) -> Result<(), StartError> {
    let mut topology = shared.topology.subscribe();
    let recorded = |topology: &Topology| topology.node(&shared.node).map(|node| node.incarnation);
    // The sender exists as long as `shared`.
    drop(topology.wait_for(|topology| recorded(topology) >= Some(incarnation)).await);
    shared.events.open();
    let is_replaced = recorded(&shared.topology()).is_none_or(|recorded| recorded > incarnation);
    if is_replaced { Err(StartError::Replaced) } else { Ok(()) }
}

/// Releases the lock of the data directory once no hook of this run is running any more.
fn free(shared: &Shared, data_dir: DataDir) {
    let tracker = shared.tracker.clone();
    if tracker.is_empty() {
        return;
    }
    tokio::spawn(async move {
        tracker.wait().await;
        drop(data_dir);
    });
}

/// Replaces port 0 in `addr` by the port that the system chose.
fn with_port_of(addr: &str, local: &str) -> String {
    match (addr.rsplit_once(':'), local.rsplit_once(':')) {
        (Some((host, "0")), Some((_, port))) => format!("{host}:{port}"),
        _ => addr.to_owned(),
    }
}

/// Replaces an unspecified host in `addr` by one that other nodes can connect to: the local address that
/// reaches the first reachable seed, or else that of the default route, or else loopback.
async fn reachable(net: &dyn Net, seeds: &[String], addr: &str) -> String {
    let Some((host, port)) = addr.rsplit_once(':') else { return addr.to_owned() };
    if !matches!(host, "" | "0.0.0.0" | "[::]" | "::" | "*") {
        return addr.to_owned();
    }
    let has_ipv6 = host.contains("::");
    let default_routes = DEFAULT_ROUTE_ADDRS.into_iter().take(if has_ipv6 { 2 } else { 1 });
    for seed in seeds.iter().map(String::as_str).chain(default_routes) {
        let route = tokio::time::timeout(ROUTE_TIMEOUT, net.local_host_towards(seed)).await;
        // Debian and others resolve the machine's own name to loopback, which other machines can't reach.
        if let Ok(Ok(host)) = route
            && (!is_loopback(&host) || is_loopback(seed))
            && (has_ipv6 || !host.starts_with('['))
            && is_dialable(&host)
        {
            info!(target: LOG, %addr, %host, "the advertised address has no host; using a local address");
            return format!("{host}:{port}");
        }
    }
    warn!(
        target: LOG, %addr,
        "the advertised address has no host; using loopback, so other machines cannot connect; set --advertise and --advertise-http to addresses that they can reach"
    );
    format!("127.0.0.1:{port}")
}

#[cfg(all(test, feature = "http", feature = "testing"))]
mod tests {
    use super::stop::HAND_OVER_TIMEOUT;
    use super::*;
    use crate::net::{BoxFuture, Connection, Listener, TcpNet, host_of};
    use crate::testing::{Cluster, PATIENCE};

    /// The network of a machine with the address 10.0.0.1, whose name `me` resolves to loopback.
    #[derive(Debug)]
    struct OwnNameIsLoopback;

    impl Net for OwnNameIsLoopback {
        fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, std::io::Result<Box<dyn Listener>>> {
            TcpNet.listen(addr)
        }

        fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, std::io::Result<Connection>> {
            TcpNet.connect(addr)
        }

        fn local_host_towards<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, std::io::Result<String>> {
            let host = match host_of(addr) {
                "me" | "localhost" | "127.0.0.1" => "127.0.0.1",
                "ipv6" => "[fd00::1]",
                "link-local" => "169.254.0.2",
                _ => "10.0.0.1",
            };
            Box::pin(async move { Ok(host.to_owned()) })
        }
    }

    #[tokio::test]
    async fn a_node_advertises_an_address_that_other_nodes_can_reach() {
        for (listen, seeds, expected) in [
            (":7000", "me:7000,other:7000", "10.0.0.1:7000"),
            (":7000", "me:7000", "10.0.0.1:7000"),
            (":7000", "localhost:7001", "127.0.0.1:7000"),
            (":7000", "127.0.0.1:7001", "127.0.0.1:7000"),
            (":7000", "ipv6:7000", "10.0.0.1:7000"),
            ("[::]:7000", "link-local:7000,ipv6:7000", "[fd00::1]:7000"),
        ] {
            let seeds: Vec<_> = seeds.split(',').map(str::to_owned).collect();
            assert_eq!(reachable(&OwnNameIsLoopback, &seeds, listen).await, expected, "{seeds:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn data_directory_stays_locked_while_a_hook_of_a_stopped_node_runs() {
        let mut cluster = Cluster::start(1).await;
        let (go_on, held) = tokio::sync::oneshot::channel::<()>();
        // Simulates a hook that blocks its thread.
        let hook = cluster.node(1).shared().tracker.spawn(held);
        tokio::time::timeout(PATIENCE, cluster.node(1).stop()).await.expect("node stopped in time");
        let error = cluster.builder(1).expect(1).start().await.unwrap_err();
        let StartError::DataDir(cause) = &error else { panic!("{error}") };
        assert!(matches!(**cause, DataDirError::InUse { .. }), "{error}");
        go_on.send(()).unwrap();
        hook.await.unwrap().unwrap();
        tokio::task::yield_now().await;
        cluster.launch([1], |builder| builder.expect(1)).await;
        cluster.ready(1).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_launch_frees_its_port() {
        let mut cluster = Cluster::start(1).await;
        // The node listens, and then waits for the route to its seed.
        let builder = cluster.builder(2).advertise(":7000").seeds(["node-1:7000"]);
        cluster.net().block("node-2", "node-1");
        assert!(tokio::time::timeout(ROUTE_TIMEOUT / 2, builder.launch()).await.is_err());
        tokio::task::yield_now().await;
        cluster.builder(2).launch().await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn stopping_a_healthy_node_runs_into_no_timeout() {
        let mut cluster = Cluster::start(3).await;
        cluster.until(1, "healthy", |topology| topology.health(true).is_healthy()).await;
        for number in 1..=3 {
            let start = tokio::time::Instant::now();
            cluster.node(number).protocol().abort().await;
            assert!(start.elapsed() < HAND_OVER_TIMEOUT, "it took {:?}", start.elapsed());
            cluster.launch([number], |builder| builder.expect(3)).await;
            cluster.ready(number).await.unwrap();
        }
        for number in 1..=3 {
            let start = tokio::time::Instant::now();
            cluster.stop(number).await;
            assert!(start.elapsed() < HAND_OVER_TIMEOUT, "it took {:?}", start.elapsed());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_rejoins_immediately_after_a_long_outage() {
        let mut cluster = Cluster::start(3).await;
        cluster.until(1, "healthy", |topology| topology.health(true).is_healthy()).await;
        // Covers different phases of the reconnection attempts that the other nodes make after a long
        // outage.
        for millis in [5_000, 5_250, 5_500, 5_750] {
            cluster.kill(3).await;
            tokio::time::sleep(Duration::from_millis(millis)).await; // tidy: the clock is paused
            let start = tokio::time::Instant::now();
            cluster.launch([3], |builder| builder.expect(3)).await;
            cluster.ready(3).await.unwrap();
            assert!(start.elapsed() < Duration::from_millis(250), "it took {:?}", start.elapsed());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stopping_controller_does_not_choose_a_stopped_successor() {
        let mut cluster = Cluster::start(3).await;
        cluster.until(1, "healthy", |topology| topology.health(true).is_healthy()).await;
        let store = |number| cluster.node(number).shared().store;
        let controller =
            (1..=3).find(|number| cluster.node(*number).shared().raft.get().unwrap().leadership().is_me);
        let controller = controller.expect("the cluster has a controller");
        let first = (1..=3).filter(|number| *number != controller).min_by_key(|number| store(*number));
        cluster.stop(first.expect("the other two nodes")).await;
        let start = tokio::time::Instant::now();
        cluster.stop(controller).await;
        assert!(start.elapsed() < HAND_OVER_TIMEOUT, "it took {:?}", start.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_during_the_start_is_an_error_and_not_a_hang() {
        let mut builder = Cluster::new().builder(1);
        // Overflows when it is added to the current time.
        builder.settings.join_timeout = Duration::MAX;
        let started = tokio::time::timeout(Duration::from_mins(10), builder.start()).await;
        assert!(matches!(started, Ok(Err(StartError::Panicked))), "{started:?}");
    }
}
