"""Runs the runner on a real test program, fixture.rs."""

import io
import re
import subprocess
import tempfile
import unittest
from contextlib import redirect_stdout, suppress
from dataclasses import replace
from pathlib import Path

from . import catalog, cli, report, tiers
from .history import History
from .schedule import Run


class RunnerTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        directory = tempfile.TemporaryDirectory()
        cls.addClassCleanup(directory.cleanup)
        cls.directory = Path(directory.name)
        cls.executable = str(cls.directory / "fixture")
        source = Path(__file__).with_name("fixture.rs")
        subprocess.run(["rustc", "--edition=2024", "--test", source, "-o", cls.executable], check=True)

    def execute(self, *names, cwd=None, allowed_skips=(), **limits):
        cwd = cwd or Path(tempfile.mkdtemp(dir=self.directory))
        tests = {test.name: test for test in catalog.tests_of("fixture", self.executable, cwd)}
        run = Run([tests[name] for name in names], replace(tiers.GATE, **limits), 7, cwd, allowed_skips)
        with redirect_stdout(io.StringIO()):
            run.execute()
        return run, "\n".join(report.summary(run))

    def assert_process_ended(self, output):
        pid = re.search(r"process (\d+)", output)[1]
        with suppress(FileNotFoundError, ProcessLookupError):
            self.assertEqual(Path(f"/proc/{pid}/cmdline").read_text(), "")

    def test_one_page_explains_any_number_of_panics(self):
        for count in 1, 30:
            run, page = self.execute("passes", *["panics"] * count)
            self.assertLess(len(page.splitlines()), 60)
            self.assertIn("FAILED fixture::panics", page)
            self.assertIn('seed Ok("7") is bad', page)
            self.assertIn("repeat: .ci/test --seed 7 fixture::panics", page)
            self.assertIn(f"1 passed, {count} failed", page)
            self.assertIn("trace\n" * 100, (run.logs / "fixture.log").read_text())

    def test_a_hung_test_is_killed_with_its_children_and_its_output_is_shown(self):
        _, page = self.execute("hangs", test_limit_s=3)
        self.assertIn("FAILED fixture::hangs\n    killed at its deadline of 3 s", page)
        self.assert_process_ended(page)

    def test_the_run_stops_at_its_limit(self):
        run, page = self.execute(*["hangs"] * 6, "passes", run_limit_s=0.2)
        self.assertIn("stopped at its limit", page)
        self.assertFalse(any(result.passed for result in run.results))

    def test_a_passed_test_leaves_no_daemon_and_no_directory(self):
        run, _ = self.execute("starts_a_daemon")
        output = run.results[0].attempt.output
        self.assert_process_ended(output)
        self.assertFalse(Path(re.search(r"directory (.*)", output)[1]).exists())

    def test_a_failed_test_is_never_repeated(self):
        _, page = self.execute("fails_at_first")
        self.assertIn("0 passed, 1 failed", page)

    def test_a_missing_prerequisite_is_reported(self):
        _, page = self.execute("lacks_a_tool")
        self.assertIn("SKIPPED fixture::lacks_a_tool: jq is not installed", page)
        self.assertIn("0 passed, 0 failed, 1 skipped", page)

    def test_a_skipped_test_fails_unless_it_is_named(self) -> None:
        for allowed, passes in ([], False), (["fixture::passes"], False), (["fixture::lacks_a_tool"], True):
            run, page = self.execute("passes", "lacks_a_tool", allowed_skips=allowed)
            self.assertEqual(run.passed, passes)
            self.assertEqual("--allow-skip fixture::lacks_a_tool" in page, not passes)
        self.assertFalse(self.execute("panics", allowed_skips=["fixture"])[0].passed)

    def test_a_part_that_reaches_its_limit_does_not_stop_the_next(self) -> None:
        tests = {test.name: test for test in catalog.tests_of("fixture", self.executable, self.directory)}
        selected = [tests["hangs"], replace(tests["passes"], program="jepsen-tests/soak")]
        run = Run(selected, replace(tiers.FULL, run_limit_s=3), 7, self.directory)
        with redirect_stdout(io.StringIO()):
            run.execute()
        self.assertEqual([(part.name, part.passed) for part in run.parts], [("gate", False), ("soak", True)])
        self.assertRegex("\n".join(report.summary(run)), r"Parts: gate \d+ s FAILED, soak \d+ s\n")

    def test_a_failure_is_remembered_until_the_test_passes(self):
        history = History(self.directory)
        history.record(self.execute("fails_at_first", cwd=self.directory)[0], [])
        history.record(self.execute("passes")[0], [])
        self.assertEqual(history.failed(), {"fixture::fails_at_first"})
        history.record(self.execute("fails_at_first", cwd=self.directory)[0], [])
        self.assertEqual(history.failed(), set())

    def test_a_test_that_runs_alone_starts_after_the_others_have_ended(self):
        tests = {test.name: test for test in catalog.tests_of("fixture", self.executable, self.directory)}
        selected = [replace(tests["passes"], program="cli/allocations"), tests["hangs"]]
        run = Run(selected, replace(tiers.GATE, test_limit_s=3), 7, self.directory)
        with redirect_stdout(io.StringIO()) as output:
            run.execute()
        self.assertRegex(output.getvalue(), r"(?s)failed  fixture::hangs.*1 of 1 .* cli/allocations")

    def test_a_new_program_is_in_the_gate(self):
        for program, expected in ("jepsen-tests/chaos", False), ("jepsen-tests/chaos_new", True):
            self.assertEqual(tiers.in_gate(catalog.Test(program, "test", [], self.directory)), expected)


class PartsTest(unittest.TestCase):
    def setUp(self) -> None:
        """One test for each name in tiers.py, and a new program."""
        names = [*(name for names in tiers.PART_NAMES.values() for name in names), *tiers.OTHER_NAMES, "new"]
        ids = sorted({f"{name.replace('*', 'x')}::test" for name in names})
        self.tests = tiers.with_variants([catalog.Test(*id.split("::", 1), [], Path()) for id in ids])

    def select(self, *words: str) -> list[str]:
        return sorted(test.id for test in cli.select(self.tests, cli.parse_arguments(list(words)), History(Path())))

    def test_every_test_is_in_exactly_one_part(self) -> None:
        parts = [self.select("--part", part) for part in tiers.PARTS]
        self.assertEqual(sorted(id for part in parts for id in part), sorted(test.id for test in self.tests))
        self.assertEqual(self.select("--all"), sorted(test.id for test in self.tests))
        self.assertEqual(self.select(), self.select("--part", "gate"))
        self.assertEqual(self.select("--part", "soak"), ["jepsen-tests/soak::test"])

    def test_a_name_without_a_test_in_its_part_is_reported(self) -> None:
        self.assertEqual(tiers.stale_names(self.tests), [])
        # The remaining tests of that program are in the part `mixed`.
        tests = [test for test in self.tests if test.id != "jepsen-tests/chaos::test"]
        self.assertEqual(tiers.stale_names(tests), ["jepsen-tests/chaos"])

    def test_a_name_that_selects_nothing_is_rejected(self) -> None:
        for words in ["--allow-skip", "missing"], ["--part", "soak", "jepsen-tests/chaos"]:
            with self.assertRaisesRegex(SystemExit, words[-1]):
                self.select(*words)
