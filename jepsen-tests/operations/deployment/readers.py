"""Numbered messages of 1 KiB: a producer, and a reader for each protocol that checks every body."""

from __future__ import annotations

import json
import re
import socket
import struct
import subprocess
import time
import urllib.request
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from sandbox import WITHIN_S, check

TOPIC, QUEUES, BODY_BYTES = "orders", 4, 1024
IN_FLIGHT = 256
SEND, PULL, FLOW_CONTROL = 10, 11, (2, 14, 215)
NOT_LEADER_OR_FOLLOWER, REDIRECT_MAX_S = 6, 10
BODY_START = re.compile(rb"<([0-9a-f]{8})")


def body(number: int) -> bytes:
    return b"<" + b"%08x" % number * 127 + b"------>"


def check_all_arrive(parts: Iterator[bytes], count: int) -> None:
    """Each part has whole bodies. An altered body does not match, and so counts as missing."""
    seen, left = bytearray(count), count
    for part in parts:
        for found in BODY_START.finditer(part):
            number = int(found[1], 16)
            if part.startswith(body(number), found.start()):
                check(not seen[number], f"message {number} arrived twice")
                seen[number], left = 1, left - 1
        if left == 0:
            return
    check(False, f"{left} of {count} messages are missing; the first is {seen.find(0)}")


class Connection:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=WITHIN_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")

    def frame(self) -> bytes:
        return self.input.read(struct.unpack(">I", self.input.read(4))[0])


class Remoting(Connection):
    def request(self, code: int, opaque: int, fields: Mapping[str, object], content: bytes = b"") -> None:
        texts = {name: str(value) for name, value in fields.items()}
        header = json.dumps({"code": code, "language": "JAVA", "version": 409, "opaque": opaque, "extFields": texts})
        self.socket.sendall(struct.pack(">II", 4 + len(header) + len(content), len(header)) + header.encode() + content)

    def response(self) -> tuple[dict[str, Any], bytes]:
        frame = self.frame()
        end = 4 + int.from_bytes(frame[1:4], "big")
        return json.loads(frame[4:end]), frame[end:]


def send(port: int, numbers: range, padded_bytes: int = 0) -> None:
    """One request for each message. It waits while the disks are full."""
    broker, following, in_flight = Remoting(port), iter(numbers), 0
    fixed = {"producerGroup": "payments", "topic": TOPIC, "defaultTopic": "TBW102", "defaultTopicQueueNums": QUEUES}

    def request(number: int) -> None:
        fields = {"queueId": number % QUEUES, "properties": f"UNIQ_KEY\x01{number:032X}\x02", "bornTimestamp": 1}
        broker.request(SEND, number, {**fixed, **fields, "sysFlag": 0, "flag": 0}, body(number).ljust(padded_bytes))

    stored_at = time.monotonic()
    while True:
        while in_flight < IN_FLIGHT and (number := next(following, None)) is not None:
            request(number)
            in_flight += 1
        if in_flight == 0:
            return
        header, _ = broker.response()
        if header["code"] == 0:
            in_flight, stored_at = in_flight - 1, time.monotonic()
        else:
            check(header["code"] in FLOW_CONTROL and time.monotonic() < stored_at + WITHIN_S, header)
            request(header["opaque"])


def by_remoting(port: int) -> Iterator[bytes]:
    broker = Remoting(port)
    fixed = {"consumerGroup": "pullers", "topic": TOPIC, "maxMsgNums": 32, "sysFlag": 4, "subscription": "*"}
    fixed.update(commitOffset=0, suspendTimeoutMillis=0, subVersion=0)
    for queue in range(QUEUES):
        broker.request(PULL, queue, {**fixed, "queueId": queue, "queueOffset": 0})
    unfinished = QUEUES
    while unfinished:
        header, content = broker.response()
        check(header["code"] == 0, header)
        yield content
        queue, offset = header["opaque"], header["extFields"]["nextBeginOffset"]
        if offset == header["extFields"]["maxOffset"]:
            unfinished -= 1
        else:
            broker.request(PULL, queue, {**fixed, "queueId": queue, "queueOffset": offset})


def text(value: str) -> bytes:
    return struct.pack(">H", len(value)) + value.encode()


def by_kafka(port: int) -> Iterator[bytes]:
    """Fetch, version 4. It stays on a follower, which redirects it for one second after it has forwarded for five."""
    broker, bytes_max, served_at = Connection(port), 1 << 20, time.monotonic()
    for partition in range(QUEUES):
        offset, end = 0, 1
        while offset < end:
            request = struct.pack(">hhi", 1, 4, 0) + text("auditor") + struct.pack(">iiiibi", -1, 5000, 1, bytes_max, 0, 1)
            request += text(TOPIC) + struct.pack(">iiqi", 1, partition, offset, bytes_max)
            broker.socket.sendall(struct.pack(">I", len(request)) + request)
            response, at = broker.frame(), 16 + len(text(TOPIC))
            _, error, high_watermark, _, aborted, _ = struct.unpack_from(">ihqqii", response, at)
            if error == NOT_LEADER_OR_FOLLOWER and time.monotonic() < served_at + REDIRECT_MAX_S:
                continue
            check(error == 0 and aborted <= 0, f"error {error} at offset {offset} of partition {partition}")
            yield response
            at, end, served_at = at + 30, high_watermark, time.monotonic()
            while at < len(response):
                first, length, last_delta = struct.unpack_from(">qi11xi", response, at)
                offset, at = first + last_delta + 1, at + 12 + length


class Mqtt(Connection):
    """A persistent session of MQTT 3.1.1."""

    def __init__(self, port: int, client_id: str) -> None:
        super().__init__(port)
        self.write(0x10, text("MQTT") + b"\x04\x00\x00\x00" + text(client_id))
        _, acknowledgement = self.packet()
        check(acknowledgement[1] == 0, acknowledgement)

    def write(self, kind: int, content: bytes) -> None:
        self.socket.sendall(bytes([kind, len(content)]) + content)

    def packet(self) -> tuple[int, bytes]:
        kind, length, shift = self.input.read(1)[0], 0, 0
        while (byte := self.input.read(1)[0]) & 0x80:
            length, shift = length | (byte & 0x7F) << shift, shift + 7
        return kind, self.input.read(length | byte << shift)


def subscribe(port: int, client_id: str) -> None:
    session = Mqtt(port, client_id)
    session.write(0x82, b"\x00\x01" + text(f"{TOPIC}/#") + b"\x01")
    check(session.packet() == (0x90, b"\x00\x01\x01"), "the subscription was rejected")
    session.write(0xE0, b"")


def by_mqtt(port: int, client_id: str) -> Iterator[bytes]:
    session = Mqtt(port, client_id)
    while True:
        _, publish = session.packet()
        at = 2 + int.from_bytes(publish[:2], "big")
        session.write(0x40, publish[at : at + 2])
        yield publish


def by_http(port: int) -> Iterator[bytes]:
    url = f"http://127.0.0.1:{port}/v1/topics/{TOPIC}/events?from=beginning"
    with urllib.request.urlopen(url, timeout=WITHIN_S) as events:
        keep_alives = 0
        for line in events:
            check(not line.startswith(b"event:"), f"the stream has ended or skipped messages: {line!r}")
            keep_alives = 0 if line.startswith(b"data:") else keep_alives + line.startswith(b":")
            check(keep_alives < 3, "the stream has no more messages")
            yield line


def by_grpc(binary: Path, group: str, count: int) -> Iterator[bytes]:
    """In broadcast mode, because the command would acknowledge one message at a time."""
    command = [str(binary), "receive", f"--topic={TOPIC}", f"--group={group}", f"--count={count}", "--wait=60s", "--json"]
    with subprocess.Popen([*command, "--broadcast=auditor", "--from=oldest"], stdout=subprocess.PIPE) as receiver:
        yield from receiver.stdout or []
