#!/usr/bin/env python3
"""Evicts messages to a real S3 server and reads them back, in a network namespace that has only loopback."""

from __future__ import annotations

import itertools
import json
import re
import shutil
import time
import urllib.request
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import fmean

import bucket
import readers
import sandbox
from archive import KEYS, MIB, QUICK, URL, Cluster
from bucket import Bucket, Proxy
from sandbox import WORK, check, rejected, run, step, wait_for

HISTORY = f"s3://{bucket.NAME}/history"
WINDOW_MIB, WINDOW_SEGMENTS_MAX = 16, 2
TIERED = [
    f"tiering.url={HISTORY}",
    f"tiering.local_window={WINDOW_MIB}MiB",
    "tiering.check_interval_ms=500",
    "topics.retention_check_ms=100",
    "storage.segment_reuse_s=0",
    "storage.disk_free_min_bytes=16777216",
]
BODY_BYTES = MIB // 4
DISK_MIB = 224
# A broker keeps the ids of the last ten minutes, so its memory also depends on the rate of sends. The load is
# therefore steady, and its first tenth lasts longer than that. With a shorter one, the ids count as growth.
TENTH_S = 660
# A broker releases its free memory once in this period. In between it keeps up to 70 MiB of it.
SAMPLED_S = 60
BURSTS_PER_S = 4
LARGE_BYTES = 128 * 1024
REPLACEMENTS = 8
COPY_GROWTH_MAX, MEMORY_GROWTH_MAX = 1.5, 1.1


def tiering_of(cluster: Cluster) -> dict[str, object]:
    part: dict[str, object] = (cluster.ledgermq("admin retention orders") or {}).get("tiering", [{}])[0]
    return part


def wait_for_copies(cluster: Cluster) -> None:
    wait_for("the copies", lambda: (part := tiering_of(cluster)).get("objects") and part["sources"] == [])


def send(cluster: Cluster, mib: int) -> None:
    line = f"send --topic orders --body - --count {mib * MIB // BODY_BYTES} --timeout 60s"
    cluster.acknowledged |= set(run(cluster.binary, *line.split(), stdin="x" * BODY_BYTES).split())


def check_everything_arrives(cluster: Cluster, group: str) -> None:
    line = f"receive --topic orders --group {group} --count {len(cluster.acknowledged)} --wait 30s --json"
    received = [json.loads(each) for each in run(cluster.binary, *line.split()).splitlines()]
    check({each["message_id"] for each in received} == cluster.acknowledged, f"{group} lacks messages")
    check(all(each["body"] == "x" * BODY_BYTES for each in received), f"{group} got a wrong body")


def restart(cluster: Cluster) -> None:
    """Empties the caches."""
    cluster.stop()
    cluster.start()


def faults(binary: Path, server: str) -> None:
    store, proxy = Bucket(server), Proxy()
    cluster = Cluster(binary, proxy.endpoint, 3, QUICK + TIERED)
    cluster.start()
    for topic in ["orders", "local"]:
        run(binary, "admin", "topic", "create", topic)

    step("evict through a bucket that throttles")
    turns = itertools.count()
    proxy.before = lambda _method, _path: 503 if next(turns) % 4 == 0 else None
    send(cluster, 120)
    wait_for("the first segments to go", lambda: not any(WORK.glob("data-*/groups/1/log/00000000000000000000.log")))
    print(run(binary, "admin", "retention", "orders"))
    check_everything_arrives(cluster, "throttled")

    step("the leader is killed after an upload")
    leader = cluster.processes[cluster.leader()]
    proxy.heal()
    proxy.after = lambda method, path: leader.kill() if method == "PUT" and "/objects/" in path else None
    while leader.poll() is None:
        send(cluster, 2)
    proxy.heal()

    step("the bucket does not respond")
    proxy.before = lambda _method, path: time.sleep(600 if "/history/" in path else 0)
    restart(cluster)
    run(binary, "send", "--topic", "local", "--body", "recent")
    check("recent" in run(binary, "receive", "--topic=local", "--group=waiting", "--count=1"), "a local read failed")
    status, output, errors = sandbox.attempt(binary, "receive", "--topic=orders", "--group=waiting", "--count=1", "--wait=3s")
    check(status != 0 and not output, f"an evicted queue looks empty:\n{output}{errors}")
    rejected(binary, "admin", "message", "get", "orders", "--at", "group-1:0:0", because="cannot be read from the bucket")
    cluster.finds("evicted_unreadable", "did not respond")
    proxy.heal()
    restart(cluster)
    check_everything_arrives(cluster, "waiting")

    step("a node is replaced")
    cluster.processes[3].kill()
    cluster.processes[3].wait()
    shutil.rmtree(WORK / "data-3")
    cluster.start()
    wait_for("node 3 to lead", lambda: sandbox.attempt(binary, "admin", "cluster", "transfer", "group-1", 3)[0] == 0)
    check_everything_arrives(cluster, "replaced")

    step("an object is altered, and then missing")
    cluster.wait_archived()
    step(run(*cluster.restore("--check")).splitlines()[-2])
    key = next(key for key in store.keys() if key.startswith("history/") and "/objects/" in key)  # noqa: SIM118
    intact = store.get(key)
    store.put(key, intact[:-9] + bytes([intact[-9] ^ 1]) + intact[-8:])
    rejected(*cluster.restore("--check"), because=f"{key} is damaged")
    run(*cluster.restore("--check", "--evicted", "sizes"))
    store.delete(key)
    rejected(*cluster.restore("--check", "--evicted", "sizes"), because=f"{key} is missing")
    store.put(key, intact)

    step("every disk is lost")
    cluster.wait_archived()
    cluster.lose()
    for node in cluster.nodes:
        cluster.config(node).write_text(cluster.config(node).read_text().replace(URL, f"{URL}-2"))
    cluster.settings[cluster.settings.index(TIERED[0])] += "-2"
    run(binary, "restore", "--from", URL, *cluster.options())
    cluster.start()
    wait_for_copies(cluster)
    for key in store.keys():  # noqa: SIM118
        if key.startswith("history/"):
            store.delete(key)
    restart(cluster)
    check_everything_arrives(cluster, "restored")


class SmallDisks(Cluster):
    """Three nodes that serve every protocol."""

    def __init__(self, binary: Path, endpoint: str) -> None:
        small = ["storage.log_room_min_bytes=16777216", "storage.snapshot_interval_bytes=33554432"]
        super().__init__(binary, endpoint, 3, [*QUICK, *TIERED, *small, "archive.retention_s=60"])
        self.large_sent = 0
        for node in self.nodes:
            ports = {"remoting": 911, "kafka": 92, "mqtt": 883, "web": 80}
            listen = "".join(f'{name}="127.0.0.1:1{node}{port:03}"\n' for name, port in ports.items())
            text = self.config(node).read_text().replace("[listen]\n", f"[listen]\n{listen}")
            self.config(node).write_text(re.sub(r"(\[\[nodes]]\nid=(\d)\n)", r'\1remoting="127.0.0.1:1\g<2>911"\n', text))
            (WORK / f"data-{node}").mkdir()
            self.mount(node)

    def mount(self, node: int) -> None:
        run("mount", "-n", "-t", "tmpfs", "-o", f"size={DISK_MIB}m", "disk", WORK / f"data-{node}")

    def kill(self, node: int) -> None:
        self.processes[node].kill()
        self.processes[node].wait()

    def wipe(self, node: int) -> None:
        self.kill(node)
        run("umount", "-n", WORK / f"data-{node}")
        self.mount(node)

    def lead(self, node: int) -> None:
        transfer = f"admin cluster transfer group-1 {node}".split()
        wait_for(f"node {node} to lead", lambda: sandbox.attempt(self.binary, *transfer)[0] == 0)

    def metric(self, node: int, name: str) -> float:
        with urllib.request.urlopen(f"http://127.0.0.1:80{node}3/metrics") as metrics:
            return sum(map(float, re.findall(rf"^{name}(?:{{.*}})? (.*)$", metrics.read().decode(), re.MULTILINE)))

    def memory(self, node: int) -> int:
        status = Path(f"/proc/{self.processes[node].pid}/status").read_text()
        return int(re.findall(r"RssAnon:\s*(\d+)", status)[0]) * 1024

    def send_steadily(self, numbers: range, seconds: int) -> list[int]:
        """Returns the memory of each node after its last release of free memory."""
        self.lead(1)
        began, bursts = time.monotonic(), max(1, seconds * BURSTS_PER_S)
        samples: deque[list[int]] = deque(maxlen=SAMPLED_S * BURSTS_PER_S)
        for burst in range(bursts):
            time.sleep(max(0, began + burst / BURSTS_PER_S - time.monotonic()))
            readers.send(11_911, numbers[len(numbers) * burst // bursts : len(numbers) * (burst + 1) // bursts])
            samples.append([self.memory(node) for node in self.nodes])
        step(f"{numbers.stop} messages are stored on disks of {DISK_MIB} MiB")
        for node, used in zip(self.nodes, zip(*samples)):
            role = "leads" if node == self.leader() else "follows"
            step(f"  node {node} {role}, and uses {min(used) / MIB:.1f} MiB of memory, {fmean(used) / MIB:.1f} on average")
        return [min(used) for used in zip(*samples)]

    def show_metadata(self) -> None:
        """The files that grow with the history. A snapshot from another node would include the recent ids."""
        group, part = WORK / "data-2/groups/1", tiering_of(self)
        names = ["log/snapshots/snapshot-*", "derived/sled/*"]
        snapshots, checkpoint = ([path.stat().st_size for path in group.glob(name) if path.exists()] for name in names)
        evicted = f"{part.get('topic_evicted_messages', 0)} messages in {part.get('objects', 0)} objects"
        snapshot = max(snapshots, default=0)
        step(f"  {evicted} take {snapshot} bytes in a snapshot, and {sum(checkpoint)} in the checkpoint")

    def send_large(self, mib: int) -> None:
        """At full speed. So few messages add next to nothing to the recent ids."""
        for _ in range(mib):
            numbers = range(self.large_sent, self.large_sent + MIB // LARGE_BYTES)
            readers.send(11_911, numbers, LARGE_BYTES)
            self.large_sent = numbers.stop

    def replace(self, node: int) -> None:
        self.wipe(node)
        self.start()
        self.lead(node)

    def received_bytes(self, node: int) -> int:
        """On the open connections to its peer port, which carry all snapshots and entries."""
        connections = run("ss", "--tcp", "--info", "--numeric", "sport", "=", f":80{node}2")
        return sum(map(int, re.findall(r"bytes_received:(\d+)", connections)))

    def measure_copies(self) -> list[float]:
        """The copy depends on where the log ends in its segment, so the replacements are spread over one."""
        copies = []
        for _ in range(REPLACEMENTS):
            self.lead(1)
            self.send_large(sandbox.SEGMENT_BYTES // MIB // REPLACEMENTS)
            wait_for("the log to shrink to the window", lambda: len(self.segments(1)) <= WINDOW_SEGMENTS_MAX)
            self.replace(3)
            copies.append(self.received_bytes(3) / MIB)
            written = self.metric(3, "ledgermq_commitlog_written_bytes_total")
            step(f"  node 3 received {copies[-1]:.1f} MiB, and wrote {written / MIB:.1f} MiB to its log")
            check(copies[-1] >= WINDOW_MIB / 2, "a connection that carried the copy is closed, and was not counted")
        step(f"{self.large_sent * LARGE_BYTES // MIB} MiB are stored; a copy has {fmean(copies):.1f} MiB on average")
        return copies

    def segments(self, node: int) -> list[Path]:
        return list(WORK.glob(f"data-{node}/groups/1/log/*.log"))

    def read_everything(self, name: str, node: int, count: int) -> None:
        port = 10_000 + 1_000 * node
        for protocol, parts in {
            "gRPC": readers.by_grpc(self.binary, name, count),
            "remoting": readers.by_remoting(port + 911),
            "Kafka": readers.by_kafka(port + 92),
            "MQTT": readers.by_mqtt(port + 883, name),
            "HTTP": readers.by_http(port + 80),
        }.items():
            readers.check_all_arrive(parts, count)
            step(f"  {protocol} got all {count} messages")

    def finish_copy(self, store: Bucket) -> None:
        """Also deletes the objects of the source."""
        wait_for_copies(self)
        own = str(tiering_of(self)["location"]).removeprefix(f"s3://{bucket.NAME}/")
        while foreign := [key for key in store.keys("history") if not key.startswith(own)]:
            for key in foreign:
                store.delete(key)


def history(binary: Path, server: str) -> None:
    store, count = Bucket(server, data=options.dir), options.mib * MIB // readers.BODY_BYTES
    # In a shorter history, the caches are still filling at the first measurement.
    is_measured = options.mib >= 10 * DISK_MIB
    cluster = SmallDisks(binary, store.endpoint)
    cluster.start()
    run(binary, "admin", "topic", "create", readers.TOPIC, "--queues", readers.QUEUES)
    run(binary, "mqtt", "bind", readers.TOPIC)
    for name in ["failover", "replaced", "recovered", "restored"]:
        readers.subscribe(11_883, name)

    def send_percent(start: int, end: int) -> list[int]:
        seconds = (end - start) * options.tenth_s // 10 if is_measured else 0
        return cluster.send_steadily(range(count * start // 100, count * end // 100), seconds)

    # A node that has sent or installed a snapshot keeps some buffers, so a replacement precedes both measurements.
    send_percent(0, 8)
    cluster.replace(3)
    memory = []
    for start, end in [(8, 10), (10, 100)]:
        memory.append(send_percent(start, end))
        cluster.show_metadata()
    cluster.replace(3)
    wait_for("the first segments to go", lambda: not any(WORK.glob("data-*/groups/1/log/00000000000000000000.log")))
    print(run(binary, "admin", "retention", readers.TOPIC))

    step("through the new replica")
    cluster.read_everything("replaced", 3, count)

    step("after a failover")
    cluster.kill(3)
    cluster.lead(2)
    cluster.read_everything("failover", 1, count)

    step("after a recovery from one survivor")
    cluster.wipe(1)
    cluster.wipe(3)
    cluster.kill(2)
    run(binary, "recover", *cluster.options(2), "--yes")
    cluster.start()
    cluster.finish_copy(store)
    cluster.read_everything("recovered", 2, count)

    step("after a restore from the bucket alone")
    wait_for("the archive", lambda: cluster.lag_s(cluster.leader()) < 1)
    cluster.wait_archived("--evicted", "sizes")
    for node in cluster.nodes:
        cluster.wipe(node)
        cluster.config(node).write_text(cluster.config(node).read_text().replace(URL, f"{URL}-2"))
    cluster.settings[cluster.settings.index(TIERED[0])] += "-2"
    run(binary, "restore", "--from", URL, *cluster.options())
    cluster.start()
    cluster.finish_copy(store)
    cluster.read_everything("restored", 1, count)

    if is_measured:
        growth = [after / before for before, after in zip(*memory)]
        check(max(growth) <= MEMORY_GROWTH_MAX, f"the nodes' memory grew by more than {MEMORY_GROWTH_MAX}: {growth}")


def copies(binary: Path, server: str) -> None:
    """Compares what a replacement copies at a tenth of the history and at all of it."""
    check(options.mib >= 5 * DISK_MIB, f"--mib must be at least {5 * DISK_MIB}, so that a tenth exceeds the window")
    cluster = SmallDisks(binary, Bucket(server, data=options.dir).endpoint)
    cluster.start()
    run(binary, "admin", "topic", "create", readers.TOPIC, "--queues", readers.QUEUES)
    measured = []
    for mib in [options.mib // 10, options.mib]:
        cluster.lead(1)
        cluster.send_large(mib - (cluster.large_sent * LARGE_BYTES + sandbox.SEGMENT_BYTES) // MIB)
        measured.append(cluster.measure_copies())
    first, last = measured
    growth = {"mean": fmean(last) / fmean(first), "largest": max(last) / max(first)}
    step(f"growth of the copies: {growth}")
    check(max(growth.values()) <= COPY_GROWTH_MAX, f"the copies grew by more than {COPY_GROWTH_MAX}")


def full_disks(binary: Path, server: str) -> None:
    """All disks fill up during an outage of the bucket, that of node 3 first."""
    Bucket(server, data=options.dir)
    proxy = Proxy()
    cluster = SmallDisks(binary, proxy.endpoint)
    (WORK / "data-3/other").write_bytes(bytes(2 * sandbox.SEGMENT_BYTES))
    cluster.start()
    for topic in [readers.TOPIC, "probes"]:
        run(binary, "admin", "topic", "create", topic, "--queues", readers.QUEUES)
    cluster.lead(1)

    step("the bucket is down")
    proxy.before = lambda _method, _path: 503
    probe = ["send", "--topic=probes", "--body=x", "--timeout=2s"]
    with ThreadPoolExecutor() as threads:
        sending = threads.submit(cluster.send_large, DISK_MIB + 2 * WINDOW_MIB)
        wait_for("a rejected send", lambda: "log_room_min_bytes" in sandbox.attempt(binary, *probe)[2])
        check("disk full: this replica rejects" in (WORK / "logs/broker-3").read_text(), "node 3 lags silently")
        step("the bucket is back")
        proxy.heal()
        sending.result()

    step("every node has freed its disk, and serves all messages")
    for node in cluster.nodes:
        wait_for(f"node {node} to delete its segments", lambda node=node: len(cluster.segments(node)) <= WINDOW_SEGMENTS_MAX)  # type: ignore[misc]
        cluster.lead(node)
        readers.check_all_arrive(readers.by_remoting(10_911 + 1_000 * node), cluster.large_sent)


def test() -> None:
    KEYS.write_text(bucket.CREDENTIALS)
    PARTS[options.part](options.binary, options.server)


PARTS = {"faults": faults, "history": history, "copies": copies, "full-disks": full_disks}

if __name__ == "__main__":
    parser = sandbox.arguments(__doc__)
    parser.add_argument("part", choices=PARTS)
    parser.add_argument("--server", choices=bucket.PROGRAMS, default="minio")
    parser.add_argument("--mib", type=int, default=64, help=f"of history; {20 * DISK_MIB} is twenty times a disk")
    parser.add_argument("--dir", type=Path, default=WORK / "bucket", help="for the bucket; by default it is in memory")
    parser.add_argument("--tenth-s", type=int, default=TENTH_S, help="to send a tenth of a history of ten disks or more")
    options = parser.parse_args()
    sandbox.require("curl", bucket.PROGRAMS[options.server])
    sandbox.main(test, bridge=False)
