//! Executes a call: sends its requests, and retries them until the deadline.

use std::time::Duration;

use bytes::Bytes;
use clusterkit_api::code;
use clusterkit_api::kv::json::KvSession;
use clusterkit_api::text::Query;
use clusterkit_api::time::format_duration;
use clusterkit_core::id::PartitionId;
use futures_util::future::BoxFuture;
use hyper::header::{IF_NONE_MATCH, USER_AGENT};
use hyper::{Method, Request, Response, StatusCode};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::call::{Call, CallKind, CallTarget};
use super::reply::{AttemptOutcome, Reply, classify, foreign_refusal, refuse_foreign_404};
use super::sessions::RequestNumber;
use super::{Shared, new_request_id, random};
use crate::error::{AttemptError, Error, FailedAttempts, Problem};
use crate::limits::{NODE_TIMEOUT_MAX, SLOW_AFTER, SLOW_CHECK_INTERVAL};
use crate::options::Read;
use crate::plan::{
    AttemptResult, Candidates, NextStep, NodeChoice, RetryPolicy, SessionId, SessionRequest, choose,
    parse_session, request_text,
};

/// The value of the header `user-agent`.
pub(crate) const PRODUCT: &str = concat!("clusterkit-client/", env!("CARGO_PKG_VERSION"));

/// A call with its state across all attempts.
struct RunningCall<'a> {
    shared: &'a Shared,
    call: &'a Call,
    partition: Option<PartitionId>,
    started: Instant,
    deadline: Instant,
    policy: RetryPolicy,
    reasons: FailedAttempts,
    /// Number of retries taken from the retry budget.
    retries: u32,
    /// Address of the leader according to the latest response.
    leader: Option<String>,
    /// True if the latest response came from a node with an older topology than this client. The next attempt
    /// then lets the node hold the request until it has a newer topology, instead of asking for a redirect.
    is_ahead: bool,
    /// Addresses at which an attempt of this call has failed.
    failed: Vec<String>,
    /// True while a request is in progress.
    is_under_way: bool,
    /// True if the latest response was a temporary refusal that the partition stores for this request number.
    /// The next attempt needs a new number.
    wants_number: bool,
    /// Set if the latest attempt failed because of too many requests. The inner value is the delay that the
    /// node asked for.
    overload: Option<Option<Duration>>,
}

/// Requests a newer topology if a call is cancelled or times out during an attempt. Otherwise a program with short timeouts of its own would keep
/// using a node that hangs.
struct RefreshOnDrop<'a>(Option<&'a Shared>);

impl Drop for RefreshOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(shared) = self.0 {
            shared.cache.wanted.notify_one();
        }
    }
}

impl Shared {
    /// Executes `call` within its deadline.
    pub(crate) fn run<'a>(&'a self, call: &'a Call) -> BoxFuture<'a, Result<Reply, Error>> {
        // Without the box, each crate that awaits a call would compile all of this module again.
        Box::pin(self.run_unboxed(call))
    }

    async fn run_unboxed(&self, call: &Call) -> Result<Reply, Error> {
        let partition = match &call.target {
            CallTarget::Key(key) => self.cache.routes().partition_of(key),
            CallTarget::Any | CallTarget::Node(_) => None,
        };
        let is_repeatable = match call.kind {
            CallKind::Open | CallKind::Read(_) | CallKind::Sweep => true,
            CallKind::Unnumbered => false,
            CallKind::Write => partition.is_some(),
        };
        let started = Instant::now();
        let deadline = started + call.deadline;
        let mut running = RunningCall {
            shared: self,
            call,
            partition,
            started,
            deadline,
            policy: RetryPolicy::new(is_repeatable),
            reasons: FailedAttempts::new(new_request_id()),
            retries: 0,
            leader: None,
            is_ahead: false,
            failed: Vec::new(),
            is_under_way: false,
            wants_number: false,
            overload: None,
        };
        self.retry_budget.earn();
        match timeout_at(deadline, running.retry()).await {
            Ok(Some(result)) => {
                self.retry_budget.give_back(running.retries);
                result
            }
            Ok(None) | Err(_) => Err(running.end()),
        }
    }

    /// Returns true if requests to `addr` may succeed.
    fn admits(&self, addr: &str) -> bool {
        self.http.may_ask(addr) && self.nodes.admits(addr) && !self.cache.routes().dead.contains(addr)
    }

    /// Returns the address of a node for a request that belongs to no partition.
    pub(super) fn any_node(&self, failed: &[String]) -> String {
        let candidates =
            Candidates { others: self.http.allowed(self.cache.addrs()), ..Candidates::default() };
        choose(&candidates, failed, |addr| self.admits(addr), random()).expect("a client has seeds").addr
    }

    /// Returns true if the node at `addr` is declared dead or, if it was chosen as the leader of `led`, another
    /// node leads this partition.
    fn is_superseded(&self, addr: &str, led: Option<PartitionId>) -> bool {
        let leader = led.and_then(|partition| self.cache.leader(partition));
        self.cache.routes().dead.contains(addr) || leader.is_some_and(|leader| leader != addr)
    }

    /// Waits until `is_outdated` returns true. Refreshes the topology from time to time.
    pub(super) async fn until_outdated(&self, is_outdated: impl Fn() -> bool, wait: Duration) {
        let mut routes = self.cache.routes.subscribe();
        let mut patience = SLOW_AFTER + wait;
        while !is_outdated() {
            if timeout(patience, routes.changed()).await.is_err() {
                self.cache.wanted.notify_one();
                patience = SLOW_CHECK_INTERVAL;
            }
        }
    }

    /// Returns the parameters for the consistency of a read. Log offsets can only be given for a single
    /// partition; session reads of several partitions are linearizable instead.
    fn read_query(&self, read: &Read, partition: Option<PartitionId>) -> Query {
        let session = |token: &crate::Token| match partition {
            Some(partition) => {
                let offset = token.offset(partition).unwrap_or_default();
                Query::new().set("read", "session").set("min_index", offset)
            }
            None => Query::new(),
        };
        match read {
            Read::After(token) => session(token),
            Read::Any => Query::new().set("read", "any"),
            Read::Leader => Query::new().set("read", "leader"),
            Read::Linearizable => Query::new(),
            Read::Session => session(&self.token()),
        }
    }

    async fn open_session(&self, call: &Call, deadline: Instant) -> Result<SessionId, Error> {
        let key: &[u8] = if let CallTarget::Key(key) = &call.target { key } else { b"" };
        let rest = deadline.saturating_duration_since(Instant::now());
        let path = Query::new().bytes("key", key).after("/v1/kv/sessions");
        // The deadline is a little earlier than that of the write, so that the error can state the reason.
        let deadline = rest - rest / 16;
        let open = Call::new(Method::POST, path, CallKind::Open, call.target.clone(), deadline);
        let reply = self.run(&open).await?.done()?;
        let opened: KvSession = reply.json()?;
        parse_session(&opened.session).ok_or_else(|| reply.malformed())
    }
}

impl RunningCall<'_> {
    /// Makes attempts until there is a final response. Returns `None` if the call is given up.
    async fn retry(&mut self) -> Option<Result<Reply, Error>> {
        let Self { shared, call, deadline, .. } = *self;
        let mut number: Option<RequestNumber> = None;
        // Looked up once, because the key may belong to another partition after a switch of clusters.
        let partition = self.partition.filter(|_| call.kind == CallKind::Write);
        let pool =
            partition.map(|partition| shared.cluster_state().sessions.entry(partition).or_default().clone());
        loop {
            if let (Some(pool), None) = (&pool, &number) {
                match pool.claim(|| shared.open_session(call, deadline)).await {
                    Ok(claimed) => number = Some(claimed),
                    Err(error) => return Some(Err(error)),
                }
            }
            let result = match self.attempt(number.as_ref().map(|number| number.request)).await {
                Ok(result) => return Some(result),
                Err(result) => result,
            };
            if let (AttemptResult::SessionOver, Some(number)) = (result, &number) {
                number.end_session();
            }
            if std::mem::take(&mut self.wants_number) {
                number = None;
            }
            // The attempt may still be under way, and would delete data that is written after a retry has succeeded.
            if call.kind == CallKind::Sweep
                && matches!(result, AttemptResult::Replaced | AttemptResult::Unknown)
            {
                self.policy.is_repeatable = false;
            }
            match self.policy.next(result, random()) {
                NextStep::GiveUp => return None,
                NextStep::Later(wait) => self.pause(wait).await?,
                NextStep::Now => {}
                NextStep::Renew(wait) => {
                    number.take()?;
                    if let Some(wait) = wait {
                        self.pause(wait).await?;
                    }
                }
            }
        }
    }

    /// Returns the error of a call that ended without a final response.
    fn end(self) -> Error {
        let mut reasons = Box::new(self.reasons);
        reasons.is_sweep = self.call.kind == CallKind::Sweep;
        let is_write = !matches!(self.call.kind, CallKind::Open | CallKind::Read(_));
        if is_write && (self.is_under_way || self.policy.is_unknown) {
            return Error::OutcomeUnknown { reasons };
        }
        match self.overload {
            Some(retry_after) => Error::Overloaded { retry_after, reasons },
            None => Error::Unavailable { reasons },
        }
    }

    /// Waits before a retry, and longer if the retry budget is empty. Returns `None` if the deadline is
    /// earlier.
    async fn pause(&mut self, wait: Duration) -> Option<()> {
        if wait >= self.deadline.saturating_duration_since(Instant::now()) {
            return None;
        }
        sleep(wait).await;
        self.shared.retry_budget.take().await;
        self.retries += 1;
        Some(())
    }

    /// Sends one request to one node. Returns the final result of the call, or the result of the attempt as
    /// an error.
    async fn attempt(
        &mut self,
        number: Option<SessionRequest>,
    ) -> Result<Result<Reply, Error>, AttemptResult> {
        let Self { shared, call, partition, .. } = *self;
        let knowledge =
            || (shared.cache.routes().version, partition.and_then(|partition| shared.cache.epoch(partition)));
        let known = knowledge();
        let Some(NodeChoice { addr, is_direct }) = self.choose() else {
            self.note("", AttemptError::NoNode);
            shared.cache.wanted.notify_one();
            return Err(AttemptResult::NotDone { retry_after: None });
        };
        // Only news count: a dead node may have been the last choice.
        let is_outdated =
            || knowledge() != known && shared.is_superseded(&addr, partition.filter(|_| is_direct));
        let is_ahead = std::mem::take(&mut self.is_ahead);
        // If the deadline passes while the call waits for a permit, this client has too many concurrent
        // requests.
        self.overload = Some(None);
        let was_admitted = shared.nodes.admits(&addr);
        // A request that waits for an event causes no load, and would block others. It needs no permit.
        let permit = if call.wait.is_zero() { Some(shared.nodes.permit(&addr).await) } else { None };
        self.overload = None;
        if is_outdated() || was_admitted && !shared.nodes.admits(&addr) {
            return Err(AttemptResult::Misdirected { is_leader_named: true });
        }
        let wait = call.wait.saturating_sub(self.started.elapsed());
        let patience = call.attempt_timeout(self.deadline, wait, self.failed.len());
        let request = match self.request(number, is_direct && !is_ahead, patience, wait) {
            Ok(request) => request,
            Err(error) => return Ok(Err(error)),
        };
        shared.nodes.sent(&addr);
        self.is_under_way = true;
        let mut unanswered = RefreshOnDrop(call.wait.is_zero().then_some(shared));
        let response = tokio::select! {
            biased;
            response = shared.http.send(&addr, request, patience) => response,
            () = shared.until_outdated(is_outdated, wait), if self.policy.is_repeatable => {
                Err(AttemptError::Moved)
            }
        };
        unanswered.0.take();
        drop(permit);
        match response.and_then(refuse_foreign_404) {
            Ok(response) => self.handle_response(&addr, response),
            Err(cause) => Err(self.handle_failure(&addr, cause)),
        }
    }

    fn choose(&mut self) -> Option<NodeChoice> {
        let mut candidates = self.shared.cache.candidates(self.partition, self.call.needs_leader());
        if let CallTarget::Node(addr) = &self.call.target {
            candidates.holders.push(addr.clone());
        }
        candidates.leader = self.leader.take().or(candidates.leader);
        choose(&candidates, &self.failed, |addr| self.shared.admits(addr), random())
    }

    /// Returns the request of an attempt. `is_direct` is true if the node is probably the leader.
    fn request(
        &self,
        number: Option<SessionRequest>,
        is_direct: bool,
        patience: Duration,
        wait: Duration,
    ) -> Result<Request<Bytes>, Error> {
        let Call { method, path, body, headers, kind, .. } = self.call;
        let query = match kind {
            CallKind::Read(read) if method != Method::POST => self.shared.read_query(read, self.partition),
            _ => Query::new(),
        };
        // The timeout of the node ends a little earlier than that of this client, so that the node can report
        // the reason.
        let timeout = (patience - patience / 8).clamp(Duration::from_millis(1), NODE_TIMEOUT_MAX);
        let timeout = (*kind != CallKind::Open).then(|| format!("{}ms", timeout.as_millis()));
        let wait = (!wait.is_zero()).then(|| format_duration(wait));
        let uri = query.option("timeout", timeout).option("wait", wait).after(path);
        let mut request = Request::builder().method(method).uri(uri);
        request = request.header("x-request-id", self.reasons.request_id()).header(USER_AGENT, PRODUCT);
        if is_direct && self.policy.wants_redirects() {
            request = request.header("ck-route", "direct");
        }
        if let Some(number) = number {
            request = request.header("ck-request", request_text(number));
        }
        for (name, value) in headers {
            request = request.header(name, value);
        }
        request.body(body.clone()).map_err(Error::invalid_request)
    }

    fn handle_response(
        &mut self,
        addr: &str,
        response: Response<Bytes>,
    ) -> Result<Result<Reply, Error>, AttemptResult> {
        self.shared.nodes.responded(addr);
        let number = |name: &str| response.headers().get(name)?.to_str().ok()?.parse::<u64>().ok();
        let partition = number("ck-partition").and_then(|id| u32::try_from(id).ok()).map(PartitionId);
        let (partition, offset) = (partition.or(self.partition), number("ck-index"));
        self.shared.cache.saw(partition, number("ck-epoch"), number("ck-topology"));
        let is_overload = response.status() == StatusCode::TOO_MANY_REQUESTS;
        let is_sweep = self.call.kind == CallKind::Sweep;
        let must_be_missing = self.call.headers.iter().any(|(name, _)| *name == IF_NONE_MATCH);
        let is_in_doubt = self.policy.is_unknown && !matches!(self.call.kind, CallKind::Read(_));
        let foreign = is_in_doubt.then(|| foreign_refusal(&response, self.reasons.request_id())).flatten();
        match classify(response, must_be_missing, self.reasons.request_id()) {
            AttemptOutcome::Again(result, problem) => {
                // The partition stores these responses, and repeats them for the same request number. But a queue with lanes
                // doesn't, so an earlier attempt could still take effect under the old number.
                self.wants_number =
                    !self.policy.is_unknown && problem.is_any_of(&[code::RATE_LIMITED, code::TOO_BUSY]);
                self.overload = is_overload.then_some(match result {
                    AttemptResult::NotDone { retry_after } => retry_after,
                    _ => None,
                });
                let result = match result {
                    AttemptResult::Misdirected { .. } => self.follow_redirect(&problem, addr),
                    // The delay that a node asks for only applies to that node.
                    AttemptResult::NotDone { retry_after: Some(_) }
                        if !is_overload && self.has_other_node(addr) =>
                    {
                        AttemptResult::NotDone { retry_after: None }
                    }
                    result => result,
                };
                self.note(addr, AttemptError::Refused(problem));
                // A deletion in several steps may have deleted some keys already, but it has ended.
                self.policy.is_unknown |= is_sweep && matches!(result, AttemptResult::NotDone { .. });
                Err(result)
            }
            // This refusal is only about the latest copy of the request, or the rest of a deletion in several
            // steps. Earlier ones may have taken effect.
            AttemptOutcome::Final(Err(Error::NoSpace { problem })) if self.policy.is_unknown || is_sweep => {
                self.note(addr, AttemptError::Refused(problem));
                Err(AttemptResult::Unknown)
            }
            AttemptOutcome::Final(Err(Error::Denied { problem })) if self.policy.is_unknown => {
                self.note(addr, AttemptError::Refused(problem));
                Err(AttemptResult::Unknown)
            }
            AttemptOutcome::Final(_) if let Some(problem) = foreign => {
                self.note(addr, AttemptError::Refused(problem));
                Err(AttemptResult::Unknown)
            }
            AttemptOutcome::Final(result) => {
                if let Some((partition, offset)) = partition.zip(offset) {
                    self.shared.cluster_state().token.note(partition, offset);
                }
                Ok(result)
            }
        }
    }

    /// Avoids the node at `addr` from now on. Returns true if another node may be able to respond.
    fn has_other_node(&mut self, addr: &str) -> bool {
        self.avoid(addr);
        let mut addrs = self.shared.cache.addrs().into_iter();
        addrs.any(|other| !self.failed.contains(&other) && self.shared.admits(&other))
    }

    /// Uses the leader that a response has named for the next attempt, and for other calls if the response
    /// has an epoch.
    fn follow_redirect(&mut self, problem: &Problem, addr: &str) -> AttemptResult {
        let (cache, named) = (&self.shared.cache, &problem.body);
        cache.wanted.notify_one();
        let partition = named.partition.or(self.partition);
        let known = partition.and_then(|partition| cache.epoch(partition));
        self.is_ahead = named.epoch.zip(known).is_some_and(|(named, known)| named < known);
        if self.is_ahead {
            return AttemptResult::Misdirected { is_leader_named: true };
        }
        self.avoid(addr);
        self.leader = named.leader.clone().filter(|leader| leader != addr);
        if let (Some(partition), Some(leader), Some(epoch)) = (partition, &self.leader, named.epoch) {
            cache.learn(partition, epoch, leader);
        }
        AttemptResult::Misdirected { is_leader_named: self.leader.is_some() }
    }

    fn handle_failure(&mut self, addr: &str, cause: AttemptError) -> AttemptResult {
        let result = match cause {
            AttemptError::NotClusterKit { .. } | AttemptError::TlsRequired | AttemptError::Unreachable(_) => {
                AttemptResult::NotDone { retry_after: None }
            }
            AttemptError::Moved => AttemptResult::Replaced,
            _ => AttemptResult::Unknown,
        };
        if result != AttemptResult::Replaced {
            self.shared.nodes.failed(addr);
        }
        self.shared.cache.wanted.notify_one();
        self.note(addr, cause);
        self.avoid(addr);
        result
    }

    fn note(&mut self, addr: &str, cause: AttemptError) {
        self.is_under_way = false;
        self.reasons.push(addr, cause);
    }

    /// Prefers other nodes to `addr` in further attempts.
    fn avoid(&mut self, addr: &str) {
        if !self.failed.iter().any(|failed| failed == addr) {
            self.failed.push(addr.to_owned());
        }
    }
}
