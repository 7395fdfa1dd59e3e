#!/usr/bin/env python3
"""Runs unmodified Kafka clients against a cluster, and compares what they observe with Apache Kafka's results."""

import argparse
import os
import secrets
import subprocess
import sys
import threading
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kafka_programs import HERE, PROGRAMS

RECORDED = HERE / "recorded"
ENDS_WITHIN_S = 900
ABSENT = "(absent)"

Observations = dict[str, str]


class Run:
    """A running program, and what it has observed."""

    def __init__(self, name: str, command: list[str], bootstrap: str, logs: Path) -> None:
        self.observations: Observations = {}
        self.is_at_half = threading.Event()
        environment = os.environ | {"KAFKA_BOOTSTRAP": bootstrap, "KAFKA_PREFIX": f"kafka-{secrets.token_hex(4)}-"}
        with (logs / f"{name}.log").open("w") as log:
            self.child = subprocess.Popen(
                command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True
            )
        self.watchdog = threading.Timer(ENDS_WITHIN_S, self.child.kill)
        self.watchdog.start()
        self.reader = threading.Thread(target=self.read)
        self.reader.start()

    def read(self) -> None:
        for line in self.child.stdout or []:
            name, tab, value = line.rstrip("\n").partition("\t")
            if tab:
                self.observations[name] = value.strip()
            elif name == "half":
                self.is_at_half.set()
        if status := self.child.wait():
            self.observations["program.aborted"] = f"exit status {status}"
        self.watchdog.cancel()
        self.is_at_half.set()


def observe(names: list[str], bootstrap: str, logs: Path, pauses: bool) -> dict[str, Observations]:
    with ThreadPoolExecutor() as pool:
        commands = list(pool.map(lambda name: PROGRAMS[name](), names))
    runs: dict[str, Run] = {}
    try:
        for name, command in zip(names, commands, strict=True):
            runs[name] = Run(name, command, bootstrap, logs)
        for run in runs.values():
            run.is_at_half.wait()
        if pauses:
            print("half: kill a node now, then press Enter", flush=True)
            sys.stdin.readline()
        for run in runs.values():
            if run.child.stdin:
                run.child.stdin.close()
        for run in runs.values():
            run.reader.join()
    finally:
        for run in runs.values():
            run.child.kill()
    return {name: run.observations for name, run in runs.items()}


def differences(program: str, observed: Observations) -> list[str]:
    lines = (RECORDED / f"{program}.txt").read_text().splitlines()
    recorded = {name: value.strip() for name, _, value in (line.partition(" =") for line in lines)}
    accepted = tomllib.loads((HERE / "differences.toml").read_text()).get(program, {})
    found = []
    for name in sorted(recorded.keys() | observed.keys() | accepted.keys()):
        theirs, ours = recorded.get(name, ABSENT), observed.get(name, ABSENT)
        if ours != accepted.get(name, theirs):
            documented = f" | documented: {accepted[name]}" if name in accepted else ""
            found.append(f"{program} {name}: Kafka: {theirs} | LedgerMQ: {ours}{documented}")
    return found


def record(program: str, observed: Observations) -> list[str]:
    aborted = [f"{program} {name}: {value}" for name, value in observed.items() if name.endswith(".aborted")]
    if not aborted:
        lines = (f"{name} = {value}".rstrip() + "\n" for name, value in sorted(observed.items()))
        (RECORDED / f"{program}.txt").write_text("".join(lines))
    return aborted


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("command", choices=["compare", "record"], help="`record` is for a cluster of Apache Kafka")
    parser.add_argument("--bootstrap", required=True, metavar="HOST:PORT,...", help="a test cluster of three nodes")
    parser.add_argument("--program", action="append", choices=list(PROGRAMS), help="default: all")
    parser.add_argument("--pause", action="store_true", help="wait under load while you kill a node")
    parser.add_argument("--logs", type=Path, default=HERE.parents[2] / "target/kafka-clients", metavar="DIR")
    arguments = parser.parse_args()
    arguments.logs.mkdir(parents=True, exist_ok=True)
    observed = observe(arguments.program or list(PROGRAMS), arguments.bootstrap, arguments.logs, arguments.pause)
    check = record if arguments.command == "record" else differences
    problems = [problem for program, results in observed.items() for problem in check(program, results)]
    count = sum(map(len, observed.values()))
    print(*problems, f"{count} observations, {len(problems)} problems; logs are in {arguments.logs}", sep="\n")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
