"""HTTP requests over reused connections. The only module that uses httpx.

It uses the transport of httpx without its client, so there are no redirects, proxies, cookies or hidden retries.
Each connection has its own transport, because the pool of httpx examines all its connections for each request.
"""

import asyncio
from collections.abc import Coroutine, Mapping
from dataclasses import dataclass
from typing import Any

import httpx

from . import limits
from ._retry import AttemptError, Failure
from ._settings import ADDRESS, Settings, is_loopback

VERSION = "0.1.0"

_ONE_CONNECTION = httpx.Limits(max_connections=1, keepalive_expiry=None)
_TIMEOUTS = {"connect": limits.CONNECT_TIMEOUT}
_BROKEN = (httpx.TransportError, OSError)


@dataclass(frozen=True, slots=True)
class Request:
    method: str
    target: str
    headers: Mapping[str, str]
    body: bytes = b""


@dataclass(frozen=True, slots=True)
class Response:
    status: int
    headers: Mapping[str, str]  # names in lower case
    body: bytes

    def number(self, header: str) -> int | None:
        """Returns the number in a header, which may be in quotes."""
        text = self.headers.get(header, "").strip('"')
        return int(text) if text.isascii() and text.isdigit() else None


@dataclass(eq=False, slots=True)
class _Connection:
    address: str
    url: httpx.URL
    transport: httpx.AsyncHTTPTransport


class Stream:
    """A response whose body hasn't been read yet. Must be closed."""

    def __init__(self, http: Http, connection: _Connection, response: httpx.Response) -> None:
        self.status = response.status_code
        self.headers = dict(response.headers.items())
        self._http, self._connection, self._chunks = http, connection, response.aiter_raw()
        self._is_complete = self._is_closed = False

    async def read(self) -> bytes:
        """Returns the next bytes of the body, or none at its end."""
        try:
            chunk = await anext(self._chunks, b"")
        except _BROKEN as error:
            raise _lost(error) from error
        self._is_complete = not chunk
        return chunk

    async def collect(self) -> Response:
        """Reads the whole body, and closes the stream."""
        body = bytearray()
        try:
            while chunk := await self.read():
                body += chunk
                if len(body) > limits.RESPONSE_BYTES_MAX:
                    raise AttemptError(Failure.UNKNOWN, f"the response exceeds {limits.RESPONSE_BYTES_MAX} bytes")
        finally:
            self.close()
        return Response(self.status, self.headers, bytes(body))

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._http.release(self._connection, is_reusable=self._is_complete)


class Http:
    """The connections of a client, and the tasks that use them.

    Requests run in their own tasks: httpx can swallow a cancellation, which must not delay the caller.
    """

    def __init__(self, settings: Settings) -> None:
        self.is_closed = False
        self._settings = settings
        self._connections: set[_Connection] = set()
        self._idle: dict[str, dict[_Connection, asyncio.TimerHandle]] = {}
        self._requests: set[asyncio.Task[Any]] = set()
        self._closing: set[asyncio.Task[None]] = set()

    def start[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Runs `work` until it ends, is abandoned, or the client is closed."""
        task = asyncio.create_task(work)
        self._requests.add(task)
        task.add_done_callback(self._forget)
        return task

    async def within[T](self, patience: float, work: Coroutine[Any, Any, T]) -> T:
        task = self.start(work)
        try:
            await asyncio.wait([task], timeout=patience)
            return result_of(task)
        finally:
            abandon(task)

    async def exchange(self, address: str, request: Request) -> Response:
        return await (await self.open(address, request)).collect()

    async def open(self, address: str, request: Request) -> Stream:
        """Sends a request, and reads the head of the response."""
        # The token is read before the address is checked, because another thread may set one at any time.
        settings = self._settings
        headers = {**request.headers, **settings.authorization, "user-agent": f"clusterkit-python/{VERSION}"}
        connection = self._acquire(address)
        # `target` bypasses the normalisation of URLs.
        # Certificates have names without the final dot.
        name = connection.url.raw_host.decode().removesuffix(".")
        extensions = {"target": request.target.encode(), "timeout": _TIMEOUTS, "sni_hostname": name}
        stream = None
        try:
            sent = httpx.Request(
                request.method, connection.url, headers=headers, content=request.body, extensions=extensions
            )
            stream = Stream(self, connection, await connection.transport.handle_async_request(sent))
        except (httpx.ConnectError, httpx.ConnectTimeout) as error:
            raise AttemptError(Failure.NOT_DONE, f"could not connect ({_describe(error)})") from error
        except _BROKEN as error:
            raise _lost(error) from error
        finally:
            if stream is None:
                self.release(connection, is_reusable=False)
        if "ck-secure" in stream.headers and is_loopback(address):
            settings.is_confidential = True
        return stream

    def release(self, connection: _Connection, *, is_reusable: bool) -> None:
        idle_max = self._settings.requests_per_node_max + limits.IDLE_SPARE_MAX
        if is_reusable and not self.is_closed and len(idle := self._idle.setdefault(connection.address, {})) < idle_max:
            idle[connection] = asyncio.get_running_loop().call_later(limits.IDLE_TIMEOUT, self._discard, connection)
        else:
            self._discard(connection)

    async def close(self) -> None:
        self.is_closed = True
        for task in self._requests:
            abandon(task)
        if self._requests:
            await asyncio.wait(self._requests)
        for connection in list(self._connections):
            self._discard(connection)
        if self._closing:
            await asyncio.wait(self._closing)

    def _acquire(self, address: str) -> _Connection:
        if self.is_closed:
            raise AttemptError(Failure.NOT_DONE, "the client is closed")
        if not self._settings.may_ask(address):
            reason = "this address needs TLS; use https:// in the seeds, or omit the token if the cluster is insecure"
            raise AttemptError(Failure.NOT_DONE, reason)
        if idle := self._idle.get(address):
            connection, timer = idle.popitem()  # the most recent one, so that surplus connections expire
            timer.cancel()
            return connection
        if not ADDRESS.fullmatch(address):
            raise AttemptError(Failure.NOT_DONE, "the address is not a host with a port")
        try:
            url = httpx.URL(f"{self._settings.scheme}://{address}")
        except httpx.InvalidURL as error:
            raise AttemptError(Failure.NOT_DONE, "the address is invalid") from error
        transport = httpx.AsyncHTTPTransport(verify=self._settings.tls, limits=_ONE_CONNECTION, trust_env=False)
        self._connections.add(connection := _Connection(address, url, transport))
        return connection

    def _discard(self, connection: _Connection) -> None:
        idle = self._idle.get(connection.address, {})
        if timer := idle.pop(connection, None):
            timer.cancel()
        if not idle:
            self._idle.pop(connection.address, None)
        if connection in self._connections:
            self._connections.remove(connection)
            self._closing.add(task := asyncio.create_task(connection.transport.aclose()))
            task.add_done_callback(self._forget)

    def _forget(self, task: asyncio.Task[Any]) -> None:
        self._requests.discard(task)
        self._closing.discard(task)
        if not task.cancelled():
            task.exception()  # otherwise asyncio logs the errors of abandoned requests


def result_of[T](task: asyncio.Task[T]) -> T:
    """Returns the result of a request whose time is up."""
    if not task.done():
        raise AttemptError(Failure.UNKNOWN, "no response in time")
    if task.cancelled():
        raise AttemptError(Failure.UNKNOWN, "the client was closed")
    return task.result()


def abandon(task: asyncio.Task[Any]) -> None:
    """Cancels a request until it has ended."""
    if task.cancel():
        task.get_loop().call_later(limits.CANCEL_INTERVAL, abandon, task)


def _lost(error: Exception) -> AttemptError:
    return AttemptError(Failure.UNKNOWN, f"the connection broke before the response arrived ({_describe(error)})")


def _describe(error: Exception) -> str:
    return str(error) or type(error).__name__
