#!/usr/bin/env python3
"""Types the shell blocks of the README, of Start and of the secured cluster, and compares their output.

`...` in the manual's output stands for any text within a line. Only what needs a compiler, a login or systemd is
replaced: `cargo` provides the binary under test, and `ssh`, `scp`, `sudo` and `systemctl` act on throw-away machines.
"""

from __future__ import annotations

import base64
import hmac
import json
import os
import re
import shlex
import socket
import ssl
import struct
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

import sandbox
from packages import SMALL_SEGMENTS, Host, stop
from sandbox import (
    CHECKOUT,
    DEPLOY,
    WORK,
    attempt,
    check,
    rejected,
    run,
    step,
    wait_for,
)

SECURE_PAGE = "docs/operate/secure-cluster.md"
COMMANDS_MAX = 5
BLOCKS = re.compile(r"^```sh\n(.*?)^```\n(?:\n```text\n(.*?)^```\n)?", re.MULTILINE | re.DOTALL)
CARGO = """
profile=$(echo "$*" | sed -n 's/.*--profile \\([a-z]*\\).*/\\1/p')
grep -qxF "[profile.${profile:-release}]" "$CHECKOUT/Cargo.toml"
[ "$1" != install ] || exec test -f "$CHECKOUT/$4/src/main.rs"
mkdir -p "target/$profile" && ln -sf "$BINARY" "target/$profile/ledgermq"
[ "$1" = build ] || { shift 4; exec "target/$profile/ledgermq" "$@"; }
"""
SUDO = """
[ "$1" = -u ] || exec "$@"
user=$2; shift 2
exec setpriv --reuid "$user" --regid "$user" --init-groups "$@"
"""


@dataclass
class Block:
    script: str
    output: str


def blocks(page: str, heading: str = "") -> list[Block]:
    text = (CHECKOUT / page).read_text()
    if heading:
        text = text.split(f"## {heading}\n")[1].split("\n## ")[0]
    return [Block(script, output) for script, output in BLOCKS.findall(text)]


def program(path: Path, script: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
    path.write_text(f"#!/bin/sh\nset -e\n{script}")
    path.chmod(0o755)


class Terminal:
    """A user with an empty home directory, and `ledgermq` on the path if it is installed."""

    def __init__(self, home: Path, binary: Path, *, is_installed: bool = True) -> None:
        self.home = home
        program(home / "bin/cargo", CARGO)
        if is_installed:
            (home / "bin/ledgermq").symlink_to(binary)
        self.env = {"PATH": f"{home}/bin:{os.environ['PATH']}", "CHECKOUT": str(CHECKOUT), "BINARY": str(binary)}
        self.env.update(SMALL_SEGMENTS, XDG_CONFIG_HOME=str(home / "config"))

    def shell(self, script: str) -> list[str]:
        return ["bash", "-e", "-o", "pipefail", "-c", f"cd {shlex.quote(str(self.home))}\n{script}"]

    def sh(self, script: str) -> str:
        return run(*self.shell(script), env=self.env)

    def fails(self, script: str, because: str) -> None:
        status, output, errors = attempt(*self.shell(script), env=self.env)
        check(status != 0 and re.search(because, output + errors), f"{script} must fail with {because!r}: {errors}")

    def type(self, block: Block) -> None:
        printed = self.sh(block.script)
        pattern = re.escape(block.output).replace(re.escape("..."), ".*")
        check(not pattern or re.fullmatch(pattern, printed), f"{block.script}printed\n{printed}and not\n{block.output}")

    def start_dev(self, command: str) -> subprocess.Popen[bytes]:
        log = WORK / "logs" / self.home.name
        dev = sandbox.start(log.name, *self.shell(f"exec {command}"), env=self.env)
        wait_for("dev", lambda: dev.poll() is not None or "Ctrl-C stops it" in log.read_text())
        check(dev.poll() is None, f"{command} has exited")
        return dev


def test_start(binary: Path) -> None:
    step("README")
    terminal = Terminal(WORK / "readme", binary, is_installed=False)
    first, *rest = blocks("README.md")
    start_cluster, run_tests = first.script.splitlines()
    run(CHECKOUT / run_tests.split()[0], "--help")
    dev = terminal.start_dev(start_cluster)
    for port in [8080, 8081, 9876, 9092, 1883]:
        socket.create_connection(("127.0.0.1", port)).close()
    check(sandbox.status_of("http://127.0.0.1:8080/") == 200, "the console responds")
    for block in rest:
        terminal.type(block)
    stop(dev)
    for page in sorted((CHECKOUT / "docs/start").glob("*.md")):
        step(page.name)
        is_install = page.name == "install.md"
        terminal = Terminal(WORK / page.stem, binary, is_installed=not is_install)
        typed = [block for block in blocks(str(page)) if block.script != "ledgermq dev\n"]
        running = [terminal.start_dev("ledgermq dev")] if typed and not is_install else []
        for block in typed:
            terminal.type(block)
        stop(*running)


def remoting_call(
    address: str, code: int, fields: Mapping[str, str], secret: str, tls: ssl.SSLContext | None
) -> tuple[int, bytes]:
    """One request of a RocketMQ 4 client. Returns the response's code, or -1 if the port closes, and its body."""
    body = b"remoting" if "producerGroup" in fields else b""
    fields = {**fields, "AccessKey": "admin"}
    signed = "".join(value for _, value in sorted(fields.items())).encode() + body
    fields["Signature"] = base64.b64encode(hmac.digest(secret.encode(), signed, "sha1")).decode()
    header = json.dumps({"code": code, "language": "JAVA", "version": 409, "opaque": 1, "extFields": fields}).encode()
    host, port = address.split(":")
    connection = socket.create_connection((host, int(port)), timeout=60)
    with tls.wrap_socket(connection, server_hostname=host) if tls else connection as stream:
        try:
            stream.sendall(struct.pack(">II", 4 + len(header) + len(body), len(header)) + header + body)
            response = stream.makefile("rb")
            length, header_length = struct.unpack(">II", response.read(8))
        except (ConnectionError, struct.error):
            return -1, b""
        return json.loads(response.read(header_length))["code"], response.read(length - 4 - header_length)


def check_rocketmq_4(host: str, files: Path) -> None:
    secret, tls = (files / "admin-secret").read_text().strip(), ssl.create_default_context(cafile=files / "ca.pem")
    tls.verify_flags |= ssl.VERIFY_X509_STRICT
    route = (f"{host}:9876", 105, {"topic": "checks"})
    brokers = json.loads(re.sub(rb"([{,])(\d+):", rb'\1"\2":', remoting_call(*route, secret, tls)[1]))
    message = {"producerGroup": "shop", "topic": "checks", "defaultTopic": "TBW102", "defaultTopicQueueNums": "4"}
    message.update(queueId="0", sysFlag="0", bornTimestamp="0", flag="0")
    send = (brokers["brokerDatas"][0]["brokerAddrs"]["0"], 10, message)
    check(remoting_call(*send, secret, tls)[0] == 0, "a send with TLS and a user")
    check(remoting_call(*send, "wrong secret", tls)[0] > 0, "a wrong secret is rejected")
    check([remoting_call(*call, secret, None)[0] for call in [route, send]] == [-1, -1], "plaintext is rejected")


def client_commands(host: str) -> Iterator[tuple[str, str, str, str]]:
    """For each protocol a send, its options for TLS and for the user, and its complaint without a user."""
    ca, secret = "ledgermq-cluster/ca.pem", "$(cat ledgermq-cluster/admin-secret)"
    yield (
        f"ledgermq send --endpoint {host}:8081 --topic checks --body grpc",
        f"--tls-ca {ca}",
        "--access-key admin --secret-key-file ledgermq-cluster/admin-secret",
        "no user is named",
    )
    yield (
        f"curl -sS --fail -d http {host}:8080/v1/topics/checks/messages",
        f"--proto-default https --cacert {ca}",
        f"-u admin:{secret}",
        "401",
    )
    yield (
        f"mosquitto_pub -h {host} -p 1883 -q 1 -t till/1 -m mqtt",
        f"--cafile {ca}",
        f"-u admin -P {secret}",
        "Connection Refused",
    )


def check_protocols(terminal: Terminal, host: str) -> None:
    for send, tls, user, complaint in client_commands(host):
        terminal.sh(f"{send} {tls} {user}")
        terminal.fails(f"{send} {tls}", complaint)
        terminal.fails(f"{send} {user}", ".")
    kafka = f"echo kafka | kcat -P -b {host}:9092 -t checks -X ssl.ca.location=ledgermq-cluster/ca.pem"
    user = "-X sasl.mechanisms=SCRAM-SHA-512 -X sasl.username=admin -X sasl.password=$(cat ledgermq-cluster/admin-secret)"
    terminal.sh(f"{kafka} -X security.protocol=SASL_SSL {user}")
    for options in ["-X security.protocol=SSL", f"-X security.protocol=SASL_PLAINTEXT {user}"]:
        terminal.fails(f"{kafka} -X message.timeout.ms=5000 {options}", ".")
    check_rocketmq_4(host, terminal.home / "ledgermq-cluster")
    stored = terminal.sh("for topic in checks mqtt; do ledgermq tail $topic --from oldest --no-follow; done").split()
    check(stored == ["hello", "grpc", "http", "kafka", "remoting", "mqtt"], stored)


def install_machines(binary: Path, terminal: Terminal) -> dict[str, Host]:
    """Three machines with the package, which the terminal reaches by `ssh` and `scp`."""
    if Path("/etc/ledgermq").exists():
        sandbox.skip("LedgerMQ is installed on this machine")
    run("strip", "-o", WORK / "ledgermq", binary)
    settings = {"BINARY": str(WORK / "ledgermq"), "OUT": str(WORK / "packages"), "COMPRESSION": "1"}
    deb = Path(run(DEPLOY / "package.sh", env=settings).splitlines()[0])
    hosts = {f"mq{number}": Host(number, WORK / "packages") for number in [1, 2, 3]}
    names = "127.0.0.1 localhost\n" + "".join(f"{host.address} {name}\n" for name, host in hosts.items())
    (WORK / "hosts").write_text(names)
    sandbox.bind(WORK / "hosts", Path("/etc/hosts"))
    logins = ""
    for name, host in hosts.items():
        host.dpkg(f"--install /packages/{deb.name}")
        (host.root / "etc/hosts").write_text(names)
        program(host.root / "usr/bin/sudo", SUDO)
        (WORK / name).symlink_to(host.root / "tmp")
        logins += f'  {name}) exec {shlex.join(map(str, host.shell("cd /tmp; ")))}"$*" ;;\n'
    program(terminal.home / "bin/ssh", f'[ "$1" = -t ]; host=$2; shift 2\ncase $host in\n{logins}esac\nexit 255\n')
    program(terminal.home / "bin/scp", f'[ "$1" = -r ]; cp -r "$2" "{WORK}/${{3%:}}/"\n')
    return hosts


def test_secured(binary: Path) -> None:
    step("install the package")
    terminal = Terminal(WORK / "operator", binary)
    hosts = install_machines(binary, terminal)
    (set_up,) = blocks(SECURE_PAGE, "Set it up")
    commands = set_up.script.splitlines()
    check(len(commands) <= COMMANDS_MAX, commands)
    brokers: dict[str, subprocess.Popen[bytes]] = {}
    for command in commands:
        step(command)
        printed = terminal.sh(command)
        check(command != commands[0] or all(later in printed for later in commands[1:]), printed)
        for name, host in hosts.items():
            if name not in brokers and "start ledgermq-broker" in (host.root / "run/systemctl").read_text():
                brokers[name] = host.start_unit("broker", SMALL_SEGMENTS)
                host.wait_healthy(brokers[name], "--live")
    check(len(brokers) == 3, "install.sh starts each broker")
    for heading in ["Check it", "Add a node or renew a certificate"]:
        step(heading)
        for block in blocks(SECURE_PAGE, heading):
            terminal.type(block)
    step("five protocols")
    check_protocols(terminal, "mq2")
    terminal.sh("ledgermq doctor")
    rejected(*hosts["mq1"].shell("cat /etc/ledgermq/access-key", "65534:65534"), because="Permission denied")

    step("the files of another cluster replace nothing")
    terminal.sh("ledgermq config new --nodes mq1,mq2,mq3 --out other; scp -r other/mq1 mq1:")
    terminal.fails("ssh -t mq1 sudo sh mq1/install.sh", "exists and differs")
    terminal.sh("scp -r ledgermq-cluster/mq2 mq2:; ssh -t mq2 sudo sh mq2/install.sh")

    step("a user for an application")
    for heading in ["Create a user", "Grant permissions"]:
        for block in blocks("docs/operate/users.md", heading):
            terminal.sh(block.script)
    terminal.sh("".join(block.script for block in blocks("docs/operate/users.md", "Connect")))
    stop(*brokers.values())


def test_compose(binary: Path) -> None:
    """Outside the sandbox, because the Docker daemon publishes the ports."""
    if attempt("sh", "-c", "docker info && docker compose version")[0] != 0:
        sandbox.skip("this machine has no Docker daemon with Compose 2")
    image = f"ledgermq:manual-{os.getpid()}"
    run(DEPLOY / "pack.sh", env={"BINARY": str(binary), "IMAGE": image})
    with tempfile.TemporaryDirectory() as home:
        terminal = Terminal(Path(home), binary)
        # A project of its own, so that removing the volumes cannot affect a cluster that the page has created.
        terminal.env.update(LEDGERMQ_IMAGE=image, COMPOSE_PROJECT_NAME=f"ledgermq-manual-{os.getpid()}")
        try:
            for block in blocks(SECURE_PAGE, "With Docker Compose") + blocks(SECURE_PAGE, "Check it"):
                terminal.type(block)
            check_protocols(terminal, "127.0.0.1")
        finally:
            down = "docker compose -f ledgermq-cluster/docker-compose.yml down --volumes --timeout 1"
            attempt(*terminal.shell(f"{down}; docker image rm {image}"), env=terminal.env)


if __name__ == "__main__":
    parser = sandbox.arguments(__doc__)
    parser.add_argument("pages", choices=["start", "secured", "compose"])
    arguments = parser.parse_args()
    sandbox.require("curl", "jq", "kcat", "mosquitto_pub", "openssl")
    if arguments.pages == "compose":
        test_compose(arguments.binary)
    elif arguments.pages == "start":
        sandbox.main(lambda: test_start(arguments.binary), bridge=False)
    else:
        sandbox.require("dpkg-deb", "dpkg-shlibdeps", "useradd", "setpriv", "cargo")
        sandbox.main(lambda: test_secured(arguments.binary))
