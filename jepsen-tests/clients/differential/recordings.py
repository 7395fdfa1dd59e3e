"""The results recorded from RocketMQ: a folder for each release, and in it a text file for each subject."""

from itertools import groupby
from pathlib import Path

# The named values of each case.
Results = dict[str, dict[str, str]]

FOLDER = Path(__file__).resolve().parent / "recorded"


def read(release: str) -> Results:
    results: Results = {}
    for file in sorted((FOLDER / release).glob("*.txt")):
        for section in file.read_text().strip("\n").split("\n\n"):
            heading, *lines = section.split("\n")
            results[heading.strip("[]")] = {name: value for name, _, value in (line.partition(" = ") for line in lines)}
    return results


def write(release: str, results: Results) -> None:
    folder = FOLDER / release
    folder.mkdir(parents=True, exist_ok=True)
    for file in folder.glob("*.txt"):
        file.unlink()
    for subject, cases in groupby(sorted(results), key=lambda case: case.partition(".")[0]):
        sections = (
            f"[{case}]\n" + "".join(f"{name} = {value}\n" for name, value in sorted(results[case].items()))
            for case in cases
        )
        (folder / f"{subject}.txt").write_text("\n".join(sections))
