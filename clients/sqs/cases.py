"""What the cases in Python share."""

import json
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import boto3

sqs = boto3.client("sqs")
_cases: list[Callable[[], None]] = []
case = _cases.append


def run() -> None:
    """Runs the cases, several at a time, because they spend most of their time waiting."""

    def outcome(function: Callable[[], None]) -> str:
        try:
            function()
        except Exception:
            traceback.print_exc()
            return f"FAILED {function.__name__}"
        return f"ok {function.__name__}"

    with ThreadPoolExecutor(4) as pool:
        print(*pool.map(outcome, _cases), sep="\n")


def create(name: str, **attributes: str) -> str:
    fifo = {"FifoQueue": "true"} if name.endswith(".fifo") else {}
    return sqs.create_queue(QueueName=name, Attributes=attributes | fifo)["QueueUrl"]


def attributes(url: str) -> dict[str, str]:
    return sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]


def redrive_policy(url: str, receives: int) -> str:
    return json.dumps({"deadLetterTargetArn": attributes(url)["QueueArn"], "maxReceiveCount": receives})


def receive(url: str, **options: object) -> list[dict]:
    """Waits for messages, and returns them with all their attributes."""
    defaults = {"MaxNumberOfMessages": 10, "WaitTimeSeconds": 20, "VisibilityTimeout": 600}
    names = {"MessageSystemAttributeNames": ["All"], "MessageAttributeNames": ["All"]}
    return sqs.receive_message(QueueUrl=url, **defaults | names | options).get("Messages", [])
