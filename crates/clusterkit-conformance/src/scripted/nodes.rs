//! Scripted nodes on real sockets.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use clusterkit_api::time::parse_duration;
use clusterkit_client::cluster::{self, HashConfig, Partition, Replica, Topology};
use futures_util::{StreamExt as _, stream};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Frame;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode, body::Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use percent_encoding::percent_decode_str;
use tokio::net::TcpListener;
use tokio::sync::watch;

type Body = BoxBody<Bytes, Reaction>;

/// The reaction of a node to a request.
#[derive(Debug, Clone)]
pub(crate) enum Reaction {
    /// Responds with a status, headers and a body.
    Respond(u16, Vec<(&'static str, String)>, String),
    /// Closes the connection without a response.
    Cut,
    /// Sends the head and a part of the body of a successful response, and then closes the connection.
    CutHalfWay,
    /// Sends this beginning of a stream of events, and then nothing.
    HangAfter(String),
    /// Never responds.
    Hang,
}

impl Reaction {
    pub(crate) fn json(body: &str) -> Self {
        Self::Respond(200, Vec::new(), body.to_owned())
    }

    pub(crate) fn problem(status: u16, code: &str, more: &str) -> Self {
        let body = format!(r#"{{"code":"{code}","detail":"it is {code}","request_id":"r1"{more}}}"#);
        Self::Respond(status, Vec::new(), body).with("ck-topology", "1")
    }

    pub(crate) fn put(version: u64) -> Self {
        let body = format!(r#"{{"version":{version},"replaced":false}}"#);
        Self::Respond(200, Vec::new(), body).with("etag", &format!("\"{version}\""))
    }

    pub(crate) fn with(mut self, name: &'static str, value: &str) -> Self {
        if let Self::Respond(_, headers, _) = &mut self {
            headers.push((name, value.to_owned()));
        }
        self
    }
}

/// A received request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RecordedRequest {
    pub(crate) node: &'static str,
    /// Method and target without escapes and with sorted parameters, followed by `direct` and the request number if the request has them.
    pub(crate) line: String,
    pub(crate) body: String,
    pub(crate) request_id: String,
    /// The parameter `timeout`, which is not part of `line`.
    pub(crate) timeout: Option<Duration>,
    /// Port of the client, which identifies its connection.
    pub(crate) port: u16,
}

type Script = dyn Fn(&RecordedRequest, usize) -> Reaction + Send + Sync;

/// The response of all nodes to a request for the topology.
#[derive(Clone, Default)]
struct Published {
    cluster: &'static str,
    version: u64,
    status: StatusCode,
    body: String,
}

/// A cluster of scripted nodes, its topology, and the received requests.
pub(crate) struct Cluster {
    pub(crate) addrs: BTreeMap<&'static str, String>,
    /// The node that is shown as dead in topologies published from now on.
    pub(crate) dead: Option<&'static str>,
    /// The cluster id in topologies published from now on.
    pub(crate) id: &'static str,
    /// The node that gets no new topologies, if set.
    pub(crate) cut_off: Arc<OnceLock<&'static str>>,
    seen: Arc<Mutex<Vec<RecordedRequest>>>,
    topology: watch::Sender<Published>,
    /// Number of clients that wait for a newer topology.
    waiting: Arc<AtomicUsize>,
}

impl Cluster {
    /// Starts nodes that react with `reactions` in this order, and then with success.
    pub(crate) async fn with_reactions(reactions: impl Into<Vec<Reaction>>) -> Self {
        let reactions = reactions.into();
        Self::start(move |_, before| reactions.get(before).cloned().unwrap_or_else(|| Reaction::put(9))).await
    }

    /// Starts the nodes `n1`, `n2` and `n3`, which respond according to `script`. Its arguments are the
    /// request and the number of requests before it. Requests for new sessions succeed without calling
    /// `script`. There is one partition, with the leader `n1` and a replica on each node.
    pub(crate) async fn start(
        script: impl Fn(&RecordedRequest, usize) -> Reaction + Send + Sync + 'static,
    ) -> Self {
        let (topology, script) = (watch::Sender::new(Published::default()), Arc::new(script));
        let (seen, waiting) = (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicUsize::new(0)));
        let cut_off = Arc::new(OnceLock::new());
        let mut addrs = BTreeMap::new();
        for name in ["n1", "n2", "n3"] {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            addrs.insert(name, listener.local_addr().expect("a listener has an address").to_string());
            let script: Arc<Script> = script.clone();
            let node = Node {
                name,
                script,
                cut_off: cut_off.clone(),
                seen: seen.clone(),
                topology: topology.clone(),
                waiting: waiting.clone(),
            };
            tokio::spawn(node.serve(listener));
        }
        let cluster = Self { addrs, dead: None, id: "c", cut_off, seen, topology, waiting };
        cluster.publish(1, "crc16-slots", &[("n1", 1)]);
        cluster
    }

    /// Publishes a version of the topology. `leaders` has the leader and the epoch of each partition.
    pub(crate) fn publish(&self, version: u64, hash: &str, leaders: &[(&str, u64)]) {
        let node = |(id, addr): (&&str, &String)| cluster::Node {
            id: (*id).to_owned(),
            status: if self.dead == Some(*id) { "dead" } else { "alive" }.to_owned(),
            public_addr: addr.clone(),
            ..cluster::Node::default()
        };
        let replica = |node: &str| Replica { node: node.to_owned(), ..Replica::default() };
        let partition = |(id, (leader, epoch)): (u32, &(&str, u64))| Partition {
            id,
            epoch: *epoch,
            leader: Some((*leader).to_owned()).filter(|leader| !leader.is_empty()),
            replicas: ["n1", "n2", "n3"].map(replica).into(),
            ..Partition::default()
        };
        let hash = HashConfig {
            algorithm: hash.to_owned(),
            partition_count: leaders.len() as u32,
            ..HashConfig::default()
        };
        let topology = Topology {
            cluster: Some(cluster::Cluster { id: self.id.to_owned(), name: String::new() }),
            route_version: version,
            hash_config: Some(hash),
            nodes: self.addrs.iter().map(node).collect(),
            partitions: (0..).zip(leaders).map(partition).collect(),
            ..Topology::default()
        };
        let body = serde_json::to_string(&topology).expect("strings and numbers make JSON");
        self.topology.send_replace(Published { cluster: self.id, version, status: StatusCode::OK, body });
    }

    /// Publishes a response that is not a valid topology.
    pub(crate) fn publish_text(&self, status: StatusCode, text: &str) {
        self.topology.send_replace(Published {
            cluster: self.id,
            version: 99,
            status,
            body: text.to_owned(),
        });
    }

    /// Changes the address of `name` to one on which no process listens.
    pub(crate) async fn move_away(&mut self, name: &'static str) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        self.addrs.insert(name, listener.local_addr().expect("a listener has an address").to_string());
    }

    /// Returns all requests received so far, as `node line`. Requests for the topology are left out.
    pub(crate) fn lines(&self) -> Vec<String> {
        self.seen().iter().map(|seen| format!("{} {}", seen.node, seen.line)).collect()
    }

    /// Returns the number of clients that wait for a newer topology.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.load(Ordering::SeqCst)
    }

    pub(crate) fn seen(&self) -> Vec<RecordedRequest> {
        self.seen.lock().expect("no thread panics while it holds the lock").clone()
    }
}

struct Node {
    name: &'static str,
    script: Arc<Script>,
    cut_off: Arc<OnceLock<&'static str>>,
    seen: Arc<Mutex<Vec<RecordedRequest>>>,
    topology: watch::Sender<Published>,
    waiting: Arc<AtomicUsize>,
}

impl Node {
    async fn serve(self, listener: TcpListener) {
        let node = Arc::new(self);
        loop {
            let (stream, peer) = listener.accept().await.expect("a listener accepts");
            let node = node.clone();
            let service = service_fn(move |request| node.clone().answer(request, peer.port()));
            tokio::spawn(async move {
                // Connections that are closed by the script end with an error.
                drop(
                    Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await,
                );
            });
        }
    }

    async fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
        port: u16,
    ) -> Result<Response<Body>, Reaction> {
        if request.uri().path() == "/v1/topology" {
            return Ok(self.topology(&request).await);
        }
        let seen = self.record_request(request, port).await?;
        let (act, opened) = {
            let mut all = self.seen.lock().expect("no thread panics while it holds the lock");
            let opened = all.iter().filter(|seen| is_opening(seen)).count() + 1;
            all.push(seen.clone());
            let before = all.iter().filter(|seen| !is_opening(seen)).count();
            (if is_opening(&seen) { None } else { Some((self.script)(&seen, before - 1)) }, opened)
        };
        match act.unwrap_or_else(|| Reaction::json(&format!(r#"{{"session":"1.{opened}"}}"#))) {
            Reaction::Respond(status, headers, body) => {
                let mut answer = Response::builder().status(status);
                for (name, value) in headers {
                    answer = answer.header(name, value);
                }
                Ok(answer.body(full(body)).expect("an answer"))
            }
            Reaction::Cut => Err(Reaction::Cut),
            Reaction::CutHalfWay => {
                // The head and the data are sent while the body isn't ready.
                let frames =
                    stream::iter([Ok(Frame::data("{".into())), Err(Reaction::Cut)]).then(async |frame| {
                        tokio::task::yield_now().await;
                        frame
                    });
                let head = Response::builder().header("content-length", 100).header("etag", "\"1\"");
                Ok(head.body(BoxBody::new(StreamBody::new(frames))).expect("an answer"))
            }
            Reaction::HangAfter(events) => {
                let frames = stream::iter([Ok(Frame::data(events.into()))]).chain(stream::pending());
                let head = Response::builder().header("content-type", "text/event-stream");
                Ok(head.body(BoxBody::new(StreamBody::new(frames))).expect("an answer"))
            }
            Reaction::Hang => pending().await,
        }
    }

    /// Returns the topology. If the client wants to wait, the response is delayed until there is a newer
    /// topology.
    async fn topology(&self, request: &Request<Incoming>) -> Response<Body> {
        let known = header(request.headers(), "if-none-match").trim_matches('"').parse().unwrap_or(0);
        let cluster = header(request.headers(), "ck-cluster");
        let is_news = |now: &Published| now.version > known || !["", now.cluster].contains(&cluster);
        let is_waiting = request.uri().query().is_some();
        let is_cut_off = || self.cut_off.get() == Some(&self.name);
        if is_cut_off() && !is_waiting {
            return not_modified();
        }
        let mut topology = self.topology.subscribe();
        if is_waiting {
            let _waiting = Waiting::new(&self.waiting);
            topology.wait_for(is_news).await.expect("the sender still exists");
            if is_cut_off() {
                pending::<()>().await;
            }
        }
        let now = topology.borrow().clone();
        let response = Response::builder().header("etag", format!("\"{}\"", now.version));
        let (status, body) =
            if is_news(&now) { (now.status, now.body) } else { (StatusCode::NOT_MODIFIED, String::new()) };
        response.status(status).body(full(body)).expect("an answer")
    }

    /// Fails if the client gives up before it has sent the body, so that scripts see only complete requests.
    async fn record_request(
        &self,
        request: Request<Incoming>,
        port: u16,
    ) -> Result<RecordedRequest, Reaction> {
        let (head, body) = request.into_parts();
        let body = body.collect().await.map_err(|_| Reaction::Cut)?.to_bytes();
        let mut query: Vec<_> = head.uri.query().unwrap_or_default().split('&').collect();
        let timeout = query.iter().find_map(|part| parse_duration(part.strip_prefix("timeout=")?));
        query.retain(|part| !part.starts_with("timeout=") && !["", "ns=default"].contains(part));
        query.sort_unstable();
        let target =
            format!("{}{}{}", head.uri.path(), if query.is_empty() { "" } else { "?" }, query.join("&"));
        let mut line = format!("{} {}", head.method, percent_decode_str(&target).decode_utf8_lossy());
        for name in ["ck-route", "ck-request", "if-match", "if-none-match"] {
            line = format!("{line} {}", header(&head.headers, name)).trim_end().to_owned();
        }
        let (body, request_id) =
            (String::from_utf8_lossy(&body).into(), header(&head.headers, "x-request-id").into());
        Ok(RecordedRequest { node: self.name, line, body, request_id, timeout, port })
    }
}

fn header<'a>(headers: &'a hyper::HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn full(text: String) -> Body {
    BoxBody::new(Full::from(text).map_err(|never| match never {}))
}

fn not_modified() -> Response<Body> {
    Response::builder().status(304).body(Body::default()).expect("an answer")
}

fn is_opening(seen: &RecordedRequest) -> bool {
    seen.line.contains("/v1/kv/sessions")
}

/// Counts a waiting client until it gets a response or closes the connection.
struct Waiting<'a>(&'a AtomicUsize);

impl<'a> Waiting<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::SeqCst);
        Self(count)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl std::fmt::Display for Reaction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self:?}")
    }
}

impl std::error::Error for Reaction {}
