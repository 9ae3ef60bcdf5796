//! Connections that arrive just before the port closes.

use std::io::{Write as _, read_to_string};
use std::net::TcpStream;

use tokio::time::timeout;

use super::PATIENCE;
use super::node::single;

#[tokio::test]
async fn requests_in_the_backlog_are_answered_when_the_port_closes() {
    let node = single().await;
    // Blocking calls, so that the server accepts none of the connections before its port closes.
    let streams = [(); 16].map(|()| {
        let mut stream = TcpStream::connect(node.addr).expect("a connection");
        stream
            .write_all(b"GET /livez HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
            .expect("sent");
        stream
    });
    node.close.cancel();
    timeout(PATIENCE, node.served).await.expect("the port closes in time").expect("no panic");
    for stream in streams {
        assert!(read_to_string(stream).expect("a response").starts_with("HTTP/1.1 200"));
    }
}
