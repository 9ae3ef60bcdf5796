"""Watches whose node fails."""

import asyncio
import unittest
from unittest.mock import AsyncMock, Mock, patch

import clusterkit as ck
from clusterkit import limits
from clusterkit._breaker import CircuitBreaker
from clusterkit._cluster import Cluster
from clusterkit._settings import Settings
from clusterkit._topology import Node, Topology

PATIENCE = limits.STREAM_SILENCE_MAX / 2  # the silence of a stream must not make a test pass


def change(key: str) -> bytes:
    return f'data: {{"kind": "put", "partition": 0, "key": "{key}", "version": 1}}\n'.encode()


class FailingNodeTest(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        self.positions: list[bytes] = []
        self.failures: list[bytes] = []  # all that the next connections receive before they are closed
        self.streams: list[asyncio.StreamWriter] = []
        node = await asyncio.start_server(self.serve, "127.0.0.1")
        self.addCleanup(node.close)
        self.address = f"127.0.0.1:{node.sockets[0].getsockname()[1]}"
        self.cluster = Cluster(Settings(self.address, None, None, None, 1), None)
        self.addAsyncCleanup(self.cluster.close)
        self.show("alive")
        self.watch = await self.start_watch()

    async def start_watch(self) -> ck.AsyncWatch:
        scope = Mock(namespace=None, timeout=PATIENCE, connector=Mock(cluster=AsyncMock(return_value=self.cluster)))
        return await ck.AsyncWatch._start(scope, b"")

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """A new stream hangs within a command. A resumed stream has the whole command."""
        self.addCleanup(writer.close)
        is_resumed = b"content-length: 3" in (await reader.readuntil(b"\r\n\r\n")).lower()
        self.positions.append(await reader.readexactly(len("0:1") if is_resumed else 0))
        if self.failures:
            writer.write(self.failures.pop(0))
            writer.close()
            return
        writer.write(b"HTTP/1.1 200 OK\r\n\r\nid: 0:1\n\n" + change("a") + (b"id: 0:2\n\n" if is_resumed else b"\n"))
        self.streams.append(writer)

    def show(self, status: str) -> None:
        router = self.cluster.router
        router.adopt(Topology("c", router.topology.version + 1, {"n": Node("n", self.address, status)}))

    async def next_key(self) -> bytes | None:
        return None if (found := await self.watch.next(PATIENCE)) is None else found.key

    async def test_a_waiting_watch_resumes_when_its_node_is_shown_as_dead(self) -> None:
        self.assertIsNone(await self.watch.next(0))
        asyncio.get_running_loop().call_soon(self.show, "dead")
        self.assertEqual(await self.next_key(), b"a")
        self.assertEqual(self.positions, [b"", b"0:1"])

    async def test_an_unread_watch_resumes_and_stays_at_a_node_that_was_already_dead(self) -> None:
        self.show("dead")
        self.assertEqual(await self.next_key(), b"a")
        self.show("dead")
        self.assertIsNone(await self.watch.next(limits.DEAD_STREAM_SILENCE_MAX * 1.5))
        self.streams[1].write(change("b") + b"id: 0:3\n\n")
        self.assertEqual(await self.next_key(), b"b")
        self.assertEqual(self.positions, [b"", b"0:1"])

    async def test_unread_changes_survive_the_death_of_the_node(self) -> None:
        other = await self.start_watch()
        self.streams[0].write(change("b") + b"id: 0:2\n\n")
        self.show("dead")
        self.assertIsNotNone(await other.next(PATIENCE))  # resumes only after the silence limit
        self.assertEqual(await self.next_key(), b"a")
        self.assertEqual(self.positions, [b"", b"", b"0:1"])
        self.assertEqual(await self.next_key(), b"b")

    async def test_only_an_attempt_without_a_response_counts_against_the_circuit_breaker(self) -> None:
        breaker = self.cluster.router.breakers[self.address] = Mock(wraps=CircuitBreaker())
        busy, empty_stream = b"HTTP/1.1 429 Too Many Requests\r\n\r\n", b"HTTP/1.1 200 OK\r\n\r\n"
        self.failures = [busy, b"", empty_stream]
        await self.start_watch()
        outcomes = [call[0] for call in breaker.method_calls if call[0] in ("answered", "failed")]
        self.assertEqual(outcomes, ["answered", "failed", "answered", "answered"])

    async def test_a_stream_that_opens_while_the_watch_is_closed_does_not_stay_open(self) -> None:
        stream, is_opening, has_response = Mock(status=200), asyncio.Event(), asyncio.Event()
        stream.read = AsyncMock(return_value=b"id: 0:1\n\n")

        async def open_stream(*_: object) -> Mock:
            is_opening.set()
            await has_response.wait()
            return stream

        with patch.object(self.cluster.http, "open", open_stream):
            self.streams[0].close()
            reading = asyncio.create_task(self.watch.next(PATIENCE))
            await is_opening.wait()
            has_response.set()
            await self.watch.close()
            self.assertIsNone(await reading)
        stream.close.assert_called()
