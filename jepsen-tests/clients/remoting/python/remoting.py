"""What users of the Python client of RocketMQ 4 do, which is the C++ client inside.

Its argument is the list of name servers. What it prints is read by sdk_cases.rs.
"""

import json
import os
import sys
import threading
import time
from functools import partial

from rocketmq.client import Message, Producer, PushConsumer, SendStatus
from rocketmq.exceptions import ProducerSendOrderlyFailed, RocketMQException

TOPIC = "remoting-python"
IN_ORDER = "remoting-python-in-order"
KEYS = 8
PATIENCE_S = 90


def comes(what):
    """Whether it becomes true in time."""
    ends = time.monotonic() + PATIENCE_S
    while not what():
        if time.monotonic() > ends:
            return False
        time.sleep(0.05)
    return True


def message(topic, body):
    made = Message(topic)
    made.set_keys("order-1")
    made.set_tags("paid")
    made.set_property("amount", "5")
    made.set_body(body)
    return made


def sign(client):
    client.set_session_credentials(os.environ["LEDGERMQ_ACCESS_KEY"], os.environ["LEDGERMQ_SECRET_KEY"], "")


def producer(servers, group):
    made = Producer(group)
    made.set_namesrv_addr(servers)
    sign(made)
    made.start()
    return made


class Consumer:
    """A push consumer, and the bodies it was given with their attempts."""

    def __init__(self, servers, group, topic, name, fails=(), orderly=False):
        self.seen = []
        self.timeline = []
        self.faults = []
        self.fails = set(fails)
        self.consumer = PushConsumer(group, orderly=orderly)
        self.consumer.set_namesrv_addr(servers)
        self.consumer.set_instance_name(name)
        sign(self.consumer)
        self.consumer.subscribe(topic, self.take)
        self.consumer.start()

    def take(self, taken):
        body = taken.body.decode()
        if (taken.tags, taken.keys, taken["amount"]) != (b"paid", b"order-1", b"5"):
            self.faults.append(f"{body} has {taken.tags} {taken.keys} {taken['amount']}")
        if body in self.fails and taken.reconsume_times == 0:
            raise ValueError(f"{body} is to come again")
        self.timeline.append((time.monotonic_ns(), body))
        self.seen.append((body, taken.reconsume_times))

    def bodies(self):
        return {body for body, _ in self.seen}


def every_kind(servers):
    sends = producer(servers, "remoting-python-writers")
    bodies = ["first", "long " * 2000, "failing"]
    for body in bodies:
        result = sends.send_sync(message(TOPIC, body))
        if result.status != SendStatus.OK:
            return f"{body[:10]}: {result}"
    delayed = message(TOPIC, "delayed")
    delayed.set_delay_time_level(1)
    sends.send_sync(delayed)
    sends.send_batch([message(TOPIC, "batch-1"), message(TOPIC, "batch-2")])
    sends.send_oneway(message(TOPIC, "one-way"))
    expected = {*bodies, "delayed", "batch-1", "batch-2", "one-way"}

    reads = Consumer(servers, "remoting-python-readers", TOPIC, "a", fails=["failing"])
    has_all = comes(lambda: expected <= reads.bodies())
    reads.consumer.shutdown()
    sends.shutdown()
    if not has_all:
        return f"missing: {expected - reads.bodies()}"
    if ("failing", 1) not in reads.seen:
        return f"what failed came as {reads.seen}"
    return reads.faults[0] if reads.faults else None


def in_order(servers):
    """Two consumers keep the order of each key while a leader dies."""
    sends = producer(servers, "remoting-python-in-order-writers")
    next_number = 0

    def is_sent(body, key):
        try:
            return sends.send_orderly(message(IN_ORDER, body), key).status == SendStatus.OK
        except ProducerSendOrderlyFailed as failed:
            print(failed, file=sys.stderr)
            return False

    def send_to_each():
        nonlocal next_number
        for key in range(KEYS):
            # Its queue is the only one, so the client has no other node to try.
            body = f"{key}:{next_number}"
            if not comes(partial(is_sent, body, key)):
                raise TimeoutError(f"{body} could not be sent")
        next_number += 1

    send_to_each()
    group = "remoting-python-in-order-readers"
    consumers = [Consumer(servers, group, IN_ORDER, name, orderly=True) for name in "bc"]

    def has_all():
        seen = set().union(*(consumer.bodies() for consumer in consumers))
        return len(seen) == KEYS * next_number

    if not comes(has_all):
        return f"of {KEYS * next_number} came {[len(consumer.bodies()) for consumer in consumers]}"
    print("ready", flush=True)
    sys.stdin.readline()
    is_over = threading.Event()
    threading.Thread(target=lambda: (sys.stdin.readline(), is_over.set()), daemon=True).start()
    print("half", flush=True)
    while not is_over.is_set():
        send_to_each()
        time.sleep(0.02)
    if not comes(has_all):
        return f"of {KEYS * next_number} came {[len(consumer.bodies()) for consumer in consumers]}"
    # A rebalance can move a queue to the other consumer and back, so the order is that of both together.
    last = dict.fromkeys(range(KEYS), -1)
    for _, body in sorted(delivery for consumer in consumers for delivery in consumer.timeline):
        key, number = map(int, body.split(":"))
        if number > last[key] + 1:
            return f"{body} came after {key}:{last[key]}"
        last[key] = max(number, last[key])
    return next((fault for consumer in consumers for fault in consumer.faults), None)


def run(name, case, servers):
    try:
        fault = case(servers)
    except (RocketMQException, TimeoutError) as error:
        fault = repr(error)
    print(json.dumps({"case": name, "fault": fault}), flush=True)


if __name__ == "__main__":
    run("messages of every kind are sent and read", every_kind, sys.argv[1])
    run("order is kept while a leader dies", in_order, sys.argv[1])
    # The threads of the client do not always end.
    os._exit(0)
