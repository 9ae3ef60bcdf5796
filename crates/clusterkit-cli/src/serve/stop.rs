//! Requests to stop a node: signals, and the end of its parent process.

use std::io;

use tokio::signal::unix::{Signal, SignalKind};
use tokio_util::sync::CancellationToken;

use super::parent::Parent;
use crate::terminal::Signals;

/// Receives stop requests.
pub(super) struct StopRequests {
    /// SIGTERM, usually from a supervisor, and SIGINT, usually Ctrl-C in a terminal.
    pub(super) signals: Signals,
    parent_gone: CancellationToken,
    /// The first signal, once it was received.
    received: Option<SignalKind>,
}

impl StopRequests {
    /// Starts to listen for signals, and for the end of the parent process if there is one.
    pub(super) fn listen(parent: &Parent) -> io::Result<Self> {
        let parent_gone = parent.listen()?;
        let signals = Signals::listen([SignalKind::terminate(), SignalKind::interrupt()])?;
        Ok(Self { signals, parent_gone, received: None })
    }

    /// Waits for the first stop request. Returns the signal, or `None` if the parent process has ended. After
    /// that request, further calls return at once.
    pub(super) async fn first(&mut self) -> Option<SignalKind> {
        if self.received.is_none() {
            self.received = self.parent_gone.run_until_cancelled(self.signals.next()).await;
        }
        self.received
    }
}

/// Logs a warning for each SIGHUP, which would end the process without a receiver. It is sent when a terminal closes,
/// or by users who expect that the node reloads its settings. Never returns.
pub(super) async fn ignore(mut hangups: Signal) {
    while hangups.recv().await.is_some() {
        tracing::warn!(
            "SIGHUP ignored: settings are only read at the start; restart the node to change them"
        );
    }
    std::future::pending::<()>().await;
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use rustix::process::{Signal, getpid, kill_process};

    use super::*;

    #[tokio::test]
    async fn a_stop_request_is_remembered_for_the_wait_for_disk_space() {
        let signals = Signals::listen([SignalKind::user_defined2()]).expect("a handler");
        let mut requests = StopRequests { signals, parent_gone: CancellationToken::new(), received: None };
        kill_process(getpid(), Signal::USR2).expect("sent");
        let first = requests.first().await;
        assert_eq!(requests.first().now_or_never(), Some(first));
    }
}
