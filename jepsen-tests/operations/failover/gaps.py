#!/usr/bin/env python3
"""Measures how long unmodified RocketMQ 4 clients pause when a node fails, and checks that nothing is lost.

Setups:
  virtual  three machines (network namespaces on a bridge), each with a broker and a gateway; one virtual address
  direct   the same machines without gateways: routes name the brokers
  dev      `ledgermq dev`
  compose  the compose cluster with docker-compose.rocketmq-4.yml, from the image LEDGERMQ_IMAGE (deploy/pack.sh)

Each fault hits the node that leads, serves all clients and holds the virtual address. It needs root, `ip`, `java` and
`mvn`. All setups but compose run in namespaces of their own, which end with this program.

The exit status is 1 if a client does not recover, a message is missing or reordered, or a send fails that must not.
Without --short it is also 1 if a client pauses for more than 3 s behind a gateway or during a drain.
"""

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path

HERE = Path(__file__).resolve().parent
CHECKOUT = HERE.parents[2]
NODES = (1, 2, 3)
NETWORK = "10.208.0"
VIRTUAL = f"{NETWORK}.100"
PATIENCE_S = 120
GAP_S_MAX = 3
BROKER_FAULTS = ["stop", "kill", "freeze"]
MACHINE_FAULTS = ["cut-off", "cut-from-nodes", "kill-machine", "freeze-machine", "stop-gateway"]
SIGNALS = {"stop": signal.SIGTERM, "kill": signal.SIGKILL, "freeze": signal.SIGSTOP}
LOCAL = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def run(*command: object) -> str:
    return subprocess.run(list(map(str, command)), check=True, stdout=subprocess.PIPE, text=True).stdout


def wait_until(what: str, is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not is_done():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {PATIENCE_S} s for {what}")
        time.sleep(0.1)


def http(address: str, path: str) -> str:
    """The body of a 200 response; otherwise empty."""
    try:
        with LOCAL.open(f"http://{address}{path}", timeout=2) as response:
            return str(response.read().decode())
    except OSError:
        return ""


class Setup:
    """A running cluster. `heal` undoes `inject`."""

    name_servers = "127.0.0.1:9876"
    endpoint = "127.0.0.1:8081"
    faults = BROKER_FAULTS
    # The faults in which no send may fail.
    hidden = BROKER_FAULTS

    def __init__(self, binary: Path, folder: Path) -> None:
        self.binary, self.folder = binary, folder
        self.turn = 0

    def spawn(self, name: str, *command: object) -> subprocess.Popen[bytes]:
        with (self.folder / f"{name}.log").open("ab") as log:
            return subprocess.Popen(list(map(str, command)), stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def admin(self, *command: object) -> None:
        """Retries, since a node that has just come back may not reach the others yet."""
        words = [self.binary, "admin", "--endpoint", self.endpoint, *command]
        wait_until(f"admin {command}", lambda: self.spawn("admin", *words).wait() == 0)

    def target(self) -> int:
        self.turn += 1
        return NODES[(self.turn - 1) % len(NODES)]

    def aim(self) -> int:
        """Moves the leadership and all clients to one node."""
        node = self.target()
        others = [other for other in NODES if other != node]
        self.admin("cluster", "transfer", "group-1", node)
        for command in ("drain", "undrain"):
            for other in others:
                self.admin("cluster", command, other)
        return node

    def inject(self, fault: str, node: int) -> None:
        raise NotImplementedError

    def heal(self, fault: str, node: int) -> None:
        raise NotImplementedError

    def close(self) -> None:
        """Processes in the namespaces end with this program."""


class Machines(Setup):
    def __init__(self, binary: Path, folder: Path, *, has_gateways: bool, is_short: bool) -> None:
        super().__init__(binary, folder)
        self.has_gateways, self.is_short = has_gateways, is_short
        self.endpoint = ";".join(f"{NETWORK}.{node}:8081" for node in NODES)
        if has_gateways:
            self.name_servers, self.faults = f"{VIRTUAL}:9876", BROKER_FAULTS + MACHINE_FAULTS
        else:
            self.name_servers = ";".join(f"{NETWORK}.{node}:9876" for node in NODES)
            self.faults, self.hidden = [*BROKER_FAULTS, "cut-off"], ["stop"]
        run("ip", "link", "add", "name", "switch", "up", "type", "bridge")
        run("ip", "address", "add", f"{NETWORK}.254/24", "dev", "switch")
        self.machines = {node: self.machine(node) for node in NODES}
        self.processes: dict[tuple[str, int], subprocess.Popen[bytes]] = {}
        self.kinds = ["broker", "gateway"] if has_gateways else ["broker"]
        self.start_missing()

    def machine(self, node: int) -> list[str]:
        """The prefix of a command that runs there."""
        pid = self.spawn("machines", "unshare", "--net", "sleep", "infinity").pid
        own = Path("/proc/self/ns/net").readlink()
        wait_until("a namespace", lambda: Path(f"/proc/{pid}/ns/net").readlink() != own)
        inside = ["nsenter", f"--net=/proc/{pid}/ns/net"]
        run("ip", "link", "add", "name", f"port{node}", "type", "veth", "peer", "name", "eth0", "netns", pid)
        run("ip", "link", "set", f"port{node}", "master", "switch", "up")
        run(*inside, "ip", "address", "add", f"{NETWORK}.{node}/24", "dev", "eth0")
        for interface in ("lo", "eth0"):
            run(*inside, "ip", "link", "set", interface, "up")
        return inside

    def broker_config(self, node: int) -> str:
        own = f"{NETWORK}.{node}"
        nodes = "".join(
            f'[[nodes]]\nid = {n}\npeer = "{NETWORK}.{n}:8082"\nclient = "{NETWORK}.{n}:8081"\n'
            f'remoting = "{VIRTUAL if self.has_gateways else f"{NETWORK}.{n}"}:10911"\n'
            for n in NODES
        )
        return (
            f'worker_threads = 1\n[node]\nid = {node}\n[listen]\nclient = "{own}:8081"\npeer = "{own}:8082"\n'
            f'http = "{own}:8083"\nremoting = "{own}:10911"\nremoting_nameserver = "{own}:9876"\n'
            f'[storage]\ndata_dir = "{self.folder}/data-{node}"\nsegment_size_bytes = 33554432\n'
            f"[failover]\ngateways = {[f'{NETWORK}.{n}' for n in NODES]}\n"
            + ("drain_ms = 5000\n" if self.is_short else "")
            + f'{nodes}[[groups]]\nid = 1\nname = "group-1"\nmembers = {list(NODES)}\n'
        )

    def gateway_config(self) -> str:
        """The shipped example, on this network."""
        text = (CHECKOUT / "deploy/systemd/gateway.toml").read_text().replace("10.0.0.", f"{NETWORK}.")
        # A test machine is busy.
        return text + ("takeover_ms = 2000\n" if self.is_short else "")

    def start_missing(self) -> None:
        for node in NODES:
            for kind in self.kinds:
                process = self.processes.get((kind, node))
                if process is None or process.poll() is not None:
                    config = self.folder / f"{kind}-{node}.toml"
                    config.write_text(self.broker_config(node) if kind == "broker" else self.gateway_config())
                    command = [*self.machines[node], self.binary, kind, "--config", config]
                    self.processes[kind, node] = self.spawn(f"{kind}-{node}", *command)
        ports = [8083, 8085] if self.has_gateways else [8083]
        addresses = [f"{NETWORK}.{node}:{port}" for node in NODES for port in ports]
        wait_until("ready processes", lambda: all(http(address, "/readyz") for address in addresses))

    def holders(self) -> list[int]:
        return [node for node in NODES if VIRTUAL in run(*self.machines[node], "ip", "address")]

    def target(self) -> int:
        if not self.has_gateways:
            # Routes name it whenever it serves.
            return NODES[0]
        wait_until("exactly one holder of the address", lambda: len(self.holders()) == 1)
        return self.holders()[0]

    def victims(self, fault: str) -> list[str]:
        return self.kinds if fault.endswith("-machine") else ["gateway" if fault.endswith("-gateway") else "broker"]

    def blackholes(self, action: str, node: int) -> None:
        for other in NODES:
            if other != node:
                run(*self.machines[node], "ip", "route", action, "blackhole", f"{NETWORK}.{other}")

    def inject(self, fault: str, node: int) -> None:
        if fault == "cut-off":
            run("ip", "link", "set", f"port{node}", "nomaster")
        elif fault == "cut-from-nodes":
            self.blackholes("add", node)
        else:
            sent = SIGNALS[fault.split("-")[0]]
            victims = [self.processes[kind, node] for kind in self.victims(fault)]
            for victim in victims:
                victim.send_signal(sent)
            for victim in victims if sent != signal.SIGSTOP else []:
                if victim.wait(PATIENCE_S) != 0 and sent == signal.SIGTERM:
                    raise RuntimeError(f"an orderly stop ended with status {victim.returncode}")
        if fault in MACHINE_FAULTS and self.has_gateways:
            wait_until("the address to move", lambda: len(holders := self.holders()) == 1 and holders != [node])

    def heal(self, fault: str, node: int) -> None:
        if fault == "cut-off":
            run("ip", "link", "set", f"port{node}", "master", "switch")
        elif fault == "cut-from-nodes":
            self.blackholes("delete", node)
        elif fault.startswith("freeze"):
            for kind in self.victims(fault):
                self.processes[kind, node].send_signal(signal.SIGCONT)
        self.start_missing()


class Dev(Setup):
    def __init__(self, binary: Path, folder: Path) -> None:
        super().__init__(binary, folder)
        self.dev = self.spawn("dev", binary, "dev", "--data", folder / "dev")
        wait_until("the cluster", lambda: "namesrvAddr" in (folder / "dev.log").read_text())
        self.victim = 0

    def inject(self, fault: str, node: int) -> None:
        self.victim = int(run("pgrep", "--parent", self.dev.pid, "--full", f"broker-{node}.toml"))
        # Otherwise it restarts the broker at once.
        self.dev.send_signal(signal.SIGSTOP)
        os.kill(self.victim, SIGNALS[fault])

    def heal(self, fault: str, node: int) -> None:
        os.kill(self.victim, signal.SIGCONT)
        self.dev.send_signal(signal.SIGCONT)
        wait_until("the broker", lambda: bool(http(f"127.0.0.1:{8083 + 10 * node}", "/readyz")))


class Compose(Setup):
    endpoint = "127.0.0.1:8081;127.0.0.1:8181;127.0.0.1:8281"

    def __init__(self, binary: Path, folder: Path) -> None:
        super().__init__(binary, folder)
        self.command: list[object] = ["docker", "compose", "--project-name", f"ledgermq-gaps-{os.getpid()}"]
        for file in ("docker-compose.yml", "docker-compose.rocketmq-4.yml"):
            self.command += ["--file", (CHECKOUT / "deploy" / file).resolve()]
        try:
            self.up()
        except BaseException:
            self.close()
            raise

    def up(self) -> None:
        run(*self.command, "up", "--no-build", "--wait")

    def inject(self, fault: str, node: int) -> None:
        run(*self.command, "pause" if fault == "freeze" else fault, f"broker-{node}")

    def heal(self, fault: str, node: int) -> None:
        run(*self.command, "unpause" if fault == "freeze" else "start", f"broker-{node}")
        health = [*self.command, "ps", "--format", "{{.Health}}", f"broker-{node}"]
        wait_until("the broker", lambda: run(*health).strip() == "healthy")

    def close(self) -> None:
        (self.folder / "compose.log").write_text(run(*self.command, "logs"))
        run(*self.command, "down", "--volumes")


class Clients:
    def __init__(self, setup: Setup, jars: Path, is_short: bool) -> None:
        for topic in ("plain", "ordered"):
            setup.admin("topic", "create", topic, "--queues", 2)
        java = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", f"-Duser.home={setup.folder}"]
        timing = ["15000", "1000"] if is_short else ["3000", "30000"]
        command = [*java, "-cp", f"{jars}/*", str(HERE / "Gaps.java"), setup.name_servers, *timing]
        with (setup.folder / "clients.log").open("w") as log:
            pipe = subprocess.PIPE
            self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=log, text=True, bufsize=1)

    def report(self) -> dict[str, dict[str, int]]:
        """Waits until all clients work and have caught up."""
        assert self.process.stdin and self.process.stdout
        self.process.stdin.write("\n")
        for line in self.process.stdout:
            if line.startswith("{"):
                return dict(json.loads(line))
        raise RuntimeError("the Java clients ended; see clients.log")


def violations(report: dict[str, dict[str, int]], may_fail: bool) -> list[str]:
    counts = ["missing", "reordered"] + ([] if may_fail else ["failed"])
    found = [f"{name} did not recover" for name, client in report.items() if not client["works"]]
    return found + [f"{name}: {client[count]} {count}" for name, client in report.items() for count in counts if client[count]]


def measure(setup: Setup, options: argparse.Namespace) -> list[str]:
    faults = options.faults or setup.faults
    if unknown := set(faults) - set(setup.faults):
        return [f"this setup has no fault {', '.join(sorted(unknown))}; it has {', '.join(setup.faults)}"]
    clients = Clients(setup, options.jars, options.short)
    names = list(clients.report())
    print(f"| fault | {' | '.join(names)} | duplicates |\n{'|---' * (len(names) + 2)}|", flush=True)
    found = []
    for fault in faults:
        reports = []
        for _ in range(options.rounds):
            node = setup.aim()
            found += [f"drain before {fault}: {text}" for text in violations(clients.report(), may_fail=False)]
            setup.inject(fault, node)
            time.sleep(options.hold_s)
            during = clients.report()
            setup.heal(fault, node)
            after = clients.report()
            found += [f"{fault}: {text}" for text in violations(during, may_fail=fault not in setup.hidden)]
            found += [f"after {fault}: {text}" for text in violations(after, may_fail=fault not in setup.hidden)]
            reports += [during, after]
        cells = []
        for name in names:
            failed = sum(report[name]["failed"] for report in reports)
            gap_s = max(report[name]["gap_ms"] for report in reports) / 1000
            if gap_s > GAP_S_MAX and not options.short and (options.setup != "direct" or fault in setup.hidden):
                found.append(f"{fault}: {name} paused for {gap_s:.1f} s")
            cells.append(f"{gap_s:.1f} s" + (f", {failed} failed" if failed else ""))
        duplicates = sum(client["duplicates"] for report in reports for client in report.values())
        print(f"| {fault} | {' | '.join(cells)} | {duplicates} |", flush=True)
    return found


def download(release: str) -> Path:
    jars = Path.home() / ".cache/ledgermq-tests" / f"failover-{release}"
    pom = HERE.parents[1] / "clients/remoting/java/pom.xml"
    run("mvn", "-q", "-B", "-f", pom, f"-Drelease={release}", "dependency:copy-dependencies", f"-DoutputDirectory={jars}")
    return jars


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("setup", choices=["virtual", "direct", "dev", "compose"])
    parser.add_argument("faults", nargs="*", help=f"default: all that the setup has of {BROKER_FAULTS + MACHINE_FAULTS}")
    parser.add_argument("--binary", type=Path, default=CHECKOUT / "target/release/ledgermq")
    parser.add_argument("--client", default="4.9.8", help="release of the Java client")
    parser.add_argument("--jars", type=Path, help="folder with the client's jars, in place of a download")
    parser.add_argument("--rounds", type=int, default=3, help="of each fault; the table has the longest gap")
    parser.add_argument("--hold-s", type=float, default=2, help="shortest duration of a fault")
    parser.add_argument("--short", action="store_true", help="for tests: generous timeouts and a quick route refresh")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    options.jars = (options.jars or download(options.client)).resolve()
    if options.setup != "compose":
        if not options.inside:
            unshare = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc"]
            os.execvp("unshare", [*unshare, sys.executable, *sys.argv, "--inside", "--jars", str(options.jars)])
        run("ip", "link", "set", "lo", "up")
    binary, folder = options.binary.resolve(), Path(tempfile.mkdtemp(prefix="ledgermq-gaps-"))
    print(f"logs, kept after a failure: {folder}", file=sys.stderr)
    setup: Setup
    if options.setup in ("virtual", "direct"):
        setup = Machines(binary, folder, has_gateways=options.setup == "virtual", is_short=options.short)
    else:
        setup = Dev(binary, folder) if options.setup == "dev" else Compose(binary, folder)
    try:
        found = measure(setup, options)
    finally:
        setup.close()
    for text in found:
        print(f"FAILED: {text}")
    if not found:
        shutil.rmtree(folder, ignore_errors=True)
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
