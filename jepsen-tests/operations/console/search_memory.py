"""Searches 10 million messages on one broker, and fails if the broker's memory grows by more than 64 MiB.

Usage: search_memory.py LEDGERMQ

The messages are JSON of about 60 bytes, in Kafka batches of 10,000. Every second batch is compressed.
"""

import gzip
import json
import socket
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path

BATCHES, RECORDS, QUEUES = 1_000, 10_000, 4
GROWTH_KIB_MAX = 64 * 1024


def varint(number: int) -> bytes:
    rest, encoded = number << 1 if number >= 0 else (~number << 1) | 1, bytearray()
    while rest >= 0x80:
        encoded.append(rest & 0x7F | 0x80)
        rest >>= 7
    return bytes([*encoded, rest])


def crc32c(data: bytes) -> int:
    table = list(range(256))
    for _ in range(8):
        table = [entry >> 1 ^ (0x82F63B78 if entry & 1 else 0) for entry in table]
    crc = 0xFFFFFFFF
    for byte in data:
        crc = crc >> 8 ^ table[(crc ^ byte) & 0xFF]
    return crc ^ 0xFFFFFFFF


def batch(*, is_compressed: bool) -> bytes:
    records = bytearray()
    for number in range(RECORDS):
        value = json.dumps({"customer": {"id": number}, "state": "paid", "cents": 1250}).encode()
        record = b"\0\0" + varint(number) + varint(-1) + varint(len(value)) + value + b"\0"
        records += varint(len(record)) + record
    now = int(time.time() * 1000)
    checked = struct.pack(">hiqqqhii", is_compressed, RECORDS - 1, now, now, -1, -1, -1, RECORDS)
    checked += gzip.compress(records) if is_compressed else records
    return struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, crc32c(checked)) + checked


def produce(port: int) -> None:
    batches = [batch(is_compressed=False), batch(is_compressed=True)]
    with socket.create_connection(("127.0.0.1", port)) as connection, connection.makefile("rb") as responses:
        for number in range(BATCHES):
            records = batches[number % 2]
            # Produce, version 3, with acks=all.
            request = struct.pack(">hhihhhiih6si", 0, 3, number, -1, -1, -1, 60_000, 1, 6, b"orders", 1)
            request += struct.pack(">ii", number // 2 % QUEUES, len(records)) + records
            connection.sendall(struct.pack(">i", len(request)) + request)
            response = responses.read(struct.unpack(">i", responses.read(4))[0])
            if code := struct.unpack_from(">h", response, 24)[0]:
                sys.exit(f"the broker rejected a batch with Kafka's error {code}")


def memory_kib(pid: int) -> tuple[int, int]:
    """The process's own memory, and the pages of the page cache that it has mapped."""
    fields = dict(line.split(":") for line in Path(f"/proc/{pid}/status").read_text().splitlines() if "Rss" in line)
    return int(fields["RssAnon"].split()[0]), int(fields["RssFile"].split()[0])


def search(admin: list[str], pid: int, arguments: list[str], matches: int) -> None:
    before = peak = memory_kib(pid)
    began = time.monotonic()
    with tempfile.TemporaryFile() as output:
        command = [*admin, "message", "search", "orders", *arguments, "--max=2000", "--max-searched=20000000", "--json"]
        with subprocess.Popen(command, stdout=output) as client:
            while client.poll() is None:
                own, mapped = memory_kib(pid)
                peak = max(peak[0], own), max(peak[1], mapped)
                time.sleep(0.01)
        output.seek(0)
        result = json.load(output)
    own, mapped = peak[0] - before[0], peak[1] - before[1]
    print(f"{arguments}: {time.monotonic() - began:.1f} s, {own / 1024:.1f} MiB more, {mapped / 1024:.0f} MiB mapped")
    if (result["searched"], len(result["messages"]), result["unread"]) != (BATCHES * RECORDS, matches, 0):
        sys.exit(f"the search passed {result['searched']} messages and found {len(result['messages'])}")
    if own > GROWTH_KIB_MAX:
        sys.exit("the search took more than 64 MiB")


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


def main(binary: str) -> None:
    ports = {name: free_port() for name in ("client", "peer", "http", "kafka")}
    settings = [f"listen.{name}=127.0.0.1:{port}" for name, port in ports.items()]
    settings += ["nodes.0.id=1", *(f"nodes.0.{name}=127.0.0.1:{ports[name]}" for name in ("client", "peer"))]
    admin = [binary, "admin", f"--endpoint=127.0.0.1:{ports['client']}"]
    with tempfile.TemporaryDirectory() as directory:
        command = [binary, "broker", *(f"--set={setting}" for setting in [*settings, f"storage.data_dir={directory}"])]
        # The second process has no freed memory of the producing to reuse.
        for is_filled in (False, True):
            with subprocess.Popen(command, stderr=subprocess.DEVNULL) as broker:
                try:
                    while subprocess.run([*admin, "topic", "list"], capture_output=True, check=False).returncode:
                        if broker.poll() is not None:
                            sys.exit(f"the broker did not start: {command}")
                    if is_filled:
                        search(admin, broker.pid, ["declined"], 0)
                        search(admin, broker.pid, ["4711", "--field=customer.id"], BATCHES)
                    else:
                        subprocess.run([*admin, "topic", "create", "orders", f"--queues={QUEUES}"], check=True)
                        produce(ports["kafka"])
                finally:
                    broker.terminate()


if __name__ == "__main__":
    main(sys.argv[1])
