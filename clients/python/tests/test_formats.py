"""Event streams, paths, durations and payloads."""

import unittest
from datetime import timedelta

from clusterkit._graph import _parse_node
from clusterkit._job import parse_jobs
from clusterkit._retry import AttemptError
from clusterkit._settings import is_loopback
from clusterkit._sse import EventParser, StreamEvent
from clusterkit._wire import format_duration, key_path, to_json
from clusterkit.errors import InvalidArgumentError
from clusterkit.limits import EVENT_BYTES_MAX


class EventParserTest(unittest.TestCase):
    def test_events_are_parsed_however_their_bytes_arrive(self) -> None:
        stream = ": hello\nid: 5:1:3\nretry: 9\n\nevent: put\ndata: ä\ndata:  b\n\n:\n\ndata:c\r\nid:\r\n\r\n".encode()
        for size in (1, 7, len(stream)):
            parser = EventParser()
            events = [event for at in range(0, len(stream), size) for event in parser.feed(stream[at : at + size])]
            self.assertEqual(events, [StreamEvent("5:1:3", None), StreamEvent(None, "ä\n b"), StreamEvent("", "c")])

    def test_the_size_of_an_event_is_limited(self) -> None:
        for stream in (b"x" * (EVENT_BYTES_MAX + 1), (b"data:" + b"x" * 1024 + b"\n") * (EVENT_BYTES_MAX // 1024)):
            self.assertRaises(AttemptError, EventParser().feed, stream)


class WireTest(unittest.TestCase):
    def test_an_address_that_only_begins_like_loopback_is_not_loopback(self) -> None:
        addresses = ("127.0.0.1:80", "[::1]:80", "localhost:80", "127.0.0.1:80@evil.example", "127.0.0.1.example:80")
        self.assertEqual([is_loopback(address) for address in addresses], [True, True, True, False, False])

    def test_no_key_is_taken_for_a_route(self) -> None:
        for key, segment in ((b"batch", "%62atch"), (b"..", "%2E%2E"), (b"a/%2F\xff", "%61%2F%252F%FF")):
            self.assertEqual(key_path(key), f"/v1/kv/{segment}")

    def test_durations_are_rounded_up_to_milliseconds(self) -> None:
        found = [format_duration(each) for each in (0, 0.0001, 2.007, timedelta(minutes=2))]
        self.assertEqual(found, ["0s", "1ms", "2007ms", "120s"])

    def test_a_json_payload_keeps_its_bytes(self) -> None:
        rest = '"headers":{"payload":"x"},"priority":0,"tries":1,"lease_id":"7","leased_until_ms":2,"enqueued_at_ms":1'
        for payload in ('{ "a": [1.50, 1e2], "ä": "\\u0041]" }', '"text"', "null"):
            [job] = parse_jobs(f'{{"jobs": [{{"id":"1-1", "payload": {payload}, {rest}}}]}}'.encode())
            self.assertEqual(job.payload, payload.encode())

    def test_values_that_would_change_in_json_are_refused(self) -> None:
        for value in (2**64, -(2**63) - 1, {1: "a", "1": "b"}, [({None: 0},)]):
            self.assertRaises(InvalidArgumentError, to_json, {"value": value})
        self.assertEqual(to_json({"value": [-(2**63), 1e30]}), b'{"value":[-9223372036854775808,1e+30]}')

    def test_properties_that_look_like_bytes_stay_properties(self) -> None:
        properties = {"/": {"bytes": "AAE"}}
        self.assertEqual(_parse_node({"id": "a", "cid": "c", "properties": properties}).properties, properties)
