"""The summary of a run. It explains the failures in one page, because CI systems often keep only the end of a log."""

import re

from . import tiers
from .catalog import Test
from .processes import Attempt
from .schedule import Run

# Leaves room for the last line of .ci/run in a page of 60.
PAGE_LINES = 58
COLUMNS = 600
DETAILED_MAX = 5
NAMED_MAX = 5
MESSAGE_START = re.compile(r"thread '.*panicked at|Error: |error(\[E\d+\])?: |(FAIL|ERROR): ")
BACKTRACE = re.compile(r"^[Ss]tack backtrace:\n( +(\d+:|at) .*\n)*", re.MULTILINE)
NOISE = re.compile(r"note: .*RUST_BACKTRACE|running \d+ tests?$|test result: |failures:$|.* --- FAILED$|\s*$")
TAIL_LINES = 8


def message(output: str) -> list[str]:
    """The lines from the first panic or error on; the last lines if there is none."""
    output = BACKTRACE.sub("", output).partition("\nfailures:\n\nfailures:\n")[0]
    lines = [line for line in output.splitlines() if not NOISE.match(line)]
    start = next((at for at, line in enumerate(lines) if MESSAGE_START.match(line)), None)
    return lines[-TAIL_LINES:] if start is None else lines[start:]


def shorten(lines: list[str], count: int) -> list[str]:
    """Keeps both ends: a panic starts with its location, and a simulation ends with its violations."""
    if len(lines) > count:
        tail = (count - 1) // 3
        lines = [*lines[: count - tail - 1], f"[{len(lines) - count + 1} more lines]", *lines[len(lines) - tail :]]
    return [line[:COLUMNS] for line in lines]


def details(run: Run, test: Test, attempt: Attempt, count: int) -> list[str]:
    limit_s = tiers.test_limit_s(run.tier, test)
    if attempt.status is not None:
        ending = f"exit status {attempt.status} after {attempt.seconds:.0f} s"
    elif attempt.seconds >= limit_s:
        ending = f"killed at its deadline of {limit_s:g} s"
    else:
        ending = f"killed after {attempt.seconds:.0f} s"
    body = [
        ending,
        *(f"| {line}" for line in shorten(message(attempt.output), count - 4)),
        f"repeat: {run.tier.command} --seed {run.seed} {test.id}",
        f"log: {run.log_of(test)}" + (f", files: {attempt.files}" if attempt.files else ""),
    ]
    return [f"FAILED {test.id}", *(f"    {line}" for line in body)]


def summary(run: Run) -> list[str]:
    ran = [(result.test, result.attempt) for result in run.results if result.attempt]
    failed = [(test, attempt) for test, attempt in ran if attempt.status != 0]
    skipped = [result for result in run.results if result.skip_reason is not None]
    notices = [f"SKIPPED {result.test.id}: {result.skip_reason}" for result in skipped]
    not_run, passed = len(run.results) - len(ran), len(ran) - len(failed) - len(notices)
    detailed = failed[:DETAILED_MAX]

    end = shorten([f"FAILED {test.id}" for test, _ in failed[DETAILED_MAX:]], NAMED_MAX)
    if unexpected := [result.test.id for result in skipped if not result.may_skip]:
        end.append(
            f"{len(unexpected)} SKIPPED tests fail their parts. Install what they lack, "
            f"or name each, as in --allow-skip {unexpected[0]}"
        )
    if run.is_interrupted:
        end.append(f"The run was stopped by a signal; {not_run} tests did not start.")
    elif late := [part.name for part in run.parts if part.stop.is_set()]:
        limit = f"stopped at its limit of {run.tier.run_limit_s:g} s"
        end.append(f"Each of these parts was {limit}: {', '.join(late)}; {not_run} tests did not start.")
    if not run.passed:
        end.append(f"Run what has not passed: {run.tier.command} --seed {run.seed} --failed")
    if len(run.parts) > 1:
        times = (f"{part.name} {part.seconds:.0f} s{'' if part.passed else ' FAILED'}" for part in run.parts)
        end.append(f"Parts: {', '.join(times)}")
    end.append(f"{sum(part.seconds for part in run.parts):.0f} s, seed {run.seed}, logs in {run.logs}")
    end.append(f"{passed} passed, {len(failed)} failed, {len(notices) + not_run} skipped")
    share = (PAGE_LINES - len(end)) // max(len(detailed), 1)
    return [*notices, *(line for failure in detailed for line in details(run, *failure, share)), *end]
