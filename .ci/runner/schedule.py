"""Runs one part after the other, and the tests of a part in parallel, each of them once."""

from __future__ import annotations

import os
import re
import threading
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from . import processes, tiers
from .catalog import Test
from .processes import Attempt

# All their clusters sync to one disk.
REAL_TIME_AT_ONCE_MAX = 6
SEED_VARIABLES = ["PROPTEST_RNG_SEED", "LEDGERMQ_FUZZ_SEED", "LEDGERMQ_SIM_FRESH_FROM"]
SKIP_NOTICE = re.compile(r"^(?:left out|skipped|not run): (.*)", re.IGNORECASE | re.MULTILINE)


@dataclass
class Result:
    test: Test
    may_skip: bool
    # None if the run stopped before this test.
    attempt: Attempt | None = None

    @property
    def skip_reason(self) -> str | None:
        """Set if the test exited with 0, but left something out for lack of a prerequisite."""
        notice = SKIP_NOTICE.search(self.attempt.output) if self.attempt and self.attempt.status == 0 else None
        return notice[1] if notice else None

    @property
    def passed(self) -> bool:
        return self.attempt is not None and self.attempt.status == 0 and (self.may_skip or self.skip_reason is None)


@dataclass
class Part:
    name: str
    results: list[Result]
    # Set at the deadline of the part, or by a signal.
    stop: threading.Event = field(default_factory=threading.Event)
    seconds: float = 0.0

    @property
    def passed(self) -> bool:
        return all(result.passed for result in self.results)


class Run:
    def __init__(
        self, tests: list[Test], tier: tiers.Tier, seed: int, logs: Path, allowed_skips: Sequence[str] = ()
    ) -> None:
        self.parts = [
            Part(name, [Result(test, tiers.matches(test, list(allowed_skips))) for test in own])
            for name, own in tiers.split(tests).items()
        ]
        self.results = [result for part in self.parts for result in part.results]
        self.tier = tier
        self.seed = seed
        self.logs = logs
        self.is_interrupted = False
        self._remaining: Counter[str] = Counter()
        self._lock = threading.Lock()
        self._turn = threading.Lock()

    @property
    def passed(self) -> bool:
        return all(part.passed for part in self.parts)

    def execute(self) -> None:
        for part in self.parts:
            if len(self.parts) > 1 and not self.is_interrupted:
                print(f"== part {part.name}: {len(part.results)} tests", flush=True)
            self._execute(part)

    def interrupt(self) -> None:
        self.is_interrupted = True
        for part in self.parts:
            part.stop.set()

    def log_of(self, test: Test) -> Path:
        return self.logs / f"{test.program.replace('/', '.')}.log"

    def _execute(self, part: Part) -> None:
        started = time.monotonic()
        self._remaining = Counter(result.test.program for result in part.results)
        limit = threading.Timer(self.tier.run_limit_s, part.stop.set)
        limit.daemon = True
        limit.start()
        cores = os.cpu_count() or 1
        for name, at_once in ("cpu-bound", cores), ("real-time", min(cores + 1, REAL_TIME_AT_ONCE_MAX)), ("alone", 1):
            phase = [result for result in part.results if tiers.phase_of(result.test) == name]
            phase.sort(key=lambda result: not tiers.matches(result.test, tiers.LONG))
            with ThreadPoolExecutor(at_once) as pool:
                list(pool.map(partial(self._run_in_turn, part), phase))
        limit.cancel()
        part.seconds = time.monotonic() - started

    def _run_in_turn(self, part: Part, result: Result) -> None:
        with self._turn if tiers.matches(result.test, tiers.ONE_AT_A_TIME) else nullcontext():
            self._run(part, result)

    def _run(self, part: Part, result: Result) -> None:
        if part.stop.is_set():
            return
        test, variables = result.test, dict.fromkeys(SEED_VARIABLES, str(self.seed))
        limit_s = tiers.test_limit_s(self.tier, test)
        attempt = result.attempt = processes.run(test.command, test.cwd, variables, limit_s, part.stop)
        status = "killed" if attempt.status is None else f"status {attempt.status}"
        with self._lock, self.log_of(test).open("a", encoding="utf-8") as log:
            log.write(f"==== {test.id}: {status} after {attempt.seconds:.1f} s\n{attempt.output}\n")
            if not result.passed:
                print(f"{'skipped' if attempt.status == 0 else 'failed '} {test.id}", flush=True)
            self._remaining[test.program] -= 1
            if not self._remaining[test.program]:
                own = [other for other in part.results if other.test.program == test.program]
                seconds = sum(other.attempt.seconds for other in own if other.attempt)
                passed = sum(other.passed for other in own)
                print(f"{passed:>4} of {len(own):<4} {seconds:>6.1f} s  {test.program}", flush=True)
