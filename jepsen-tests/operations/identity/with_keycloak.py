"""Unmodified clients with the tokens of a real Keycloak, through a rotation of its signing key and an outage.

    with_keycloak.py BINARY SIGN_ON_JS
"""

import json
import queue
import shutil
import sys
import time
import urllib.request
from subprocess import Popen

from keycloak import Keycloak, decoded, kafka_client
from loopback_cluster import BROKERS, ENDS_WITHIN_S, PASSWORD, Cluster, cluster_of, stop
from paho.mqtt import client as paho  # type: ignore[import-untyped]
from sandbox import WITHIN_S, attempt, check, rejected, run, step, wait_for

JAAS = "org.apache.kafka.common.security.oauthbearer"


def send(cluster: Cluster, token: str, node: int = 1) -> tuple[int, str]:
    options = ["-H", f"Authorization: Bearer {token}", "-d", "hello"]
    return cluster.curl("topics/reports/messages", *options, address=cluster.address("web", node))


def statuses(cluster: Cluster, token: str) -> set[int]:
    return {send(cluster, token, node)[0] for node in BROKERS}


def start_kafka_clients(cluster: Cluster, keycloak: Keycloak) -> Popen[bytes]:
    url = f"{keycloak.issuer}/protocol/openid-connect/token"
    trust = f'ssl.truststore.type="PEM" ssl.truststore.location="{cluster.authority.ca}"'
    properties = f"""
        bootstrap.servers={cluster.address("kafka")}
        ssl.truststore.type=PEM
        ssl.truststore.location={cluster.authority.ca}
        security.protocol=SASL_SSL
        sasl.mechanism=OAUTHBEARER
        sasl.oauthbearer.token.endpoint.url={url}
        sasl.login.callback.handler.class={JAAS}.OAuthBearerLoginCallbackHandler
        sasl.jaas.config={JAAS}.OAuthBearerLoginModule required clientId="shop" clientSecret="{PASSWORD}" {trust};
        # The default leaves a busy machine only three seconds to fetch the next token.
        sasl.login.refresh.window.factor=0.5
        group.id=billing
        auto.offset.reset=earliest
    """
    allowed, file = f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={url}", cluster.write("kafka.conf", properties)
    return cluster.spawn("kafka", *kafka_client(), allowed, "Reauthentication", file)


class Device:
    """A paho client with a persistent session, which acknowledges nothing."""

    def __init__(self, cluster: Cluster, token: str, node: int) -> None:
        self.events: queue.Queue[tuple[object, ...]] = queue.Queue()
        options = {"clean_session": False, "reconnect_on_failure": False, "manual_ack": True}
        self.paho = paho.Client(paho.CallbackAPIVersion.VERSION2, "till", **options)
        self.paho.on_connect = lambda _, __, flags, code, ___: self.events.put((str(code), flags.session_present))
        self.paho.on_subscribe = lambda _, __, ___, codes, ____: self.events.put(("subscribed", codes[0].value))
        self.paho.on_message = lambda _, __, message: self.events.put(("message", message.payload.decode()))
        self.paho.on_disconnect = self.on_disconnect
        self.disconnected_at = 0.0
        self.paho.username_pw_set("any", token)
        self.paho.tls_set(str(cluster.authority.ca))
        self.paho.connect("127.0.0.1", cluster.ports[node]["mqtt"])
        self.paho.loop_start()

    def on_disconnect(self, *_: object) -> None:
        self.disconnected_at = time.time()
        self.events.put(("disconnected",))

    def expect(self, *event: object) -> None:
        found = self.events.get(timeout=WITHIN_S)
        check(found == event, f"paho saw {found} instead of {event}")


def publish(cluster: Cluster, payload: str) -> None:
    login = ["-u", "root", "-P", PASSWORD]
    run(*cluster.mosquitto("pub", cluster.ports[3]["mqtt"], *login, "-t", "tills/1", "-m", payload))


def check_curl_and_command_line(cluster: Cluster, keycloak: Keycloak, token: str) -> None:
    wait_for("the keys on every broker", lambda: 503 not in statuses(cluster, token))
    check(statuses(cluster, token) == {200}, send(cluster, token))
    status, body = cluster.curl("users", "-H", f"Authorization: Bearer {token}")
    check(status == 403, f"the role does not allow this: {status} {body}")
    status, body = send(cluster, keycloak.token("stranger"))
    check(status in (401, 403) and "oidc:service-account-stranger" in body and "canteen" in body, f"{status} {body}")
    for foreign in [keycloak.token("other-audience"), keycloak.token("root", "master")]:
        check(statuses(cluster, foreign) == {401}, send(cluster, foreign))
    file = ["--token-file", cluster.write("token", token)]
    for endpoint in [cluster.address("client"), f"127.0.0.1:{cluster.nameserver['client']}"]:
        shown = run(*cluster.cli("admin whoami", *file, endpoint=endpoint))
        check("oidc:service-account-reports" in shown, shown)
        run(*cluster.cli("send --topic reports --body hello", *file, endpoint=endpoint))
        rejected(*cluster.cli("admin user list", *file, endpoint=endpoint), because="oidc:service-account-reports")


def check_rotation(cluster: Cluster, keycloak: Keycloak) -> None:
    kafka = start_kafka_clients(cluster, keycloak)
    cluster.wait_for_output("kafka", kafka, "half")
    old = keycloak.token("shop")
    device = Device(cluster, old, 1)
    device.expect("Success", False)
    device.paho.subscribe("tills/#", 1)
    device.expect("subscribed", 1)
    publish(cluster, "unacknowledged")
    device.expect("message", "unacknowledged")

    keycloak.add_signing_key()
    new = keycloak.token("reports")
    check(decoded(new, 0)["kid"] != decoded(old, 0)["kid"], "Keycloak still signs with the old key")
    check(statuses(cluster, new) == {200}, "the first token of the new key was rejected")

    device.expect("disconnected")
    late = device.disconnected_at - decoded(old, 1)["exp"]
    check(-1 < late < ENDS_WITHIN_S, f"paho was disconnected {late:.1f} s after the expiry")
    wait_for("the expiry", lambda: time.time() > decoded(old, 1)["exp"] + 1)
    check(statuses(cluster, old) == {401}, "an expired token was accepted")
    Device(cluster, old, 2).expect("Bad user name or password", False)
    publish(cluster, "while away")
    device = Device(cluster, keycloak.token("shop"), 2)
    device.expect("Success", True)
    device.expect("message", "unacknowledged")
    device.expect("message", "while away")
    device.paho.disconnect()

    # Every token of the old key that Kafka's clients had has expired.
    kafka.communicate(timeout=WITHIN_S)
    output = cluster.log("kafka")
    complaints = [line for line in output.splitlines() if " WARN " in line or " ERROR " in line]
    # The client warns that its default refresh buffer is longer than these tokens live, and about JAAS options.
    complaints = [line for line in complaints if "buffer times of" not in line and "is deprecated" not in line]
    check(kafka.returncode == 0 and not complaints, output)
    step(next(line for line in output.splitlines() if line.startswith("received")))


def check_outage(cluster: Cluster, keycloak: Keycloak) -> None:
    token = keycloak.token("reports")
    for process in [keycloak.process, cluster.brokers[3]]:
        stop(process)
    cluster.start_broker(3)
    cluster.wait_until_ready()
    for node in BROKERS:
        options = ["-u", f"root:{PASSWORD}", "-H", "Request-Timeout-Ms: 50000", "-d", "local"]
        status, body = cluster.curl("topics/reports/messages", *options, address=cluster.address("web", node))
        check(status == 200, f"a local user at node {node}: {status} {body}")
    publish(cluster, "local")
    cluster.admin("role grant viewer oidc:nora")
    found = [send(cluster, token, node) for node in BROKERS]
    check([status for status, _ in found] == [200, 200, 503], f"only the restarted node lacks the keys: {found}")
    with urllib.request.urlopen(f"http://{cluster.address('http', 3)}/readyz", timeout=WITHIN_S) as response:
        check(keycloak.issuer in (text := response.read().decode()), text)


def test(cluster: Cluster, sign_on: str) -> None:
    console = f"https://{cluster.address('web')}"
    keycloak = Keycloak(cluster, console)
    cluster.start(
        f'[oidc]\nissuer = "{keycloak.issuer}"\naudience = "ledgermq"\nca = "{cluster.authority.ca}"\n'
        'name_claim = "preferred_username"\ngroups_claim = "groups"\n',
        f'client_id = "ledgermq-console"\nclient_secret_file = "{cluster.directory}/password"\n'
        f'console_url = "{console}"\n',
    )
    # Keycloak's first responses can take longer than a node waits.
    config_check = [cluster.binary, "config", "check", cluster.directory / "broker-1.toml"]
    wait_for("a configuration without warnings", lambda: "warning" not in "".join(attempt(*config_check)[1:]))
    cluster.admin(
        *["topic create orders --queues 2", "topic create reports", "role create shop"],
        "acl create Role:shop --resources Topic:orders,Topic:reports,Group:billing,Mqtt:tills/# --actions Pub,Sub",
        *["role grant shop oidc-group:shops", "role grant security-admin oidc-group:security"],
    )
    step("curl and the command line")
    of_first_key = keycloak.token("reports")
    check_curl_and_command_line(cluster, keycloak, of_first_key)
    step("Kafka's Java client and paho, through expiries and a new signing key")
    check_rotation(cluster, keycloak)
    check(statuses(cluster, of_first_key) == {200}, "the old key is still published")
    keycloak.withdraw_key_of(of_first_key)

    step("single sign-on")
    consoles = [f"https://{cluster.address('web', node)}/" for node in BROKERS]
    argument = json.dumps({"brokers": consoles, "issuer": keycloak.issuer, "password": PASSWORD})
    run("node", sign_on, argument, env={"CHROMIUM": str(shutil.which("chromium"))})
    check("oidc:dana" in (audit := cluster.admin("audit --json")), audit)
    step("the withdrawn key")
    wait_for("the rejection of the withdrawn key", lambda: statuses(cluster, of_first_key) == {401})
    step("Keycloak is down")
    check_outage(cluster, keycloak)


if __name__ == "__main__":
    with cluster_of(sys.argv[1]) as prepared:
        test(prepared, sys.argv[2])
