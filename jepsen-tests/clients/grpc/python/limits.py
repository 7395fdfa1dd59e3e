"""The largest body and the longest tag that RocketMQ takes, sent and received with the unmodified SDK."""

from functools import partial

from cases import Cases, bodies, message, producer, simple_consumer

BODY_BYTES = 4 * 1024 * 1024
TAG_BYTES = 16 * 1024


def arrives(endpoints: str, topic: str, body: bytes, tag: str) -> str | None:
    """Sends one message and receives it by its tag."""
    consumer = simple_consumer(endpoints, topic, topic, tag)
    producer(endpoints, topic).send(message(topic, body, tag))
    received = bodies(consumer, 1)
    return None if received == [body] else f"{len(received)} messages came back"


def cases(endpoints: str) -> Cases:
    return {
        "a body of 4 MiB": partial(arrives, endpoints, "sdk-limits-0", b"x" * BODY_BYTES, "t"),
        "the longest tag": partial(arrives, endpoints, "sdk-limits-1", b"x", "t" * TAG_BYTES),
    }
