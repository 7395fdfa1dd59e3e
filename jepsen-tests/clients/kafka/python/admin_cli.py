"""The administration tool of kafka-python, which has its own implementation of the protocol."""

import contextlib
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from typing import Any

NAME = os.environ["KAFKA_PREFIX"] + "cli"
PATIENCE_S = 120


def run(command: str) -> Any:
    """Returns the output as JSON, or `None` if the command failed."""
    options = [f"-b{server}" for server in os.environ["KAFKA_BOOTSTRAP"].split(",")]
    if user := os.environ.get("LEDGERMQ_ACCESS_KEY"):
        options += ["-SSASL_PLAINTEXT", "-MSCRAM-SHA-512", f"-U{user}", f"-P{os.environ['LEDGERMQ_SECRET_KEY']}"]
    tool = [sys.executable, "-m", "kafka.admin", *options, "--format=json", *command.replace("NAME", NAME).split()]
    done = subprocess.run(tool, stdout=subprocess.PIPE, text=True, timeout=PATIENCE_S, check=False)
    print(command, done.stdout, file=sys.stderr)
    return json.loads(done.stdout.replace(NAME, "NAME")) if done.returncode == 0 else None


def see(what: str, command: str, part: Callable[[Any], object] = lambda output: output) -> None:
    """Repeats the command until the part is in its output, because Kafka applies changes after it has responded."""
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        with contextlib.suppress(LookupError):
            if (output := run(command)) is not None:
                print(f"cli.{what}\t{part(output)}", flush=True)
                return
    print(f"cli.{what}.aborted\tno result within {PATIENCE_S} s", flush=True)


def each(items: list[Any], key: str) -> list[Any]:
    return sorted(item[key] for item in items)


def topics() -> None:
    create = "topics create -t NAME --num-partitions 2 --replication-factor 3"
    see("create", create, lambda of: of["topics"][0]["num_partitions"])
    see("grow", "partitions create -p NAME:3", lambda of: of["results"])
    see("describe", "topics describe -t NAME", lambda of: sorted(of[0]["partitions"][2]["replica_nodes"]))
    see("offsets", "partitions list-offsets -t NAME -s latest", lambda of: of["NAME"]["2"]["offset"])
    see("configure", "configs alter -r topic -n NAME -c retention.ms=5000")
    see("configs", "configs describe -r topic -n NAME --modified", lambda of: of["topic"]["NAME"]["retention.ms"])
    see("listed", "configs list -r topic", lambda of: "NAME" in of["topic"])
    see("producers", "transactions describe-producers -t NAME -p 0")


def replicas() -> None:
    see("brokers", "cluster describe", lambda of: each(of["brokers"], "broker_id"))
    voters = "current_voters"
    see("quorum", "cluster describe-quorum", lambda of: each(of["topics"][0]["partitions"][0][voters], "replica_id"))
    see(
        "log-dirs",
        "cluster describe-log-dirs --topic NAME --broker 1",
        lambda of: each(of[0]["log_dirs"][0]["topics"][0]["partitions"], "partition_size"),
    )
    see("reassignments", "partitions list-reassignments", lambda of: "NAME" in str(of))
    elect = "partitions elect-leaders -t NAME"
    see("election", elect, lambda of: each(of["replica_election_results"][0]["partition_result"], "error_code"))


def users() -> None:
    see("add-user", "users alter-scram-credentials --upsert NAME:SCRAM-SHA-512:a-secret")
    see("user", "users describe-scram-credentials --user NAME", lambda of: of["NAME"]["credential_infos"][0])
    see("add-acl", "acls create --principal User:NAME --operation read --resource-type topic --resource-name NAME")
    see("acls", "acls describe --principal User:NAME", lambda of: of[0])
    see("delete-acls", "acls delete --principal User:NAME", lambda of: of[0]["deleted"])
    see("delete-user", "users alter-scram-credentials --delete NAME:SCRAM-SHA-512")


def groups() -> None:
    see("commit", "groups alter-offsets -g NAME -o NAME:0:0")
    see("committed", "groups list-offsets -g NAME", lambda of: of["NAME"]["0"]["offset"])
    see("group", "groups describe -g NAME", lambda of: of["NAME"]["group_state"])
    see("delete-group", "groups delete -g NAME")
    see("no-group", "groups describe -g NAME", lambda of: of["NAME"]["error"])


if __name__ == "__main__":
    for case in [topics, replicas, users, groups]:
        case()
    see("delete", "topics delete -t NAME", lambda of: of["topics"][0]["error_code"])
