"""Private namespaces for the deployment tests, with machines on a bridge.

A test runs as process 1 of its own network, mount and PID namespaces, with its files on a tmpfs. It can use fixed
ports and addresses, it reaches no other host, and the kernel removes its processes and mounts when it ends.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import NoReturn, TypeVar

CHECKOUT = Path(__file__).resolve().parents[3]
DEPLOY = CHECKOUT / "deploy"
WORK = Path("/run/sandbox")
BRIDGE_ADDRESS = "10.0.0.9"
WITHIN_S = 180
# Preallocated segments of the default size would fill the tmpfs.
SEGMENT_BYTES = 32 * 1024 * 1024
SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
UNSHARE = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
SKIPPED = 77

T = TypeVar("T")
started = time.monotonic()


def skip(reason: str, *, allowed_in_ci: bool = False) -> NoReturn:
    print(reason, file=sys.stderr)
    sys.exit(1 if "CI" in os.environ and not allowed_in_ci else SKIPPED)


def require(*programs: str, optional: bool = False) -> None:
    missing = [program for program in programs if not shutil.which(program, path=search_path())]
    if missing:
        skip(f"this machine has no {', '.join(missing)}", allowed_in_ci=optional)


def search_path() -> str:
    return f"{os.environ['PATH']}:{SYSTEM_PATH}"


def arguments(description: str | None) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=lambda path: Path(path).resolve(), help="the ledgermq binary")
    return parser


def main(test: Callable[[], None], *, bridge: bool = True) -> None:
    """Starts this program again inside the namespaces, and runs `test` there."""
    require("unshare", "nsenter", "ip", "chroot")
    if "LEDGERMQ_SANDBOX" not in os.environ:
        if os.geteuid() != 0 or subprocess.run([*UNSHARE, "true"], capture_output=True, check=False).returncode:
            skip("only root can create the namespaces of this test")
        kept = {name: value for name, value in os.environ.items() if name.startswith(("HOME", "CARGO", "RUSTUP", "CI"))}
        kept.update(PATH=search_path(), LEDGERMQ_SANDBOX="1", LC_ALL="C.UTF-8")
        os.execvpe("unshare", [*UNSHARE, sys.executable, "-B", "-u", *sys.argv], kept)
    check(os.getpid() == 1, "LEDGERMQ_SANDBOX is set outside the sandbox")
    os.umask(0o022)
    run("mount", "-n", "-t", "tmpfs", "-o", "mode=0755", "sandbox", "/run")
    for name in ["logs", "tmp"]:
        (WORK / name).mkdir(parents=True)
    os.environ["TMPDIR"] = str(WORK / "tmp")
    ip("link set lo up")
    if bridge:
        ip("link add bridge0 address 02:00:00:00:00:09 type bridge")
        ip(f"address add {BRIDGE_ADDRESS}/24 dev bridge0", "link set bridge0 up")
    try:
        test()
    except BaseException as error:
        # Before the logs too, because a long output is often truncated.
        print(f"{type(error).__name__}: {error}", file=sys.stderr)
        for log in sorted((WORK / "logs").iterdir()):
            lines = log.read_text(errors="replace").splitlines()[-15:]
            print(f"--- {log.name}", *(line[:400] for line in lines), sep="\n", file=sys.stderr)
        raise
    step("passed")


def step(text: str) -> None:
    print(f"{time.monotonic() - started:6.1f} s  {text}")


def check(condition: object, message: object) -> None:
    if not condition:
        raise AssertionError(message)


def attempt(*command: object, stdin: str = "", env: Mapping[str, str] | None = None) -> tuple[int, str, str]:
    words, environment = [str(word) for word in command], {**os.environ, **(env or {})}
    ended = subprocess.run(
        words, input=stdin, env=environment, capture_output=True, text=True, timeout=900, check=False
    )
    return ended.returncode, ended.stdout, ended.stderr


def run(*command: object, stdin: str = "", env: Mapping[str, str] | None = None) -> str:
    status, output, errors = attempt(*command, stdin=stdin, env=env)
    check(status == 0, f"{' '.join(map(str, command))} exited with {status}:\n{output}{errors}")
    return output


def rejected(*command: object, because: str, stdin: str = "") -> None:
    status, output, errors = attempt(*command, stdin=stdin)
    check(status != 0 and because in errors, f"{command} must fail with {because!r}:\n{output}{errors}")


def start(log: str, *command: object, env: Mapping[str, str] | None = None) -> subprocess.Popen[bytes]:
    with (WORK / "logs" / log).open("ab") as output:
        words, environment = [str(word) for word in command], {**os.environ, **(env or {})}
        return subprocess.Popen(words, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output)


def wait_for(what: str, result: Callable[[], T | None], within_s: int = WITHIN_S) -> T:
    deadline = time.monotonic() + within_s
    while not (found := result()):
        check(time.monotonic() < deadline, f"waited {within_s} s for {what}")
        time.sleep(0.1)
    return found


def status_of(url: str) -> int:
    """The HTTP status, or 0 if nothing responds."""
    try:
        with urllib.request.urlopen(url, timeout=10) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        return error.code
    except OSError:
        return 0


def ip(*commands: str, namespace: str | None = None) -> None:
    inside = ["nsenter", f"--net=/run/netns/{namespace}"] if namespace else []
    run(*inside, "ip", "-batch", "-", stdin="\n".join(commands) + "\n")


def bind(source: Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    if source.is_dir():
        target.mkdir(exist_ok=True)
    else:
        target.touch()
    run("mount", "-n", "--bind", source, target)


def make_certificate(key: Path, certificate: Path, name: str) -> None:
    run("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", key)
    extensions = ["-addext", f"subjectAltName={name}", "-addext", "basicConstraints=CA:FALSE"]
    run("openssl", "req", "-x509", "-key", key, "-subj", "/CN=test", "-days", "1", *extensions, "-out", certificate)


class Machine:
    """A network namespace at 10.0.0.NUMBER, and a root directory that has only /dev, /proc and /tmp."""

    def __init__(self, number: int) -> None:
        self.name, self.address = f"machine{number}", f"10.0.0.{number}"
        ip(
            f"netns add {self.name}",
            f"link add {self.name} type veth peer name eth0 netns {self.name}",
            f"link set {self.name} master bridge0 up",
        )
        ip("link set lo up", f"address add {self.address}/24 dev eth0", "link set eth0 up", namespace=self.name)
        self.root = WORK / self.name
        for path in ["dev/null", "dev/random", "dev/urandom", "proc"]:
            bind(Path("/", path), self.root / path)
        (self.root / "tmp").mkdir()
        (self.root / "tmp").chmod(0o1777)

    def network(self) -> list[str]:
        return ["nsenter", f"--net=/run/netns/{self.name}"]

    def command(self, words: Sequence[object], user: str = "0:0") -> list[object]:
        return [*self.network(), "chroot", f"--userspec={user}", "--groups=", self.root, *words]

    def unplug(self) -> None:
        """Packets to its address are dropped from now on."""
        ip(f"link delete {self.name}")
