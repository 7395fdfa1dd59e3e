#!/usr/bin/env python3
"""Idempotent and transactional producers of four clients go on without an error after the brokers have forgotten them.

Usage: idle_producers.py HOST:PORT,...

Each sender has the arguments BOOTSTRAP, TOPIC and MODE. For each line of its input, it sends each number as a record
to the partition of its parity, and prints `acknowledged`; any error ends it. In the mode `keyless`, the client
chooses the partitions. After the first line, this program prints `half` and waits for Enter, while the caller moves
the clocks of the brokers forward by more than a day.
"""

import secrets
import shutil
import socket
import struct
import subprocess
import sys
import threading
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path += [str(HERE.parent), str(HERE.parent.parent / "differential")]

from kafka_programs import franz_go, java, python
from programs import installed

ENDS_WITHIN_S = 300
# In the third round, a producer is known again in one partition and still forgotten in the other.
ROUNDS = [[0, 1, 2, 3, 4, 5, 6, 7], [8, 10, 12], [14, 9, 16, 11, 18, 13], [20, 15]]
# More than KafkaJS has attempts, of which each takes a record without a key to the next partition.
PARTITIONS = range(8)
CREATE_TOPICS, DESCRIBE_PRODUCERS = 19, 61


def kafkajs() -> list[str]:
    packages = HERE.parent.parent / "frameworks/node"
    files = [packages / "package.json", packages / "package-lock.json", HERE / "sender.js"]

    def install(to: Path) -> list[str]:
        for file in files:
            shutil.copy(file, to)
        return ["npm", "ci", "--prefix", str(to), "--ignore-scripts", "--no-audit", "--no-fund"]

    return ["node", str(installed("kafka-node", files, "", install) / "sender.js")]


def senders() -> dict[tuple[str, str], list[str]]:
    """The command of each client and mode."""
    commands = {
        "java": [*java(HERE.parent / "java", [HERE / "Sender.java"]), "Sender"],
        "librdkafka": python(HERE / "sender.py", HERE.parent / "python"),
        "franz-go": franz_go("sender"),
        "kafkajs": kafkajs(),
    }
    modes = {(client, mode): commands[client] for client in commands for mode in ["idempotent", "transactional"]}
    return modes | {("kafkajs", "keyless"): commands["kafkajs"]}


def kcat(bootstrap: str, topic: str, *arguments: str, text: str = "") -> list[str]:
    command = ["kcat", "-q", "-b", bootstrap, "-t", topic, *arguments]
    return subprocess.run(command, input=text, stdout=subprocess.PIPE, text=True, timeout=120, check=True).stdout.split()


def call(bootstrap: str, api: int, version: int, body: bytes) -> bytes:
    """Sends a request of a flexible version."""
    request = struct.pack(">hhihx", api, version, 0, -1) + body
    host, _, port = bootstrap.split(",")[0].rpartition(":")
    with socket.create_connection((host, int(port)), 120) as connection, connection.makefile("rb") as responses:
        connection.sendall(struct.pack(">i", len(request)) + request)
        return responses.read(int.from_bytes(responses.read(4)))


def compact(text: str) -> bytes:
    return bytes([len(text) + 1]) + text.encode()


def create_topic(bootstrap: str, topic: str) -> None:
    body = b"\2" + compact(topic) + struct.pack(">ihbbxi?x", len(PARTITIONS), -1, 1, 1, 60_000, False)
    if error := int.from_bytes(call(bootstrap, CREATE_TOPICS, 5, body).partition(compact(topic))[2][:2]):
        raise SystemExit(f"creating {topic} failed with error code {error}")


def is_without_producers(bootstrap: str, topic: str, partition: int) -> bool:
    response = call(bootstrap, DESCRIBE_PRODUCERS, 0, b"\2" + compact(topic) + struct.pack(">bixx", 2, partition))
    # One partition, without an error and with an empty array of producers.
    return response.endswith(struct.pack(">bihbbxxx", 2, partition, 0, 0, 1))


def send(running: dict[str, "subprocess.Popen[str]"], numbers: list[int]) -> list[str]:
    """Returns the problems, and removes the senders that have ended."""
    for sender in running.values():
        print(*numbers, file=sender.stdin, flush=True)
    ended = [topic for topic, sender in running.items() if not (sender.stdout and sender.stdout.readline())]
    return [f"{topic} ended with {running.pop(topic).wait()} while it sent {numbers}" for topic in ended]


def check(bootstrap: str, running: dict[str, "subprocess.Popen[str]"], other_topic: str) -> list[str]:
    problems = send(running, ROUNDS[0])
    print("half", flush=True)
    sys.stdin.readline()
    # A broker group forgets a few idle producers with each batch that it stores.
    options = ["-P", "-Xenable.idempotence=true", "-Xbatch.num.messages=1"]
    for partition in PARTITIONS:
        kcat(bootstrap, other_topic, f"-p{partition}", *options, text="x\n" * len(running))
    known = [topic for topic in running if not all(is_without_producers(bootstrap, topic, of) for of in PARTITIONS)]
    problems += [f"{topic} was not forgotten" for topic in known]
    for numbers in ROUNDS[1:]:
        problems += send(running, numbers)
    sent = [number for numbers in ROUNDS for number in numbers]
    for topic in running:
        stored = [int(value) for value in kcat(bootstrap, topic, "-C", "-e", "-o", "beginning")]
        ordered = sorted(stored) if topic.endswith("keyless") else stored
        if any([of for of in ordered if of % 2 == odd] != [of for of in sent if of % 2 == odd] for odd in (0, 1)):
            problems.append(f"{topic} has {stored}")
    return problems


def main(bootstrap: str) -> int:
    prefix, commands = f"kafka-{secrets.token_hex(4)}", senders()
    create_topic(bootstrap, f"{prefix}-other")
    children = {}
    for (client, mode), command in commands.items():
        topic = f"{prefix}-{client}-{mode}"
        create_topic(bootstrap, topic)
        arguments = [*command, bootstrap, topic, mode]
        children[topic] = subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def kill_all() -> None:
        for child in children.values():
            child.kill()

    watchdog = threading.Timer(ENDS_WITHIN_S, kill_all)
    watchdog.start()
    try:
        problems = check(bootstrap, dict(children), f"{prefix}-other")
    finally:
        watchdog.cancel()
        kill_all()
    print(*problems, f"{len(children)} producers, {len(problems)} problems", sep="\n")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
