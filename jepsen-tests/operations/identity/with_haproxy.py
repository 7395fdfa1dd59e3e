"""HAProxy in front of every client port of the brokers, and of a nameserver.

    with_haproxy.py BINARY HAPROXY PYTHON_WITH_ROCKETMQ_4

Clients connect from CLIENT. HAProxy connects to the nodes from BALANCER, which they list, or from UNLISTED.
"""

import csv
import json
import socket
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

from loopback_cluster import BROKERS, PASSWORD, Cluster, cluster_of, free_port, stop
from sandbox import attempt, check, step, wait_for

CLIENT, BALANCER, UNLISTED = "127.0.0.1", "127.0.0.2", "127.0.0.3"
OTHER_CLIENT = "127.0.0.4"
PORTS = ["client", "remoting", "remoting_nameserver", "web", "kafka", "mqtt", "nameserver"]
SEND_ONE = Path(__file__).resolve().parents[2] / "clients/remoting/python/send_one.py"


class Site:
    def __init__(self, cluster: Cluster, program: str, python4: str) -> None:
        self.cluster, self.program, self.python4 = cluster, program, python4
        self.ports = {name: free_port() for name in PORTS}
        self.front = {name: f"127.0.0.1:{port}" for name, port in self.ports.items()}
        self.nameserver = f"127.0.0.1:{cluster.nameserver['client']}"

    @contextmanager
    def haproxy(self, source: str, header: str) -> Iterator[None]:
        """Yields when every server has passed a health check, which has the same header as other connections."""
        statistics = self.cluster.directory / "haproxy.socket"
        text = f"global\n stats socket {statistics}\n maxconn 200\ndefaults\n mode tcp\n source {source}\n"
        text += "".join(f" timeout {name} 60s\n" for name in ["connect", "client", "server"])
        for name in PORTS:
            text += f"listen {name}\n bind {self.front[name]}\n"
            servers = [self.nameserver] if name == "nameserver" else [self.cluster.address(name, n) for n in BROKERS]
            text += "".join(f" server mq-{n} {server} {header} check\n" for n, server in enumerate(servers))

        def is_healthy() -> bool:
            check(process.poll() is None, "HAProxy has ended")
            with suppress(OSError), socket.socket(socket.AF_UNIX) as connection:
                connection.connect(str(statistics))
                connection.sendall(b"show stat -1 4 -1\n")
                return {row["check_status"] for row in csv.DictReader(connection.makefile())} == {"L4OK"}
            return False

        process = self.cluster.spawn("haproxy", self.program, "-db", "-f", self.cluster.write("haproxy.cfg", text))
        wait_for("HAProxy's health checks", is_healthy)
        yield
        stop(process)

    def request(self, port: str, user: str, patience_s: int) -> tuple[int, str, str]:
        """Runs a real client through HAProxy, and returns its exit status and output."""
        cluster, front = self.cluster, self.front[port]
        if port in ("client", "nameserver"):
            line = "send --topic orders --body hello" if port == "client" else "admin topic show orders"
            return attempt(*cluster.cli(f"{line} --timeout {patience_s}s", *cluster.user(user), endpoint=front))
        if port == "web":
            status, body = cluster.curl("topics/orders/messages", "-u", f"{user}:{PASSWORD}", "-d", "x", address=front)
            return int(status != 200), str(status), body
        if port == "mqtt":
            # Only MQTT 5 reports a rejected message, and mosquitto_pub only warns about it.
            options = ["-V", 5, "-u", user, "-P", PASSWORD, "-t", "orders/1", "-m", "hello"]
            status, output, errors = attempt(*cluster.mosquitto("pub", self.ports[port], *options))
            return status or int(bool(errors)), output, errors
        if port == "kafka":
            settings = ["security.protocol=SASL_SSL", f"ssl.ca.location={cluster.authority.ca}", "sasl.mechanism=PLAIN"]
            settings += [f"sasl.username={user}", f"sasl.password={PASSWORD}", f"message.timeout.ms={patience_s}000"]
            return attempt("kcat", "-P", "-b", front, "-t", "orders", *(f"-X{it}" for it in settings), stdin="hello\n")
        if port == "remoting":
            # Routes name HAProxy. A rule for an address also applies to the route lookup, but `root` has no such rule.
            front = self.nameserver if user == "root" else self.front["nameserver"]
        env = {"LEDGERMQ_ACCESS_KEY": user, "LEDGERMQ_SECRET_KEY": PASSWORD, "HOME": str(cluster.directory)}
        return attempt("timeout", 3 * patience_s, self.python4, "-B", SEND_ONE, front, "orders", env=env)

    def expect(self, user: str, *, succeeds: bool) -> None:
        with ThreadPoolExecutor() as pool:
            results = pool.map(lambda port: self.request(port, user, 60 if succeeds else 5), PORTS)
        wrong = {port: result for port, result in zip(PORTS, results, strict=True) if (result[0] == 0) != succeeds}
        check(not wrong, f"{user} must {'succeed' if succeeds else 'be rejected'}: {wrong}")


def test(site: Site) -> None:
    cluster = site.cluster
    # The Python client of RocketMQ 4 has no TLS.
    cluster.start(
        f'[proxy_protocol]\nbalancers = ["{BALANCER}/32"]\n',
        f'[advertise]\nkafka = "{site.front["kafka"]}"\n',
        tls="permissive",
        remoting=site.front["remoting"],
    )
    cluster.admin("topic create orders")
    for address in [CLIENT, BALANCER, UNLISTED, OTHER_CLIENT]:
        cluster.admin(
            f"user create at-{address[-1]} --password-file {cluster.directory}/password",
            f"acl create at-{address[-1]} --resources Topic:orders,Mqtt:orders/# --actions All --source-ip {address}",
        )

    for header in ["send-proxy", "send-proxy-v2"]:
        step(f"{header}: rules and the audit log see the address of the client")
        with site.haproxy(BALANCER, header):
            site.expect("at-1", succeeds=True)
            site.expect("at-2", succeeds=False)
            for user, expected in [("at-4", 200), ("at-1", 403)]:
                options = ["--interface", OTHER_CLIENT, "-u", f"{user}:{PASSWORD}", "-d", "hello"]
                status, body = cluster.curl("topics/orders/messages", *options, address=site.front["web"])
                check(status == expected, f"{user} from {OTHER_CLIENT}: {status} {body}")
    wait_for("the denial's event", lambda: OTHER_CLIENT in cluster.admin("audit --kind denial --json"))
    events = json.loads(cluster.admin("audit --all --json"))
    check(BALANCER not in {event.get("from") for event in events}, events)
    for name in ["nameserver", *(f"broker-{node}" for node in BROKERS)]:
        check("PROXY" not in cluster.log(name), f"{name} complains about health checks or clients")

    step("an unlisted host without the header is an ordinary client")
    with site.haproxy(UNLISTED, ""):
        site.expect("at-3", succeeds=True)
        site.expect("root", succeeds=True)
    for source, header in [(BALANCER, ""), (UNLISTED, "send-proxy"), (UNLISTED, "send-proxy-v2")]:
        step(f"{source} with {header or 'no header'} is rejected")
        with site.haproxy(source, header):
            site.expect("root", succeeds=False)


if __name__ == "__main__":
    with cluster_of(sys.argv[1]) as prepared:
        test(Site(prepared, *sys.argv[2:]))
