"""Cases for Celery. This file is also the application of the worker, which reports each task to the queue `results`."""

import subprocess
import sys

from cases import case, create, receive, redrive_policy, run, sqs
from celery import Celery
from celery.exceptions import Reject

QUEUES = ["celery-plain", "celery-retry", "celery-poison", "celery-order.fifo"]

app = Celery("with_celery", broker="sqs://")
app.conf.update(
    broker_transport_options={"region": "local", "polling_interval": 0.1, "wait_time_seconds": 1},
    task_acks_late=True,
    task_acks_on_failure_or_timeout=False,
)


def report(queue: str, text: str) -> None:
    sqs.send_message(QueueUrl=queue, MessageBody=text)


@app.task(name="echo")
def echo(results: str, text: str) -> None:
    report(results, text)


@app.task(name="flaky", bind=True)
def flaky(self, results: str) -> None:
    if self.request.retries < 2:
        raise self.retry(countdown=0)
    report(results, f"after {self.request.retries} retries")


@app.task(name="poison")
def poison() -> None:
    raise Reject("this task always fails", requeue=True)


def wait_for(results: str, count: int) -> list[str]:
    """Returns the next reports. Each receive waits for up to 20 seconds."""
    found: list[str] = []
    for _ in range(count + 5):
        found += [message["Body"] for message in receive(results)]
        if len(found) >= count:
            break
    return found


@case
def a_task_is_sent_run_and_deleted() -> None:
    results = create("results-plain")
    for text in "ab":
        echo.apply_async((results, text), queue="celery-plain")
    assert sorted(wait_for(results, 2)) == ["a", "b"]


@case
def a_task_is_retried() -> None:
    results = create("results-retry")
    flaky.apply_async((results,), queue="celery-retry")
    assert wait_for(results, 1) == ["after 2 retries"]


@case
def a_failing_task_moves_to_the_dead_letter_queue() -> None:
    poison.apply_async(queue="celery-poison")
    assert len(wait_for(create("celery-dead"), 1)) == 1


@case
def tasks_of_a_fifo_group_run_in_order() -> None:
    results = create("results-order")
    for text in "12345":
        echo.apply_async((results, text), queue="celery-order.fifo", MessageGroupId="g")
    # The next task of a group is delivered only after the worker has deleted the previous one.
    assert wait_for(results, 5) == list("12345")


if __name__ == "__main__":
    create("celery-poison", VisibilityTimeout="1", RedrivePolicy=redrive_policy(create("celery-dead"), 2))
    command = [sys.executable, "-m", "celery", "--app", "with_celery", "worker", "--concurrency", "2"]
    with subprocess.Popen([*command, "--queues", ",".join(QUEUES)], stdout=sys.stderr) as worker:
        try:
            run()
        finally:
            worker.terminate()
