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
}

impl StopRequests {
    /// Starts to listen for signals, and for the end of the parent process if there is one.
    pub(super) fn listen(parent: &Parent) -> io::Result<Self> {
        let parent_gone = parent.listen()?;
        let signals = Signals::listen([SignalKind::terminate(), SignalKind::interrupt()])?;
        Ok(Self { signals, parent_gone })
    }

    /// Waits for the first stop request. Returns the signal, or `None` if the parent process has ended.
    pub(super) async fn first(&mut self) -> Option<SignalKind> {
        tokio::select! {
            () = self.parent_gone.cancelled() => None,
            signal = self.signals.next() => Some(signal),
        }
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
