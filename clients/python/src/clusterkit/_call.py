"""Executes a call: sends its requests, and retries them until the deadline."""

import asyncio
from collections.abc import Mapping
from contextlib import nullcontext
from dataclasses import dataclass, field
from enum import Enum, auto
from time import monotonic
from typing import Literal

from . import errors, limits
from ._cluster import Cluster, closed_error
from ._http import Request, Response, abandon, result_of
from ._reply import Problem, Reply, refuse_foreign_404
from ._retry import RANDOM, AttemptError, FailedAttempts, Failure, RetryPolicy
from ._sessions import RequestNumber
from ._wire import Query, format_duration, with_query

Read = Literal["linearizable", "leader", "session", "any"]
"""How recent the result of a read is; see "What a read promises" in docs/http.md."""


class CallKind(Enum):
    """How a call can be retried."""

    OPEN = auto()  # opens a session; repeatable, because an unused session expires
    READ = auto()
    SWEEP = auto()  # deletes in several steps; repeated only if the earlier attempts are known to have ended
    UNNUMBERED = auto()  # a write that isn't sent again once it may have arrived
    WRITE = auto()  # has a request number, and takes effect once


@dataclass(frozen=True, slots=True)
class Call:
    """A request, independent of the node that it is sent to."""

    kind: CallKind
    method: str
    path: str
    query: Query = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""
    key: bytes | None = None  # decides the partition
    address: str | None = None  # the preferred node of a call without a key
    read: Read = "linearizable"
    wait: float = 0  # time for which nodes wait for an event, in all attempts together; extends the timeout

    @property
    def needs_leader(self) -> bool:
        return self.kind is not CallKind.SWEEP and self.read not in ("any", "session")

    def patience(self, rest: float, wait: float, failed_nodes: int) -> float:
        """Returns the time that a node has to respond. If any replica can, the client soon tries another one."""
        if (self.key is None and self.address is None) or self.kind is CallKind.SWEEP:
            return rest
        longest = limits.ATTEMPT_TIMEOUT
        if self.kind is CallKind.READ and not self.needs_leader:
            longest = min(longest, limits.SLOW_AFTER * (1 << min(failed_nodes, limits.DOUBLINGS_MAX)))
        return min(rest, longest + wait)


class RunningCall:
    """A call with its state across all attempts."""

    def __init__(self, cluster: Cluster, call: Call, until: float) -> None:
        self._cluster, self._router, self._call, self._until = cluster, cluster.router, call, until
        self._partition = None if call.key is None else cluster.router.topology.partition_of(call.key)
        self._wait_end = monotonic() + call.wait
        is_write = call.kind is CallKind.WRITE
        self._sessions = self._router.sessions[self._partition] if is_write and self._partition is not None else None
        self._policy = RetryPolicy(is_repeatable=bool(self._sessions) if is_write else call.kind != CallKind.UNNUMBERED)
        self._attempts = FailedAttempts()
        self._number: RequestNumber | None = None
        self._retries = 0  # taken from the budget
        self._failed: set[str] = set()
        self._under_way: str | None = None  # the address of a request in progress
        # What the latest attempt has shown:
        self._named_leader: str | None = None
        self._is_ahead = False  # the node has an older epoch than this client
        self._is_overload = False
        self._retry_after: float | None = None

    async def run(self) -> Reply:
        """Returns a success, or the response that something doesn't exist."""
        self._cluster.budget.earn()
        try:
            async with asyncio.timeout(self._until - monotonic()):
                reply = await self._retry()
        except TimeoutError:
            reply = None
            if self._under_way is not None:
                self._policy.is_unknown = True
                self._handle_failure(self._under_way, AttemptError(Failure.UNKNOWN, "no response in time"))
        except asyncio.CancelledError:
            # A program with short timeouts of its own would keep using a node that hangs.
            if self._under_way is not None and not self._call.wait:
                self._router.wanted.set()
            raise
        finally:
            self._release_number()
        if reply is None:
            raise self._give_up()
        self._cluster.budget.give_back(self._retries)
        if error := reply.refusal(must_be_absent="if-none-match" in self._call.headers):
            raise error
        return reply

    async def _retry(self) -> Reply | None:
        """Makes attempts until there is a final response. Returns None if the call is given up."""
        while not self._cluster.http.is_closed:
            if self._sessions and not self._number:
                try:
                    self._number = await self._sessions.claim(self._open_session)
                except errors.ClusterKitError:
                    if self._policy.is_unknown:
                        return None
                    raise
            result = await self._attempt()
            if isinstance(result, Reply):
                return result
            if result is Failure.SESSION_OVER and not self._sessions:
                return None
            # The attempt may still be under way, and would delete data that is written after a retry has succeeded.
            if self._call.kind is CallKind.SWEEP and result in (Failure.REPLACED, Failure.UNKNOWN):
                self._policy.is_repeatable = False
            delay = self._policy.next_delay(result, self._retry_after, RANDOM.random())
            if delay is None or monotonic() + delay >= self._until:
                return None
            if delay:
                await asyncio.sleep(delay)
                await self._cluster.budget.take()
                self._retries += 1
        return None

    def _give_up(self) -> errors.ClusterKitError:
        attempts = self._attempts
        if self._policy.is_unknown and self._call.kind not in (CallKind.OPEN, CallKind.READ):
            return attempts.outcome_unknown(is_sweep=self._call.kind is CallKind.SWEEP)
        if self._cluster.http.is_closed:
            return closed_error()
        if not self._is_overload:
            return attempts.unavailable()
        error = errors.OverloadedError(f"too many requests: {attempts}; retry later", request_id=attempts.request_id)
        error.retry_after = self._retry_after
        return error

    async def _open_session(self) -> str:
        key = self._call.key
        call = Call(CallKind.OPEN, "POST", "/v1/kv/sessions", {"key": key}, key=key)
        # A little earlier than the deadline of the write, so that the error can state the reason.
        until = self._until - (self._until - monotonic()) / 16
        return (await RunningCall(self._cluster, call, until).run()).json(_session_name)

    def _release_number(self) -> None:
        if self._sessions and self._number:
            self._sessions.release(self._number)
            self._number = None

    async def _attempt(self) -> Reply | Failure:
        router, call = self._router, self._call
        leader = self._named_leader or (router.leader(self._partition) if call.needs_leader else None)
        replicas = [call.address] if call.address else router.replicas(self._partition)
        address, is_leader = router.choose(leader, replicas, self._failed)
        is_direct = is_leader and not self._is_ahead and self._policy.wants_redirects
        changed, was_admitted = router.changed, router.admits(address)
        # If the deadline passes before there is a permit, this client has too many concurrent requests.
        self._named_leader, self._is_ahead, self._is_overload, self._retry_after = None, False, True, None
        async with nullcontext() if call.wait else router.permits[address]:
            self._is_overload = False
            is_blocked = was_admitted and not router.admits(address)
            if is_blocked or (changed.done() and self._is_superseded(address, is_leader)):
                return Failure.REDIRECTED
            try:
                response = refuse_foreign_404(await self._send(address, is_leader, is_direct))
            except AttemptError as error:
                return self._handle_failure(address, error)
        return self._handle_response(address, response)

    async def _send(self, address: str, is_leader: bool, is_direct: bool) -> Response:
        """Sends a request. Refreshes the topology while the response is late, and gives up a superseded node."""
        router, http, now = self._router, self._cluster.http, monotonic()
        wait = max(self._wait_end - now, 0)
        patience = self._call.patience(self._until - now, wait, len(self._failed))
        ends_at, slow_at = now + patience, now + limits.SLOW_AFTER + wait
        router.breakers[address].sent(now)
        self._under_way = address
        exchange = http.start(http.exchange(address, self._request(is_direct, patience, wait)))
        try:
            while not exchange.done() and (now := monotonic()) < ends_at:
                if now >= slow_at:
                    router.wanted.set()
                    slow_at = now + limits.SLOW_CHECK_INTERVAL
                events = (exchange, changed := router.changed)
                await asyncio.wait(events, timeout=min(ends_at, slow_at) - now, return_when=asyncio.FIRST_COMPLETED)
                may_move = changed.done() and not exchange.done() and self._policy.is_repeatable
                if may_move and self._is_superseded(address, is_leader):
                    raise AttemptError(Failure.REPLACED, "the node is no longer the leader, or is dead")
            return result_of(exchange)
        finally:
            abandon(exchange)

    def _is_superseded(self, address: str, is_leader: bool) -> bool:
        is_replaced = is_leader and self._router.leader(self._partition) not in (None, address)
        return is_replaced or address in self._router.dead

    def _request(self, is_direct: bool, patience: float, wait: float) -> Request:
        call = self._call
        query = dict(call.query)
        if call.read in ("any", "leader"):
            query["read"] = call.read
        elif call.read == "session" and self._partition is not None:  # of several partitions: linearizable
            query.update(read="session", min_index=self._router.indexes.get(self._partition, 0))
        if call.kind is not CallKind.OPEN:
            # The timeout of the node ends first, so that it can report the reason.
            query["timeout"] = f"{max(1, int(min(patience * 7 / 8, limits.NODE_TIMEOUT_MAX) * 1000))}ms"
        if wait > 0:
            query["wait"] = format_duration(wait)
        headers = {**call.headers, "x-request-id": self._attempts.request_id}
        if is_direct:
            headers["ck-route"] = "direct"
        if self._number:
            headers["ck-request"] = str(self._number)
        return Request(call.method, with_query(call.path, query), headers, call.body)

    def _handle_failure(self, address: str, error: AttemptError) -> Failure:
        self._under_way = None
        if error.failure is not Failure.REPLACED:
            self._router.breakers[address].failed(monotonic())
        self._router.wanted.set()
        self._attempts.add(address, error)
        self._failed.add(address)
        return error.failure

    def _handle_response(self, address: str, response: Response) -> Reply | Failure:
        self._under_way = None
        self._router.breakers[address].answered()
        partition = named if (named := response.number("ck-partition")) is not None else self._partition
        self._router.saw(partition, response.number("ck-epoch"), response.number("ck-topology"))
        reply = Reply(response, self._attempts.request_id)
        if reply.problem and (failure := self._handle_problem(address, reply, reply.problem)):
            self._attempts.add(address, reply.problem.detail)
            return failure
        if partition is not None and (index := response.number("ck-index")) is not None:
            self._router.note_index(partition, index)
        return reply

    def _handle_problem(self, address: str, reply: Reply, problem: Problem) -> Failure | None:
        """Returns None if the response ends the call."""
        is_sweep, is_unknown = self._call.kind is CallKind.SWEEP, self._policy.is_unknown
        match failure := problem.failure():
            case None:
                # These refusals say nothing about earlier attempts, or about the earlier steps of a deletion.
                error = problem.error()
                is_full, is_denied = isinstance(error, errors.NoSpaceError), isinstance(error, errors.DeniedError)
                is_foreign = problem.is_foreign and self._call.kind is not CallKind.READ
                if (is_full and (is_unknown or is_sweep)) or ((is_denied or is_foreign) and is_unknown):
                    return Failure.UNKNOWN
            case Failure.MISDIRECTED:
                return self._follow_redirect(address, problem)
            case Failure.SESSION_OVER if self._sessions and self._number:
                self._sessions.expire(self._number)
                self._release_number()
            case Failure.NOT_DONE:
                # The partition would repeat these responses for the same number. After an attempt with an unknown
                # outcome, only that number keeps the write from taking effect twice.
                if problem.code in ("rate_limited", "too_busy") and not is_unknown:
                    self._release_number()
                self._is_overload = problem.status == 429
                self._retry_after = reply.response.number("retry-after")
                if self._retry_after is not None and not self._is_overload:
                    # The delay that a node asks for only applies to that node.
                    self._failed.add(address)
                    if any(self._router.admits(other) for other in set(self._router.addresses) - self._failed):
                        self._retry_after = None
                self._policy.is_unknown |= is_sweep  # some keys may be deleted already, but the attempt has ended
        return failure

    def _follow_redirect(self, address: str, problem: Problem) -> Failure:
        self._router.wanted.set()
        partition = self._partition if problem.partition is None else problem.partition
        known = self._router.epoch(partition)
        if problem.epoch is not None and known is not None and problem.epoch < known:
            self._is_ahead = True  # without `ck-route`, the node holds the request until it knows its role
            return Failure.REDIRECTED
        self._failed.add(address)
        if problem.leader in (None, address):
            return Failure.MISDIRECTED
        self._named_leader = problem.leader
        if partition is not None and problem.leader and problem.epoch is not None:
            self._router.learn(partition, problem.epoch, problem.leader)
        return Failure.REDIRECTED


def _session_name(body: Mapping[str, str]) -> str:
    name = body["session"]
    if not (name and name.isascii() and name.isprintable()):
        raise ValueError("the name of the session doesn't fit into a header")
    return name
