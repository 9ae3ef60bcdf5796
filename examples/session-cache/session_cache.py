"""The session cache of main.rs in Python. `clusterkit sidecar` is its node; see docs/sidecar.md."""

import argparse
import asyncio
import json
import os
import signal
import socket
import sys
from collections import defaultdict
from pathlib import Path

import grpc
from aiohttp import web

sys.path.append(str(Path(__file__).resolve().parents[2] / "proto"))
cluster = grpc.protos("clusterkit/cluster/v1/cluster.proto")
owner, services = grpc.protos_and_services("clusterkit/cluster/v1/owner.proto")

# Maximum number of times that one request is routed.
ATTEMPTS_MAX = 3


class Cache:
    """The sessions of each partition as `[version, data]`. A deleted session has no data."""

    def __init__(self, node):
        self.node, self.partitions = node, defaultdict(dict)

    def merge(self, partition, newer):
        sessions = self.partitions[partition]
        for name, session in newer.items():
            if name not in sessions or sessions[name][0] < session[0]:
                sessions[name] = session

    async def handle(self, call):
        """Carries out a call of the node, and returns the body of the reply."""
        match call.WhichOneof("kind"):
            case "store":
                name, data = json.loads(call.store.body)
                self.merge(call.store.partition, {name: [[call.store.epoch, call.store.sequence], data]})
            case "request":
                return json.dumps(self.partitions[int(call.request.body)]).encode()
            case "hook" if call.hook.stage == cluster.HOOK_STAGE_CATCH_UP:
                partition = call.hook.partition
                self.partitions[partition].clear()
                copy = await self.node.Ask(owner.AskRequest(node=call.hook.leader.id, body=b"%d" % partition))
                self.merge(partition, json.loads(copy.body))
            case "hook" if call.hook.stage == cluster.HOOK_STAGE_RELEASE:
                self.partitions[call.hook.partition].clear()
            case "hook":
                pass
            case _:
                raise ValueError("unknown call")
        return b""

    async def attach(self):
        """Handles the calls of the node until it ends."""
        replies, running = asyncio.Queue(), {}

        def reply(call_id, task):
            del running[call_id]
            if task.cancelled() or task.exception():
                reason = "cancelled" if task.cancelled() else repr(task.exception())
                replies.put_nowait(owner.CallReply(id=call_id, refused=reason))
            else:
                replies.put_nowait(owner.CallReply(id=call_id, done=task.result()))

        async def all_replies():
            while True:
                yield await replies.get()

        async for call in self.node.Attach(all_replies()):
            if not call.HasField("cancel"):
                running[call.id] = asyncio.create_task(self.handle(call))
                running[call.id].add_done_callback(lambda task, call_id=call.id: reply(call_id, task))
            elif call.id in running:
                running[call.id].cancel()

    async def serve(self, request):
        for _ in range(ATTEMPTS_MAX):
            try:
                return await self.attempt(request)
            except grpc.aio.AioRpcError as error:
                reason = error.details()
                # With this code, the lease is no longer valid, as during a handover. Nothing was written.
                if error.code() != grpc.StatusCode.FAILED_PRECONDITION:
                    break
        return web.Response(status=503, text=reason)

    async def attempt(self, request):
        name = request.match_info["id"]
        found = await self.node.FindOwner(owner.FindOwnerRequest(key=name.encode()))
        if found.HasField("leader"):
            raise web.HTTPTemporaryRedirect(f"http://{found.leader.metadata['sessions']}{request.path_qs}")
        if request.method == "GET":
            _, data = self.partitions[found.lease.partition].get(name, (None, None))
            await self.node.CheckLease(found.lease)
            return web.Response(status=404 if data is None else 200, text=data)
        write = [name, request.query_string if request.method == "PUT" else None]
        await self.node.Replicate(owner.ReplicateRequest(lease=found.lease, body=json.dumps(write).encode()))
        return web.Response()


async def main():
    parser = argparse.ArgumentParser(description=__doc__, epilog="All other options are passed to the sidecar.")
    for option in ("--id", "--http", "--data-dir"):
        parser.add_argument(option, required=True)
    args, others = parser.parse_known_args()
    host, path = args.http.rpartition(":")[0], f"{args.data_dir}.sock"
    port = socket.create_server((host, 0))
    options = ["--socket", path, "--in-memory", "--metadata", f"sessions={host}:{port.getsockname()[1]}"]
    options += ["--node-id", args.id, "--http-addr", args.http, "--data-dir", args.data_dir, *others]
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    # In its own session, the sidecar gets each signal only once. A second signal would end it without a handover.
    binary = os.environ.get("CLUSTERKIT", "clusterkit")
    sidecar = await asyncio.create_subprocess_exec(binary, "sidecar", *options, start_new_session=True)
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, sidecar.send_signal, number)

    # Without an authority, gRPC sends the path of the socket, which is not a valid host name.
    settings = [("grpc.default_authority", "localhost"), ("grpc.max_receive_message_length", -1)]
    async with grpc.aio.insecure_channel(f"unix:{path}", settings) as channel:
        cache, app = Cache(services.OwnerServiceStub(channel)), web.Application()
        app.add_routes(web.route(method, "/sessions/{id}", cache.serve) for method in ("GET", "PUT", "DELETE"))
        runner = web.AppRunner(app, access_log=None, shutdown_timeout=1)
        await runner.setup()

        async def serve():
            # Until the socket of the sidecar exists, clients wait in the backlog of the port.
            await channel.channel_ready()
            await web.SockSite(runner, port).start()
            await cache.attach()

        # Each of the two ends with the other.
        tasks = [asyncio.create_task(serve()), asyncio.create_task(sidecar.wait())]
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        tasks[0].cancel()
        await runner.cleanup()
    await asyncio.gather(*tasks, return_exceptions=True)
    return sidecar.returncode


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))
