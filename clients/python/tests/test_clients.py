"""Arguments of clients, and the blocking counterparts of the asynchronous classes."""

import asyncio
import os
import pickle
import signal
import threading
import unittest
import warnings
from functools import partial
from importlib.metadata import version
from typing import Any
from unittest.mock import MagicMock, patch

import httpx

import clusterkit as ck
from clusterkit._background import run
from clusterkit._settings import Settings

PATIENCE = 60


def settings(seeds: str | None, token: str | None = None) -> Settings:
    return Settings(seeds, token, None, None, 1)


class ArgumentTest(unittest.TestCase):
    def test_invalid_seeds_are_refused(self) -> None:
        for seeds in ("", "a", "a:70000", "ftp://a:1", "http://a:1/ui", "u:secret@a:1", "http://a:1,https://b:1"):
            with self.assertRaises(ck.InvalidArgumentError, msg=seeds) as caught:
                ck.Client(seeds)
            self.assertNotIn("secret", str(caught.exception))

    @patch.dict(os.environ, {"CK_URL": "http://a:1, [::1]:2", "CK_TOKEN": "secret", "CK_CA": ""})
    def test_the_environment_applies_only_without_seeds(self) -> None:
        self.assertEqual(settings(None).seeds, ["a:1", "[::1]:2"])
        self.assertEqual(settings(None).authorization, {"authorization": "Bearer secret"})
        self.assertEqual(settings("b:1").authorization, {})

    def test_without_tls_a_token_goes_only_to_loopback(self) -> None:
        may_ask = settings("http://a:1", "secret").may_ask
        self.assertEqual([may_ask(each) for each in ("a:1", "127.0.0.2:1", "[::1]:1")], [False, True, True])

    @patch("httpx.AsyncHTTPTransport.handle_async_request")
    def test_a_certificate_is_checked_without_the_final_dot_of_a_name(self, send: MagicMock) -> None:
        send.return_value = httpx.Response(401, stream=httpx.ByteStream(b""))
        with self.assertRaises(ck.DeniedError), ck.Client("https://a.example.:1", timeout=PATIENCE) as client:
            client.get("a")
        self.assertEqual(send.call_args.args[0].extensions["sni_hostname"], "a.example")

    def test_the_handler_of_a_worker_must_be_callable(self) -> None:
        for client in (ck.Client("a:1"), ck.AsyncClient("a:1")):
            self.assertRaises(ck.InvalidArgumentError, client.queue("q").worker, None)

    def test_a_handler_that_would_fail_every_job_is_refused(self) -> None:
        async def asynchronous(job: ck.Job, cancelled: threading.Event) -> None: ...

        cases: list[tuple[Any, object, str]] = [
            (ck.Client("a:1"), lambda _: None, r"define `handler\(job, cancelled\)`"),
            (ck.Client("a:1"), asynchronous, "use it with AsyncClient"),
            (ck.Client("a:1"), partial(asynchronous), "use it with AsyncClient"),
            (ck.AsyncClient("a:1"), asynchronous, r"define `handler\(job\)`"),
        ]
        for client, handler, advice in cases:
            self.assertRaisesRegex(ck.InvalidArgumentError, advice, client.queue("q").worker, handler)
        ck.Client("a:1").queue("q").worker(MagicMock(spec=lambda job, cancelled: None))
        ck.Client("a:1").queue("q").worker(MagicMock())

    def test_a_batch_of_the_wrong_shape_is_refused(self) -> None:
        client = ck.Client("127.0.0.1:1", timeout=0)
        cases: list[tuple[Any, list[object]]] = [
            (client.get_many, ["abc", bytearray(b"abc"), None]),
            (client.set_many, [["ab", "cd"], ("key", "value"), [("a", "x"), ("b",)], [{"key": "a", "value": "x"}], ""]),
            (client.queue("q").enqueue_many, ["abc", {"payload": "x"}, ck.NewJob("x")]),
            (client.graph.execute, ["abc", {"create_node": {"id": "a"}}]),
        ]
        for call, batches in cases:
            for batch in batches:
                with self.subTest(call=call.__name__, batch=batch):
                    self.assertRaisesRegex(ck.InvalidArgumentError, "; pass ", call, batch)

    def test_get_many_accepts_the_keys_of_a_mapping(self) -> None:
        self.assertRaises(ck.UnavailableError, ck.Client("127.0.0.1:1", timeout=0).get_many, {"a": "x"})

    def test_errors_can_be_sent_to_another_process(self) -> None:
        error = ck.VersionMismatchError("text", request_id="r")
        error.current = 7
        self.assertEqual(vars(pickle.loads(pickle.dumps(error))), vars(error))

    def test_the_version_is_that_of_the_package(self) -> None:
        self.assertEqual(ck.__version__, version("clusterkit"))


class BlockingTest(unittest.TestCase):
    def test_both_variants_have_the_same_documented_methods(self) -> None:
        for name in ("Client", "Graph", "Queue", "Watch", "Worker"):
            classes = getattr(ck, name), getattr(ck, f"Async{name}")
            public = [[each for each in dir(kind) if not each.startswith("_")] for kind in classes]
            self.assertEqual(*public)
            self.assertEqual([each for kind in classes for each in public[0] if not getattr(kind, each).__doc__], [])

    @unittest.skipUnless(hasattr(signal, "pthread_kill"), "needs POSIX signals")
    def test_ctrl_c_cancels_the_call(self) -> None:
        caller, cancelled = threading.get_ident(), threading.Event()

        async def call() -> None:
            try:
                signal.pthread_kill(caller, signal.SIGINT)
                await asyncio.Event().wait()
            finally:
                cancelled.set()

        self.addCleanup(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler))
        self.assertRaises(KeyboardInterrupt, run, call())
        self.assertTrue(cancelled.wait(PATIENCE))

    @unittest.skipUnless(hasattr(os, "fork"), "needs fork")
    def test_calls_run_after_a_fork(self) -> None:
        run(asyncio.sleep(0))
        # Python warns of each fork of a process that has threads.
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            child = os.fork()
        if child == 0:
            signal.alarm(PATIENCE)
            os._exit(run(asyncio.sleep(0, 7)))
        self.assertEqual(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), 7)
