"""Runs the gate: the tests that every change must pass. See docs/internals/testing.md."""

import argparse
import os
import random
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from . import catalog, docker, report, tiers
from .catalog import Test
from .history import History
from .schedule import Run

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "ledgermq-tests"
GATE_SEED = 1
SEED_MAX = 2**32 - 1


def parse_arguments(words: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=".ci/test", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="a directory, program, module or test, as in --list")
    tier = parser.add_mutually_exclusive_group()
    tier.add_argument("--quick", action="store_true", help="omit the slowest programs of the gate")
    tier.add_argument("--all", action="store_true", help="run the full tier, and install what it needs first")
    parser.add_argument(
        "--part",
        action="append",
        default=[],
        choices=tiers.PARTS,
        metavar="PART",
        help=f"run only this part of the full tier; repeatable. One of: {', '.join(tiers.PARTS)}",
    )
    parser.add_argument(
        "--allow-skip",
        action="append",
        default=[],
        metavar="NAME",
        help="pass these tests even if they lack a prerequisite; repeatable",
    )
    parser.add_argument("--failed", action="store_true", help="run only tests that failed or did not start last time")
    parser.add_argument("--list", action="store_true", help="print the selected tests instead of running them")
    parser.add_argument("--seed", type=int, help=f"for random tests (default: {GATE_SEED}; with --all a fresh one)")
    parser.add_argument("--no-install", action="store_true", help="with --all: skip .ci/install")
    arguments = parser.parse_intermixed_args(words)
    if arguments.part and arguments.quick:
        parser.error("--part selects from the full tier, and --quick from the gate; use one of them")
    arguments.all = arguments.all or bool(arguments.part)
    arguments.names = [name.rstrip("/:") for name in arguments.names]
    arguments.allow_skip = [name.rstrip("/:") for name in arguments.allow_skip]
    if arguments.seed is None:
        arguments.seed = random.randint(1, SEED_MAX) if arguments.all else GATE_SEED
    if not 0 <= arguments.seed <= SEED_MAX:
        parser.error(f"--seed {arguments.seed}: must be between 0 and {SEED_MAX}")
    return arguments


def select(tests: list[Test], arguments: argparse.Namespace, history: History) -> list[Test]:
    names = arguments.names
    if unknown := tiers.unmatched(tests, names + arguments.allow_skip):
        sys.exit(f"no test matches {', '.join(unknown)}; `.ci/test --all --list` prints the names")
    if arguments.part:
        parts = tiers.split(tests)
        if empty := [part for part in arguments.part if part not in parts]:
            sys.exit(f"--part {', '.join(empty)} has no tests")
        tests = [test for part, own in parts.items() if part in arguments.part for test in own]
        if elsewhere := tiers.unmatched(tests, names):
            sys.exit(f"--part {', '.join(arguments.part)} does not have {', '.join(elsewhere)}; use --all instead")
    if not arguments.all:
        tests = [test for test in tests if tiers.in_gate(test)]
        if outside := tiers.unmatched(tests, names):
            sys.exit(f"only the full tier has {', '.join(outside)}; add --all")
    if arguments.quick:
        tests = [test for test in tests if tiers.is_quick(test)]
        if slow := tiers.unmatched(tests, names):
            sys.exit(f"--quick omits {', '.join(slow)}; run without it")
    if arguments.failed:
        failed = history.failed()
        tests = [test for test in tests if test.id in failed]
    return [test for test in tests if not names or tiers.matches(test, names)]


def main() -> int:
    arguments = parse_arguments(sys.argv[1:])
    history = History(CACHE / "runs")
    tests = tiers.with_variants(catalog.build())
    if stale := tiers.stale_names(tests):
        sys.exit(f"{tiers.__file__} names tests that do not exist, or are in an earlier part: {', '.join(stale)}")
    tests = select(tests, arguments, history)
    if arguments.list:
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        sys.stdout.writelines(f"{test.id}\n" for test in tests)
        return 0
    if not tests:
        sys.exit("nothing to run: no selected test has failed" + ("" if arguments.all else " in the gate; try --all"))

    if not all(map(tiers.in_gate, tests)):
        os.environ["PATH"] = f"{CACHE / 'tools/bin'}{os.pathsep}{os.environ['PATH']}"
        if not arguments.no_install and subprocess.call([catalog.ROOT / ".ci/install", "--all"]) != 0:
            sys.exit("`.ci/install --all` failed, so no test ran; --no-install skips it")
    tier = tiers.FULL if arguments.all else tiers.GATE
    run = Run(tests, tier, arguments.seed, history.new_logs(), arguments.allow_skip)
    for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, lambda *_: run.interrupt())
    print(f"{len(tests)} tests, seed {run.seed}, logs in {run.logs}", flush=True)
    with ExitStack() as services:
        if any(tiers.matches(test, tiers.CONTAINERS) for test in tests):
            services.enter_context(docker.engine(run.logs / "dockerd.log"))
        run.execute()
    summary = report.summary(run)
    history.record(run, summary)
    print("", *summary, sep="\n")
    return 0 if run.passed else 1
