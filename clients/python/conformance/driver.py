"""Lets the conformance suite use `AsyncClient`, or with the argument `sync`, `Client`; see docs/sdk.md."""

import asyncio
import json
import logging
import math
import os
import sys
import threading
import traceback
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import asdict
from typing import Any

import clusterkit as ck

IS_SYNC = sys.argv[1:] == ["sync"]
THREADS = ThreadPoolExecutor(1024)

Command = dict[str, Any]


async def call(method: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    """Calls a method of either client. Each blocking call has its own thread."""
    if IS_SYNC:
        return await asyncio.wrap_future(THREADS.submit(method, *args, **kwargs))
    return await method(*args, **kwargs)


def raw(text: str) -> bytes:
    return text.encode("latin-1")


def text(data: bytes | None) -> str | None:
    return None if data is None else data.decode("latin-1")


def given(command: Command, *names: str) -> dict[str, Any]:
    """Returns the fields that are set, as keyword arguments. Those that end in `_ms` are converted to seconds."""
    fields = {name: command[name] for name in names if command.get(name) is not None}
    return {name.removesuffix("_ms"): value / 1000 if name.endswith("_ms") else value for name, value in fields.items()}


def show_error(error: ck.ClusterKitError) -> dict[str, Any]:
    retry_after = getattr(error, "retry_after", None)
    return {
        "kind": error.kind,
        "code": error.code,
        "message": str(error),
        "request_id": error.request_id,
        "retryable": error.retryable,
        "maybe_applied": error.maybe_applied,
        "current": getattr(error, "current", None),
        "retry_after_ms": None if retry_after is None else round(retry_after * 1000),
    }


def show_entry(entry: ck.Entry | None) -> dict[str, Any] | None:
    return None if entry is None else {"value": text(entry.value), "version": entry.version}


async def show_batch(method: Callable[..., Any], argument: Any, show: Callable[[Any], Any]) -> list[Any]:
    try:
        results = await call(method, argument)
    except ck.BatchError as error:
        results = error.results
    return [
        {"error": show_error(each)} if isinstance(each, ck.ClusterKitError) else {"ok": show(each)} for each in results
    ]


class Driver:
    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.client: Any = None
        self.watch: Any = None
        self.worker: Any = None
        self.working: asyncio.Task[None] | None = None
        self.jobs: dict[str, ck.Job] = {}
        self.outcomes: dict[str, Future[str | None]] = {}
        self.started: asyncio.Queue[ck.Job] = asyncio.Queue()
        self.cancelled: asyncio.Queue[str] = asyncio.Queue()

    async def answer(self, command: Command) -> None:
        try:
            result = {"ok": await self.execute(command)}
        except ck.ClusterKitError as error:
            result = {"error": show_error(error)}
        except Exception:
            result = {"error": show_error(ck.ClusterKitError(traceback.format_exc()))}
        print(json.dumps({"id": command["id"], **result}), flush=True)

    async def execute(self, command: Command) -> Any:
        op = command["op"]
        if op == "connect":
            return await self.connect(command)
        timeout = given(command, "deadline_ms").get("deadline")
        client = self.client.with_options(namespace=command.get("ns"), timeout=timeout, read=command.get("read"))
        if op.startswith("worker_"):
            return await self.execute_worker(client, op, command)
        if op.startswith("graph_"):
            return await self.execute_graph(client.graph, op, command)
        if "queue" in command:
            return await self.execute_queue(client.queue(command["queue"]), op, command)
        if "key" in command:
            return await self.execute_key(client, op, raw(command["key"]), command)
        return await self.execute_other(client, op, command)

    async def connect(self, command: Command) -> None:
        if self.client is not None:
            await call(self.client.close)
        options = given(command, "requests_per_node_max", "token", "partitions")
        if command.get("deadline_ms") is not None:
            options["timeout"] = command["deadline_ms"] / 1000
        if command.get("ca") is not None:
            options["ca"] = command["ca"].encode()
        self.client = (ck.Client if IS_SYNC else ck.AsyncClient)(command["seeds"], **options)
        await call(self.client.connect)

    async def execute_key(self, client: Any, op: str, key: bytes, command: Command) -> Any:
        match op:
            case "route":
                route = (await call(client.topology)).route(key)
                return route and {"partition": route.partition, "leader": route.leader, "replicas": route.replicas}
            case "get":
                return show_entry(await call(client.get_entry, key))
            case "cancel_get":
                with suppress(TimeoutError):
                    await asyncio.wait_for(call(client.get_entry, key), command["delay_ms"] / 1000)
                return None
            case "ttl":
                ttl = await call(client.ttl, key)
                return "missing" if ttl is None else "never" if ttl == math.inf else round(ttl * 1000)
            case "put":
                options = given(command, "ttl_ms", "if_version", "if_absent", "if_exists")
                return await call(client.set, key, raw(command["value"]), **options)
            case "exists" | "delete" | "persist" | "expire" | "incr":
                return await call(getattr(client, op), key, **given(command, "ttl_ms", "by"))
            case "append":
                return await call(client.append, key, raw(command["value"]))
            case "getset":
                return text(await call(client.getset, key, raw(command["value"])))
        raise NotImplementedError(op)

    async def execute_other(self, client: Any, op: str, command: Command) -> Any:
        match op:
            case "close":
                return await call(client.close)
            case "set_token":
                return client.set_token(command["token"])
            case "partitions":
                topology = await call(client.topology)
                return [topology.partition_of(raw(key)) for key in command["keys"]]
            case "nodes":
                return sorted((await call(client.topology)).nodes)
            case "route_version":
                return (await call(client.topology)).version
            case "get_many":
                return await show_batch(client.get_many, [raw(key) for key in command["keys"]], show_entry)
            case "put_many":
                return await show_batch(client.set_many, [(raw(k), raw(v)) for k, v in command["pairs"]], int)
            case "scan":
                scan = client.scan(raw(command["prefix"]), **given(command, "page_entries"))
                entries = await call(list, scan) if IS_SYNC else [entry async for entry in scan]
                return [[text(entry.key), text(entry.value)] for entry in entries]
            case "delete_prefix":
                return await call(client.delete_prefix, raw(command["prefix"]))
            case "watch":
                if self.watch is not None:
                    await call(self.watch.close)
                self.watch = await call(client.watch, raw(command["prefix"]))
                return None
            case "watch_next":
                change = await call(self.watch.next)
                return {"kind": change.kind, "key": text(change.key or None), "value": text(change.value)}
        raise NotImplementedError(op)

    async def execute_queue(self, queue: Any, op: str, command: Command) -> Any:
        match op:
            case "enqueue":
                options = given(command, "headers", "priority", "delay_ms", "idempotency_key", "group")
                return await call(queue.enqueue, raw(command["payload"]), **options)
            case "lease":
                jobs = await call(queue.lease, **given(command, "jobs_max", "visibility_ms"))
                return [self.show_job(job) for job in jobs]
            case "ack" | "nack" | "extend":
                options = given(command, "delay_ms", "visibility_ms")
                return await call(getattr(queue, op), self.jobs[command["job"]], **options)
            case "stats":
                return {name: count for name, count in asdict(await call(queue.stats)).items() if name != "blocked"}
        raise NotImplementedError(op)

    async def execute_graph(self, graph: Any, op: str, command: Command) -> Any:
        match op:
            case "graph_execute":
                return len(await call(graph.execute, command["operations"]))
            case "graph_node":
                node = await call(graph.node, command["element"])
                return node and node.properties
            case "graph_edge":
                edge = await call(graph.edge, command["element"])
                return edge and {"label": edge.label, "from": edge.source, "to": edge.target}
            case "graph_query":
                return sorted(node.id for node in (await call(graph.query, command["query"])).nodes)
        raise NotImplementedError(op)

    async def execute_worker(self, client: Any, op: str, command: Command) -> Any:
        match op:
            case "worker_start":
                handler = self.handle_blocking if IS_SYNC else self.handle
                options = given(command, "concurrency", "visibility_ms")
                self.worker = client.queue(command["queue"]).worker(handler, **options)
                self.working = asyncio.create_task(call(self.worker.run))
                return None
            case "worker_next":
                return self.show_job(await self.started.get())
            case "worker_cancelled":
                return await self.cancelled.get()
            case "worker_finish":
                if not (outcome := self.outcomes.pop(command["job"])).done():
                    outcome.set_result(command.get("error"))
                return None
            case "worker_stop" if self.working:
                self.worker.stop()
                return await self.working
        raise NotImplementedError(op)

    def show_job(self, job: ck.Job) -> dict[str, Any]:
        self.jobs[job.id] = job
        return {"id": job.id, "payload": text(job.payload), "headers": job.headers, "tries": job.tries}

    def announce(self, job: ck.Job) -> Future[str | None]:
        outcome = self.outcomes[job.id] = Future()
        self.loop.call_soon_threadsafe(self.started.put_nowait, job)
        return outcome

    async def handle(self, job: ck.Job) -> None:
        try:
            error = await asyncio.wrap_future(self.announce(job))
        except asyncio.CancelledError:
            self.cancelled.put_nowait(job.id)
            raise
        if error is not None:
            raise RuntimeError(error)

    def handle_blocking(self, job: ck.Job, cancelled: threading.Event) -> None:
        outcome = self.announce(job)
        # A thread can wait for only one event, so the end of the job sets that event, too.
        outcome.add_done_callback(lambda _: cancelled.set())
        cancelled.wait()
        if not outcome.done():
            self.loop.call_soon_threadsafe(self.cancelled.put_nowait, job.id)
        elif (error := outcome.result()) is not None:
            raise RuntimeError(error)


async def main() -> None:
    logging.getLogger("clusterkit").disabled = True
    driver = Driver()
    async with asyncio.TaskGroup() as commands:
        while line := await asyncio.to_thread(sys.stdin.buffer.readline):
            commands.create_task(driver.answer(json.loads(line)))
        os._exit(0)  # without waiting for commands and handlers that never end


asyncio.run(main())
