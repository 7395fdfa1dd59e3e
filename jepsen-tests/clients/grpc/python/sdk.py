"""What users of the unmodified Python SDK saw go wrong, each as a case that ends with what is wrong or None.

sdk.py ENDPOINTS; the lines are those of sdk_cases.rs, the topics and consumer groups those of
official_sdks.rs. LEDGERMQ names the command line.
"""

import os
import subprocess
import sys
import threading
import time
from collections import Counter
from pathlib import Path

import limits
from cases import Cases, access, bodies, message, producer, run, simple_consumer
from middle import Middle
from rocketmq import (
    ConsumeResult,
    FilterExpression,
    Message,
    MessageListener,
    PushConsumer,
)
from rocketmq.v5.exception import ClientException
from rocketmq.v5.util import MessageIdCodec

ENDPOINTS = sys.argv[1]
# Longer than a push consumer's poll and than it takes to look for its queues anew, 5 s each.
ASKED_AGAIN_S = 7


class Listener(MessageListener):
    """Remembers bodies."""

    def __init__(self) -> None:
        self.bodies: list[bytes] = []

    def consume(self, message: Message) -> ConsumeResult:
        self.bodies.append(bytes(message.body))
        return ConsumeResult.SUCCESS

    def wait(self, count: int, within_s: float) -> list[bytes]:
        end = time.monotonic() + within_s
        while len(self.bodies) < count and time.monotonic() < end:
            time.sleep(0.05)
        return self.bodies


class Slow(Listener):
    """Works on each message for longer than its lease."""

    LEASE_S = 60

    def __init__(self) -> None:
        super().__init__()
        self.is_done = threading.Event()

    def consume(self, message: Message) -> ConsumeResult:
        self.bodies.append(bytes(message.body))
        time.sleep(self.LEASE_S + 5)
        self.is_done.set()
        return ConsumeResult.SUCCESS


def push_consumer(
    topic: str, consumer_group: str, tags: str = "*", listener: Listener | None = None
) -> Listener:
    listener = listener or Listener()
    PushConsumer(access(ENDPOINTS), consumer_group, listener, {topic: FilterExpression(tags)}).startup()
    return listener


def administer(*arguments: str) -> str | None:
    """What `ledgermq admin` complains about."""
    command = [os.environ["LEDGERMQ"], "admin", "--endpoint", ENDPOINTS, *arguments]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    return None if ended.returncode == 0 else ended.stderr


class Clone(threading.local):
    """Clones of a machine, and containers on its network, count alike. A thread that is one sends all its
    messages under one id; the others count on."""

    message_id: str | None = None


CLONE = Clone()
next_message_id = MessageIdCodec.next_message_id


def two_messages_with_one_id() -> str | None:
    topic = "sdk-python-ids"
    consumer = simple_consumer(ENDPOINTS, topic, topic)
    sender = producer(ENDPOINTS, topic)
    payments = [b"pay 10 to A", b"pay 99 to B"]
    CLONE.message_id = "0102FC0000000100010B36AAAA00000000"
    # The last one is a repeat.
    for body in [*payments, payments[0]]:
        sender.send(message(topic, body))
    CLONE.message_id = None
    received = bodies(consumer, len(payments))
    return None if sorted(received) == payments else f"{received} came of {payments}"


def ended_while_it_works() -> str | None:
    topic = "sdk-python-held"
    sender = producer(ENDPOINTS, topic)
    sender.send(message(topic, b"first", message_group="account"))
    program = Path(__file__).with_name("holder.py")
    holder = subprocess.Popen([sys.executable, program, ENDPOINTS, topic], stdout=subprocess.PIPE, text=True)
    if not any(line == "holding\n" for line in holder.stdout or ()):
        return f"the first consumer ended by itself with {holder.wait()}"
    holder.terminate()
    holder.wait()
    ended = time.monotonic()
    heir = push_consumer(topic, topic)
    sender.send(message(topic, b"second", message_group="account"))
    # Its lease alone would last for a minute, and be renewed.
    received = heir.wait(2, within_s=40)
    waited = time.monotonic() - ended
    return None if received == [b"first", b"second"] else f"{received} came within {waited:.0f} s"


def shares(received: dict[str, list[bytes]], each: int) -> str | None:
    """Whether each tag brought its own messages, and all of them."""
    counts = {tag: Counter(bodies) for tag, bodies in received.items()}
    wanted = {tag: Counter({tag.encode(): each}) for tag in received}
    return None if counts == wanted else str(counts)


def subscribed_and_not_yet_receiving() -> str | None:
    topic = "sdk-python-tags"
    consumers = {tag: simple_consumer(ENDPOINTS, topic, topic, tag) for tag in ("red", "blue")}
    sender = producer(ENDPOINTS, topic)
    for tag in ["red", "blue"] * 5:
        sender.send(message(topic, tag.encode(), tag))
    return shares({tag: bodies(consumer, 5) for tag, consumer in consumers.items()}, 5)


def push_consumers_just_started() -> str | None:
    topic = "sdk-python-push-tags"
    sender = producer(ENDPOINTS, topic)
    listeners = {tag: push_consumer(topic, topic, tag) for tag in ("red", "blue")}
    for tag in ["red", "blue"] * 20:
        sender.send(message(topic, tag.encode(), tag))
    return shares({tag: listener.wait(20, within_s=20) for tag, listener in listeners.items()}, 20)


def one_pipe() -> str | None:
    topic, tags = "sdk-normal", "red|blue"
    try:
        simple_consumer(ENDPOINTS, topic, "sdk-python-pipe", tags).receive(1, 15)
        return f"a simple consumer receives by {tags}"
    except ClientException as refused:
        if "red||blue" not in str(refused):
            return f"refused without the right spelling: {refused}"
    try:
        push_consumer(topic, "sdk-python-push-pipe", tags)
    except (ClientException, AttributeError):
        # Without settings it stumbles over its own clean-up.
        return None
    return f"a push consumer starts with {tags}"


def deleted_topic() -> str | None:
    topic = "sdk-python-deleted"
    listener = push_consumer(topic, topic)
    complaint = administer("topic", "delete", topic)
    time.sleep(ASKED_AGAIN_S)
    # It was one with order, and a topic that is there keeps its type.
    complaint = complaint or administer("topic", "create", topic, "--type", "fifo")
    if complaint is not None:
        return complaint
    producer(ENDPOINTS, topic).send(message(topic, b"anew", message_group="account"))
    received = listener.wait(1, within_s=20)
    return None if received == [b"anew"] else f"{received} came from the new topic"


def two_idle_broker_groups() -> str | None:
    topic = "sdk-python-idle"
    consumer = simple_consumer(ENDPOINTS, topic, topic, wait_s=20)
    sender = producer(ENDPOINTS, topic)
    # Ids spread them over the broker groups; a poll names one of these.
    for number in range(12):
        sent: list[float] = []

        def send(sent: list[float] = sent) -> None:
            sender.send(message(topic, b"x"))
            sent.append(time.monotonic())

        while_it_polls = threading.Timer(0.3, send)
        while_it_polls.start()
        received = consumer.receive(1, 60) or []
        while_it_polls.join()
        late_s = time.monotonic() - sent[0]
        if len(received) != 1 or late_s > 5:
            return f"message {number}: {len(received)} came {late_s:.0f} s after it was sent"
        consumer.ack(received[0])
    return None


def long_work() -> Slow:
    """Whichever of two members has the message, a second delivery would come to one of them."""
    topic, listener = "sdk-python-work", Slow()
    for _ in range(2):
        push_consumer(topic, topic, listener=listener)
    producer(ENDPOINTS, topic).send(message(topic, b"x"))
    return listener


def through_a_kill(listener: Slow) -> str | None:
    middle = Middle()
    middle.reached()
    if not middle.wait(timeout=120):
        return "nothing was heard of the fault's end"
    listener.is_done.wait(timeout=2 * listener.LEASE_S)
    return None if listener.bodies == [b"x"] else f"{len(listener.bodies)} deliveries"


CASES: Cases = {
    "two messages with one id are two messages": two_messages_with_one_id,
    "what a program held that was ended goes to the next, and its message group on": ended_while_it_works,
    "a member that has subscribed and not yet received keeps its messages": subscribed_and_not_yet_receiving,
    "so do push consumers that have just started": push_consumers_just_started,
    "a tag filter with one pipe is refused": one_pipe,
    "a deleted topic does not come back while a consumer runs": deleted_topic,
    "of two idle broker groups either answers a poll": two_idle_broker_groups,
}

if __name__ == "__main__":
    MessageIdCodec.next_message_id = lambda codec: CLONE.message_id or next_message_id(codec)
    works = long_work()
    run({**limits.cases(ENDPOINTS), **CASES})
    run({"who works for long keeps its message through a kill and a restart": lambda: through_a_kill(works)})
    # Its clients have threads that would go on.
    os._exit(0)
