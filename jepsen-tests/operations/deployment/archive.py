#!/usr/bin/env python3
"""Archives to a real S3 server and restores from it, in a network namespace that has only loopback."""

from __future__ import annotations

import itertools
import json
import os
import re
import shutil
import subprocess
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import bucket
import sandbox
from bucket import Bucket, Proxy
from sandbox import CHECKOUT, WORK, check, rejected, run, step, wait_for

MIB = 1024 * 1024
URL = f"s3://{bucket.NAME}/production"
KEYS = WORK / "credentials"
QUICK = ["archive.interval_ms=200", "archive.check_interval_s=1"]
MIXED = (
    "grpc,remoting,kafka,mqtt,http,batches,fifo,delays,transactions,kafka-transactions,keys,tombstones,retained,qos2,"
    "two-groups,roles,archive,lost-cluster"
)


class Cluster:
    def __init__(self, binary: Path, endpoint: str, nodes: int, settings: list[str], root: Path = WORK) -> None:
        self.binary, self.root, self.nodes = binary, root, range(1, nodes + 1)
        self.settings = [f"storage.segment_size_bytes={sandbox.SEGMENT_BYTES}", *settings]
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.acknowledged: set[str] = set()
        members = "".join(f'[[nodes]]\nid={n}\npeer="127.0.0.1:80{n}2"\nclient="127.0.0.1:80{n}1"\n' for n in self.nodes)
        for n in self.nodes:
            self.config(n).write_text(
                f'worker_threads=1\n[node]\nid={n}\n[storage]\ndata_dir="{root}/data-{n}"\n'
                f'[listen]\nclient="127.0.0.1:80{n}1"\npeer="127.0.0.1:80{n}2"\nhttp="127.0.0.1:80{n}3"\n'
                f'[archive]\nurl="{URL}"\nendpoint="{endpoint}"\nregion="{bucket.REGION}"\ncredentials="file:{KEYS}"\n'
                f'{members}[[groups]]\nid=1\nname="group-1"\nmembers={list(self.nodes)}\n'
            )
        os.environ["LEDGERMQ_ENDPOINT"] = ";".join(f"127.0.0.1:80{n}1" for n in self.nodes)

    def config(self, node: int) -> Path:
        return WORK / f"broker-{node}.toml"

    def options(self, node: int = 1) -> list[object]:
        return ["--config", self.config(node), *(word for each in self.settings for word in ["--set", each])]

    def start(self) -> None:
        for node in self.nodes:
            if node not in self.processes or self.processes[node].poll() is not None:
                self.processes[node] = sandbox.start(f"broker-{node}", self.binary, "broker", *self.options(node))
        for node in self.nodes:
            url = f"http://127.0.0.1:80{node}3/readyz"
            wait_for(url, lambda url=url: sandbox.status_of(url) == 200)  # type: ignore[misc]

    def stop(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()

    def lose(self) -> None:
        self.stop()
        for node in self.nodes:
            shutil.rmtree(self.root / f"data-{node}")

    def ledgermq(self, line: str) -> Any:
        return json.loads(sandbox.attempt(self.binary, *line.split(), "--json")[1] or "null")

    def send(self, count: int = 20) -> None:
        sent = run(self.binary, *f"send --topic orders --body paid --count {count} --timeout 60s".split())
        self.acknowledged |= set(sent.split())

    def leader(self) -> int:
        return int(self.ledgermq("admin cluster status")["groups"][0]["leader"])

    def finds(self, code: str, words: str) -> None:
        def found() -> str | None:
            findings = (self.ledgermq("doctor") or {}).get("findings", [])
            return next((it["message"] for it in findings if it["code"] == code and words in it["message"]), None)

        step(f"  {wait_for(f'{code} with {words!r}', found)}")

    def lag_s(self, node: int) -> float:
        with urllib.request.urlopen(f"http://127.0.0.1:80{node}3/metrics") as metrics:
            found = re.search(r"^ledgermq_archive_lag_seconds{.*} (.*)$", metrics.read().decode(), re.MULTILINE)
        return float(found[1]) if found else float("nan")

    def restore(self, *more: object) -> list[object]:
        """The command of a trial, at other addresses and in another directory."""
        shutil.rmtree(self.root / "trial", ignore_errors=True)
        text = self.config(1).read_text().replace(":80", ":70").replace("/data-1", "/trial").replace(URL, "")
        self.config(0).write_text(text)
        return [self.binary, "restore", "--from", URL, *self.options(0), *more]

    def wait_archived(self, *more: str) -> None:
        now_ms = time.time() * 1000

        def is_reached() -> bool:
            status, output, _ = sandbox.attempt(*self.restore("--check", "--json", *more))
            return status == 0 and json.loads(output)["to_ms"] >= now_ms

        wait_for("the archive to catch up", is_reached)

    def restored(self) -> set[str]:
        run(*self.restore())
        (WORK / "messages").unlink(missing_ok=True)
        run(self.binary, "export", *self.options(0), "--topic", "orders", "--to", WORK / "messages")
        return {json.loads(line)["message_id"] for line in (WORK / "messages").read_text().splitlines()}

    def check_nothing_is_missing(self) -> None:
        self.wait_archived()
        check(self.restored() == self.acknowledged, "the restored messages are not the acknowledged ones")
        check(not json.loads(run(*self.restore("--check", "--json")))["earlier"], "a new series has begun")


def mixed(binary: Path, server: str) -> None:
    settings = [f"endpoint={Bucket(server).endpoint}", f"region={bucket.REGION}", f"credentials=file:{KEYS}"]
    options = ["--bucket", URL, *(word for each in settings for word in ["--bucket-set", each]), "--out", WORK / "out"]
    print(run(binary, "chaos", "mixed", "--seed", 1, "--shrink", "0s", "--features", MIXED, *options))


def manual(binary: Path, server: str) -> None:
    """Runs the commands of docs/operate/archive.md and docs/operate/backup.md that name a bucket."""
    endpoint = Bucket(server).endpoint
    cluster = Cluster(binary, endpoint, 3, QUICK)
    pages = "".join((CHECKOUT / "docs/operate" / page).read_text() for page in ["archive.md", "backup.md"])
    replaced = {"broker.toml": cluster.config(1), "https://minio.example.com:9000": endpoint}
    replaced["file:/etc/ledgermq/s3-credentials"] = f"file:{KEYS}"
    checking, restoring, _, backing_up = (
        [binary, *(replaced.get(word, word) for word in line.split())]
        for line in re.findall(r"^ *ledgermq ([^#\n]*s3://[^#\n]*)", pages, re.MULTILINE)
    )
    segments = ["--set", cluster.settings[0]]
    cluster.start()
    run(binary, "admin", "topic", "create", "orders")
    cluster.send()
    run(*backing_up)
    cluster.send()
    step(run(*backing_up).splitlines()[-1])
    backed_up = set(cluster.acknowledged)
    cluster.send()
    cluster.wait_archived()
    print(run(*checking))

    def received() -> set[str]:
        cluster.start()
        lines = run(binary, "receive", "--topic=orders", "--group=audit", "--count=100", "--wait=3s", "--json")
        return {json.loads(line)["message_id"] for line in lines.splitlines()}

    step("lose every disk")
    cluster.lose()
    rejected(*restoring, *segments, because="is the source of this restore")
    for node in cluster.nodes:
        cluster.config(node).write_text(cluster.config(node).read_text().replace(URL, f"{URL}-2"))
    print(run(*restoring, *segments))
    check(received() == cluster.acknowledged, "the messages from the archive")
    cluster.finds("archive_current", "Every entry")

    step("restore the backup")
    cluster.lose()
    run(binary, "restore", "--from", backing_up[backing_up.index("--to") + 1], *cluster.options())
    check(received() == backed_up, "the messages from the backup")


def faults(binary: Path, server: str) -> None:
    disk = WORK / "bucket"
    disk.mkdir()
    run("mount", "-n", "-t", "tmpfs", "-o", "size=2g", "bucket", disk)
    store, proxy = Bucket(server), Proxy()
    cluster = Cluster(binary, proxy.endpoint, 3, QUICK)
    cluster.start()
    run(binary, "admin", "topic", "create", "orders")
    for _ in range(3):
        cluster.send()
        cluster.wait_archived()

    def during(fault: str, words: str) -> None:
        step(fault)
        cluster.send()
        cluster.finds("archive_failing", words)
        check(cluster.lag_s(cluster.leader()) > 0, "the metric shows no lag")

    store.process.kill()
    store.process.wait()
    during("the server is down", "production")
    store.process = store.spawn()
    cluster.check_nothing_is_missing()

    KEYS.write_text(bucket.CREDENTIALS.replace(bucket.SECRET_KEY, "wrong"))
    during("the credentials are wrong", "SignatureDoesNotMatch")
    rejected(*cluster.restore(), because="SignatureDoesNotMatch")
    KEYS.write_text(bucket.CREDENTIALS)
    cluster.check_nothing_is_missing()

    sandbox.attempt("dd", "if=/dev/zero", f"of={disk}/filler", "bs=1M")
    during("the bucket is full", "the server responded with")
    (disk / "filler").unlink()
    cluster.check_nothing_is_missing()

    proxy.before = lambda _method, _path: 503
    during("every request is throttled", "SlowDown")
    turns = itertools.count()
    proxy.before = lambda _method, _path: 503 if next(turns) % 4 == 0 else None
    cluster.check_nothing_is_missing()

    step("the bucket is slow")
    proxy.before = lambda method, _path: time.sleep(4 if method == "PUT" else 0)
    cluster.send()
    wait_for("a lag", lambda: cluster.lag_s(cluster.leader()) > 2)
    cluster.check_nothing_is_missing()
    proxy.heal()

    for hook, name in [("before", ".log"), ("after", ".log"), ("before", "head.json"), ("after", "head.json")]:
        step(f"the leader is killed {hook} it writes {name}")
        kill_at(cluster, proxy, hook, name)
        cluster.start()
        cluster.check_nothing_is_missing()
    damage(cluster, store, proxy)


def kill_at(cluster: Cluster, proxy: Proxy, hook: str, name: str) -> None:
    leader = cluster.processes[cluster.leader()]

    def kill(method: str, path: str) -> int | None:
        if method != "PUT" or not path.endswith(name) or leader.poll() is not None:
            return None
        leader.kill()
        return 503

    setattr(proxy, hook, kill)
    while leader.poll() is None:
        cluster.send(5)
    proxy.heal()


def damage(cluster: Cluster, store: Bucket, proxy: Proxy) -> None:
    cluster.stop()
    first, second, *_ = (key for key in store.keys() if key.endswith(".log"))  # noqa: SIM118
    step("an object is altered")
    whole = store.get(second)
    store.put(second, whole[:-1] + bytes([whole[-1] ^ 1]))
    for command in [cluster.restore(), cluster.restore("--check")]:
        rejected(*command, because=f"{second}: is damaged at byte")
    step("it is missing")
    store.delete(second)
    for command in [cluster.restore(), cluster.restore("--check")]:
        rejected(*command, because="are missing or truncated")
    step("the leader uploads it again, and finds its objects on the second page of the listing")
    store.put(f"{first.rsplit('/', 1)[0]}/0-[1-1100]", b"not an object of the archive")
    cluster.start()
    cluster.send()
    cluster.check_nothing_is_missing()
    check(any("continuation-token" in path for path in proxy.paths), "no listing had a second page")


def fill(binary: Path, topic: str, mib: int) -> None:
    run(binary, *f"send --topic {topic} --body - --count {4 * mib} --timeout 60s".split(), stdin="x" * (MIB // 4))


def full_disk(binary: Path, server: str) -> None:
    disk = WORK / "disk"
    disk.mkdir()
    run("mount", "-n", "-t", "tmpfs", "-o", "size=400m", "disk", disk)
    store = Bucket(server)
    small = ["storage.disk_free_min_bytes=16777216", "topics.retention_check_ms=100", "storage.segment_reuse_s=0"]
    cluster = Cluster(binary, store.endpoint, 1, QUICK + small, disk)
    cluster.start()
    for line in ["create orders", "create fleeting", "set fleeting --retention 1s"]:
        run(binary, "admin", "topic", *line.split())
    cluster.wait_archived()
    store.process.kill()
    step("send more than the disk holds, while the server is down")
    fill(binary, "fleeting", 600)
    cluster.send()
    store.process = store.spawn()
    cluster.finds("archive_gap", "nothing between")
    cluster.wait_archived()
    cluster.lose()
    check(cluster.restored() == cluster.acknowledged, "the latest point lacks messages")


def peak_mib(process: subprocess.Popen[bytes], is_done: Callable[[], bool]) -> int:
    """Anonymous memory, without the mapped log, whose pages the kernel can reclaim."""
    peak = 0
    while not is_done():
        found = re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{process.pid}/status").read_text())
        peak = max(peak, int(found[1]) // 1024 if found else 0)
        time.sleep(0.02)
    return peak


def memory(binary: Path, server: str, gib: int, root: Path) -> None:
    """Measures the first upload of a log, and its restore."""
    root.mkdir()
    store = Bucket(server, data=root / "bucket")
    cluster = Cluster(binary, store.endpoint, 1, [f"storage.segment_size_bytes={1024 * MIB}", "archive.url="], root)
    cluster.start()
    run(binary, "admin", "topic", "create", "orders")
    fill(binary, "orders", 1024 * gib)

    def restart() -> subprocess.Popen[bytes]:
        cluster.processes[1].terminate()
        cluster.processes[1].wait()
        cluster.start()
        return cluster.processes[1]

    broker, until = restart(), time.monotonic() + 5
    without = peak_mib(broker, lambda: time.monotonic() > until)
    cluster.settings.pop()
    broker, began = restart(), time.monotonic()
    archiving = peak_mib(broker, lambda: cluster.lag_s(1) == 0)
    step(f"archive: {gib * 1024 / (time.monotonic() - began):.0f} MiB/s, {archiving} MiB instead of {without}")
    cluster.lose()
    restore, began = sandbox.start("restore", *cluster.restore()), time.monotonic()
    restoring = peak_mib(restore, lambda: restore.poll() is not None)
    check(restore.returncode == 0, "the restore failed")
    step(f"restore: {gib * 1024 / (time.monotonic() - began):.0f} MiB/s, {restoring} MiB")
    began = time.monotonic()
    run("dd", "if=/dev/zero", f"of={root}/probe", "bs=1M", f"count={1024 * gib}", "conv=fdatasync")
    step(f"the disk writes {gib * 1024 / (time.monotonic() - began):.0f} MiB/s")
    store.process.kill()
    shutil.rmtree(root)
    check(max(archiving - without, restoring) <= 256, "more than 256 MiB")


def test() -> None:
    KEYS.write_text(bucket.CREDENTIALS)
    if options.part == "memory":
        memory(options.binary, options.server, options.gib, options.dir.resolve())
    else:
        PARTS[options.part](options.binary, options.server)


PARTS = {"mixed": mixed, "manual": manual, "faults": faults, "full-disk": full_disk}

if __name__ == "__main__":
    parser = sandbox.arguments(__doc__)
    parser.add_argument("part", choices=[*PARTS, "memory"])
    parser.add_argument("--server", choices=bucket.PROGRAMS, default="minio")
    parser.add_argument("--gib", type=int, default=1, help="for memory: the size of the log")
    parser.add_argument("--dir", type=Path, default=Path("archive-memory"), help="for memory: a new directory")
    options = parser.parse_args()
    sandbox.require("curl", bucket.PROGRAMS[options.server])
    sandbox.main(test, bridge=False)
