//! The sessions of a client with one partition. A request number in a session makes a repeated write take
//! effect once.

use clusterkit_core::replica::SequenceNumbers;

use crate::limits::SESSIONS_PER_PARTITION_MAX;

/// The name of a session: two numbers, as in `1.10`, and usually a third one, by which the node checks the user or cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SessionId {
    epoch: u64,
    offset: u64,
    signature: Option<u64>,
}

/// A request number in a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SessionRequest {
    pub(crate) session: SessionId,
    sequence: u64,
}

/// Parses the name of a session.
pub(crate) fn parse_session(text: &str) -> Option<SessionId> {
    match text.split('.').map(|number| number.parse().ok()).collect::<Option<Vec<_>>>()?[..] {
        [epoch, offset] => Some(SessionId { epoch, offset, signature: None }),
        [epoch, offset, signature] => Some(SessionId { epoch, offset, signature: Some(signature) }),
        _ => None,
    }
}

/// Returns the text of a request number: the name of the session and the number, as in `1.10.3`.
pub(crate) fn request_text(SessionRequest { session, sequence }: SessionRequest) -> String {
    match session {
        SessionId { epoch, offset, signature: None } => format!("{epoch}.{offset}.{sequence}"),
        SessionId { epoch, offset, signature: Some(signature) } => {
            format!("{epoch}.{offset}.{signature}.{sequence}")
        }
    }
}

/// The result of [`SessionNumbers::claim`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Claim {
    /// There is no free number. The caller must open a session and report the result to
    /// [`SessionNumbers::opened`].
    Open,
    /// A request number.
    Ready(SessionRequest),
    /// There is no free number. The caller must wait until another write ends or a session is opened.
    Wait,
}

/// The sessions with one partition, and the request numbers in use.
///
/// Invariant: there are at most [`SESSIONS_PER_PARTITION_MAX`] sessions, including a session that is being opened.
#[derive(Debug, Default)]
pub(crate) struct SessionNumbers {
    open: Vec<(SessionId, SequenceNumbers)>,
    is_opening: bool,
}

impl SessionNumbers {
    /// Assigns a request number to a write.
    pub(crate) fn claim(&mut self) -> Claim {
        for (session, numbers) in &mut self.open {
            if let Some(sequence) = numbers.claim() {
                return Claim::Ready(SessionRequest { session: *session, sequence });
            }
        }
        if self.is_opening || self.open.len() >= SESSIONS_PER_PARTITION_MAX {
            return Claim::Wait;
        }
        self.is_opening = true;
        Claim::Open
    }

    /// Adds the session that was opened; `None` if that failed.
    pub(crate) fn opened(&mut self, id: Option<SessionId>) {
        self.is_opening = false;
        self.open.extend(id.map(|id| (id, SequenceNumbers::default())));
    }

    /// Releases the number of a write that has ended and is never sent again.
    pub(crate) fn release(&mut self, request: SessionRequest) {
        if let Some((_, numbers)) = self.open.iter_mut().find(|(id, _)| *id == request.session) {
            numbers.release(request.sequence);
        }
    }

    /// Removes an expired session. Other writes with numbers in this session get the same error from the
    /// partition.
    pub(crate) fn end(&mut self, id: SessionId) {
        self.open.retain(|(open, _)| *open != id);
    }
}

#[cfg(test)]
mod tests {
    use clusterkit_core::replica::SESSION_WINDOW;

    use super::*;

    const FIRST: SessionId = SessionId { epoch: 1, offset: 10, signature: None };

    fn opened() -> SessionNumbers {
        let mut sessions = SessionNumbers::default();
        assert_eq!(sessions.claim(), Claim::Open);
        sessions.opened(Some(FIRST));
        sessions
    }

    fn claim(sessions: &mut SessionNumbers) -> String {
        match sessions.claim() {
            Claim::Open => "open".to_owned(),
            Claim::Ready(request) => request_text(request),
            Claim::Wait => "wait".to_owned(),
        }
    }

    #[test]
    fn the_first_write_opens_a_session_and_others_wait() {
        let mut sessions = SessionNumbers::default();
        assert_eq!(claim(&mut sessions), "open");
        assert_eq!(claim(&mut sessions), "wait");
        sessions.opened(None);
        assert_eq!(claim(&mut sessions), "open");
        sessions.opened(Some(FIRST));
        assert_eq!(claim(&mut sessions), "1.10.1");
        assert_eq!(claim(&mut sessions), "1.10.2");
    }

    #[test]
    fn the_window_begins_at_the_oldest_number_in_use() {
        let mut sessions = opened();
        (0..SESSION_WINDOW).for_each(|_| drop(claim(&mut sessions)));
        sessions.release(SessionRequest { session: FIRST, sequence: 2 });
        assert_eq!(claim(&mut sessions), "open");
        sessions.release(SessionRequest { session: FIRST, sequence: 1 });
        assert_eq!(claim(&mut sessions), "1.10.49");
        assert_eq!(claim(&mut sessions), "1.10.50");
        assert_eq!(claim(&mut sessions), "wait");
    }

    #[test]
    fn the_number_of_sessions_is_limited() {
        let mut sessions = SessionNumbers::default();
        for offset in 0..SESSIONS_PER_PARTITION_MAX as u64 {
            assert_eq!(claim(&mut sessions), "open");
            sessions.opened(Some(SessionId { offset, ..FIRST }));
            (0..SESSION_WINDOW).for_each(|_| drop(claim(&mut sessions)));
        }
        assert_eq!(claim(&mut sessions), "wait");
    }

    #[test]
    fn an_expired_session_is_replaced() {
        let mut sessions = opened();
        assert_eq!(claim(&mut sessions), "1.10.1");
        sessions.end(FIRST);
        assert_eq!(claim(&mut sessions), "open");
        sessions.release(SessionRequest { session: FIRST, sequence: 1 });
    }

    #[test]
    fn session_ids_can_be_parsed() {
        assert_eq!(parse_session("1.10"), Some(FIRST));
        assert_eq!(parse_session("110"), None);
        assert_eq!(parse_session("1.10.2"), Some(SessionId { signature: Some(2), ..FIRST }));
        assert_eq!(parse_session("1.10.2.3"), None);
    }
}
