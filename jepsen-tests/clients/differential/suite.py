#!/usr/bin/env python3
"""Runs the same Java cases against Apache RocketMQ and LedgerMQ. See README.md in this folder."""

import argparse
import os
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import comparison
import programs
import recordings
from recordings import Results

RUNS_MAX = 6


def exactly(cases: list[str]) -> str:
    return "^(" + "|".join(map(re.escape, cases)) + ")$"


def record(release: str, cases: str, logs: Path) -> bool:
    """Records each case once two runs, on fresh servers, agree on it. Returns whether all cases were stable."""
    earlier: list[Results] = []
    stable: Results = {}
    unstable: list[str] = []
    selected = cases
    for run in range(RUNS_MAX):
        with programs.rocketmq(release) as servers:
            results = programs.run_cases([release], servers, selected, logs)[release]
        for case, values in results.items():
            if "aborted" not in values and any(values == other.get(case) for other in earlier):
                stable[case] = values
        unstable = sorted(set(results) - set(stable))
        if earlier:
            for case in unstable:
                before = earlier[-1].get(case, {})
                changed = sorted(set(before.items()) ^ set(results[case].items()))
                print(f"RocketMQ {release}: {case} varies: {changed[:4]}")
        print(f"RocketMQ {release}, run {run + 1}: {len(stable)} cases match an earlier run, {len(unstable)} do not")
        earlier.append(results)
        if not unstable:
            break
        selected = cases if run == 0 else exactly(unstable)
    kept = {case: values for case, values in recordings.read(release).items() if not re.search(cases, case)}
    recordings.write(release, kept | stable)
    if unstable:
        print(f"RocketMQ {release}: not recorded, because they vary or abort: {unstable}; see {logs}")
    return not unstable


def compare(releases: list[str], servers: programs.Servers, cases: str, logs: Path) -> bool:
    """Prints every problem, and returns whether there was none."""
    observed = programs.run_cases(releases, servers, cases, logs)
    found: list[comparison.Difference] = []
    for release in releases:
        recorded = {case: values for case, values in recordings.read(release).items() if re.search(cases, case)}
        if not recorded and not observed[release]:
            print(f"no case of {release} matches {cases!r}")
        differing = comparison.unaccepted(comparison.differences(release, recorded, observed[release]))
        # Some cases race with a route update or a timeout when hundreds run at once, against RocketMQ too.
        if again := sorted({difference.case for difference in differing}):
            print(*(f"first run: {difference}" for difference in differing), sep="\n")
            (logs / "again").mkdir(exist_ok=True)
            observed[release] |= programs.run_cases([release], servers, exactly(again), logs / "again")[release]
        found += comparison.differences(release, recorded, observed[release])
    problems = comparison.problems(found, releases, whole=not cases)
    count = sum(map(len, observed.values()))
    print(*problems, f"{count} cases ran, {len(problems)} problems; remarks and durations are in {logs}", sep="\n")
    return count > 0 and not problems


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("command", choices=["record", "compare"])
    parser.add_argument("--cases", default="", metavar="REGEX", help="run only the cases whose name contains a match")
    parser.add_argument("--release", choices=list(programs.CLIENTS), help="use only this RocketMQ release's client")
    parser.add_argument("--ledgermq", type=Path, metavar="BINARY", help="compare with a fresh `BINARY dev` cluster")
    parser.add_argument(
        "--name-server",
        default=os.environ.get("NAMESRV_ADDR"),
        help="compare with a running test cluster of one broker group (default: $NAMESRV_ADDR)",
    )
    parser.add_argument("--endpoint", default="", help="the gRPC address of that cluster, for the gRPC cases")
    parser.add_argument("--logs", type=Path, default=programs.ROOT / "target/differential", metavar="DIR")
    arguments = parser.parse_args()
    releases = [arguments.release] if arguments.release else list(programs.CLIENTS)
    arguments.logs.mkdir(parents=True, exist_ok=True)
    if arguments.command == "record":
        with ThreadPoolExecutor() as pool:
            return 0 if all(list(pool.map(lambda one: record(one, arguments.cases, arguments.logs), releases))) else 1
    if not (arguments.ledgermq or arguments.name_server):
        parser.error("compare needs --ledgermq or --name-server")
    if not (arguments.ledgermq or arguments.endpoint):
        if arguments.release == programs.GRPC:
            parser.error(f"--release {programs.GRPC} needs --ledgermq or --endpoint")
        releases = [release for release in releases if release != programs.GRPC]
    with ExitStack() as stack:
        servers = programs.Servers(arguments.name_server, arguments.endpoint)
        if arguments.ledgermq:
            servers = stack.enter_context(programs.ledgermq(arguments.ledgermq, arguments.logs))
        return 0 if compare(releases, servers, arguments.cases, arguments.logs) else 1


if __name__ == "__main__":
    sys.exit(main())
