#!/usr/bin/env python3
"""Measures the latency of each console page on a cluster with many topics and consumer groups.

Starts `ledgermq dev` in a temporary directory, fills it through the HTTP API, and requests every page from each
broker. Exits with 1 if the median of a page exceeds the target.
"""

import argparse
import http.client
import json
import re
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

TARGET_MS = 300
THREADS = 48
START_TIMEOUT_S = 120
PAGES = [
    "overview",
    "raft",
    "clients",
    "topics",
    "topics?order=lag",
    "topics?search=99",
    "topic?name=topic-0",
    "groups",
    "groups?order=lag",
    "groups?search=99",
    "group?name=group-0&topic=topic-0",
    "reset?group=group-0&topic=topic-0&to=beginning",
    "messages",
    "messages?topic=topic-0",
    "messages?topic=topic-0&by=key&value=key-0",
    "message?topic=topic-0&id=message-0",
    "tail?topic=topic-0",
    "send?topic=topic-0",
    "transactions",
    "timers",
    "dead-letters",
    "dead-letters?group=group-0",
    "users",
    "quotas",
    "audit",
]


class Broker(threading.local):
    """A connection to one broker for each thread."""

    def __init__(self, address: str) -> None:
        self.connection = http.client.HTTPConnection(address, timeout=60)

    def request(self, method: str, path: str, body: object = None, key: str = "") -> tuple[bytes, str]:
        """Returns the body and the Server-Timing header. Retries while the broker is electing or overloaded."""
        headers = {"Content-Type": "application/json"} | ({"Idempotency-Key": key} if key else {})
        for _ in range(30):
            self.connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = self.connection.getresponse()
            content = response.read()
            if response.status == 200:
                return content, response.getheader("Server-Timing", "")
            if response.status not in (429, 503, 504):
                break
            time.sleep(1)
        raise RuntimeError(f"{method} {path}: {response.status} {content[-600:]!r}")

    def post(self, path: str, body: object, key: str = "") -> Any:
        return json.loads(self.request("POST", f"/v1/topics/{path}", body, key)[0])


def create(what: str, count: int, step: Callable[[int], None]) -> None:
    began = time.monotonic()
    with ThreadPoolExecutor(THREADS) as pool:
        for done, _ in enumerate(pool.map(step, range(count)), 1):
            if done % 1000 == 0 or done == count:
                print(f"{what}: {done} of {count} after {time.monotonic() - began:.0f} s", flush=True)


def fill(broker: Broker, topics: int, groups: int) -> None:
    def topic(number: int) -> None:
        broker.post(f"topic-{number}/messages?key=key-{number}", {"order": number}, f"message-{number}")

    def group(number: int) -> None:
        """Every group keeps a lag of one message, or has it as a dead letter."""
        path = f"topic-{number % topics}/groups/group-{number}"
        received = broker.post(f"{path}/receive", {"wait_ms": 5000, "invisible_ms": 3_600_000})
        if number % 50 == 0:
            broker.post(f"{path}/dead-letter", {"handles": [received["messages"][0]["handle"]]})

    create("topics", topics, topic)
    create("consumer groups", groups, group)


def measure(addresses: list[str], rounds: int) -> bool:
    brokers = [Broker(address) for address in addresses]
    print(f"\n{'page':50} {'median':>9} {'maximum':>9} {'calls':>5} {'size':>8}")
    slowest = 0.0
    for page in PAGES:
        times = []
        for broker in brokers * rounds:
            began = time.monotonic()
            content, timing = broker.request("GET", f"/{page}")
            times.append((time.monotonic() - began) * 1000)
            if b"is missing</strong>" in content or b"Temporarily unavailable" in content:
                print(f"{page}: a response was incomplete")
        median, calls = statistics.median(times), re.findall(r"calls;desc=(\d+)", timing)[0]
        print(f"{page:50} {median:6.1f} ms {max(times):6.1f} ms {calls:>5} {len(content) // 1024:4} KiB", flush=True)
        slowest = max(slowest, median)
    print(f"\nslowest median: {slowest:.1f} ms; target: {TARGET_MS} ms")
    return slowest <= TARGET_MS


def wait_for(address: str, dev: "subprocess.Popen[bytes]") -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while True:
        try:
            Broker(address).request("GET", "/v1/topics")
            return
        except ConnectionError:
            if dev.poll() is not None or time.monotonic() > deadline:
                raise
            time.sleep(0.1)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", help="the ledgermq binary")
    parser.add_argument("--topics", type=int, default=10_000)
    parser.add_argument("--groups", type=int, default=5_000)
    parser.add_argument("--rounds", type=int, default=3, help="requests for each page and broker")
    parser.add_argument("--port-base", type=int, default=18_081, help="as for `ledgermq dev`")
    options = parser.parse_args()
    addresses = [f"127.0.0.1:{options.port_base - 1 + 10 * broker}" for broker in range(3)]
    with tempfile.TemporaryDirectory() as data:
        command = [options.binary, "dev", "--data", f"{data}/dev", "--port-base", str(options.port_base)]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as dev:
            try:
                for address in addresses:
                    wait_for(address, dev)
                fill(Broker(addresses[0]), options.topics, options.groups)
                return 0 if measure(addresses, options.rounds) else 1
            finally:
                dev.terminate()


if __name__ == "__main__":
    sys.exit(main())
