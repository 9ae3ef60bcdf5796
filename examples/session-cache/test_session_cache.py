"""Tests of failures that a cluster causes only by chance. The sidecar is replaced by a mock."""

import unittest
from unittest.mock import AsyncMock

import grpc
from aiohttp.test_utils import make_mocked_request
from session_cache import ATTEMPTS_MAX, Cache, owner

LEASE_ENDED = grpc.aio.AioRpcError(grpc.StatusCode.FAILED_PRECONDITION, None, None, "the lease has ended")
OUTCOME_UNKNOWN = grpc.aio.AioRpcError(grpc.StatusCode.UNKNOWN, None, None, "the write timed out")


async def serve(method, outcomes):
    """Returns the status of a request whose calls under a lease have these outcomes, and how often it was routed."""
    node = AsyncMock()
    node.FindOwner.return_value = owner.FindOwnerResponse(lease=owner.Lease(partition=0, epoch=1))
    node.Replicate.side_effect = node.CheckLease.side_effect = outcomes
    response = await Cache(node).serve(make_mocked_request(method, "/sessions/a", match_info={"id": "a"}))
    return response.status, node.FindOwner.call_count


class Routing(unittest.IsolatedAsyncioTestCase):
    async def test_a_handover_after_routing_causes_no_error(self):
        self.assertEqual(await serve("PUT", [LEASE_ENDED, None]), (200, 2))
        self.assertEqual(await serve("GET", [LEASE_ENDED, None]), (404, 2))

    async def test_attempts_are_limited(self):
        self.assertEqual(await serve("PUT", LEASE_ENDED), (503, ATTEMPTS_MAX))

    async def test_a_write_with_an_unknown_outcome_is_not_repeated(self):
        self.assertEqual(await serve("PUT", [OUTCOME_UNKNOWN, None]), (503, 1))
