//! Counts the memory of requests and responses against the node's budget.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::Method;
use axum::response::Response;
use clusterkit_api::code::TOO_LARGE;
use hyper::body::Body as _;
use parking_lot::Mutex;

use super::limits::REQUEST_BASE_BYTES;
use super::{ClientId, FairShares, Problem, Share, code};

/// The memory of one request, from its arrival until its response is sent. Handlers find it in the extensions of the
/// request. Request bodies and responses of a known size are counted without the help of the handler.
#[derive(Debug, Clone)]
pub struct RequestMemory(Arc<Mutex<RequestMemoryState>>);

#[derive(Debug)]
struct RequestMemoryState {
    share: Share,
    is_read_only: bool,
    /// True if the handler has announced a change, which later reads of the same request don't undo.
    has_change: bool,
    is_refused: bool,
    /// Set if the response is sent in any case. These bytes of the response are already counted.
    promised_bytes: Option<usize>,
}

impl RequestMemory {
    /// Sets whether the request is read-only, so that its response may be dropped. Default: true for `GET`. After a call with
    /// `false`, further calls have no effect.
    pub fn set_read_only(&self, is_read_only: bool) {
        let mut state = self.0.lock();
        state.has_change |= !is_read_only;
        state.is_read_only = !state.has_change;
    }

    /// Counts a response whose size the port can't see, such as a gRPC message.
    ///
    /// # Errors
    ///
    /// The client has used up its share. Drop the response, and return the error, which is `overloaded` for a
    /// [read-only](Self::set_read_only) request, or `too_large` if its response wouldn't fit at an idle node either. The response
    /// of a change may exceed the share until three quarters of the node's budget are in use; after that, the error is
    /// `outcome_unknown`.
    pub fn add_response(&self, bytes: usize) -> Result<(), Problem> {
        let mut state = self.0.lock();
        let is_forced = state.promised_bytes.is_some() || !state.is_read_only && !state.share.is_scarce();
        let bytes = bytes.saturating_sub(state.promised_bytes.unwrap_or_default());
        // Small responses are part of the base.
        if bytes <= REQUEST_BASE_BYTES / 2 || state.share.grow(bytes, is_forced) {
            Ok(())
        } else if state.is_read_only && !state.share.can_ever_grow(bytes) {
            let detail = format!(
                "the response takes {bytes} bytes, but a client may use only half of the node's memory for requests; \
                 read less at a time, or raise `request_memory`"
            );
            Err(Problem::new(TOO_LARGE, detail))
        } else if state.is_read_only {
            Err(overloaded())
        } else {
            let detail = "the node has dropped the response, because this client has used up its share of the memory for \
                          requests; the change may have been made; send fewer requests at a time, and read all responses";
            Err(Problem::new(code::OUTCOME_UNKNOWN, detail))
        }
    }

    /// Counts a response of at most about `bytes` in advance, so that the node won't drop the response. Call this before a change
    /// after which the response is the only copy of some data.
    ///
    /// # Errors
    ///
    /// `overloaded` if [`add_response`](Self::add_response) would fail. Return the error instead of making the change.
    pub fn promise_response(&self, bytes: usize) -> Result<(), Problem> {
        self.add_response(bytes).map_err(|_| overloaded())?;
        self.0.lock().promised_bytes = Some(bytes);
        Ok(())
    }

    /// Takes memory for a read of up to `bytes` from the client's share, until the result is dropped.
    ///
    /// # Errors
    ///
    /// The client has used up its share. Return the error instead of reading.
    pub fn reserve(&self, bytes: usize) -> Result<Share, Problem> {
        self.0.lock().share.take_another(bytes).ok_or_else(overloaded)
    }

    fn add_request(&self, bytes: usize) -> bool {
        let mut state = self.0.lock();
        state.is_refused = state.is_refused || !state.share.grow(bytes, false);
        !state.is_refused
    }
}

/// Starts to count a request. Fails if the client has used up its share of `budget`.
pub(super) fn begin(
    budget: &Arc<FairShares>,
    client: ClientId,
    request: &mut Request,
) -> Result<RequestMemory, Problem> {
    let share = budget.take(client, REQUEST_BASE_BYTES).ok_or_else(overloaded)?;
    let is_read_only = matches!(*request.method(), Method::GET | Method::HEAD);
    let state = RequestMemoryState {
        share,
        is_read_only,
        has_change: false,
        is_refused: false,
        promised_bytes: None,
    };
    let memory = RequestMemory(Arc::new(Mutex::new(state)));
    if request.body().size_hint().upper().is_none_or(|bytes| bytes > REQUEST_BASE_BYTES as u64 / 2) {
        let (body, counter) = (std::mem::take(request.body_mut()), memory.clone());
        let frames = futures_util::StreamExt::map(body.into_data_stream(), move |data| match data {
            Ok(data) if !counter.add_request(data.len()) => {
                Err(axum::Error::new("the memory budget is used up"))
            }
            other => other,
        });
        *request.body_mut() = Body::from_stream(frames);
    }
    request.extensions_mut().insert(memory.clone());
    Ok(memory)
}

/// Counts the response, and keeps the memory of the request until [`serve`](super::serve()) has sent it.
pub(super) fn end(memory: RequestMemory, mut response: Response) -> Result<Response, Problem> {
    // The handler has seen a broken body, and has done nothing.
    if memory.0.lock().is_refused {
        return Err(overloaded());
    }
    memory.add_response(response.body().size_hint().exact().unwrap_or_default() as usize)?;
    response.extensions_mut().insert(memory);
    Ok(response)
}

fn overloaded() -> Problem {
    let detail = "this client has used up its share of the node's memory for requests; send fewer or smaller requests at \
                  a time, and read all responses";
    Problem::new(code::OVERLOADED, detail)
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    const MIB: usize = 1 << 20;

    fn write(budget: &Arc<FairShares>, client: u8) -> Result<RequestMemory, Problem> {
        let mut request = Request::post("/").body(Body::empty()).expect("a request");
        begin(budget, IpAddr::from([10, 0, 0, client]).into(), &mut request)
    }

    #[test]
    fn a_promised_response_is_counted_once_and_never_dropped() {
        let budget = FairShares::new("memory", 256 * MIB);
        let [promised, other] = [(); 2].map(|()| write(&budget, 1).expect("small requests fit"));
        promised.promise_response(3 * MIB).expect("the budget is unused");
        let _frames = budget.take_for_node(250 * MIB);
        let used = budget.used();

        assert!(other.promise_response(3 * MIB).is_err_and(|problem| problem.code() == code::OVERLOADED));
        assert!(promised.add_response(4 * MIB).is_ok());
        assert_eq!(budget.used(), used + MIB);
    }

    #[test]
    fn a_response_that_can_never_fit_is_not_retryable() {
        let budget = FairShares::new("memory", 256 * MIB);
        let read = write(&budget, 1).expect("small requests fit");
        read.set_read_only(true);
        let largest = 128 * MIB - REQUEST_BASE_BYTES;
        let code_of = |bytes| read.add_response(bytes).err().map(|problem| problem.code());

        let other = write(&budget, 2);
        assert_eq!(code_of(largest), Some(code::OVERLOADED));
        drop(other);
        assert_eq!(code_of(largest + 1), Some(TOO_LARGE));
        assert_eq!(code_of(largest), None);
    }

    #[test]
    fn a_read_after_a_write_does_not_make_a_request_read_only() {
        let budget = FairShares::new("memory", 256 * MIB);
        let request = write(&budget, 1).expect("small requests fit");
        request.set_read_only(false);
        request.set_read_only(true);
        let _frames = budget.take_for_node(250 * MIB);
        assert!(request.add_response(4 * MIB).is_err_and(|problem| problem.code() == code::OUTCOME_UNKNOWN));
    }

    #[test]
    fn unread_responses_of_writes_leave_memory_for_other_clients() {
        let budget = FairShares::new("memory", 256 * MIB);
        let writes: Vec<_> = (0..100).map(|_| write(&budget, 1).expect("small requests fit")).collect();
        let dropped: Vec<_> = writes.iter().filter_map(|write| write.add_response(4 * MIB).err()).collect();

        // Responses are sent beyond the client's half, up to three quarters.
        assert_eq!(writes.len() - dropped.len(), 48);
        assert!(dropped.iter().all(|problem| problem.code() == code::OUTCOME_UNKNOWN));
        assert!(write(&budget, 2).is_ok_and(|write| write.add_response(4 * MIB).is_ok()));
    }
}
