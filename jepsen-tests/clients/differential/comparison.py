"""Finds the differences between two sets of results, and checks them against the accepted ones."""

import re
import tomllib
from dataclasses import dataclass
from pathlib import Path

from recordings import Results

HERE = Path(__file__).resolve().parent
ACCEPTED = HERE / "accepted.toml"
MANUALS = [HERE.parents[2] / "docs/reference" / page for page in ("rocketmq-4.md", "compatibility.md")]
HEADING = "Differences from RocketMQ"
ABSENT = "(absent)"
WHOLE_CASE = "(case)"


@dataclass(frozen=True)
class Difference:
    release: str
    case: str
    value: str
    rocketmq: str
    ledgermq: str

    def __str__(self) -> str:
        return f"{self.release} {self.case} {self.value}: RocketMQ {self.rocketmq} | LedgerMQ {self.ledgermq}"


@dataclass(frozen=True)
class Accepted:
    """An entry of accepted.toml, which describes the fields."""

    name: str
    case: str
    value: str
    rocketmq: str
    ledgermq: str
    release: str = r"[\d.]+"
    depends_on_deployment: bool = False

    def covers(self, difference: Difference) -> bool:
        fields = ("release", "case", "value", "rocketmq", "ledgermq")
        matches = all(re.fullmatch(getattr(self, field), getattr(difference, field)) for field in fields)
        return matches and difference.value != WHOLE_CASE


def differences(release: str, recorded: Results, observed: Results) -> list[Difference]:
    found = []
    for case in sorted(recorded.keys() | observed.keys()):
        if case not in observed:
            found.append(Difference(release, case, WHOLE_CASE, "recorded", "did not run"))
        elif case not in recorded:
            found.append(Difference(release, case, WHOLE_CASE, "not recorded", "ran"))
        elif "aborted" in observed[case]:
            found.append(Difference(release, case, WHOLE_CASE, "completed", f"aborted: {observed[case]['aborted']}"))
        else:
            for name in sorted(recorded[case].keys() | observed[case].keys()):
                theirs, ours = recorded[case].get(name, ABSENT), observed[case].get(name, ABSENT)
                if theirs != ours:
                    found.append(Difference(release, case, name, theirs, ours))
    return found


def documented() -> set[str]:
    """Returns the names in the manual's tables of differences whose row has all four columns filled."""
    sections = (re.search(rf"(?ms)^#+ {HEADING}\n(.*?)(?=^#|\Z)", manual.read_text()) for manual in MANUALS)
    lines = [line for section in sections if section for line in section[1].splitlines()]
    rows = ([cell.strip(" `") for cell in re.split(r"(?<!\\)\|", line)[1:-1]] for line in lines)
    return {row[0] for row in rows if len(row) == 4 and all(row)}


def read_accepted() -> list[Accepted]:
    return [Accepted(**entry) for entry in tomllib.loads(ACCEPTED.read_text()).get("difference", [])]


def unaccepted(found: list[Difference]) -> list[Difference]:
    accepted = read_accepted()
    return [difference for difference in found if not any(entry.covers(difference) for entry in accepted)]


def problems(found: list[Difference], releases: list[str], whole: bool) -> list[str]:
    """Lists what fails a comparison. `whole` says that no case of the releases was left out."""
    accepted = read_accepted()
    listed = list(map(str, unaccepted(found)))
    for entry in accepted:
        for release in releases:
            occurs = any(difference.release == release and entry.covers(difference) for difference in found)
            if whole and re.fullmatch(entry.release, release) and not (occurs or entry.depends_on_deployment):
                listed.append(f"{release} no longer differs in this way; update {ACCEPTED.name}: {entry}")
    for name in sorted({entry.name for entry in accepted} - documented()):
        listed.append(f'the accepted difference "{name}" has no row under "{HEADING}" in the manual')
    return listed
