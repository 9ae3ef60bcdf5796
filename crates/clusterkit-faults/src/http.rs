//! HTTP/1.1 over plain sockets. The clients share no code with the server, so that errors in shared code
//! cannot go unnoticed.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use serde::Deserialize;

/// Timeout for connecting to a node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum size of a response, in bytes.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// Size of the read buffer, in bytes.
const CHUNK_BYTES: usize = 16 << 10;
const HEAD_END: &[u8] = b"\r\n\r\n";

/// An HTTP request.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Request<'a> {
    pub(crate) method: &'a str,
    /// Path and query.
    pub(crate) target: &'a str,
    pub(crate) headers: &'a [(&'a str, &'a str)],
    pub(crate) body: &'a [u8],
}

impl<'a> Request<'a> {
    pub(crate) fn get(target: &'a str) -> Self {
        Self { method: "GET", target, ..Self::default() }
    }
}

/// An HTTP response.
#[derive(Debug, Clone)]
pub(crate) struct Response {
    pub(crate) status: u16,
    head: String,
    pub(crate) body: Vec<u8>,
}

/// The error code in the body of a failed request.
#[derive(Deserialize)]
struct Problem {
    code: String,
}

impl Response {
    pub(crate) fn is_ok(&self) -> bool {
        self.status == 200
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines().filter_map(|line| line.split_once(": "));
        lines.find_map(|(found, value)| found.eq_ignore_ascii_case(name).then_some(value))
    }

    pub(crate) fn json<T: for<'de> Deserialize<'de>>(&self) -> Option<T> {
        serde_json::from_slice(&self.body).ok()
    }

    /// Returns the error code of the response, or an empty string if there is none.
    pub(crate) fn code(&self) -> String {
        self.json::<Problem>().map_or_default(|problem| problem.code)
    }
}

/// There was no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestError {
    /// The request may have reached the node.
    Unanswered,
    /// The request was not sent, since there was no connection.
    Unsent,
}

/// A connection to a node. It is opened again after an error.
#[derive(Debug)]
pub(crate) struct Connection {
    addr: SocketAddr,
    stream: Option<TcpStream>,
}

impl Connection {
    pub(crate) fn new(addr: SocketAddr) -> Self {
        Self { addr, stream: None }
    }

    /// Sends a request, and waits for the response up to `timeout`. After a timeout the
    /// connection is closed.
    pub(crate) fn ask(&mut self, request: &Request<'_>, timeout: Duration) -> Result<Response, RequestError> {
        let deadline = Instant::now() + timeout;
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => connect(self.addr, timeout).map_err(|_| RequestError::Unsent)?,
        };
        let answer =
            exchange(&mut stream, self.addr, request, deadline).map_err(|_| RequestError::Unanswered)?;
        let is_last = answer.header("connection").is_some_and(|value| value.eq_ignore_ascii_case("close"));
        self.stream = (!is_last).then_some(stream);
        Ok(answer)
    }
}

/// Sends a single request on a new connection.
pub(crate) fn ask(
    addr: SocketAddr,
    request: &Request<'_>,
    timeout: Duration,
) -> Result<Response, RequestError> {
    Connection::new(addr).ask(request, timeout)
}

fn connect(addr: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&addr, timeout.min(CONNECT_TIMEOUT))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn exchange(
    stream: &mut TcpStream,
    addr: SocketAddr,
    request: &Request<'_>,
    deadline: Instant,
) -> io::Result<Response> {
    let Request { method, target, headers, body } = request;
    let mut bytes =
        format!("{method} {target} HTTP/1.1\r\nhost: {addr}\r\ncontent-length: {}\r\n", body.len());
    headers.iter().for_each(|(name, value)| bytes.push_str(&format!("{name}: {value}\r\n")));
    bytes.push_str("\r\n");
    let mut bytes = bytes.into_bytes();
    bytes.extend_from_slice(body);
    stream.set_write_timeout(Some(left(deadline)?))?;
    stream.write_all(&bytes)?;
    read(stream, deadline)
}

fn left(deadline: Instant) -> io::Result<Duration> {
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(left) }
}

fn read(stream: &mut TcpStream, deadline: Instant) -> io::Result<Response> {
    let mut bytes = Vec::new();
    let head_bytes = loop {
        if let Some(end) = bytes.windows(HEAD_END.len()).position(|window| window == HEAD_END) {
            break end;
        }
        more(stream, &mut bytes, deadline)?;
    };
    let head = String::from_utf8_lossy(&bytes[..head_bytes]).into_owned();
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    let mut answer = Response { status: status.ok_or(io::ErrorKind::InvalidData)?, head, body: Vec::new() };
    let body_bytes = answer.header("content-length").and_then(|length| length.parse::<usize>().ok());
    let end = head_bytes + HEAD_END.len() + body_bytes.ok_or(io::ErrorKind::InvalidData)?;
    while bytes.len() < end {
        more(stream, &mut bytes, deadline)?;
    }
    answer.body = bytes.split_off(head_bytes + HEAD_END.len());
    Ok(answer)
}

fn more(stream: &mut TcpStream, bytes: &mut Vec<u8>, deadline: Instant) -> io::Result<()> {
    stream.set_read_timeout(Some(left(deadline)?))?;
    let mut chunk = [0; CHUNK_BYTES];
    let count = stream.read(&mut chunk)?;
    if count == 0 || bytes.len() > ANSWER_BYTES_MAX {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    bytes.extend_from_slice(&chunk[..count]);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    /// Sends a request to a server that responds with the pieces of `answer` and closes the connection.
    fn ask_scripted_server(answer: &'static [&'static str]) -> Result<(u16, String, String), RequestError> {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let addr = listener.local_addr().expect("an address");
        let server = thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("a client");
            let mut request = [0; 1_024];
            let count = stream.read(&mut request).expect("a request");
            answer.iter().for_each(|part| stream.write_all(part.as_bytes()).expect("written"));
            String::from_utf8_lossy(&request[..count]).into_owned()
        });
        let headers = [("ck-route", "direct")];
        let request = Request { method: "PUT", target: "/a?b=c", headers: &headers, body: b"text" };
        let answer = ask(addr, &request, Duration::from_secs(10));
        let request = server.join().expect("no panic");
        assert!(request.starts_with("PUT /a?b=c HTTP/1.1\r\n"), "{request}");
        assert!(request.ends_with("content-length: 4\r\nck-route: direct\r\n\r\ntext"), "{request}");
        let answer = answer?;
        let tag = answer.header("etag").unwrap_or_default().to_owned();
        Ok((answer.status, tag, String::from_utf8(answer.body).expect("text")))
    }

    #[test]
    fn a_response_in_several_pieces_is_complete() {
        let pieces = &["HTTP/1.1 200 OK\r\nETag: \"7\"\r", "\ncontent-length: 5\r\n\r\nva", "lue"];
        assert_eq!(ask_scripted_server(pieces), Ok((200, "\"7\"".to_owned(), "value".to_owned())));
    }

    #[test]
    fn an_incomplete_response_is_an_error() {
        assert_eq!(
            ask_scripted_server(&["HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nva"]),
            Err(RequestError::Unanswered)
        );
        assert_eq!(ask_scripted_server(&["HTTP/1.1 200 OK\r\n"]), Err(RequestError::Unanswered));
        assert_eq!(ask_scripted_server(&[]), Err(RequestError::Unanswered));
    }

    #[test]
    fn a_failed_connection_is_reported_as_unsent() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let addr = listener.local_addr().expect("an address");
        drop(listener);
        let answer = ask(addr, &Request::get("/"), Duration::from_secs(10));
        assert_eq!(answer.map(|answer| answer.status), Err(RequestError::Unsent));
    }
}
