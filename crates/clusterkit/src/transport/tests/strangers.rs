//! Tests with peers that are not ClusterKit nodes or violate the protocol.

use clusterkit_core::id::Epoch;
use clusterkit_wire::frame::{CallId, Frame, MessageType, kind};
use clusterkit_wire::hello::{Hello, PREFACE, Refused, Welcome};
use clusterkit_wire::limits::HELLO_BYTES_MAX;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, split};

use super::*;
use crate::net::{Connection, Listener};
use crate::transport::limits::PUBLIC_RESPONSE_BYTES_MAX;
use clusterkit_wire::hello::Refusal;

/// Listens on host `stranger` and handles every connection with `serve`.
async fn stranger<F>(net: &MemNet, serve: fn(Connection) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut listener: Box<dyn Listener> = net.host("stranger").listen(":7000").await.unwrap();
    tokio::spawn(async move {
        while let Ok(connection) = listener.accept().await {
            tokio::spawn(serve(connection));
        }
    });
}

async fn http(mut connection: Connection) {
    let mut request = [0; 1_024];
    let _ = connection.read(&mut request).await;
    let answer = b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
    let _ = connection.write_all(answer).await;
}

async fn echo(connection: Connection) {
    let (mut reader, mut writer) = split(connection);
    let _ = copy(&mut reader, &mut writer).await;
}

async fn silence(connection: Connection) {
    std::future::pending::<()>().await;
    drop(connection);
}

async fn hang_up(connection: Connection) {
    drop(connection);
}

fn frame(kind: u8, exchange: MessageType, body: impl Into<Bytes>) -> Frame {
    Frame { kind, exchange, call: CallId(1), cluster: None, epoch: Epoch(0), body: body.into() }
}

fn hello() -> Frame {
    frame(kind::HELLO, MessageType::Request, Hello::new(TrafficClass::Control, identity("stranger")).encode())
}

/// Opens a connection from host `stranger` to node `b` and sends `bytes`.
async fn dial(net: &MemNet, bytes: &[u8]) -> Connection {
    let mut connection = net.host("stranger").connect("b:7000").await.unwrap();
    connection.write_all(bytes).await.unwrap();
    connection
}

/// Opens a connection from host `stranger` to node `b` and completes the handshake.
async fn welcome_guest(net: &MemNet) -> Connection {
    let bytes = [&PREFACE[..], &hello().encode(HELLO_BYTES_MAX).unwrap()].concat();
    let mut connection = dial(net, &bytes).await;
    let welcome = answer(&mut connection).await.unwrap();
    assert_eq!(welcome.kind, kind::WELCOME);
    assert_eq!(Welcome::decode(&welcome.body).unwrap().identity, identity("b"));
    connection
}

/// Returns the frame after the preface, or `None` if the node only closes the connection.
async fn answer(connection: &mut Connection) -> Option<Frame> {
    let mut preface = [0; 8];
    connection.read_exact(&mut preface).await.ok()?;
    assert_eq!(preface, PREFACE);
    Some(next_frame(connection).await)
}

async fn next_frame(connection: &mut Connection) -> Frame {
    let length = connection.read_u32_le().await.unwrap();
    let mut bytes = length.to_le_bytes().to_vec();
    bytes.resize(length as usize + 8, 0);
    connection.read_exact(&mut bytes[4..]).await.unwrap();
    Frame::take_from(&mut bytes::BytesMut::from(&bytes[..]), 1 << 20).unwrap().unwrap()
}

/// Waits until the node closes the connection. Returns the number of bytes received until then.
async fn bytes_until_closed(connection: &mut Connection) -> usize {
    let mut rest = Vec::new();
    let _ = connection.read_to_end(&mut rest).await;
    rest.len()
}

#[tokio::test(start_paused = true)]
async fn http_server_is_recognised() {
    let net = MemNet::new();
    stranger(&net, http).await;
    let a = node(&net, "a").await;
    let error = a.echo("stranger").await.unwrap_err();
    assert_matches!(error, CallError::NotSent { reason: NotSent::NotClusterKit });
    assert_eq!(
        error.to_string(),
        "the message was not sent: no ClusterKit node responds at the address; check the address"
    );
    let expect = ProbeOutcome::NotClusterKit;
    assert_eq!(a.probe("stranger:7000").await, expect);
}

#[tokio::test(start_paused = true)]
async fn echo_server_is_not_taken_for_a_node() {
    let net = MemNet::new();
    stranger(&net, echo).await;
    let a = node(&net, "a").await;
    let expect = ProbeOutcome::NotClusterKit;
    assert_eq!(a.probe("stranger:7000").await, expect);
    assert_matches!(a.echo("stranger").await, Err(CallError::NotSent { reason: NotSent::NotClusterKit }));
}

#[tokio::test(start_paused = true)]
async fn silent_server_times_out() {
    let net = MemNet::new();
    stranger(&net, silence).await;
    let a = node(&net, "a").await;
    assert_eq!(a.probe("stranger:7000").await, ProbeOutcome::TimedOut);
    let error = a.echo("stranger").await.unwrap_err();
    assert_matches!(error, CallError::NotSent { reason: NotSent::TimedOut });
}

#[tokio::test(start_paused = true)]
async fn closed_connection_does_not_prove_that_a_node_is_dead() {
    let net = MemNet::new();
    stranger(&net, hang_up).await;
    let a = node(&net, "a").await;
    assert_matches!(a.probe("stranger:7000").await, ProbeOutcome::Unreachable(_));
}

/// Probes a node that responds to each hello with `response`. Returns the error of a call to this node.
async fn probe_says_nothing(response: Vec<u8>) -> String {
    let net = MemNet::new();
    let mut listener = net.host("stranger").listen(":7000").await.unwrap();
    tokio::spawn(async move {
        while let Ok(mut connection) = listener.accept().await {
            connection.write_all(&[&PREFACE[..], &response].concat()).await.unwrap();
            bytes_until_closed(&mut connection).await;
        }
    });
    let a = node(&net, "a").await;
    assert_eq!(a.probe("stranger:7000").await, ProbeOutcome::Unreachable(std::io::ErrorKind::InvalidData));
    a.echo("stranger").await.unwrap_err().to_string()
}

#[tokio::test(start_paused = true)]
async fn refusal_with_an_unknown_reason_does_not_prove_that_a_node_is_dead() {
    let mut body = Refused { reason: Refusal::Busy, identity: identity("stranger") }.encode();
    // The byte after the version is the number of the reason.
    body[1] = 100;
    let refused = frame(kind::REFUSED, MessageType::ErrorResponse, body).encode(HELLO_BYTES_MAX).unwrap();
    assert_eq!(
        probe_says_nothing(refused.to_vec()).await,
        "the message was not sent: invalid response to the handshake: the record is malformed; run compatible releases"
    );
}

#[tokio::test(start_paused = true)]
async fn unknown_response_to_a_hello_does_not_prove_that_a_node_is_dead() {
    let unknown = frame(7, MessageType::Response, "").encode(HELLO_BYTES_MAX).unwrap();
    let error = probe_says_nothing(unknown.to_vec()).await;
    assert!(error.contains("invalid response to the handshake: unexpected frame of kind 7"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn damaged_welcome_does_not_prove_that_a_node_is_dead() {
    let body = Welcome { protocol: 1, identity: identity("stranger") }.encode();
    let mut welcome =
        frame(kind::WELCOME, MessageType::Response, body).encode(HELLO_BYTES_MAX).unwrap().to_vec();
    welcome[20] ^= 1;
    let error = probe_says_nothing(welcome).await;
    assert!(error.contains("invalid response to the handshake: the frame has checksum"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn damaged_preface_does_not_prove_that_a_node_is_dead() {
    let net = MemNet::new();
    let mut listener = net.host("stranger").listen(":7000").await.unwrap();
    let body = Welcome { protocol: 1, identity: identity("stranger") }.encode();
    let welcome = frame(kind::WELCOME, MessageType::Response, body).encode(HELLO_BYTES_MAX).unwrap();
    tokio::spawn(async move {
        for flipped_bits in [1, 0] {
            let mut response = [&PREFACE[..], &welcome].concat();
            response[0] ^= flipped_bits;
            let mut connection = listener.accept().await.unwrap();
            connection.write_all(&response).await.unwrap();
            bytes_until_closed(&mut connection).await;
        }
    });
    let a = node(&net, "a").await;
    assert_eq!(a.probe("stranger:7000").await, ProbeOutcome::Answered(identity("stranger")));
}

#[tokio::test(start_paused = true)]
async fn connection_without_preface_is_closed_without_a_response() {
    let net = MemNet::new();
    let _b = node(&net, "b").await;
    let mut connection = dial(&net, b"GET / HTTP/1.1\r\n\r\n").await;
    assert_eq!(answer(&mut connection).await, None);
}

#[tokio::test(start_paused = true)]
async fn handshake_has_a_timeout() {
    let net = MemNet::new();
    let b = node(&net, "b").await;
    let start = Instant::now();
    let mut connection = dial(&net, &PREFACE).await;
    tokio::task::yield_now().await;
    assert_eq!(b.transport.shared.handshakes.total(), 1);
    assert_eq!(bytes_until_closed(&mut connection).await, 0);
    assert_eq!(start.elapsed(), limits::HELLO_TIMEOUT);
    assert_eq!(b.transport.shared.handshakes.total(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_host_with_too_many_silent_connections_loses_the_oldest() {
    let net = MemNet::new();
    let limits = Limits { handshakes_per_host_max: 2, ..Limits::DEFAULT };
    let b = node_with(&net, identity("b"), limits).await;
    let start = Instant::now();
    let [mut oldest, _newer] = [dial(&net, b"").await, dial(&net, b"").await];
    let _guest = welcome_guest(&net).await;
    let refused = Refused::decode(&answer(&mut oldest).await.unwrap().body).unwrap();
    assert_eq!(refused, Refused { reason: Refusal::Busy, identity: identity("b") });
    assert_eq!(bytes_until_closed(&mut oldest).await, 0);
    assert!(start.elapsed() < limits::HELLO_TIMEOUT);
    assert_eq!(b.transport.shared.handshakes.total(), 1);
}

#[tokio::test(start_paused = true)]
async fn silent_connections_do_not_keep_a_node_out() {
    let net = MemNet::new();
    let limits = Limits { handshakes_max: 2, ..Limits::DEFAULT };
    let _b = node_with(&net, identity("b"), limits).await;
    let _held = [dial(&net, b"").await, dial(&net, b"").await];
    assert_echo(node(&net, "a").await.echo("b").await);
}

#[tokio::test(start_paused = true)]
async fn a_frame_that_arrives_byte_by_byte_closes_the_connection() {
    let net = MemNet::new();
    let _b = node(&net, "b").await;
    let (mut reader, mut writer) = welcome_guest(&net).await.into_halves();
    let bytes = frame(kinds::TELL, MessageType::OneWay, vec![0; 500]).encode(1_024).unwrap();
    let start = Instant::now();
    tokio::spawn(async move {
        for byte in bytes {
            let _ = writer.write_u8(byte).await;
            tokio::time::sleep(SECOND).await; // tidy: the clock is paused
        }
    });
    let _ = reader.read_to_end(&mut Vec::new()).await;
    assert!(start.elapsed().abs_diff(limits::FRAME_TIMEOUT) < limits::SILENCE_MAX, "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn unfinished_frames_of_all_connections_share_one_limit() {
    let net = MemNet::new();
    let (a, b) = (node(&net, "a").await, node(&net, "b").await);
    let memory = &b.transport.shared.options.memory;
    let announced = TrafficClass::Control.frame_bytes_max() as u32 - 8;
    let mut connections = Vec::new();
    for _ in 0..6 {
        let mut connection = welcome_guest(&net).await;
        connection.write_u32_le(announced).await.unwrap();
        connections.push(connection);
    }
    tokio::time::sleep(SECOND).await; // tidy: the clock is paused
    assert_eq!(memory.used(), limits::ARRIVING_BYTES_MAX);

    // Smaller frames and other classes pass; a frame of the same class waits.
    let echo = async |class, bytes| {
        let echoed = a.transport.call(&target("b"), class, kinds::ECHO, vec![7; bytes].into(), SECOND).await;
        echoed.map(|body| assert_eq!(body.len(), bytes))
    };
    echo(TrafficClass::Control, 1 << 20).await.unwrap();
    echo(TrafficClass::Data, 3 << 20).await.unwrap();
    assert_matches!(echo(TrafficClass::Control, 3 << 20).await, Err(CallError::TimedOut));

    drop(connections);
    echo(TrafficClass::Control, 3 << 20).await.unwrap();
    assert_eq!(memory.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn invalid_hello_is_refused_with_a_reason() {
    let net = MemNet::new();
    let _b = node(&net, "b").await;
    let check = async |frame: &[u8], expect: Refusal| {
        let mut connection = dial(&net, &[&PREFACE, frame].concat()).await;
        let refused = answer(&mut connection).await.unwrap();
        assert_eq!(Refused::decode(&refused.body).unwrap().reason, expect);
        assert_eq!(bytes_until_closed(&mut connection).await, 0);
    };
    let encoded = |frame: Frame| frame.encode(1 << 20).unwrap();
    check(&encoded(frame(kind::HELLO, MessageType::Request, vec![1; 5_000])), Refusal::MessageTooLarge).await;
    check(
        &encoded(frame(kind::HELLO, MessageType::Request, "?")),
        Refusal::ProtocolUnknown { min: 1, max: 1 },
    )
    .await;
    check(&encoded(frame(kind::HELLO, MessageType::Request, "\x01?")), Refusal::Malformed).await;
    check(&encoded(frame(kinds::ECHO, MessageType::Request, "")), Refusal::Malformed).await;
    let later = Hello { protocol_min: 2, protocol_max: 9, ..Hello::new(TrafficClass::Data, identity("c")) };
    let later = frame(kind::HELLO, MessageType::Request, later.encode());
    check(&encoded(later), Refusal::ProtocolUnknown { min: 1, max: 1 }).await;
    let mut damaged = encoded(hello()).to_vec();
    damaged[20] ^= 1;
    check(&damaged, Refusal::Malformed).await;
}

#[tokio::test(start_paused = true)]
async fn damaged_frame_closes_the_connection_and_is_not_handled() {
    let net = MemNet::new();
    let mut b = node(&net, "b").await;
    let mut guest = welcome_guest(&net).await;
    let mut bytes = frame(kinds::TELL, MessageType::OneWay, "damage").encode(1_024).unwrap().to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    guest.write_all(&bytes).await.unwrap();
    bytes_until_closed(&mut guest).await;
    assert_eq!(b.loss().await, name("stranger"));
    assert!(b.notices.is_empty());
}

#[tokio::test(start_paused = true)]
async fn frame_with_excessive_length_closes_the_connection_at_once() {
    let net = MemNet::new();
    let mut b = node(&net, "b").await;
    let mut guest = welcome_guest(&net).await;
    let bytes_max = u32::try_from(TrafficClass::Control.frame_bytes_max()).unwrap();
    guest.write_all(&(bytes_max - 7).to_le_bytes()).await.unwrap();
    bytes_until_closed(&mut guest).await;
    assert_eq!(b.loss().await, name("stranger"));
}

#[tokio::test(start_paused = true)]
async fn unexpected_frames_close_the_connection() {
    let net = MemNet::new();
    let mut b = node(&net, "b").await;
    let misplaced = [
        hello(),
        frame(kinds::ECHO, MessageType::Response, ""),
        frame(kinds::ECHO, MessageType::ErrorResponse, ""),
        frame(kind::PING, MessageType::Request, ""),
        frame(0xff, MessageType::OneWay, ""),
    ];
    for frame in misplaced {
        let mut guest = welcome_guest(&net).await;
        guest.write_all(&frame.encode(HELLO_BYTES_MAX).unwrap()).await.unwrap();
        bytes_until_closed(&mut guest).await;
        assert_eq!(b.loss().await, name("stranger"));
    }
}

#[tokio::test(start_paused = true)]
async fn connection_without_pings_is_closed_after_a_response() {
    let net = MemNet::new();
    let mut b = node(&net, "b").await;
    let mut guest = welcome_guest(&net).await;
    let request = frame(kinds::ECHO, MessageType::Request, "hello").encode(1_024).unwrap();
    guest.write_all(&request).await.unwrap();
    let response = next_frame(&mut guest).await;
    assert_eq!((response.exchange, response.call), (MessageType::Response, CallId(1)));
    assert_eq!(response.body, "hello");
    let start = Instant::now();
    let pings = bytes_until_closed(&mut guest).await / clusterkit_wire::limits::FRAME_HEADER_BYTES;
    assert_eq!(start.elapsed(), limits::SILENCE_MAX);
    assert!((4..=5).contains(&pings), "{pings}");
    assert_eq!(b.loss().await, name("stranger"));
}

/// Starts an HTTP server on host `public` that sends `answer`, and requests the node address from it.
async fn ask_one(answer: impl Into<String>) -> Option<String> {
    let answer = answer.into();
    let net = MemNet::new();
    let mut listener = net.host("public").listen(":8080").await.unwrap();
    tokio::spawn(async move {
        let mut connection = listener.accept().await.unwrap();
        let mut request = vec![0; 4_096];
        let count = connection.read(&mut request).await.unwrap();
        let request = String::from_utf8_lossy(&request[..count]).into_owned();
        assert!(request.starts_with("GET /v1/discovery HTTP/1.1\r\nhost: public:8080\r\n"), "{request}");
        connection.write_all(answer.as_bytes()).await.unwrap();
        let _ = connection.read(&mut [0; 1]).await;
    });
    fetch_node_addr(&net.host("a"), "public:8080", SECOND).await
}

fn ok(body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

#[tokio::test(start_paused = true)]
async fn public_address_returns_the_node_address() {
    let answer = r#"{"local_id":"node-1","node_addr":"10.0.0.1:7000","cluster_name":"demo","more":[1,{}]}"#;
    assert_eq!(ask_one(ok(answer)).await.unwrap(), "10.0.0.1:7000");
}

#[tokio::test(start_paused = true)]
async fn responses_that_are_not_from_a_node_are_rejected() {
    let moved = "HTTP/1.1 302 Found\r\nlocation: /elsewhere\r\ncontent-length: 0\r\n\r\n";
    let long = ok(&" ".repeat(PUBLIC_RESPONSE_BYTES_MAX + 1));
    for answer in [moved, &ok("{}"), &long, "+PONG\r\n", "HTTP/1.1 200 OK\r\n"] {
        assert_eq!(ask_one(answer).await, None, "{answer:.40}");
    }
    assert_eq!(fetch_node_addr(&MemNet::new().host("a"), "public:8080", SECOND).await, None);
}

#[tokio::test(start_paused = true)]
async fn node_address_does_not_answer_http() {
    let net = MemNet::new();
    let _b = node(&net, "b").await;
    assert_eq!(fetch_node_addr(&net.host("a"), "b:7000", SECOND).await, None);
}
