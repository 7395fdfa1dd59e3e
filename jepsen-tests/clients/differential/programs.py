"""Installs and runs the Java cases, RocketMQ and LedgerMQ."""

import hashlib
import os
import re
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from recordings import Results

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
# The client that is used with each release of the server.
CLIENTS = {"4.9.7": "4.9.8", "5.5.0": "5.5.0"}
JAVA_FLAGS = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
STARTS_WITHIN_S = 180


def installed(name: str, inputs: list[Path], version: str, install: Callable[[Path], list[str]]) -> Path:
    """Returns a cached folder, which the command from `install` fills once for each content of the inputs."""
    cache = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "ledgermq-tests"
    digest = hashlib.sha256(b"".join([version.encode(), *(file.read_bytes() for file in inputs)])).hexdigest()
    folder = cache / f"differential-{name}-{digest[:12]}"
    if not folder.exists():
        cache.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix="unfinished-", dir=cache) as scratch:
            unfinished = Path(scratch) / name
            unfinished.mkdir()
            done = subprocess.run(install(unfinished), capture_output=True, text=True, check=False)
            if done.returncode != 0:
                raise SystemExit(f"installing {name} {version} failed:\n{done.stdout}{done.stderr}")
            try:
                unfinished.rename(folder)
            except OSError:
                # Another process may have been faster.
                if not folder.exists():
                    raise
    return folder


def class_path(pom: Path, release: str, sources: list[Path]) -> str:
    maven = ["mvn", "--quiet", "--batch-mode", "-f", str(pom), f"-Drelease={release}", "dependency:copy-dependencies"]
    jars = installed("jars", [pom], release, lambda to: [*maven, f"-DoutputDirectory={to}"])
    javac = ["javac", *(f"-J{flag}" for flag in JAVA_FLAGS), "-proc:none", "-cp", f"{jars}/*", *map(str, sources)]
    classes = installed("classes", sources, jars.name, lambda to: [*javac, "-d", str(to)])
    return f"{classes}:{jars}/*"


def cases_class_path(release: str) -> str:
    sources = sorted([*HERE.glob("cases/*.java"), *HERE.glob(f"client{release[0]}/*.java")])
    return class_path(HERE.parent / "remoting/java/pom.xml", CLIENTS[release], sources)


def run_cases(releases: list[str], name_server: str, cases: str, logs: Path) -> dict[str, Results]:
    """Runs the clients of the releases concurrently, and then, in turn, their cases that change the whole cluster."""

    def run(release: str, phase: str) -> Results:
        path = cases_class_path(release)
        output, log = logs / f"{release}-{phase}.tsv", logs / f"{release}-{phase}.log"
        with tempfile.TemporaryDirectory() as home, log.open("w") as errors:
            options = [f"-Duser.home={home}", "-Drocketmq.client.logLevel=ERROR", "-Drocketmq.log.level=ERROR"]
            command = ["java", *JAVA_FLAGS, "-Xms256m", *options, "-cp", path, "Suite"]
            arguments = [name_server, str(output), cases, phase]
            if subprocess.run([*command, *arguments], stdout=errors, stderr=errors, check=False).returncode != 0:
                raise SystemExit(f"the cases did not run to their end; see {log}")
        results: Results = {}
        for line in output.read_text().splitlines():
            case, name, value = line.split("\t")
            results.setdefault(case, {})[name] = value
        return results

    with ThreadPoolExecutor() as pool:
        together = list(pool.map(lambda release: run(release, "together"), releases))
    return {release: results | run(release, "alone") for release, results in zip(releases, together, strict=True)}


@contextmanager
def serving(command: list[str], log: Path, ready: str) -> Iterator[str]:
    """Runs a server, and yields the address that the pattern `ready` finds in its output."""
    with (
        log.open("w") as output,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, stderr=output) as child,
    ):
        try:
            deadline = time.monotonic() + STARTS_WITHIN_S
            while not (found := re.search(ready, log.read_text(errors="replace"))):
                if child.poll() is not None or time.monotonic() > deadline:
                    raise SystemExit(f"{command[0]} did not start:\n{log.read_text(errors='replace')}")
                time.sleep(0.2)
            yield found[1]
        finally:
            child.terminate()


@contextmanager
def rocketmq(release: str) -> Iterator[str]:
    """Yields the name server's address of a fresh RocketMQ with default settings."""
    folder = HERE.parent / "apache-rocketmq"
    path = class_path(folder / "pom.xml", release, [folder / "Server.java"])
    with tempfile.TemporaryDirectory() as data:
        command = ["java", f"@{folder / 'java.options'}", "-cp", path, "Server", data]
        with serving(command, Path(data) / "output.log", r"(?m)^ready (\S+) ") as name_server:
            yield name_server


@contextmanager
def ledgermq(binary: Path, logs: Path) -> Iterator[str]:
    """Yields the name server's address of a fresh development cluster, which uses RocketMQ's default ports."""
    with tempfile.TemporaryDirectory() as data:
        command = [str(binary.resolve()), "dev", "--data", data]
        with serving(command, logs / "ledgermq.log", r"namesrvAddr\D*([\d.:;]+)\D") as name_server:
            yield name_server


if __name__ == "__main__":
    for server_release in CLIENTS:
        cases_class_path(server_release)
