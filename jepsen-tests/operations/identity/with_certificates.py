"""librdkafka, Mosquitto's clients, curl and the command line with certificates: with_certificates.py BINARY"""

import sys
import time
from collections.abc import Callable
from typing import Any

import confluent_kafka as kafka  # type: ignore[import-not-found]
from authority import Authority
from loopback_cluster import BROKERS, ENDS_WITHIN_S, Cluster, cluster_of
from sandbox import WITHIN_S, attempt, check, rejected, run, step, wait_for


def flags(authority: Authority, file: str, prefix: str = "--") -> list[object]:
    certificate, key = authority.files(file)
    return [f"{prefix}cert", certificate, f"{prefix}key", key]


def revoke(cluster: Cluster, file: str, is_disconnected: Callable[[], object]) -> None:
    check(not is_disconnected(), f"{file} was disconnected before its revocation")
    cluster.authority.revoke(file)
    revoked = time.monotonic()
    wait_for(f"the end of the connections of {file}", is_disconnected)
    took = time.monotonic() - revoked
    check(took < ENDS_WITHIN_S, f"{file} stayed connected for {took:.1f} s")
    step(f"{file} was disconnected after {took:.1f} s")


def check_command_line_and_curl(cluster: Cluster) -> None:
    authority, other = cluster.authority, Authority(cluster.directory / "other-authority").create()
    other.issue("shop", "shop-1")
    authority.issue("visitor", "visitor")
    authority.issue("for-servers", "shop-1", use="server")
    authority.issue("shop", "shop-1", "ed25519")
    shop = flags(authority, "shop", "--tls-")
    endpoints = [cluster.address("client"), f"127.0.0.1:{cluster.nameserver['client']}"]
    for endpoint in endpoints:
        shown = run(*cluster.cli("admin whoami", *shop, endpoint=endpoint))
        check("cert:shop-1" in shown, shown)
        run(*cluster.cli("send --topic invoices --body hello", *shop, endpoint=endpoint))
        shown = run(*cluster.cli("receive --topic invoices --group billing", *shop, endpoint=endpoint))
        check(shown == "hello\n", shown)
        rejected(*cluster.cli("admin user list", *shop, endpoint=endpoint), because="cert:shop-1")
        visitor = flags(authority, "visitor", "--tls-")
        rejected(*cluster.cli("admin whoami", *visitor, endpoint=endpoint), because="cert:visitor")

    def send(*options: object) -> int:
        return cluster.curl("topics/invoices/messages", "-d", "hello", *options)[0]

    check(send(*flags(authority, "shop")) == 200, "curl with a certificate")
    check(send(*flags(authority, "shop"), "-u", "root:wrong") == 401, "a wrong password falls back to the certificate")
    check(send() == 401, "curl without a certificate")
    check(send(*flags(other, "shop")) == 0, "a certificate of another authority")
    check(send(*flags(authority, "for-servers")) == 0, "a certificate without clientAuth")

    url = f"https://{cluster.address('web')}/v1/topics/invoices/events?from=beginning"
    events = cluster.spawn("events", "curl", "-sSN", "--cacert", authority.ca, *flags(authority, "shop"), url)
    cluster.wait_for_output("events", events, "hello")
    revoke(cluster, "shop", lambda: events.poll() is not None)
    commands = [cluster.cli("admin whoami --timeout 3s", *shop, endpoint=endpoint) for endpoint in endpoints]
    wait_for("the rejection of new connections", lambda: all(attempt(*command)[0] for command in commands))


def check_librdkafka(cluster: Cluster) -> None:
    errors: dict[str, list[Any]] = {}

    def settings(file: str, key: str) -> dict[str, object]:
        cluster.authority.issue(file, "shop-2", key)
        certificate, private_key = cluster.authority.files(file)
        return {
            "bootstrap.servers": ",".join(cluster.address("kafka", node) for node in BROKERS),
            "security.protocol": "SSL",
            "ssl.ca.location": str(cluster.authority.ca),
            "ssl.certificate.location": str(certificate),
            "ssl.key.location": str(private_key),
            "error_cb": errors.setdefault(file, []).append,
            "log_level": 0,
        }

    def subscribe(file: str) -> Any:
        group = {"group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.commit": False}
        consumer = kafka.Consumer({**settings(file, "rsa:2048"), **group, "session.timeout.ms": 10_000})
        consumer.subscribe(["orders"])
        return consumer

    def produce(*values: bytes) -> None:
        results: list[object] = []
        for value in values:
            producer.produce("orders", value, on_delivery=lambda error, _: results.append(error))
        producer.flush(WITHIN_S)
        check(results == [None] * len(values), results)

    def expect(consumer: Any, *values: bytes) -> None:
        found = [message.error() or message.value() for message in consumer.consume(len(values), WITHIN_S)]
        check(found == list(values), f"librdkafka received {found} instead of {values}")

    def is_disconnected() -> bool:
        polled = stolen.poll(0)
        check(polled is None or polled.error(), "a message for the revoked certificate")
        return any(error.code() == kafka.KafkaError._ALL_BROKERS_DOWN for error in errors["stolen"])

    producer = kafka.Producer({**settings("producer", "ec -pkeyopt ec_paramgen_curve:P-384"), "acks": "all"})
    stolen = subscribe("stolen")
    produce(b"committed")
    expect(stolen, b"committed")
    stolen.commit(asynchronous=False)
    produce(b"not committed")
    expect(stolen, b"not committed")
    revoke(cluster, "stolen", is_disconnected)
    produce(b"after")
    renewed = subscribe("renewed")
    expect(renewed, b"not committed", b"after")
    is_disconnected()
    check(not errors["producer"] and not errors["renewed"], f"other certificates of that name are affected: {errors}")
    renewed.close()


def check_mosquitto(cluster: Cluster) -> None:
    def tool(name: str, file: str, node: int, *options: object) -> list[object]:
        return cluster.mosquitto(name, cluster.ports[node]["mqtt"], *flags(cluster.authority, file), *options)

    def publish(file: str, payload: str) -> str:
        """Returns the complaint, if there is one."""
        return attempt(*tool("pub", file, 3, "-V", 5, "-t", "meters/meter-7/kwh", "-m", payload))[2]

    for file, name in [("meter", "meter-7"), ("new-meter", "meter-7"), ("neighbour", "meter-8")]:
        cluster.authority.issue(file, name)
    session = ["-c", "-i", "meter-7", "-t", "meters/meter-7/#"]
    subscriber = cluster.spawn("subscriber", "stdbuf", "-oL", *tool("sub", "meter", 1, "-d", *session))
    cluster.wait_for_output("subscriber", subscriber, "Subscribed (mid: 1): 1")
    check("Not authorized" in publish("neighbour", "forged"), "a meter writes the topic of another")
    login = ["-u", "root", "-P", (cluster.directory / "password").read_text(), "-t", "meters", "-m", "x"]
    check(attempt(*cluster.mosquitto("pub", cluster.ports[1]["mqtt"], *login))[0], "the port requires a certificate")
    check(not publish("meter", "before"), "a meter writes its own topic")
    cluster.wait_for_output("subscriber", subscriber, "\nbefore\n")
    # mosquitto_sub either ends or connects again.
    revoke(cluster, "meter", lambda: subscriber.poll() or cluster.log("subscriber").count("sending CONNECT") > 1)
    again = tool("pub", "meter", 3, "-t", "meters/meter-7/state", "-n")
    wait_for("the rejection at another node", lambda: attempt(*again)[0])
    check(not publish("new-meter", "while away"), "another certificate of that name is affected")
    resumed = cluster.spawn("resumed", "stdbuf", "-oL", *tool("sub", "new-meter", 2, *session))
    cluster.wait_for_output("resumed", resumed, "while away")
    check("while away" not in cluster.log("subscriber"), "a message for the revoked certificate")


def test(cluster: Cluster) -> None:
    authority = cluster.authority
    cluster.start(f'[client_certificates]\nca = "{authority.ca}"\ncrl = "{authority.crl}"\n', 'required = ["mqtt"]\n')
    cluster.admin(
        *["topic create orders --queues 1", "topic create invoices", "role create shop", "role create meters"],
        "acl create Role:shop --resources Topic:orders,Topic:invoices,Group:billing --actions Pub,Sub",
        "acl create Role:meters --resources 'Mqtt:meters/${user}/#' --actions Pub,Sub",
        *["role grant shop 'cert:shop-*'", "role grant meters 'cert:meter-*'"],
    )
    for scenario in [check_command_line_and_curl, check_librdkafka, check_mosquitto]:
        step(scenario.__name__)
        scenario(cluster)


if __name__ == "__main__":
    with cluster_of(sys.argv[1]) as prepared:
        test(prepared)
