"""Three brokers and a nameserver on loopback that enforce access control, configured by files as in the manual."""

import os
import random
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "deployment"))

from authority import Authority
from sandbox import (
    SEGMENT_BYTES,
    WITHIN_S,
    attempt,
    check,
    run,
    status_of,
    step,
    wait_for,
)

BROKERS = [1, 2, 3]
PASSWORD = "a-secret-of-the-test"
# Access ends within this time after a revocation or an expiry.
ENDS_WITHIN_S = 5
CLAIMS: list[socket.socket] = []


def free_port() -> int:
    """Also reserves the port 2 below, for remoting. As in `ledgermq_cluster::free_ports`, UDP marks them as taken."""
    while True:
        port = random.randrange(15_000, 32_000)
        with suppress(OSError):
            for number in [port, port - 2]:
                CLAIMS.append(socket.socket(type=socket.SOCK_DGRAM))
                CLAIMS[-1].bind(("127.0.0.1", number))
                socket.create_server(("127.0.0.1", number)).close()
            return port


def stop(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    process.wait()


class Cluster:
    def __init__(self, binary: Path, directory: Path) -> None:
        self.binary, self.directory = binary, directory
        self.authority = Authority(directory / "authority").create()
        listeners = ["client", "peer", "http", "web", "kafka", "mqtt", "remoting", "remoting_nameserver"]
        self.ports = {node: {name: free_port() for name in listeners} for node in BROKERS}
        self.nameserver = {name: free_port() for name in ["client", "http"]}
        self.processes: list[subprocess.Popen[bytes]] = []
        self.brokers: dict[int, subprocess.Popen[bytes]] = {}

    def address(self, listener: str, node: int = 1) -> str:
        return f"127.0.0.1:{self.ports[node][listener]}"

    def spawn(self, log: str, *command: object) -> subprocess.Popen[bytes]:
        with (self.directory / f"{log}.log").open("wb") as output:
            process = subprocess.Popen(list(map(str, command)), stdin=subprocess.PIPE, stdout=output, stderr=output)
        self.processes.append(process)
        return process

    def log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text(errors="replace")

    def wait_for_output(self, log: str, process: subprocess.Popen[bytes], text: str, within_s: int = WITHIN_S) -> None:
        wait_for(f"{text!r} from {log}", lambda: text in self.log(log) or process.poll() is not None, within_s)
        check(text in self.log(log), f"{log} ended without {text!r}")

    def write(self, name: str, text: str) -> Path:
        (self.directory / name).write_text(text)
        return self.directory / name

    def start(self, everywhere: str, brokers: str = "", tls: str = "enforcing", remoting: str = "") -> None:
        """The TOML of `brokers` continues that of `everywhere`. `remoting` is the address that routes name."""
        certificate, key = self.authority.files("server")
        common = f'[tls]\nmode = "{tls}"\ncert = "{certificate}"\nkey = "{key}"\n'
        common += f'[peer_tls]\nmode = "enforcing"\nsecret = "{self.write("secret", os.urandom(32).hex())}"\n'
        common += f'[access]\nmode = "enforcing"\nkey_file = "{self.write("access-key", os.urandom(32).hex())}"\n'
        administrator = self.write("administrator", f"root:{PASSWORD}")
        self.write("password", PASSWORD)

        def listen(ports: dict[str, int]) -> str:
            return "[listen]\n" + "".join(f'{name} = "127.0.0.1:{port}"\n' for name, port in ports.items())

        file = self.write("nameserver.toml", listen(self.nameserver) + common + everywhere)
        self.spawn("nameserver", self.binary, "nameserver", "--config", file)
        nodes = "".join(
            f'[[nodes]]\nid = {node}\npeer = "{self.address("peer", node)}"\n'
            f'client = "{self.address("client", node)}"\nremoting = "{remoting or self.address("remoting", node)}"\n'
            for node in BROKERS
        )
        for node in BROKERS:
            self.write(
                f"broker-{node}.toml",
                f'worker_threads = 1\nnameservers = ["127.0.0.1:{self.nameserver["client"]}"]\n[node]\nid = {node}\n'
                f'{nodes}[[groups]]\nid = 1\nname = "group-1"\nmembers = {BROKERS}\n{listen(self.ports[node])}'
                f'[storage]\ndata_dir = "{self.directory}/data-{node}"\nsegment_size_bytes = {SEGMENT_BYTES}\n'
                "[raft]\nelection_timeout_min_ms = 3000\nelection_timeout_max_ms = 5000\n"
                f'{common}first_administrator_file = "{administrator}"\n{everywhere}{brokers}',
            )
            self.start_broker(node)
        self.wait_until_ready()

    def start_broker(self, node: int) -> None:
        file = self.directory / f"broker-{node}.toml"
        self.brokers[node] = self.spawn(f"broker-{node}", self.binary, "broker", "--config", file)

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            check(all(broker.poll() is None for broker in self.brokers.values()), "a broker has ended")
            members = [*self.ports.values(), self.nameserver]
            return all(status_of(f"http://127.0.0.1:{ports['http']}/readyz") == 200 for ports in members)

        wait_for("the cluster", is_ready)

    def cli(self, line: str, *credential: object, endpoint: str = "") -> list[object]:
        connection = ["--endpoint", endpoint or self.address("client"), "--tls-ca", self.authority.ca]
        return [self.binary, *shlex.split(line), *connection, *credential]

    def user(self, name: str) -> list[object]:
        return ["--access-key", name, "--secret-key-file", self.directory / "password"]

    def admin(self, *lines: str) -> str:
        return "".join(run(*self.cli(f"admin {line} --timeout 60s", *self.user("root"))) for line in lines)

    def curl(self, path: str, *options: object, address: str = "") -> tuple[int, str]:
        """Returns the status, which is 0 without a response, and the body."""
        command = ["curl", "-sS", "--max-time", 60, "--cacert", self.authority.ca, "-w", "%{http_code}", *options]
        _, output, errors = attempt(*command, f"https://{address or self.address('web')}/v1/{path}")
        return int(output[-3:]), output[:-3] + errors

    def mosquitto(self, tool: str, port: int, *options: object) -> list[object]:
        return [f"mosquitto_{tool}", "-h", "127.0.0.1", "-p", port, "--cafile", self.authority.ca, "-q", 1, *options]


@contextmanager
def cluster_of(binary: str) -> Iterator[Cluster]:
    """Ends every process afterwards. A failure keeps the files."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    cluster = Cluster(Path(binary).resolve(), Path(tempfile.mkdtemp(prefix="ledgermq-identity-")))
    try:
        yield cluster
    except BaseException:
        for log in sorted(cluster.directory.glob("*.log")):
            lines = cluster.log(log.stem).splitlines()[-8:]
            print(f"--- {log}", *(line[:400] for line in lines), sep="\n", file=sys.stderr)
        raise
    finally:
        for process in cluster.processes:
            stop(process)
    shutil.rmtree(cluster.directory)
    step("passed")
