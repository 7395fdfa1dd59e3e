"""What is kept between runs, outside the clone: the logs, and the tests that have not passed."""

import os
import shutil
import time
from pathlib import Path

from .schedule import Run

RUNS_KEPT = 20


def read_lines(file: Path) -> list[str]:
    return file.read_text(encoding="utf-8").splitlines() if file.exists() else []


def write_lines(file: Path, lines: list[str]) -> None:
    file.write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")


class History:
    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def new_logs(self) -> Path:
        """Also deletes the oldest runs, with the temporary files of their failed tests."""
        logs = self.directory / f"{time.strftime('%Y%m%d-%H%M%S', time.gmtime())}-{os.getpid()}"
        logs.mkdir(parents=True)
        for old in sorted(self.directory.glob("[0-9]*"))[:-RUNS_KEPT]:
            for directory in [*read_lines(old / "files.txt"), str(old)]:
                shutil.rmtree(directory, ignore_errors=True)
        return logs

    def failed(self) -> set[str]:
        return set(read_lines(self.directory / "failed.txt"))

    def record(self, run: Run, summary: list[str]) -> None:
        """A test counts as failed until a run passes it, so running other tests does not forget it."""
        write_lines(run.logs / "summary.txt", summary)
        files = [str(result.attempt.files) for result in run.results if result.attempt and result.attempt.files]
        write_lines(run.logs / "files.txt", files)
        selected = {result.test.id for result in run.results}
        passed = {result.test.id for result in run.results if result.passed}
        write_lines(self.directory / "failed.txt", sorted((self.failed() | selected) - passed))
