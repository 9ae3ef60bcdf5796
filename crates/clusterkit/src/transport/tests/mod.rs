//! Tests with nodes on a simulated network, in virtual time.

mod calls;
mod faults;
mod refusals;
mod strangers;
mod tcp;
mod tls;

use std::assert_matches;
use std::time::Duration;

use clusterkit_core::id::{Incarnation, StoreId};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::*;
use crate::net::MemNet;

/// The kinds of requests that [`TestService`] handles.
mod kinds {
    /// Returns the same body.
    pub(super) const ECHO: u8 = 0;
    /// Returns an error with code 7 and the same body.
    pub(super) const FAIL: u8 = 1;
    /// Returns the same body once the gate is open.
    pub(super) const GATED: u8 = 2;
    /// Panics before returning a future.
    pub(super) const PANIC_AT_ONCE: u8 = 3;
    /// Panics in the future.
    pub(super) const PANIC_LATER: u8 = 4;
    /// Passes the body to the test, in the order of the calls.
    pub(super) const TELL: u8 = 5;
    /// Passes the body to the test once the gate is open.
    pub(super) const TELL_LATER: u8 = 6;
    /// Returns a response that exceeds the frame size limit of control messages.
    pub(super) const TOO_MUCH: u8 = 7;
    /// Returns the id and the cluster of the sender.
    pub(super) const WHO: u8 = 0xef;
}

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// A service whose behaviour depends on the kind of the request.
#[derive(Debug)]
struct TestService {
    gate: watch::Receiver<bool>,
    notices: mpsc::Sender<Bytes>,
}

impl Service for TestService {
    fn call(&self, peer: Peer, kind: u8, body: Bytes) -> BoxFuture<'static, ServiceResult> {
        let (mut gate, notices) = (self.gate.clone(), self.notices.clone());
        match kind {
            kinds::PANIC_AT_ONCE => panic!("at once"),
            kinds::TELL => self.notices.try_send(body.clone()).unwrap(),
            _ => {}
        }
        Box::pin(async move {
            match kind {
                kinds::FAIL => return Err(ServiceError { code: 7, body }),
                kinds::GATED => drop(gate.wait_for(|open| *open).await.unwrap()),
                kinds::PANIC_LATER => panic!("later"),
                kinds::TELL_LATER => {
                    gate.wait_for(|open| *open).await.unwrap();
                    notices.try_send(body.clone()).unwrap();
                }
                kinds::TOO_MUCH => return Ok(vec![0; TrafficClass::Control.frame_bytes_max()].into()),
                kinds::WHO => return Ok(format!("{} {:?}", peer.identity.node, peer.cluster).into()),
                _ => {}
            }
            Ok(body)
        })
    }

    fn enrol(&self, _body: Bytes) -> BoxFuture<'static, Bytes> {
        Box::pin(std::future::ready(Bytes::new()))
    }
}

/// A transport with everything that a test controls. Dropping it stops the transport.
struct Node {
    transport: Transport,
    identity: watch::Sender<Identity>,
    gate: watch::Sender<bool>,
    notices: mpsc::Receiver<Bytes>,
    losses: broadcast::Receiver<NodeId>,
    stop: CancellationToken,
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

fn name(node: &str) -> NodeId {
    NodeId::new(node).unwrap()
}

/// Returns the identity of a node of cluster 1 that listens at port 7000.
fn identity(node: &str) -> Identity {
    Identity {
        cluster: Some(ClusterId(1)),
        cluster_name: "demo".into(),
        node: name(node),
        store: StoreId(node.bytes().map(u64::from).sum()),
        incarnation: Incarnation(1),
        node_addr: format!("{node}:7000"),
        public_addr: format!("{node}:8080"),
        software: "test".into(),
    }
}

async fn start(net: Arc<dyn Net>, listen_addr: &str, identity: Identity, limits: Limits) -> Node {
    start_with(net, listen_addr, identity, limits, None).await
}

async fn start_with(
    net: Arc<dyn Net>,
    listen_addr: &str,
    identity: Identity,
    limits: Limits,
    tls: Option<Arc<Tls>>,
) -> Node {
    let (identity, identity_seen) = watch::channel(identity);
    let (gate, gate_seen) = watch::channel(false);
    let (tell, notices) = mpsc::channel(4_096);
    let stop = CancellationToken::new();
    let options = Options {
        net,
        tls,
        listen_addr: listen_addr.to_owned(),
        identity: identity_seen,
        service: Arc::new(TestService { gate: gate_seen, notices: tell }),
        tracker: TaskTracker::new(),
        stop: stop.clone(),
        limits,
        memory: FairShares::new("test", 256 << 20),
    };
    let transport = Transport::start(options).await.unwrap();
    let losses = transport.connection_losses();
    Node { transport, identity, gate, notices, losses, stop }
}

/// Starts a node on the host with the same name.
async fn node(net: &MemNet, node: &str) -> Node {
    node_with(net, identity(node), Limits::DEFAULT).await
}

async fn node_with(net: &MemNet, identity: Identity, limits: Limits) -> Node {
    let host = net.host(identity.node.as_str());
    start(Arc::new(host), ":7000", identity, limits).await
}

impl Node {
    async fn call(&self, to: &str, kind: u8, body: &'static str) -> Result<Bytes, CallError> {
        let body = Bytes::from_static(body.as_bytes());
        self.transport.call(&target(to), TrafficClass::Control, kind, body, SECOND).await
    }

    async fn echo(&self, to: &str) -> Result<Bytes, CallError> {
        self.call(to, kinds::ECHO, "hello").await
    }

    async fn probe(&self, addr: &str) -> ProbeOutcome {
        self.transport.probe(addr, SECOND).await
    }

    /// Waits for the next connection loss.
    async fn loss(&mut self) -> NodeId {
        timeout(MINUTE, self.losses.recv()).await.expect("a loss").unwrap()
    }
}

fn target(node: &str) -> Target {
    Target { addr: format!("{node}:7000"), node: Some(name(node)) }
}

#[track_caller]
fn assert_echo(result: Result<Bytes, CallError>) {
    assert_eq!(result.unwrap(), "hello");
}
