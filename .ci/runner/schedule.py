"""Runs tests in parallel, each of them once."""

from __future__ import annotations

import os
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path

from . import processes, tiers
from .catalog import Test
from .processes import Attempt

# All their clusters sync to one disk.
REAL_TIME_AT_ONCE_MAX = 6
SEED_VARIABLES = ["PROPTEST_RNG_SEED", "LEDGERMQ_FUZZ_SEED", "LEDGERMQ_SIM_FRESH_FROM"]


@dataclass
class Result:
    test: Test
    # None if the run stopped before this test.
    attempt: Attempt | None = None

    @property
    def passed(self) -> bool:
        return self.attempt is not None and self.attempt.status == 0


class Run:
    def __init__(self, tests: list[Test], tier: tiers.Tier, seed: int, logs: Path) -> None:
        self.results = [Result(test) for test in tests]
        self.tier = tier
        self.seed = seed
        self.logs = logs
        self.stop = threading.Event()
        self.seconds = 0.0
        self._remaining = Counter(test.program for test in tests)
        self._lock = threading.Lock()
        self._turn = threading.Lock()

    def execute(self) -> None:
        started = time.monotonic()
        limit = threading.Timer(self.tier.run_limit_s, self.stop.set)
        limit.daemon = True
        limit.start()
        cores = os.cpu_count() or 1
        for is_cpu_bound, at_once in (True, cores), (False, min(cores + 1, REAL_TIME_AT_ONCE_MAX)):
            phase = [result for result in self.results if tiers.matches(result.test, tiers.CPU_BOUND) == is_cpu_bound]
            phase.sort(key=lambda result: not tiers.matches(result.test, tiers.LONG))
            with ThreadPoolExecutor(at_once) as pool:
                list(pool.map(self._run_in_turn, phase))
        limit.cancel()
        self.seconds = time.monotonic() - started

    def log_of(self, test: Test) -> Path:
        return self.logs / f"{test.program.replace('/', '.')}.log"

    def _run_in_turn(self, result: Result) -> None:
        with self._turn if tiers.matches(result.test, tiers.ONE_AT_A_TIME) else nullcontext():
            self._run(result)

    def _run(self, result: Result) -> None:
        if self.stop.is_set():
            return
        test, variables = result.test, dict.fromkeys(SEED_VARIABLES, str(self.seed))
        attempt = result.attempt = processes.run(test.command, test.cwd, variables, self.tier.test_limit_s, self.stop)
        status = "killed" if attempt.status is None else f"status {attempt.status}"
        with self._lock, self.log_of(test).open("a", encoding="utf-8") as log:
            log.write(f"==== {test.id}: {status} after {attempt.seconds:.1f} s\n{attempt.output}\n")
            if not result.passed:
                print(f"failed  {test.id}", flush=True)
            self._remaining[test.program] -= 1
            if not self._remaining[test.program]:
                own = [other.attempt for other in self.results if other.test.program == test.program and other.attempt]
                passed, seconds = sum(other.status == 0 for other in own), sum(other.seconds for other in own)
                print(f"{passed:>4} of {len(own):<4} {seconds:>6.1f} s  {test.program}", flush=True)
