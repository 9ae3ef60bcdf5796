"""Cases for the Python client that OpenAPI Generator writes. It checks each request and response against the document."""

import os
import unittest

import openapi_client as generated

client = generated.ApiClient(generated.Configuration(host=os.environ["CK_URL"]))
api = generated.NativeApi(client)

NOT_TEXT = b"\xff\x00"
JSON_VALUES = [{"to": "ann"}, ["a"], "text", 1.5, True]
TIMEOUT = "60s"


class GeneratedClient(unittest.TestCase):
    def test_values_are_bytes(self):
        api.put_v1_kv_key("bytes", NOT_TEXT, timeout=TIMEOUT)
        self.assertEqual(api.get_v1_kv_key("bytes", timeout=TIMEOUT), NOT_TEXT)

    def test_an_unconfirmed_batch_has_results(self):
        batch = generated.KvBatch(operations=[generated.KvOperation(op="put", key="unconfirmed", value="a")])
        response = api.post_v1_kv_batch_with_http_info(batch, ack="leader", timeout=TIMEOUT)
        self.assertEqual((response.status_code, len(response.data.results)), (202, 1))

    def test_a_payload_is_any_json(self):
        jobs = generated.QueueNewJobs(jobs=[generated.QueueNewJob(payload=value) for value in JSON_VALUES])
        api.post_v1_queues_queue_enqueue_batch("json", jobs, timeout=TIMEOUT)
        listed = api.get_v1_queues_queue_jobs("json", timeout=TIMEOUT).items
        leased = api.post_v1_queues_queue_lease("json", generated.QueueLease(max_jobs=10), timeout=TIMEOUT).jobs
        self.assertEqual([job.payload for job in listed], JSON_VALUES)
        self.assertEqual([job.payload for job in leased], JSON_VALUES)

    def test_a_query_can_be_partial(self):
        for _ in range(2):
            api.post_v1_graph_nodes({}, ns="partial", timeout=TIMEOUT)
        query = generated.GraphQuery(find={"count": {"of": "nodes", "by": "city"}}, budget=1, partial=True)
        self.assertFalse(api.post_v1_graph_query(query, ns="partial", timeout=TIMEOUT).complete)

    def test_text_or_json_is_decoded_as_json(self):
        self.assertIsInstance(api.get_v1_events(follow=False), generated.EventList)
        self.assertIsInstance(generated.HealthApi(client).get_livez(), generated.Live)
        self.assertIsInstance(generated.HealthApi(client).get_readyz(), generated.Ready)

    def test_sqs_bodies_are_bytes(self):
        response = generated.CompatibleApi(client).post_sqs(b'{"QueueName": "sqs"}', "AmazonSQS.CreateQueue")
        self.assertIn(b"QueueUrl", response)

    def test_unlimited_retries_fit_their_type(self):
        """Python has no limits, but Java and Go can't read the `max_retries` of an SQS message into 32 bits."""
        schemas = api.get_v1_openapi_json()["components"]["schemas"]
        self.assertEqual(schemas["QueueJob"]["properties"]["max_retries"]["format"], "int64")

    def test_pop_returns_bytes_or_nothing(self):
        api.post_v1_queues_queue_push("bytes", NOT_TEXT, timeout=TIMEOUT)
        popped = [api.post_v1_queues_queue_pop("bytes", timeout=TIMEOUT) for _ in range(2)]
        self.assertEqual(popped, [NOT_TEXT, None])

    def test_a_count_groups_by_any_value(self):
        api.post_v1_graph_nodes({"properties": {"city": "Oslo"}}, ns="count", timeout=TIMEOUT)
        query = generated.GraphQuery(find={"count": {"of": "nodes", "by": "city"}})
        groups = api.post_v1_graph_query(query, ns="count", timeout=TIMEOUT).groups
        self.assertEqual([(group.value, group.count) for group in groups], [("Oslo", 1)])

    def test_a_block_is_bytes(self):
        node = api.post_v1_graph_nodes({"properties": {"name": "Ann"}}, timeout=TIMEOUT)
        self.assertIn(b"\x64name\x63Ann", api.get_v1_graph_blocks_cid(node.cid, timeout=TIMEOUT))

    def test_bodies_without_a_schema_are_objects(self):
        self.assertEqual(generated.CompatibleApi(client).post_kv_set({"key": "a", "value": "b"}).status, "ok")
        self.assertIn("paths", api.get_v1_openapi_json())


unittest.main()
