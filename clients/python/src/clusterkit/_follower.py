"""Loads the topology, and follows its changes."""

import asyncio
import json
from contextlib import suppress
from time import monotonic

from . import limits
from ._http import Http, Request
from ._reply import Reply, protocol_error
from ._retry import RANDOM, AttemptError, FailedAttempts, Failure, backoff
from ._router import Router
from ._topology import Topology, parse_topology
from ._wire import MALFORMED, format_duration, with_query
from .errors import ClusterKitError, DeniedError, ProtocolError


class Follower:
    """Keeps the topology of a router current."""

    def __init__(self, router: Router, http: Http) -> None:
        self._router, self._http = router, http
        self._address: str | None = None  # the node that responded last
        self._failures = 0
        # Since when only another cluster responds at the known addresses, and its topology.
        self._foreign: tuple[float, Topology] | None = None

    async def load(self, attempts: FailedAttempts, until: float) -> Topology:
        """Asks the seeds in turn until one returns a topology. Fails at once if no seed is a ClusterKit node."""
        while not self._http.is_closed:
            foreign_count = 0
            for seed in self._router.addresses:
                if (rest := until - monotonic()) <= 0:
                    break
                if seed != self._router.addresses[-1]:
                    # A seed that hangs leaves half of the time for the others.
                    rest = min(rest, max(rest / 2, limits.SEED_TIMEOUT_MIN))
                try:
                    if topology := await self._fetch(seed, min(rest, limits.TOPOLOGY_TIMEOUT)):
                        self._address, self._failures = seed, 0
                        return topology
                except ProtocolError as error:
                    foreign_count += 1
                    if foreign_count == len(self._router.addresses):
                        raise
                    attempts.add(seed, error)
                except AttemptError as error:
                    attempts.add(seed, error)
            self._failures += 1
            if monotonic() + (pause := self._pause()) >= until:
                break
            await asyncio.sleep(pause)
        raise attempts.unavailable()

    async def follow(self) -> None:
        """Follows the topology until the task is cancelled."""
        wanted = self._router.wanted
        while True:
            if not wanted.is_set():
                await self._wait_for_change()
            if wanted.is_set():
                wanted.clear()
                await self._refresh()
            await self._switch_cluster()
            await asyncio.sleep(self._pause())

    async def _wait_for_change(self) -> None:
        """Makes a long poll, which ends early if a call wants a newer topology."""
        address, self._address = self._address or self._router.any_address(), None
        poll = self._http.start(self._poll(address, limits.TOPOLOGY_WAIT))
        wanted = asyncio.create_task(self._router.wanted.wait())
        try:
            await asyncio.wait([poll, wanted], return_when=asyncio.FIRST_COMPLETED)
        finally:
            poll.cancel()
            wanted.cancel()
        if poll.done():
            self._address, self._failures = (None, self._failures + 1) if poll.result() is None else (address, 0)

    async def _refresh(self) -> None:
        """Asks two nodes at once, because one may be cut off. The first newer topology counts."""
        first = self._router.any_address()
        addresses = (first, self._router.any_address([first]))
        polls = {self._http.start(self._poll(address, limits.REFRESH_WAIT)): address for address in addresses}
        self._address, self._failures = None, self._failures + 1
        patience = limits.TOPOLOGY_TIMEOUT
        try:
            while polls and self._address is None:
                done, _ = await asyncio.wait(polls, timeout=patience, return_when=asyncio.FIRST_COMPLETED)
                if not done:
                    return
                for poll in done:
                    address = polls.pop(poll)
                    if (is_newer := poll.result()) is not None:
                        patience, self._failures = limits.REFRESH_GRACE, 0
                        self._address = address if is_newer else self._address
        finally:
            for poll in polls:
                poll.cancel()

    async def _switch_cluster(self) -> None:
        """Adopts another cluster at the known addresses, if no node of the known one has responded for a while."""
        if self._foreign is None or monotonic() - self._foreign[0] < limits.CLUSTER_SWITCH_DELAY:
            return
        for address in self._router.addresses:
            if await self._poll(address, None) is not None:
                return
        self._router.adopt(self._foreign[1])
        self._foreign = None

    async def _poll(self, address: str, wait: float | None) -> bool | None:
        """Returns whether the node had a newer topology. None if it failed, or belongs to another cluster."""
        patience = limits.TOPOLOGY_TIMEOUT if wait is None else wait + limits.TOPOLOGY_GRACE
        with suppress(AttemptError, ClusterKitError):
            topology = await self._fetch(address, patience, wait)
            if topology is None or topology.cluster_id == self._router.topology.cluster_id:
                self._foreign = None
                return topology is not None and self._router.adopt(topology)
            self._foreign = (self._foreign[0] if self._foreign else monotonic(), topology)
        return None

    async def _fetch(self, address: str, patience: float, wait: float | None = None) -> Topology | None:
        """Returns the topology of a node. None if it has the known version."""
        target = with_query("/v1/topology", {"wait": format_duration(wait)})
        known = self._router.topology
        request = Request("GET", target, {"if-none-match": f'"{known.version}"', "ck-cluster": known.cluster_id})
        response = await self._http.within(patience, self._http.exchange(address, request))
        if response.status == 304:
            return None
        if problem := Reply(response, response.headers.get("x-request-id", "")).problem:
            if problem.status in (401, 403):
                raise problem.error(DeniedError)
            if problem.status in (408, 429) or problem.status >= 500:
                raise AttemptError(Failure.NOT_DONE, problem.detail)
            raise protocol_error(f"{address} responded with {problem.detail!r}")
        try:
            topology = parse_topology(json.loads(response.body))
        except MALFORMED as error:
            raise protocol_error(f"{address} returned no topology") from error
        if topology is None:
            raise AttemptError(Failure.NOT_DONE, "the cluster has not formed yet")
        return topology

    def _pause(self) -> float:
        share = RANDOM.random()
        jitter = backoff(self._failures, share) if self._failures else limits.TOPOLOGY_INTERVAL_MIN * share
        return limits.TOPOLOGY_INTERVAL_MIN + jitter
