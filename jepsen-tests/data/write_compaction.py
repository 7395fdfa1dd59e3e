#!/usr/bin/env python3
"""Writes an archive of three brokers that were killed in the middle of the second compaction pass of a queue.

    write_compaction.py path/to/ledgermq-13f8ec9 compaction-13f8ec9.tar.zst

`manifest.json` lists every record that was sent, by offset, as its key and its value without the padding.
Needs confluent-kafka, tar, zstd and the loopback ports 21010 to 21034.
"""

import json
import re
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path

from confluent_kafka import Producer  # type: ignore[import-not-found, unused-ignore]

BINARY, ARCHIVE = (Path(argument).resolve() for argument in sys.argv[1:3])
NODES = (1, 2, 3)
KEYS = 600
# A pass then takes about eight commands of 1 MiB.
VALUE_BYTES = 20_000
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
sent: list[tuple[str, str | None]] = []


def configuration(node: int) -> str:
    ports = enumerate(("client", "peer", "http", "kafka", "web"))
    listen = "".join(f'{name} = "127.0.0.1:210{node}{at}"\n' for at, name in ports)
    nodes = "".join(f'[[nodes]]\nid = {n}\npeer = "127.0.0.1:210{n}1"\nclient = "127.0.0.1:210{n}0"\n' for n in NODES)
    return f"""worker_threads = 1
[cluster]
name = "released-compaction"
[node]
id = {node}
[listen]
{listen}[storage]
data_dir = "broker-{node}"
segment_size_bytes = 33554432
checkpoint_interval_bytes = 2097152
snapshot_interval_bytes = 8388608
[topics]
retention_s = 0
retention_check_ms = 200
{nodes}[[groups]]
id = 1
name = "group-1"
members = [1, 2, 3]
"""


def admin(words: str) -> bool:
    command = [str(BINARY), "admin", "--endpoint", "127.0.0.1:21010", *words.split()]
    return subprocess.run(command, check=False).returncode == 0


def call(method: str, path: str, body: str = "") -> None:
    url = f"http://127.0.0.1:21014/v1/topics/table/{path}"
    HTTP.open(urllib.request.Request(url, body.encode(), method=method)).read()


def put(numbers: range, version: str) -> None:
    """Sends 20 of every 25 keys as one batch record, and the others as single records."""
    pairs = [(f"key-{number}", f"{version}-{number}") for number in numbers]
    for at in range(0, len(pairs), 25):
        codec = ("none", "gzip", "none", "lz4", "none", "zstd")[at // 25 % 6]
        settings = {"enable.idempotence": True, "linger.ms": 1000, "compression.type": codec}
        producer = Producer({"bootstrap.servers": "127.0.0.1:21013", **settings})
        producer.list_topics("table", 30)
        for key, value in pairs[at : at + 20]:
            producer.produce("table", value.ljust(VALUE_BYTES, "."), key, 0)
        assert producer.flush(30) == 0
        for key, value in pairs[at + 20 : at + 25]:
            call("POST", f"messages?key={key}", value.ljust(VALUE_BYTES, "."))
    sent.extend(pairs)


def delete(numbers: range) -> None:
    for number in numbers:
        call("DELETE", f"keys/key-{number}")
        sent.append((f"key-{number}", None))


def relocated_bytes() -> int:
    text = HTTP.open("http://127.0.0.1:21012/metrics").read().decode()
    return sum(map(int, re.findall(r"^ledgermq_carried_bytes_total\S* (\d+)", text, re.MULTILINE)))


def wait(condition: Callable[[], bool], poll_s: float) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(poll_s)


def store() -> None:
    wait(lambda: admin("topic create table --queues 1"), 1)
    settings = "cleanup.policy=compact segment.ms=100 delete.retention.ms=3153600000000"
    hold = f"topic set table {settings} min.compaction.lag.ms=3600000 max.compaction.lag.ms=3600000"
    release = "topic set table min.compaction.lag.ms=0 max.compaction.lag.ms=100"
    assert admin(hold)
    put(range(KEYS), "first")
    put(range(0, KEYS, 12), "second")
    delete(range(1, KEYS, 60))
    assert admin(release)
    wait(lambda: relocated_bytes() > 0, 0.1)
    time.sleep(5)  # No metric shows the end of a pass. The test of the archive checks it.
    assert admin(hold)
    put(range(0, KEYS, 8), "third")
    delete(range(2, KEYS, 60))
    before = relocated_bytes()
    assert admin(release)
    wait(lambda: relocated_bytes() - before >= before // 3, 0.002)


def main(scratch: Path) -> None:
    folder = scratch / "compaction"
    folder.mkdir()
    for node in NODES:
        (folder / f"broker-{node}.toml").write_text(configuration(node))
    brokers = [subprocess.Popen([BINARY, "broker", "--config", f"broker-{n}.toml"], cwd=folder) for n in NODES]
    try:
        store()
    finally:
        for broker in brokers:
            broker.kill()
        for broker in brokers:
            broker.wait()
    (folder / "manifest.json").write_text(json.dumps({"value_bytes": VALUE_BYTES, "sent": sent}))
    options = ["--owner=0", "--group=0", "--exclude=spare", "--exclude=tls", "-I", "zstd -12 --long=27"]
    subprocess.run(["tar", *options, "-cf", str(ARCHIVE), "-C", str(scratch), folder.name], check=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        main(Path(directory))
