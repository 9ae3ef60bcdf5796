//! Names of sessions and request numbers, in the form of the HTTP API.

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
    pub(crate) sequence: u64,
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

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: SessionId = SessionId { epoch: 1, offset: 10, signature: None };

    #[test]
    fn session_ids_can_be_parsed() {
        assert_eq!(parse_session("1.10"), Some(FIRST));
        assert_eq!(parse_session("110"), None);
        assert_eq!(parse_session("1.10.2"), Some(SessionId { signature: Some(2), ..FIRST }));
        assert_eq!(parse_session("1.10.2.3"), None);
    }
}
