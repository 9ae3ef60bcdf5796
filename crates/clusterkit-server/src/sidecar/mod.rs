//! Connects a node to a program in another process that keeps the data. docs/sidecar.md describes it.

mod program;
mod service;

use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs, io};

use axum::Router;
use clusterkit::{Builder, ClusterKit};
use clusterkit_core::text::ErrorChain;
use clusterkit_wire::grpc::cluster::v1::owner_service_server::OwnerServiceServer;
use tokio::net::UnixListener;
use tokio::sync::SetOnce;

use self::program::Program;
use self::service::{MESSAGE_BYTES_MAX, OwnerApi};

/// Interval between two pings of the program.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// Time without the response to a ping after which the program counts as failed.
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// Flow-control window of a connection. h2 counts each unread frame as 256 bytes, and closes the connection at half of this
/// window. A burst of the smallest replies must fill the window of its stream, 1 MiB, before that.
const CONNECTION_WINDOW_BYTES: u32 = 128 << 20;
/// Pause after a connection could not be accepted, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The socket through which a program gets the hooks and messages of a node.
pub struct Sidecar {
    program: Arc<Program>,
    node: Arc<SetOnce<ClusterKit>>,
}

impl Sidecar {
    /// Creates a Unix socket that only this user can use, and serves it in a task. Fails if the socket is in use.
    pub fn listen(socket: &Path) -> io::Result<Self> {
        let (program, node) = (Arc::new(Program::default()), Arc::new(SetOnce::new()));
        tokio::spawn(serve_program(bind(socket)?, OwnerApi::new(program.clone(), node.clone())));
        Ok(Self { program, node })
    }

    /// Waits until the program has attached.
    pub async fn attached(&self) {
        self.program.attached.cancelled().await;
    }

    /// Waits until the program has ended or hangs.
    pub async fn detached(&self) {
        self.program.detached.cancelled().await;
    }

    /// Forwards the hooks and messages of the node to the program.
    pub fn attach(&self, builder: Builder) -> Builder {
        builder.handler(self.program.clone()).messages(self.program.clone())
    }

    /// Lets the program use the node that the sidecar was attached to. Returns all routes of the public port.
    pub fn run(&self, node: &ClusterKit) -> Router {
        drop(self.node.set(node.clone()));
        clusterkit::http::router(node).merge(clusterkit::grpc::routes(node))
    }
}

impl fmt::Debug for Sidecar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sidecar").finish_non_exhaustive()
    }
}

/// Replaces the socket of an earlier run, but not a socket that is in use.
fn bind(path: &Path) -> io::Result<UnixListener> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
    let is_refused = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
    if is_socket && std::os::unix::net::UnixStream::connect(path).is_err_and(is_refused) {
        fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

async fn serve_program(listener: UnixListener, owner: OwnerApi) {
    let connections = futures_util::stream::unfold(listener, async |listener| {
        loop {
            match listener.accept().await {
                // Another user could have connected before the socket had its permissions.
                Ok((stream, _)) if stream.peer_cred().is_ok_and(|peer| is_own_user(peer.uid())) => {
                    return Some((Ok::<_, io::Error>(stream), listener));
                }
                _ => tokio::time::sleep(ACCEPT_PAUSE).await,
            }
        }
    });
    let service = OwnerServiceServer::new(owner).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let server = tonic::transport::Server::builder()
        // By default, 20 cancelled calls in a burst close the connection, which would end the node. The program is trusted.
        .http2_max_pending_accept_reset_streams(Some(usize::MAX))
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_keepalive_interval(Some(PING_INTERVAL))
        .http2_keepalive_timeout(Some(PING_TIMEOUT));
    if let Err(error) = server.serve_with_incoming(service, connections).await {
        tracing::error!(error = %ErrorChain(&error), "the socket for the program has failed; restart the sidecar and the program");
    }
}

fn is_own_user(uid: u32) -> bool {
    uid == 0 || uid == rustix::process::geteuid().as_raw()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::UnixStream;

    use super::*;

    // Frame types of RFC 9113.
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;
    const GOAWAY: u8 = 7;

    fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream], payload].concat()
    }

    /// `POST /` without a body.
    fn call(stream: u8) -> Vec<u8> {
        frame(HEADERS, 5, stream, b"\x83\x86\x84")
    }

    /// Sends the frames at once, and checks that a further call on that connection gets a response.
    async fn check_survives(frames: impl Iterator<Item = Vec<u8>>) {
        let home = tempfile::tempdir().unwrap();
        let _sidecar = Sidecar::listen(&home.path().join("socket")).unwrap();
        let mut sent = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(SETTINGS, 0, 0, &[])].concat();
        sent.extend(frames.flatten().chain(call(101)));
        let mut socket = UnixStream::connect(home.path().join("socket")).await.unwrap();
        socket.write_all(&sent).await.unwrap();
        let mut head = [0; 9];
        while (head[3], head[8]) != (HEADERS, 101) {
            socket.read_exact(&mut head).await.unwrap();
            assert_ne!(head[3], GOAWAY);
            socket.read_exact(&mut vec![0; u16::from_be_bytes([head[1], head[2]]).into()]).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_burst_of_cancelled_calls_does_not_close_the_connection() {
        let cancelled = |stream| [call(stream), frame(RST_STREAM, 0, stream, &[0, 0, 0, 8])];
        check_survives((1..100).step_by(2).flat_map(cancelled)).await;
    }

    #[tokio::test]
    async fn a_burst_of_small_replies_does_not_close_the_connection() {
        let attach = frame(HEADERS, 4, 1, b"\x83\x86\x04\x2a/clusterkit.cluster.v1.OwnerService/Attach");
        check_survives([attach].into_iter().chain(vec![frame(DATA, 0, 1, &[0; 5]); 5_000])).await;
    }
}
