"""Cases of the unmodified Python SDK: one JSON line each, as official_sdks.rs reads it."""

import json
import os
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, as_completed

from rocketmq import (
    ClientConfiguration,
    Credentials,
    FilterExpression,
    Message,
    Producer,
    SimpleConsumer,
)

Cases = dict[str, Callable[[], str | None]]


def run(cases: Cases) -> None:
    """Runs them beside each other; each returns what is wrong, or None."""
    with ThreadPoolExecutor(len(cases)) as threads:
        runs = {threads.submit(case): name for name, case in cases.items()}
        for ended in as_completed(runs):
            error = ended.exception()
            fault = ended.result() if error is None else f"{type(error).__name__}: {error}"[:500]
            print(json.dumps({"case": runs[ended], "fault": fault}), flush=True)


def access(endpoints: str) -> ClientConfiguration:
    """Requests have 10 s in place of 3: this machine may be busy with other tests."""
    names = ("LEDGERMQ_ACCESS_KEY", "LEDGERMQ_SECRET_KEY")
    credentials = Credentials(*(os.environ.get(name, "") for name in names))
    return ClientConfiguration(endpoints, credentials, request_timeout=10)


def message(topic: str, body: bytes, tag: str | None = None, message_group: str | None = None) -> Message:
    made = Message()
    made.topic, made.body = topic, body
    if tag is not None:
        made.tag = tag
    if message_group is not None:
        made.message_group = message_group
    return made


def producer(endpoints: str, topic: str) -> Producer:
    started = Producer(access(endpoints), (topic,))
    started.startup()
    return started


def simple_consumer(
    endpoints: str, topic: str, consumer_group: str, tags: str = "*", wait_s: int = 1
) -> SimpleConsumer:
    filters = {topic: FilterExpression(tags)}
    started = SimpleConsumer(access(endpoints), consumer_group, filters, await_duration=wait_s)
    started.startup()
    return started


def bodies(consumer: SimpleConsumer, expected: int, within_s: float = 20) -> list[bytes]:
    """Receives until one poll more than was expected has brought nothing, or the time is up."""
    received: list[bytes] = []
    end = time.monotonic() + within_s
    while time.monotonic() < end:
        messages = consumer.receive(16, 60) or []
        if not messages and len(received) >= expected:
            break
        for each in messages:
            received.append(bytes(each.body))
            consumer.ack(each)
    return received
