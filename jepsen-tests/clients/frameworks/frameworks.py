#!/usr/bin/env python3
"""Runs frameworks and further Kafka clients against a test cluster, and verifies the results."""

import argparse
import difflib
import os
import secrets
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

sys.path += [str(Path(__file__).resolve().parent.parent / name) for name in ["differential", "kafka"]]

from kafka_programs import java, python
from programs import installed

HERE = Path(__file__).resolve().parent
# Spark, Flink and old RocketMQ clients use these parts of the JDK by reflection.
OPENED = ["java.lang", "java.lang.invoke", "java.net", "java.nio", "java.util", "sun.nio.ch", "sun.util.calendar"]
FRAMEWORKS = ["streams", "connect", "flink", "spark", "spring", "appenders"]
# It downloads 300 MB.
NOT_IN_FULL_TIER = ["spark"]
ENDS_WITHIN_S = 600


def framework(name: str) -> list[str]:
    folder, main_class = HERE / "java", f"{name.title()}Check"
    command = java(folder, [folder / "Check.java", folder / f"{main_class}.java"], name)
    return [*command, *(f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in OPENED), main_class]


def starter(protocol: str) -> list[str]:
    folder, main_class = HERE / "starters", f"{protocol.title()}Application"
    return [*java(folder, [folder / "Application.java", folder / f"{main_class}.java"], protocol), main_class]


def kafkajs() -> list[str]:
    files = [HERE / "node" / name for name in ["package.json", "package-lock.json", "with_kafkajs.js"]]

    def install(to: Path) -> list[str]:
        for file in files:
            shutil.copy(file, to)
        return ["npm", "ci", "--prefix", str(to), "--ignore-scripts", "--no-audit", "--no-fund"]

    return ["node", str(installed("frameworks-node", files, "", install) / "with_kafkajs.js")]


def sarama() -> list[str]:
    folder = HERE / "go"
    build = ["env", "CGO_ENABLED=0", "go", "build", "-C", str(folder), "-buildvcs=false", "-o"]
    inputs = [folder / "main.go", folder / "go.sum"]
    return [str(installed("frameworks-go", inputs, "", lambda to: [*build, f"{to}/program"]) / "program")]


# Each function installs a program and returns its command.
CLIENTS: dict[str, Callable[[], list[str]]] = {
    "kafka-python": partial(python, HERE / "python/with_kafka_python.py"),
    "aiokafka": partial(python, HERE / "python/with_aiokafka.py"),
    "kafkajs": kafkajs,
    "sarama": sarama,
}
STARTERS = {f"starter-{protocol}": partial(starter, protocol) for protocol in ["remoting", "grpc"]}
CHECKS = CLIENTS | {name: partial(framework, name) for name in FRAMEWORKS} | STARTERS
# What every program of CLIENTS must print, in any order. README.md describes their scenario.
OBSERVATIONS = [
    *(f"member {n // 20} read {n % 2}@{n // 2} time {n} key-{n} value-{n} header-{n}" for n in range(40)),
    "committed 20 20",
    "offset at time 11: 6",
    "deleted",
]


def run(check: str, arguments: argparse.Namespace) -> None:
    command, prefix = CHECKS[check](), f"{check}-{secrets.token_hex(4)}-"
    variables = {"KAFKA_BOOTSTRAP": arguments.bootstrap, "KAFKA_PREFIX": prefix, "SPARK_LOCAL_IP": "127.0.0.1"}
    variables |= {"KAFKA_TIME": str(int(time.time() * 1000)), "ROCKETMQ_NAME_SERVER": arguments.name_server}
    admin, topic = [arguments.ledgermq, "admin", "--endpoint", arguments.endpoint], f"{prefix}orders"
    if check == "flink" and not arguments.apache_kafka:
        subprocess.run([*admin, "topic", "create", topic, "--type", "transaction"], check=True)
        variables["ROCKETMQ_ENDPOINTS"] = arguments.endpoint
    if check in STARTERS:
        subprocess.run([*admin, "topic", "create", topic], check=True)
    if check == "starter-grpc":
        subprocess.run([*admin, "topic", "set", topic, "message.type=MIXED"], check=True)
        subprocess.run([*admin, "group", "set", topic, "fifo=true"], check=True)
        variables["ROCKETMQ_ENDPOINTS"] = arguments.endpoint
    with tempfile.TemporaryDirectory() as home:
        variables["JDK_JAVA_OPTIONS"] = f'"-Duser.home={home}" "-Djava.io.tmpdir={home}"'
        output = subprocess.PIPE if check in CLIENTS else None
        done = subprocess.run(
            command, env=os.environ | variables, cwd=home, stdout=output, text=True, timeout=ENDS_WITHIN_S, check=False
        )
    if done.returncode != 0:
        sys.exit(f"{done.stdout or ''}{check} ended with status {done.returncode}")
    if check in CLIENTS:
        expected, observed = sorted(OBSERVATIONS), sorted(done.stdout.splitlines())
        if observed != expected:
            sys.exit("\n".join(difflib.unified_diff(expected, observed, "expected", check, lineterm="")))
    print(f"passed: {check}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("checks", nargs="+", choices=[*CHECKS, "install"], help="`install` prepares the full tier")
    parser.add_argument("--bootstrap", default="127.0.0.1:9092", metavar="HOST:PORT,...", help="for Kafka clients")
    parser.add_argument("--name-server", default="127.0.0.1:9876", metavar="HOST:PORT", help="for RocketMQ 4 clients")
    parser.add_argument("--endpoint", default="127.0.0.1:8081", metavar="HOST:PORT", help="for RocketMQ 5 clients")
    parser.add_argument("--ledgermq", default="ledgermq", metavar="BINARY", help="creates the topics of some checks")
    parser.add_argument("--apache-kafka", action="store_true", help="Flink reads from a Kafka producer instead")
    arguments = parser.parse_args()
    for check in arguments.checks:
        if check == "install":
            for name, install in CHECKS.items():
                if name not in NOT_IN_FULL_TIER:
                    install()
        else:
            run(check, arguments)


if __name__ == "__main__":
    main()
