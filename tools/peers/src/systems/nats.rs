//! NATS JetStream over its text protocol.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{Client, Peer, unsupported};
use crate::Error;
use crate::load::{QUEUE_COUNT, Request, queue_name};
use crate::servers::{NODE_COUNT, Servers, free_ports};

/// Maximum time to create a stream or a consumer. Until the cluster has a leader, requests get no response.
const API_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time until a new cluster has its streams, and the number of clusters that are tried.
const FORM_TIMEOUT: Duration = Duration::from_secs(30);
const FORM_ATTEMPTS_MAX: usize = 4;
/// Time that a client waits for a job, in nanoseconds.
const TAKE_WAIT_NS: u64 = 1_000_000_000;
/// Name of the consumer of each stream.
const CONSUMER: &str = "workers";

#[derive(Debug)]
pub(crate) struct Nats {
    /// For each queue: the ports of the leaders of its stream and of its consumer, which are separate Raft groups.
    leaders: [[u16; 2]; QUEUE_COUNT],
}

impl Peer for Nats {
    type Client = NatsClient;

    /// Now and then, a new cluster of NATS 2.10 answers "no suitable peers for placement" for minutes. Such a cluster
    /// is replaced.
    async fn start(servers: &mut Servers) -> Result<Self, Error> {
        for attempt in 1..FORM_ATTEMPTS_MAX {
            if let Ok(formed) = timeout(FORM_TIMEOUT, Self::form(servers, attempt)).await {
                return formed;
            }
            eprintln!("nats: no streams after {FORM_TIMEOUT:?}; starting another cluster");
            servers.kill();
        }
        Self::form(servers, FORM_ATTEMPTS_MAX).await
    }

    async fn connect(&self, index: usize) -> Result<NatsClient, Error> {
        let queue = index % QUEUE_COUNT;
        let [stream, consumer] = self.leaders[queue].map(Connection::open);
        Ok(NatsClient { stream: stream.await?, consumer: consumer.await?, queue: queue_name(queue) })
    }
}

impl Nats {
    /// Starts a cluster with new data, and creates its streams.
    async fn form(servers: &mut Servers, attempt: usize) -> Result<Self, Error> {
        let ports: [u16; 2 * NODE_COUNT] = free_ports()?;
        let (public, internal) = ports.split_at(NODE_COUNT);
        let routes: Vec<String> = internal.iter().map(|port| format!("nats://127.0.0.1:{port}")).collect();
        for index in 0..NODE_COUNT {
            let name = format!("node-{index}");
            let config = json!({
                "server_name": name,
                "listen": format!("127.0.0.1:{}", public[index]),
                "jetstream": {"store_dir": format!("{name}-{attempt}"), "sync_interval": "always"},
                "cluster": {"name": "peers", "listen": format!("127.0.0.1:{}", internal[index]), "routes": routes},
            });
            let file = servers.path(&format!("{name}.conf"));
            fs::write(&file, config.to_string())?;
            servers.start(&name, ["--config".as_ref(), file.as_os_str()])?;
        }
        let mut leaders = [[0; 2]; QUEUE_COUNT];
        for (queue, ports) in leaders.iter_mut().enumerate() {
            *ports = servers.ready(async || create_stream(public, &queue_name(queue)).await).await?;
        }
        Ok(Self { leaders })
    }
}

/// Creates a stream and its consumer if they don't exist, and returns the ports of their leaders.
async fn create_stream(ports: &[u16], name: &str) -> Result<[u16; 2], Error> {
    let mut connection = Connection::open(ports[0]).await?;
    let stream = json!({
        "name": name, "subjects": [name], "retention": "workqueue", "storage": "file", "num_replicas": NODE_COUNT,
    });
    connection.call(&format!("STREAM.CREATE.{name}"), &stream).await?;
    let consumer =
        json!({"stream_name": name, "config": {"durable_name": CONSUMER, "ack_policy": "explicit"}});
    connection.call(&format!("CONSUMER.DURABLE.CREATE.{name}.{CONSUMER}"), &consumer).await?;
    let mut leader = async |info: String| -> Result<u16, Error> {
        let info = connection.call(&info, &json!({})).await?;
        let node = info["cluster"]["leader"].as_str().and_then(|leader| leader.strip_prefix("node-"));
        Ok(*node.and_then(|node| ports.get(node.parse::<usize>().ok()?)).ok_or("there is no leader")?)
    };
    Ok([
        leader(format!("STREAM.INFO.{name}")).await?,
        leader(format!("CONSUMER.INFO.{name}.{CONSUMER}")).await?,
    ])
}

#[derive(Debug)]
pub(crate) struct NatsClient {
    stream: Connection,
    consumer: Connection,
    queue: String,
}

impl Client for NatsClient {
    async fn send(&mut self, request: Request) -> Result<bool, Error> {
        match request {
            Request::Enqueue { job } => {
                let stored = self.stream.request(&self.queue, &job).await?;
                check(&serde_json::from_slice(&stored.payload)?)?;
            }
            Request::Take => {
                let next = format!("$JS.API.CONSUMER.MSG.NEXT.{}.{CONSUMER}", self.queue);
                let wait = json!({"batch": 1, "expires": TAKE_WAIT_NS}).to_string();
                let job = self.consumer.request(&next, wait.as_bytes()).await?;
                let Some(acknowledge) = job.reply_to else {
                    // 404: no message, 408: no message in time.
                    let is_empty = job.headers.contains(" 404") || job.headers.contains(" 408");
                    return if is_empty { Ok(false) } else { Err(job.headers.into()) };
                };
                self.consumer.request(&acknowledge, b"+ACK").await?;
            }
            Request::Put { .. } | Request::Get { .. } => return Err(unsupported(&request)),
        }
        Ok(true)
    }
}

/// A connection that carries one request at a time.
#[derive(Debug)]
struct Connection {
    stream: BufStream<TcpStream>,
    /// Subject to which responses are sent.
    inbox: String,
}

/// A message from the server.
#[derive(Debug)]
struct Message {
    /// Subject to which a response can be sent.
    reply_to: Option<String>,
    headers: String,
    payload: Vec<u8>,
}

impl Connection {
    async fn open(port: u16) -> Result<Self, Error> {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        let inbox = format!("_INBOX.{port}.{}", stream.local_addr()?.port());
        let mut stream = BufStream::new(stream);
        // The server starts with its properties, which aren't needed.
        stream.read_line(&mut String::new()).await?;
        let options = json!({"verbose": false, "headers": true, "no_responders": true});
        stream.write_all(format!("CONNECT {options}\r\nSUB {inbox} 1\r\n").as_bytes()).await?;
        Ok(Self { stream, inbox })
    }

    /// Sends a request to the JetStream API.
    async fn call(&mut self, name: &str, request: &Value) -> Result<Value, Error> {
        let (subject, request) = (format!("$JS.API.{name}"), request.to_string());
        let response = timeout(API_TIMEOUT, self.request(&subject, request.as_bytes())).await??;
        let response = serde_json::from_slice(&response.payload)?;
        check(&response)?;
        Ok(response)
    }

    /// Publishes a message and waits for the response.
    async fn request(&mut self, subject: &str, payload: &[u8]) -> Result<Message, Error> {
        let head = format!("PUB {subject} {} {}\r\n", self.inbox, payload.len());
        self.stream.write_all(head.as_bytes()).await?;
        self.stream.write_all(payload).await?;
        self.stream.write_all(b"\r\n").await?;
        self.stream.flush().await?;
        loop {
            let mut line = String::new();
            self.stream.read_line(&mut line).await?;
            let fields: Vec<&str> = line.split_whitespace().collect();
            match fields[..] {
                ["MSG", _, _, length] => return self.message(None, 0, length.parse()?).await,
                ["MSG", _, _, reply_to, length] => {
                    return self.message(Some(reply_to), 0, length.parse()?).await;
                }
                ["HMSG", _, _, headers, length] => {
                    return self.message(None, headers.parse()?, length.parse()?).await;
                }
                ["HMSG", _, _, reply_to, headers, length] => {
                    return self.message(Some(reply_to), headers.parse()?, length.parse()?).await;
                }
                ["PING"] => {
                    self.stream.write_all(b"PONG\r\n").await?;
                    self.stream.flush().await?;
                }
                ["INFO", ..] => {}
                _ => return Err(format!("unexpected response: {line:?}").into()),
            }
        }
    }

    /// Reads the rest of a message: `length` bytes, which begin with the headers.
    async fn message(
        &mut self,
        reply_to: Option<&str>,
        headers_length: usize,
        length: usize,
    ) -> Result<Message, Error> {
        let mut bytes = vec![0; length + b"\r\n".len()];
        self.stream.read_exact(&mut bytes).await?;
        bytes.truncate(length);
        let payload = bytes.split_off(headers_length);
        Ok(Message { reply_to: reply_to.map(str::to_owned), headers: String::from_utf8(bytes)?, payload })
    }
}

/// Fails if a response of the JetStream API has an error.
fn check(response: &Value) -> Result<(), Error> {
    response.get("error").map_or(Ok(()), |error| Err(error.to_string().into()))
}
