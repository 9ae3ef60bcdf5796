"""The vectors that all clients share."""

import json
import unittest
from pathlib import Path
from typing import Any

from clusterkit._hashing import HASHES, hash_tag
from clusterkit._retry import backoff


def cases(name: str) -> Any:
    return json.loads((Path(__file__).resolve().parents[3] / "proto" / "vectors" / name).read_bytes())["cases"]


class VectorTest(unittest.TestCase):
    def test_keys_map_to_the_partitions_of_the_server(self) -> None:
        for case in cases("key_hash.json"):
            key = case["key_utf8"].encode() if "key_utf8" in case else bytes.fromhex(case["key_hex"])
            self.assertEqual(hash_tag(key).hex(), case["tag_hex"])
            for count, expected in case["partitions"].items():
                del expected["xxh3-64"]
                found = {name: function(hash_tag(key), int(count)) for name, function in HASHES.items()}
                self.assertEqual(found, expected, key)

    def test_backoff_has_full_jitter(self) -> None:
        for case in cases("backoff.json"):
            self.assertAlmostEqual(backoff(case["earlier"], case["random"]) * 1000, case["delay_ms"], msg=case)
