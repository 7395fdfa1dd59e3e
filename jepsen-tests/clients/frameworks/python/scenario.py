"""The parts of the scenario that the two Python clients share."""

import os
from typing import Any

BOOTSTRAP = os.environ["KAFKA_BOOTSTRAP"].split(",")
TOPIC = GROUP = os.environ["KAFKA_PREFIX"] + "numbers"
TIME = int(os.environ["KAFKA_TIME"])
PER_MEMBER = 20
PRODUCER = {"bootstrap_servers": BOOTSTRAP, "compression_type": "gzip", "enable_idempotence": True, "linger_ms": 50}
CONSUMER = {"bootstrap_servers": BOOTSTRAP, "group_id": GROUP, "auto_offset_reset": "earliest"}


def records_for(member: int) -> list[dict[str, object]]:
    return [
        {
            "topic": TOPIC,
            "partition": number % 2,
            "timestamp_ms": TIME + number,
            "key": b"key-%d" % number,
            # Clients send a batch uncompressed if compression does not shrink it.
            "value": (b"value-%d" % number).ljust(200),
            "headers": [("name", b"header-%d" % number)],
        }
        for number in range(member * PER_MEMBER, (member + 1) * PER_MEMBER)
    ]


def report(member: int, record: Any) -> None:
    content = b" ".join([record.key, record.value.rstrip(), dict(record.headers)["name"]]).decode()
    print(f"member {member} read {record.partition}@{record.offset} time {record.timestamp - TIME} {content}")
