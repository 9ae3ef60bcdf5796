//! The frames that hostile HTTP/2 clients send (RFC 9113).

use std::io::{self, Read};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// `:status: 200` in the static table (RFC 7541, appendix A).
const STATUS_OK: u8 = 0x88;

/// Returns the start of a connection whose streams have no room for responses.
pub(super) fn preface_with_zero_window() -> Vec<u8> {
    [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0])].concat()
}

/// Returns the request with this number on its connection: a `GET`, or a gRPC call if there is a message.
pub(super) fn request(number: u32, path: &str, message: Option<&[u8]>) -> Vec<u8> {
    let (stream, method) = (2 * number + 1, if message.is_some() { "POST" } else { "GET" });
    let headers =
        [(":method", method), (":scheme", "http"), (":path", path), ("content-type", "application/grpc")];
    let block = headers.map(|(name, value)| literal(name, value)).concat();
    let Some(message) = message else { return frame(HEADERS, END_HEADERS | END_STREAM, stream, &block) };
    let body = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
    [frame(HEADERS, END_HEADERS, stream, &block), frame(DATA, END_STREAM, stream, &body)].concat()
}

/// Returns the frame that cancels the request with this number.
pub(super) fn reset(number: u32) -> Vec<u8> {
    frame(RST_STREAM, 0, 2 * number + 1, &8_u32.to_be_bytes())
}

pub(super) fn ping() -> Vec<u8> {
    frame(PING, 0, 0, &[0; 8])
}

/// Returns a header block of `count` frames that doesn't end.
pub(super) fn endless_headers(count: usize) -> Vec<u8> {
    let header = literal("x-filler", &"x".repeat(100));
    [frame(HEADERS, 0, 1, &header), frame(CONTINUATION, 0, 1, &header).repeat(count)].concat()
}

/// Reads the head of the first response. Fails unless its status is 200 and a body follows, which gRPC errors lack.
pub(super) fn expect_body(connection: &mut impl Read) -> io::Result<()> {
    loop {
        let mut head = [0; 9];
        connection.read_exact(&mut head)?;
        let [high, middle, low, kind, flags, ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
        connection.read_exact(&mut payload)?;
        match kind {
            HEADERS if payload.first() == Some(&STATUS_OK) && flags & END_STREAM == 0 => return Ok(()),
            HEADERS | RST_STREAM => {
                return Err(io::Error::other("the node refuses an HTTP/2 request of an attack"));
            }
            _ => {}
        }
    }
}

/// Encodes a header whose name and value have fewer than 127 bytes (RFC 7541, 6.2.2).
fn literal(name: &str, value: &str) -> Vec<u8> {
    [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}
