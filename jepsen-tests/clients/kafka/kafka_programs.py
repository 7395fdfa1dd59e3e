"""Installs and builds the programs that use Kafka's clients."""

import os
import sys
import threading
from collections.abc import Callable
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "differential"))

from programs import JAVA_FLAGS, installed

HERE = Path(__file__).resolve().parent
JAVA_BUILD = threading.Lock()


def java(folder: Path, sources: list[Path], profile: str = "") -> list[str]:
    """Returns the command that runs a class of these sources, without the name of the class."""
    pom = folder / "pom.xml"
    maven = ["mvn", "--quiet", "--batch-mode", "-f", str(pom), *([f"-P{profile}"] if profile else [])]
    with JAVA_BUILD:
        copy = [*maven, "dependency:copy-dependencies"]
        jars = installed("kafka-jars", [pom], profile, lambda to: [*copy, f"-DoutputDirectory={to}"])
        javac = ["javac", *(f"-J{flag}" for flag in JAVA_FLAGS), "-proc:none", "-cp", f"{jars}/*", *map(str, sources)]
        classes = installed("kafka-classes", sources, jars.name, lambda to: [*javac, "-d", str(to)])
    return ["java", *JAVA_FLAGS, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", f"{classes}:{jars}/*"]


def java_cases(main: str) -> list[str]:
    return [*java(HERE / "java", sorted(HERE.glob("java/*.java"))), main]


def python(program: Path, folder: Path | None = None) -> list[str]:
    """Returns the command that runs a program with the packages of the `requirements.txt` in the folder or beside it."""
    requirements = (folder or program.parent) / "requirements.txt"
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "-r", str(requirements)]
    packages = installed("kafka-python", [requirements], sys.version, lambda to: [*pip, "--target", str(to)])
    return ["env", f"PYTHONPATH={packages}", sys.executable, str(program)]


def franz_go(package: str = "") -> list[str]:
    folder = HERE / "go" / package
    build = ["env", "CGO_ENABLED=0", "go", "build", "-C", str(folder), "-buildvcs=false", "-o"]
    built = installed("kafka-go", [folder / "main.go", HERE / "go/go.sum"], "", lambda to: [*build, f"{to}/program"])
    return [str(built / "program")]


def as_administrator(command: list[str]) -> list[str]:
    """`KAFKA_ADMINISTRATOR` is `USER:SECRET` if the other programs run as an ordinary user."""
    user, _, secret = os.environ.get("KAFKA_ADMINISTRATOR", "").partition(":")
    return ["env", f"LEDGERMQ_ACCESS_KEY={user}", f"LEDGERMQ_SECRET_KEY={secret}", *command] if user else command


PROGRAMS: dict[str, Callable[[], list[str]]] = {
    "java": lambda: java_cases("Clients"),
    "tools": lambda: java_cases("Tools"),
    "admin-tools": lambda: as_administrator(java_cases("AdminTools")),
    "admin-cli": lambda: as_administrator(python(HERE / "python/admin_cli.py")),
    "librdkafka": lambda: python(HERE / "python/librdkafka_cases.py"),
    "franz-go": franz_go,
}

if __name__ == "__main__":
    for install in PROGRAMS.values():
        install()
