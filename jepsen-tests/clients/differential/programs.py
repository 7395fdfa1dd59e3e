"""Installs and runs the Java cases, RocketMQ and LedgerMQ."""

import hashlib
import json
import os
import re
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from recordings import Results

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
# RocketMQ behind its gRPC proxy counts as a release of its own, with other cases.
GRPC = "5.5.0-grpc"
# The client that is used with each release of the server.
CLIENTS = {"4.9.7": "4.9.8", "5.5.0": "5.5.0", GRPC: "5.5.0"}
# The features of RocketMQ's broker that are off by default, and that the gRPC cases use.
GRPC_FEATURES = [
    "enableLmq",
    "enableMultiDispatch",
    "enableMixedMessageType",
    "enablePropertyFilter",
    "recallMessageEnable",
]
JAVA_FLAGS = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
STARTS_WITHIN_S = 180


class Servers(NamedTuple):
    name_server: str
    # Of the gRPC protocol; empty if there is none.
    endpoint: str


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
    if release == GRPC:
        return class_path(HERE / "grpc/pom.xml", CLIENTS[release], [*sources, *sorted(HERE.glob("grpc/*.java"))])
    return class_path(HERE.parent / "remoting/java/pom.xml", CLIENTS[release], sources)


def run_cases(releases: list[str], servers: Servers, cases: str, logs: Path) -> dict[str, Results]:
    """Runs the clients of the releases concurrently, and then, in turn, their cases that change the whole cluster."""

    def run(release: str, phase: str) -> Results:
        path = cases_class_path(release)
        output, log = logs.resolve() / f"{release}-{phase}.tsv", logs / f"{release}-{phase}.log"
        with tempfile.TemporaryDirectory() as home, log.open("w") as errors:
            options = [f"-Duser.home={home}", "-Drocketmq.client.logLevel=ERROR", "-Drocketmq.log.level=ERROR"]
            main = [f"-Dendpoint={servers.endpoint}", "GrpcSuite"] if release == GRPC else ["Suite"]
            command = ["java", *JAVA_FLAGS, "-Xms256m", *options, "-cp", path, *main]
            arguments = [servers.name_server, str(output), cases, phase]
            if subprocess.run([*command, *arguments], stdout=errors, stderr=errors, cwd=home, check=False).returncode != 0:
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


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


@contextmanager
def proxy(name_server: str, home: Path) -> Iterator[str]:
    """Yields the gRPC address of RocketMQ's proxy in front of a running cluster."""
    port = free_port()
    settings = {"grpcServerPort": port, "remotingListenPort": free_port()}
    (home / "proxy.json").write_text(json.dumps(settings | {"localServeAddr": "127.0.0.1"}))
    options = [f"@{HERE.parent / 'apache-rocketmq/java.options'}", f"-Duser.home={home}", f"-DRMQ_PROXY_HOME={home}"]
    main = ["org.apache.rocketmq.proxy.ProxyStartup", "-pm", "cluster", "-n", name_server, "-pc", str(home / "proxy.json")]
    with serving(["java", *options, "-cp", cases_class_path(GRPC), *main], home / "proxy.log", "startup (successfully)"):
        yield f"127.0.0.1:{port}"


@contextmanager
def rocketmq(release: str) -> Iterator[Servers]:
    """Yields the addresses of a fresh RocketMQ. It has default settings, except for `GRPC_FEATURES`."""
    folder = HERE.parent / "apache-rocketmq"
    path = class_path(folder / "pom.xml", release.removesuffix("-grpc"), [folder / "Server.java"])
    with tempfile.TemporaryDirectory() as data, ExitStack() as stack:
        features = [f"{feature}=true" for feature in GRPC_FEATURES if release == GRPC]
        command = ["java", f"@{folder / 'java.options'}", "-cp", path, "Server", data, *features]
        name_server = stack.enter_context(serving(command, Path(data) / "output.log", r"(?m)^ready (\S+) "))
        yield Servers(name_server, stack.enter_context(proxy(name_server, Path(data))) if release == GRPC else "")


@contextmanager
def ledgermq(binary: Path, logs: Path) -> Iterator[Servers]:
    """Yields the addresses of a fresh development cluster, which uses RocketMQ's default ports."""
    with tempfile.TemporaryDirectory() as data:
        command = [str(binary.resolve()), "dev", "--data", data]
        with serving(command, logs / "ledgermq.log", r"namesrvAddr\D*([\d.:;]+)\D") as name_server:
            yield Servers(name_server, "127.0.0.1:8081")


if __name__ == "__main__":
    for server_release in CLIENTS:
        cases_class_path(server_release)
