"""Cases for boto3. They also cover the rules of docs/sqs.md that don't depend on the client."""

import hashlib
import json
import os
import re
import tempfile
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import boto3
from botocore.exceptions import ClientError
from cases import attributes, case, create, receive, redrive_policy, run, sqs

ENDPOINT = os.environ["AWS_ENDPOINT_URL_SQS"]
session = boto3.Session()  # not thread-safe, so all clients are created here


def client(key: str, secret: str, endpoint: str = ENDPOINT, **options: object):
    return session.client("sqs", aws_access_key_id=key, aws_secret_access_key=secret, endpoint_url=endpoint, **options)


def native(path: str, body: object = None) -> dict:
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(os.environ["CK_URL"] + path, data, {"content-type": "application/json"})
    with urllib.request.urlopen(request) as response:
        return json.loads(response.read() or "{}")


def code(action: Callable[..., object], **parameters: object) -> str:
    """Returns the name of the error of an action."""
    try:
        action(**parameters)
    except ClientError as error:
        return error.response["Error"]["Code"].removeprefix("AWS.SimpleQueueService.")
    return "none"


def bodies(messages: list[dict]) -> list[str]:
    return [message["Body"] for message in messages]


def counts(url: str) -> list[int]:
    found = attributes(url)
    return [int(found[f"ApproximateNumberOfMessages{state}"]) for state in ("", "NotVisible", "Delayed")]


def set_visibility(url: str, message: dict, seconds: int) -> None:
    sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=seconds)


def delete(url: str, message: dict) -> None:
    sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])


@case
def queues_are_created_listed_changed_and_deleted() -> None:
    urls = [create(f"list-{number}", DelaySeconds="5") for number in range(3)]
    assert create("list-0") == create("list-0", VisibilityTimeout="30", MessageRetentionPeriod="345600") == urls[0]
    assert create("list-0", DelaySeconds="5", Policy="") == urls[0]
    assert code(create, name="list-0", DelaySeconds="6") == "QueueAlreadyExists"
    assert sqs.get_queue_url(QueueName="list-1")["QueueUrl"] == urls[1]
    pages = sqs.get_paginator("list_queues").paginate(QueueNamePrefix="list-", PaginationConfig={"PageSize": 2})
    assert [page["QueueUrls"] for page in pages] == [urls[:2], urls[2:]]
    sqs.set_queue_attributes(QueueUrl=urls[0], Attributes={"VisibilityTimeout": "7"})
    sqs.tag_queue(QueueUrl=urls[0], Tags={"a": "1", "b": "2"})
    sqs.untag_queue(QueueUrl=urls[0], TagKeys=["a"])
    sqs.send_message(QueueUrl=urls[0], MessageBody="x", DelaySeconds=900)
    assert counts(urls[0]) == [0, 0, 1]
    sqs.purge_queue(QueueUrl=urls[0])
    found = attributes(urls[0])
    assert (found["VisibilityTimeout"], found["DelaySeconds"], counts(urls[0])) == ("7", "5", [0, 0, 0])
    assert sqs.list_queue_tags(QueueUrl=urls[0])["Tags"] == {"b": "2"}
    sqs.delete_queue(QueueUrl=urls[0])
    try:
        sqs.send_message(QueueUrl=urls[0], MessageBody="x")
        raise AssertionError("sending has created the queue")
    except sqs.exceptions.QueueDoesNotExist:
        assert attributes(create("list-0"))["DelaySeconds"] == "0"


@case
def a_message_is_sent_received_extended_and_deleted() -> None:
    url = create("plain")
    sent_attributes = {
        "text": {"DataType": "String", "StringValue": "ä"},
        "size.n": {"DataType": "Number.int", "StringValue": "7"},
        "blob": {"DataType": "Binary", "BinaryValue": b"\0\xff"},
    }
    sent = sqs.send_message(QueueUrl=url, MessageBody="hello 🌍", MessageAttributes=sent_attributes)
    [first] = receive(url)
    assert (first["Body"], first["MessageAttributes"]) == ("hello 🌍", sent_attributes)
    assert (first["MessageId"], first["MD5OfMessageAttributes"]) == (sent["MessageId"], sent["MD5OfMessageAttributes"])
    assert (receive(url, WaitTimeSeconds=0), counts(url)) == ([], [0, 1, 0])
    set_visibility(url, first, 1)
    [second] = receive(url, MessageAttributeNames=["size.*"])
    assert (second["Attributes"]["ApproximateReceiveCount"], list(second["MessageAttributes"])) == ("2", ["size.n"])
    assert code(set_visibility, url=url, message=first, seconds=5) == "MessageNotInflight"
    delete(url, first)
    assert counts(url) == [0, 1, 0], "an outdated receipt handle deletes nothing"
    delete(url, second)
    delete(url, second)
    assert counts(url) == [0, 0, 0]


@case
def a_receipt_handle_deletes_a_returned_message_but_only_in_its_queue() -> None:
    url, other = create("returned"), create("returned-other")
    sqs.send_message(QueueUrl=url, MessageBody="x")
    [message] = receive(url)
    assert code(delete, url=other, message=message) == "ReceiptHandleIsInvalid"
    set_visibility(url, message, 0)
    delete(url, message)
    assert counts(url) == [0, 0, 0]


@case
def the_digest_of_attributes_is_that_of_the_specification() -> None:
    sent = sqs.send_message(
        QueueUrl=create("digest"), MessageBody="x", MessageAttributes={"a": {"DataType": "Binary", "BinaryValue": b"b"}}
    )
    assert sent["MD5OfMessageAttributes"] == hashlib.md5(b"\0\0\0\1a\0\0\0\6Binary\2\0\0\0\1b").hexdigest()


@case
def a_long_poll_returns_a_message_that_arrives_later() -> None:
    url = create("poll", ReceiveMessageWaitTimeSeconds="20", DelaySeconds="1")
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(sqs.receive_message, QueueUrl=url)
        sqs.send_message(QueueUrl=url, MessageBody="late")
        assert bodies(waiting.result()["Messages"]) == ["late"]


@case
def each_entry_of_a_batch_has_its_own_result() -> None:
    url = create("batch")

    def ids(response: dict) -> tuple[list[str], list[str]]:
        return [it["Id"] for it in response["Successful"]], [f"{it['Id']} {it['Code']}" for it in response["Failed"]]

    entries = [{"Id": name, "MessageBody": body} for name, body in (("a", "1"), ("b", "\0"), ("c", "3"))]
    assert ids(sqs.send_message_batch(QueueUrl=url, Entries=entries)) == (["a", "c"], ["b InvalidMessageContents"])
    received = receive(url)
    assert bodies(received) == ["1", "3"]
    handles = zip("abc", ["wrong", *(message["ReceiptHandle"] for message in received)], strict=True)
    entries = [{"Id": name, "ReceiptHandle": handle} for name, handle in handles]
    changes = [entry | {"VisibilityTimeout": 900} for entry in entries]
    expected = (["b", "c"], ["a ReceiptHandleIsInvalid"])
    assert ids(sqs.change_message_visibility_batch(QueueUrl=url, Entries=changes)) == expected
    assert ids(sqs.delete_message_batch(QueueUrl=url, Entries=entries)) == expected
    assert counts(url) == [0, 0, 0]


@case
def invalid_requests_get_the_errors_of_sqs() -> None:
    url, fifo, send = create("errors", MaximumMessageSize="1024"), create("errors.fifo"), sqs.send_message
    ordered = {"QueueUrl": fifo, "MessageBody": "x", "MessageGroupId": "g", "MessageDeduplicationId": "1"}

    def batch(*ids: str) -> str:
        return code(sqs.send_message_batch, QueueUrl=url, Entries=[{"Id": it, "MessageBody": "x"} for it in ids])

    for actual, expected in [
        (batch(), "EmptyBatchRequest"),
        (batch("a", "a"), "BatchEntryIdsNotDistinct"),
        (batch("a b"), "InvalidBatchEntryId"),
        (batch(*"abcdefghijk"), "TooManyEntriesInBatchRequest"),
        (code(send, QueueUrl=url, MessageBody="x" * 1025), "InvalidParameterValue"),
        (code(send, QueueUrl=url, MessageBody=""), "MissingParameter"),
        (code(send, QueueUrl=fifo, MessageBody="x", MessageDeduplicationId="1"), "MissingParameter"),
        (code(send, QueueUrl=fifo, MessageBody="x", MessageGroupId="g"), "InvalidParameterValue"),
        (code(send, DelaySeconds=-5, **ordered), "InvalidParameterValue"),
        (code(receive, url=url, WaitTimeSeconds=21), "InvalidParameterValue"),
        (code(receive, url=f"{url}-missing"), "NonExistentQueue"),
        (code(create, name="errors-2", KmsMasterKeyId="k"), "InvalidAttributeName"),
        (code(create, name="errors-2", DelaySeconds="901"), "InvalidAttributeValue"),
        (code(create, name="errors-2", FifoQueue="true"), "InvalidParameterValue"),
        (code(create, name="errors-2", RedrivePolicy=redrive_policy(fifo, 1)), "InvalidParameterValue"),
        (code(sqs.remove_permission, QueueUrl=url, Label="x"), "UnsupportedOperation"),
    ]:
        assert actual == expected, (actual, expected)
    assert counts(url) == counts(fifo) == [0, 0, 0]


@case
def the_largest_message_survives_a_redrive() -> None:
    dead = create("large-dead")
    url, body = create("large", RedrivePolicy=redrive_policy(dead, 1)), "ä" * (1 << 19)
    sqs.send_message(QueueUrl=url, MessageBody=body)
    set_visibility(url, receive(url)[0], 0)
    assert (receive(url, WaitTimeSeconds=0), bodies(receive(dead))) == ([], [body])


@case
def a_message_moves_to_the_dead_letter_queue_and_back() -> None:
    dead = create("redrive-dead")
    url = create("redrive", RedrivePolicy=redrive_policy(dead, 2))
    sent = sqs.send_message(QueueUrl=url, MessageBody="poison")
    for _ in range(2):
        set_visibility(url, receive(url)[0], 0)
    assert (receive(url, WaitTimeSeconds=0), counts(url)) == ([], [0, 0, 0])
    [moved] = receive(dead)
    assert moved["MessageId"] == sent["MessageId"]
    assert moved["Attributes"]["DeadLetterQueueSourceArn"] == attributes(url)["QueueArn"]
    set_visibility(dead, moved, 0)
    move, source = sqs.start_message_move_task, attributes(dead)["QueueArn"]
    fifo = attributes(create("redrive.fifo"))["QueueArn"]
    assert code(move, SourceArn=source, DestinationArn=fifo) == "InvalidParameterValue"
    native("/v1/queues/redrive-dead/pause", {})
    assert code(move, SourceArn=source) == "InvalidParameterValue"
    native("/v1/queues/redrive-dead/resume", {})
    move(SourceArn=source)
    assert (bodies(receive(url)), counts(dead)) == (["poison"], [0, 0, 0])


@case
def a_message_stays_in_its_queue_if_the_dead_letter_queue_is_deleted() -> None:
    dead = create("orphan-dead")
    url = create("orphan", RedrivePolicy=redrive_policy(dead, 1))
    sqs.delete_queue(QueueUrl=dead)
    sqs.send_message(QueueUrl=url, MessageBody="x")
    # More expired leases than a job of the work queues survives by default.
    received = [receive(url, VisibilityTimeout=0)[0] for _ in range(12)]
    assert received[-1]["Attributes"]["ApproximateReceiveCount"] == "12"
    assert code(attributes, url=dead) == "NonExistentQueue"


@case
def a_fifo_queue_orders_groups_and_drops_duplicates() -> None:
    url = create("order.fifo", ContentBasedDeduplication="true")
    sent = [sqs.send_message(QueueUrl=url, MessageBody=body, MessageGroupId=body[0]) for body in ("a1", "b1", "a2", "a1")]
    assert sent[3]["MessageId"] == sent[0]["MessageId"]
    assert int(sent[0]["SequenceNumber"]) < int(sent[2]["SequenceNumber"])
    sqs.send_message(QueueUrl=url, MessageBody="a1", MessageGroupId="a", MessageDeduplicationId="again")
    first = receive(url)
    assert (bodies(first), receive(url, WaitTimeSeconds=0)) == (["a1", "b1"], [])
    set_visibility(url, first[0], 0)
    for expected in ("a1", "a2", "a1"):
        [message] = receive(url)
        assert (message["Body"], message["Attributes"]["MessageGroupId"]) == (expected, "a")
        delete(url, message)
    assert counts(url) == [0, 1, 0]


@case
def a_poison_message_does_not_block_its_group() -> None:
    dead = create("poison-dead.fifo")
    url = create("poison.fifo", RedrivePolicy=redrive_policy(dead, 1), DeduplicationScope="messageGroup")
    for body, group, number in (("bad", "a", "1"), ("good", "a", "2")):
        sqs.send_message(QueueUrl=url, MessageBody=body, MessageGroupId=group, MessageDeduplicationId=number)
    set_visibility(url, receive(url)[0], 0)
    assert bodies(receive(url)) == ["good"]
    assert [(it["Body"], it["Attributes"]["MessageGroupId"]) for it in receive(dead)] == [("bad", "a")]
    sqs.send_message(QueueUrl=url, MessageBody="same id", MessageGroupId="b", MessageDeduplicationId="1")
    assert bodies(receive(url)) == ["same id"]


@case
def jobs_and_messages_are_the_same() -> None:
    native("/v1/queues/shared/enqueue", {"payload": {"n": 1}, "headers": {"from": "http"}})
    native("/v1/queues/shared/enqueue", {"payload_base64": "/w=="})
    url = sqs.get_queue_url(QueueName="shared")["QueueUrl"]
    text, binary = receive(url)
    assert (json.loads(text["Body"]), text["MessageAttributes"]["from"]["StringValue"]) == ({"n": 1}, "http")
    assert (binary["Body"], list(binary["MessageAttributes"])) == ("/w==", ["content-transfer-encoding"])
    sqs.send_message(QueueUrl=url, MessageBody="[2]", MessageAttributes={"a": {"DataType": "String", "StringValue": "b"}})
    [job] = native("/v1/queues/shared/lease", {})["jobs"]
    assert (job["payload"], job["headers"]) == ([2], {"a": "b"})


KEY, SECRET = os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"]
team = client(os.environ["TEAM_KEY_ID"], os.environ["TEAM_SECRET"], f"{ENDPOINT}/team")
team_admin, forged, local = client(KEY, SECRET, f"{ENDPOINT}/team"), client(KEY, "wrong"), client("any", "any")
unknown, proxied = client("CK" + "0" * 18, SECRET), client("any", "any")
proxied.meta.events.register("before-sign", lambda request, **_: request.headers.add_header("x-forwarded-for", "192.0.2.1"))
ca = tempfile.NamedTemporaryFile("w", suffix=".pem")
Path(ca.name).write_text(native("/v1/ca")["certificate"])
encrypted = client(KEY, SECRET, ENDPOINT.replace("http:", "https:"), verify=ca.name)


@case
def an_access_key_has_the_permissions_of_its_user() -> None:
    url, foreign = team_admin.create_queue(QueueName="q")["QueueUrl"], create("foreign")
    assert url.endswith("/sqs/team/q") and team.create_queue(QueueName="q")["QueueUrl"] == url
    team.send_message(QueueUrl=url, MessageBody="x")
    assert team.list_queues()["QueueUrls"] == [url]
    assert code(team.delete_queue, QueueUrl=url) == code(team.receive_message, QueueUrl=foreign) == "AccessDenied"
    assert [code(it.list_queues) for it in (forged, unknown, proxied)] == ["InvalidClientTokenId"] * 3
    assert code(local.list_queues) == "none"
    assert encrypted.get_queue_url(QueueName="foreign")["QueueUrl"].startswith("https://")
    request = urllib.request.Request(f"{os.environ['CK_URL']}/v1/tokens/{os.environ['TEAM_TOKEN_ID']}", method="DELETE")
    urllib.request.urlopen(request).close()
    assert code(team.list_queues) == "InvalidClientTokenId"


@case
def the_sample_of_the_documentation_runs() -> None:
    [sample] = re.findall(r"```python\n(.*?)```", Path("../../docs/sqs.md").read_text(), re.DOTALL)
    exec(sample, {})


run()
