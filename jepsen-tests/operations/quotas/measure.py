#!/usr/bin/env python3
"""Measures how closely a quota holds the official clients, and what a throttled user costs another one.

Three brokers host two broker groups, which different brokers lead. The user `noisy` has a quota and sends from 16
threads without a pause. The user `quiet` has none and sends about 250 messages a second with the Java 5.x client; its
latency is measured in alternating phases without and with the noisy producer.

It needs root, `ip`, `javac` and `mvn`, runs in namespaces of its own, and takes under three minutes once the clients
are installed. The exit status is 1 if a rate is more than 5 % off the quota, a paced send fails, or the p99 latency of
`quiet` rises by more than half.

A client program reads one phase a line, `TOPIC THREADS WARM_UP_S SECONDS MEAN_PAUSE_S`, and prints a JSON object with
the latencies of the sends that succeeded after the warm-up.
"""

import argparse
import json
import os
import secrets
import shutil
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path

HERE = Path(__file__).resolve().parent
CLIENTS = HERE.parents[1] / "clients"
CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "ledgermq-tests/quotas"
JAVA_5, JAVA_4 = "5.2.0", "4.9.8"
NODES = (1, 2, 3)
ENDPOINTS = ";".join(f"127.0.0.{node}:8081" for node in NODES)
SECRET = secrets.token_hex(16)
RULE = "produce:user:noisy"
THREADS = 16
# The brokers' isolation is measured, so the noisy client's own process must not take their processor time.
NOISY_PRIORITY = ["chrt", "--idle", "0"]
PATIENCE_S = 60
TOLERANCE = 0.05
P99_RATIO_MAX = 1.5


def run(*command: object) -> None:
    subprocess.run(list(map(str, command)), check=True)


def install() -> None:
    for name, project, release in (("Producer5", "grpc/java", JAVA_5), ("Producer4", "remoting/java", JAVA_4)):
        jars = CACHE / release
        if not jars.exists():
            copy = ["dependency:copy-dependencies", f"-Drelease={release}", f"-DoutputDirectory={jars}.new"]
            run("mvn", "-q", "-B", "-f", CLIENTS / project / "pom.xml", *copy)
            Path(f"{jars}.new").rename(jars)
        run("javac", "-cp", jars / "*", "-d", CACHE / "classes", HERE / "Load.java", HERE / f"{name}.java")
    if not (CACHE / "python").exists():
        run(sys.executable, "-m", "venv", CACHE / "python")
    requirements = CLIENTS / "grpc/python/requirements.txt"
    run(CACHE / "python/bin/pip", "install", "-q", "--disable-pip-version-check", "-r", requirements)


def environment(user: str) -> dict[str, str]:
    inherited = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    return {**inherited, "LEDGERMQ_ACCESS_KEY": user, "LEDGERMQ_SECRET_KEY": SECRET}


class Cluster:
    """Its processes end with the PID namespace."""

    def __init__(self, binary: Path, folder: Path) -> None:
        self.binary, self.folder = binary, folder
        for name, text in (("key", secrets.token_hex(32)), ("root", f"root:{SECRET}"), ("secret", SECRET)):
            (folder / name).touch(0o600)
            (folder / name).write_text(text)
        for node in NODES:
            config = folder / f"broker-{node}.toml"
            config.write_text(self.config(node))
            with config.with_suffix(".log").open("w") as log:
                subprocess.Popen([binary, "broker", "--config", config], stdout=log, stderr=log)
        for user in ("noisy", "quiet"):
            self.admin("user", "create", user, "--password-file", folder / "secret")
            self.admin("acl", "create", user, "--resources", "Topic:*", "--actions", "Pub")
        for topic, kind in (("normal", "normal"), ("fifo", "fifo"), ("quiet", "normal")):
            self.admin("topic", "create", topic, "--type", kind)
        for number in (1, 2):
            self.admin("cluster", "transfer", f"group-{number}", number)

    def config(self, node: int) -> str:
        own = f"127.0.0.{node}"
        nodes = "".join(
            f'[[nodes]]\nid = {n}\npeer = "127.0.0.{n}:8082"\nclient = "127.0.0.{n}:8081"\n'
            f'remoting = "127.0.0.{n}:10911"\n'
            for n in NODES
        )
        groups = "".join(f'[[groups]]\nid = {n}\nname = "group-{n}"\nmembers = {list(NODES)}\n' for n in (1, 2))
        return (
            f'[node]\nid = {node}\n[listen]\nclient = "{own}:8081"\npeer = "{own}:8082"\nhttp = "{own}:8083"\n'
            f'remoting = "{own}:10911"\nremoting_nameserver = "{own}:9876"\n'
            f'[storage]\ndata_dir = "{self.folder}/data-{node}"\nsegment_size_bytes = 134217728\n'
            f'[access]\nmode = "enforcing"\nkey_file = "{self.folder}/key"\n'
            f'first_administrator_file = "{self.folder}/root"\n{nodes}{groups}'
        )

    def admin(self, *words: object) -> None:
        """Retries, since the cluster may be starting."""
        command = list(map(str, [self.binary, "admin", "--endpoint", ENDPOINTS, *words]))
        deadline = time.monotonic() + PATIENCE_S
        while True:
            ended = subprocess.run(command, env=environment("root"), capture_output=True, text=True, check=False)
            if ended.returncode == 0:
                return
            if time.monotonic() > deadline:
                raise TimeoutError(f"admin {words}: {ended.stderr}")
            time.sleep(0.2)


@dataclass
class Sends:
    """The results of one or more phases."""

    seconds: float = 0
    latencies_us: list[int] = field(default_factory=list)
    errors: int = 0
    error: str = ""

    def rate(self) -> float:
        return len(self.latencies_us) / self.seconds

    def p99_ms(self) -> float:
        return sorted(self.latencies_us)[len(self.latencies_us) * 99 // 100] / 1_000


class Client:
    def __init__(self, user: str, *command: object) -> None:
        words, pipe = list(map(str, [*NOISY_PRIORITY, *command] if user == "noisy" else command)), subprocess.PIPE
        self.process = subprocess.Popen(words, stdin=pipe, stdout=pipe, text=True, env=environment(user))
        self.seconds = 0.0

    def begin(self, topic: str, threads: int, warm_up_s: float, seconds: float, pause_s: float = 0) -> "Client":
        print(topic, threads, warm_up_s, seconds, pause_s, file=self.process.stdin, flush=True)
        self.seconds = seconds
        return self

    def end(self, total: Sends | None = None) -> Sends:
        """Waits for the end of the phase, and adds its results to `total`."""
        line = next((line for line in self.process.stdout or () if line.startswith('{"latencies_us"')), None)
        if line is None:
            raise RuntimeError(f"{self.process.args!r} ended with status {self.process.wait()}")
        result, total = json.loads(line), total or Sends()
        total.seconds += self.seconds
        total.latencies_us += result["latencies_us"]
        total.errors += result["errors"]
        total.error = result["error"] or total.error
        return total


def java(user: str, folder: Path, release: str, *program: str) -> Client:
    """Only the first compiler tier runs, so that compilations end with the warm-up."""
    options = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", f"-Duser.home={folder}"]
    return Client(user, "java", *options, "-cp", f"{CACHE}/classes:{CACHE / release}/*", *program)


def measure(cluster: Cluster, quota: int, seconds: float, rounds: int) -> list[str]:
    """Prints the tables, and returns the targets that were missed."""
    python = ["env", f"HOME={cluster.folder}", CACHE / "python/bin/python", "-B", CLIENTS / "grpc/python/quota_load.py"]
    quiet = java("quiet", cluster.folder, JAVA_5, "Producer5", ENDPOINTS)
    clients = {
        f"Java {JAVA_5}": java("noisy", cluster.folder, JAVA_5, "Producer5", ENDPOINTS),
        "Python": Client("noisy", *python, ENDPOINTS),
        f"Java {JAVA_4}": java("noisy", cluster.folder, JAVA_4, "Producer4", "127.0.0.1:9876"),
    }
    for client in [client.begin("normal", 4, 0, 4) for client in clients.values()] + [quiet.begin("quiet", 4, 0, 4)]:
        client.end()
    unlimited = {name: client.begin("normal", THREADS, 0.5, 1).end() for name, client in clients.items()}

    cluster.admin("quota", "set", RULE, "--messages", quota)
    alone, beside, paced = ({name: Sends() for name in clients} for _ in range(3))
    for _ in range(rounds):
        for name, client in clients.items():
            quiet.begin("quiet", 4, 0, seconds, 0.014).end(alone[name])
            client.begin("normal", THREADS, 0.75, seconds)
            quiet.begin("quiet", 4, 0.75, seconds, 0.014).end(beside[name])
            client.end(paced[name])
    one_group = {name: client.begin("fifo", THREADS, 1, seconds).end() for name, client in clients.items()}
    cluster.admin("quota", "set", RULE, "--messages", quota, "--mode", "reject")
    rejected = {name: client.begin("normal", THREADS, 2.5, 2 * seconds).end() for name, client in clients.items()}

    missed = [f"{name} is too slow to exceed the quota" for name in clients if unlimited[name].rate() < 1.2 * quota]
    print(f"Messages per second of a producer with a quota of {quota}:\n")
    print("| Client | No quota | Paced, two broker groups | Paced, one queue | Rejected |\n|---|---|---|---|---|")
    for name in clients:
        limited = {"paced": paced[name], "one queue": one_group[name], "rejected": rejected[name]}
        cells = [f"{sends.rate():.1f} ({sends.rate() / quota - 1:+.1%})" for sends in limited.values()]
        print(f"| {name} | {unlimited[name].rate():.0f} | {' | '.join(cells)} |")
        for case, sends in limited.items():
            if abs(sends.rate() / quota - 1) > TOLERANCE:
                missed.append(f"{name}, {case}: {sends.rate():.1f} messages per second")
            if sends.errors and case != "rejected":
                missed.append(f"{name}, {case}: {sends.errors} sends failed: {sends.error}")
    print("\nSend latency of another user:\n")
    print("| Paced client | p99 alone | p99 beside it | Ratio | Samples |\n|---|---|---|---|---|")
    for name in clients:
        before, after = alone[name].p99_ms(), beside[name].p99_ms()
        samples = f"{len(alone[name].latencies_us)}, {len(beside[name].latencies_us)}"
        print(f"| {name} | {before:.2f} ms | {after:.2f} ms | {after / before:.2f} | {samples} |")
        if after > P99_RATIO_MAX * before:
            missed.append(f"beside {name}: p99 is {after / before:.2f} times as high")
        if beside[name].errors:
            missed.append(f"beside {name}: sends failed: {beside[name].error}")
    print("\nWhat a rejected client sees:\n")
    for name, sends in rejected.items():
        print(f"- {name}, {sends.errors} times: {sends.error[:300]}")
    return missed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="the ledgermq program")
    parser.add_argument("--quota", type=int, default=200, help="messages per second")
    parser.add_argument("--seconds", type=float, default=3, help="length of a phase")
    parser.add_argument("--rounds", type=int, default=5, help="pairs of phases for each client")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.inside:
        install()
        unshare = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc"]
        os.execvp("unshare", [*unshare, sys.executable, *sys.argv, "--inside"])
    run("ip", "link", "set", "lo", "up")
    folder = Path(tempfile.mkdtemp(prefix="ledgermq-quotas-"))
    print(f"logs, kept after a failure: {folder}", file=sys.stderr)
    missed = measure(Cluster(options.binary.resolve(), folder), options.quota, options.seconds, options.rounds)
    for text in missed:
        print(f"MISSED: {text}")
    if not missed:
        shutil.rmtree(folder, ignore_errors=True)
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
