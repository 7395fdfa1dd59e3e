#!/usr/bin/env python3
"""Installs the Helm chart on a real API server, and lets its StatefulSet controller roll real brokers under load.

No pod runs in a container; pod_runner.py describes what stands in for the kubelet.
"""

from __future__ import annotations

import base64
import hmac
import json
import os
import re
import socket
import struct
import textwrap
from collections.abc import Callable
from pathlib import Path

import bucket
import control_plane
import sandbox
from control_plane import ControlPlane, Object
from pod_runner import PodRunner
from sandbox import DEPLOY, WORK, check, rejected, run, step

CHART = DEPLOY / "helm/ledgermq"
NAMESPACE, NAME, SERVICE_ADDRESS = "messaging", "mq-ledgermq", "10.96.0.100"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
SECRET_KEY = "a-secret-of-the-test"
VALUES = {
    "config": {
        "worker_threads": 1,
        "storage": {"segment_size_bytes": sandbox.SEGMENT_BYTES},
        "archive": {"url": f"s3://{bucket.NAME}/mq", "endpoint": f"http://{sandbox.BRIDGE_ADDRESS}:{bucket.PORT}"},
    },
    "archive": {"existingSecret": "bucket"},
    "access": {"mode": "enforcing", "existingSecret": "access"},
    "peerTls": {"mode": "enforcing", "existingSecret": "peers"},
    "tls": {"existingSecret": "certificate"},
    "service": {"clusterIP": SERVICE_ADDRESS},
    "serviceMonitor": {"enabled": True},
    "prometheusRule": {"enabled": True},
    "preStopSeconds": 1,
    "minReadySeconds": 0,
    "zones": ["outdated", "west", "north"],
}
VARIANTS = [
    "replicas=3",
    "replicas=1,web.enabled=false,kafka.enabled=false,mqtt.enabled=false,rocketmq4.enabled=false,antiAffinity=none,networkPolicy.enabled=false",
    (
        "replicas=5,groups[0].name=a,groups[1].name=b,groups[1].standby=true,service.type=LoadBalancer,"
        "rocketmq4.host=192.0.2.1,antiAffinity=preferred,config.web.hosts={mq.example.com},nodeSelector.disk=ssd,"
        "config.nameservers={ns:9876},config.topics.auto_create=true,config.failover.drain_ms=60000,kafka.host=mq,"
        "service.allowAnonymous=true,zones={x,y},groups[1].leaderZones={y,x}"
    ),
]
INVALID = {
    "replica=3": "replica",
    "replicas=10": "replicas",
    "access.mode=enforcing": "needs access.existingSecret",
    "config.archive.url=s3://bucket": "needs archive.existingSecret",
    "config.listen.client=0.0.0.0:1": "config.listen.client is set by the chart",
    "service.type=LoadBalancer": "needs rocketmq4.host",
    "service.type=LoadBalancer,rocketmq4.enabled=false": "service.allowAnonymous=true",
}


def check_rendering(binary: Path) -> None:
    run("helm", "lint", "--strict", CHART)
    for values in VARIANTS:
        rendered = run("helm", "template", "mq", CHART, "--set", values, "--show-only", "templates/configmap.yaml")
        (WORK / "broker.toml").write_text(textwrap.dedent(rendered.split("broker.toml: |\n")[1]))
        run(binary, "config", "check", "--process", "broker", WORK / "broker.toml")
    for values, reason in INVALID.items():
        rejected("helm", "template", "mq", CHART, "--set", values, because=reason)


def prepare_namespace(api: ControlPlane) -> None:
    # The Prometheus Operator's kinds, without its schemas.
    for kind in ["ServiceMonitor", "PrometheusRule"]:
        plural, schema = f"{kind.lower()}s", {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
        version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
        names = {"kind": kind, "plural": plural}
        spec = {"group": "monitoring.coreos.com", "scope": "Namespaced", "names": names, "versions": [version]}
        definition = {"metadata": {"name": f"{plural}.monitoring.coreos.com"}, "spec": spec}
        api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    api.call("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
    sandbox.make_certificate(WORK / "tls.key", WORK / "tls.crt", f"IP:{SERVICE_ADDRESS}")
    secrets = {
        "access": {"access-key": os.urandom(32).hex(), "first-administrator": f"root:{SECRET_KEY}"},
        "peers": {"cluster-secret": os.urandom(32).hex()},
        "bucket": {"credentials": bucket.CREDENTIALS},
        "certificate": {name: (WORK / name).read_text() for name in ["tls.key", "tls.crt"]},
    }
    for name, data in secrets.items():
        api.call("POST", f"{CORE}/secrets", {"metadata": {"name": name}, "stringData": data})
    sandbox.wait_for("the service account", lambda: api.request("GET", f"{CORE}/serviceaccounts/default")[0] == 200)
    plain = {"metadata": {"name": "plain"}, "spec": {"containers": [{"name": "plain", "image": "plain"}]}}
    status, reason = api.request("POST", f"{CORE}/pods", plain)
    check(status == 403 and "restricted" in reason, f"the namespace enforces its profile: {reason}")


class Release:
    def __init__(self, api: ControlPlane, binary: Path) -> None:
        self.api, self.binary = api, binary
        (WORK / "values.json").write_text(json.dumps(VALUES))
        run(*self.upgrade("replicas=3"), "--install")
        self.runner = PodRunner(api, NAMESPACE, NAME, binary)
        os.environ.update(LEDGERMQ_ACCESS_KEY="root", LEDGERMQ_SECRET_KEY=SECRET_KEY)
        os.environ["LEDGERMQ_ENDPOINT"] = f"{SERVICE_ADDRESS}:8081"

    def upgrade(self, values: str) -> list[object]:
        return ["helm", "upgrade", "mq", CHART, "-n", NAMESPACE, "-f", WORK / "values.json", "--set", values]

    def ledgermq(self, line: str) -> list[object]:
        return [self.binary, *line.split(), "--timeout", "60s"]

    def wait_for(self, what: str, condition: Callable[[], object]) -> None:
        sandbox.wait_for(what, lambda: self.runner.failure or condition())
        check(not self.runner.failure, self.runner.failure)

    def wait_rolled_out(self, replicas: int) -> None:
        def is_done() -> bool:
            found = self.api.call("GET", f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/{NAME}")
            counts = [found["status"].get(key) for key in ["replicas", "updatedReplicas", "readyReplicas"]]
            is_current = found["status"].get("observedGeneration") == found["metadata"]["generation"]
            return is_current and counts == [replicas] * 3 and len(self.runner.endpoints(NAME)) == replicas

        self.wait_for(f"{replicas} updated and ready pods", is_done)

    def grow(self, replicas: int) -> list[list[object]]:
        """Starts the new pods, and returns the commands that the chart's notes give for them."""
        notes = run(*self.upgrade(f"replicas={replicas}"))
        self.wait_for("the new pods", lambda: len(self.runner.endpoints(f"{NAME}-headless")) == replicas)
        self.wait_for("their brokers", lambda: all(pod.probe("livenessProbe") for pod in [*self.runner.pods.values()]))
        commands = [self.ledgermq(line) for line in re.findall(r"ledgermq (admin cluster add-node .*)", notes)]
        check(commands, notes)
        return commands

    def shrink_to_three(self) -> None:
        run(*self.ledgermq("admin cluster remove-node 4"))
        run(*self.upgrade("replicas=3,removedNodes={4}"))
        self.wait_rolled_out(3)

    def evict(self, node: int, query: str = "") -> int:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": f"{NAME}-{node}"}}
        return self.api.request("POST", f"{CORE}/pods/{NAME}-{node}/eviction{query}", eviction)[0]


def check_monitoring(release: Release) -> None:
    def get(plural: str) -> Object:
        path = f"/apis/monitoring.coreos.com/v1/namespaces/{NAMESPACE}/{plural}/{NAME}"
        return dict(release.api.call("GET", path)["spec"])

    rules = sum(len(group["rules"]) for group in get("prometheusrules")["groups"])
    check(rules == (DEPLOY / "prometheus/rules.yml").read_text().count("- alert:"), f"{rules} alert rules")
    monitor = get("servicemonitors")
    selector = ",".join(f"{key}={value}" for key, value in monitor["selector"]["matchLabels"].items())
    (service,), (scrape,) = release.runner.get(f"services?labelSelector={selector}")["items"], monitor["endpoints"]
    endpoint, of = release.runner.endpoints(service["metadata"]["name"])[0]
    (port,) = (port["port"] for port in of["ports"] if port["name"] == scrape["port"])
    check(sandbox.status_of(f"http://{endpoint['addresses'][0]}:{port}{scrape['path']}") == 200, "the metrics")


def check_zones(release: Release) -> None:
    def zones() -> list[str]:
        return [node["zone"] for node in json.loads(run(*release.ledgermq("admin cluster zones --json")))["nodes"]]

    release.wait_for("the zones of the labels, or else of the values", lambda: zones() == ["east", "west", "north"])


def remoting_call(address: str, code: int, fields: dict[str, str], body: bytes = b"") -> bytes | None:
    """One signed request of a RocketMQ 4 client. Returns the body of a successful response."""
    fields = {**fields, "AccessKey": "root"}
    signed = "".join(value for _, value in sorted(fields.items())).encode() + body
    fields["Signature"] = base64.b64encode(hmac.digest(SECRET_KEY.encode(), signed, "sha1")).decode()
    header = json.dumps({"code": code, "language": "JAVA", "version": 409, "opaque": 1, "extFields": fields}).encode()
    host, port = address.split(":")
    with socket.create_connection((host, int(port)), timeout=60) as connection, connection.makefile("rb") as response:
        connection.sendall(struct.pack(">II", 4 + len(header) + len(body), len(header)) + header + body)
        length, header_length = struct.unpack(">II", response.read(8))
        result = json.loads(response.read(header_length))
        if result["code"] != 0:
            print(f"request {code} to {address}: {result}")
            return None
        return response.read(length - 4 - header_length)


def check_rocketmq_4() -> None:
    route = sandbox.wait_for("a route", lambda: remoting_call(f"{SERVICE_ADDRESS}:9876", 105, {"topic": "orders"}))
    check(set(re.findall(rb'"([\w.-]+:\d+)"', route)) == {f"{SERVICE_ADDRESS}:10911".encode()}, route)
    message = {"producerGroup": "shop", "topic": "orders", "defaultTopic": "TBW102", "defaultTopicQueueNums": "4"}
    message.update(queueId="0", sysFlag="0", bornTimestamp="0", flag="0")
    sandbox.wait_for("a send", lambda: remoting_call(f"{SERVICE_ADDRESS}:10911", 10, message, b"a") is not None)
    sandbox.wait_for("a VIP send", lambda: remoting_call(f"{SERVICE_ADDRESS}:10909", 10, message, b"b") is not None)


def check_reused_ordinal(release: Release) -> None:
    step("shrink to three")
    release.shrink_to_three()
    step("node 4 is rejected with its old volume, and accepted with a new one")
    (add_node,) = release.grow(4)
    rejected(*add_node, because="already has a log")
    started = len(release.runner.history)
    release.api.call("DELETE", f"{CORE}/persistentvolumeclaims/data-{NAME}-4")
    release.api.call("DELETE", f"{CORE}/pods/{NAME}-4")
    release.wait_for("a new pod", lambda: len(release.runner.history) > started)
    release.wait_for("add-node", lambda: sandbox.attempt(*add_node)[0] == 0)
    release.wait_rolled_out(4)


def check_delivered(release: Release, acknowledged: set[str]) -> None:
    received: list[str] = []
    while missing := acknowledged - set(received):
        receive = release.ledgermq(f"receive --topic orders --group billing --json --wait 60s --count {len(missing)}")
        # Directly, without the latency of the proxy.
        pod = next(iter(release.runner.pods.values()))
        lines = run(*receive, "--endpoint", f"{pod.machine.address}:8081").splitlines()
        check(lines, f"{len(missing)} acknowledged messages were lost")
        received += [json.loads(line)["message_id"] for line in lines]
    check(len(received) == len(set(received)), "a message was stored twice")
    step(f"{len(acknowledged)} sends were acknowledged and delivered once, and none failed")


def check_empty_volumes(release: Release) -> None:
    step("pods whose volumes are all empty do not become a new cluster")
    started, replicas = len(release.runner.history), len(release.runner.pods)
    for node in range(1, replicas + 1):
        release.api.call("DELETE", f"{CORE}/persistentvolumeclaims/data-{NAME}-{node}")
        release.api.call("DELETE", f"{CORE}/pods/{NAME}-{node}")
    release.wait_for("the new pods", lambda: len(release.runner.history) == started + replicas)
    address = dict(release.runner.history)[f"{NAME}-1"]
    readiness = ["curl", "--silent", f"http://{address}:8083/readyz"]
    release.wait_for("the reason", lambda: "shows that the group existed" in sandbox.attempt(*readiness)[1])


def test(binary: Path, *, long: bool) -> None:
    api = ControlPlane()
    step("lint and render")
    check_rendering(binary)
    step("start the control plane")
    api.wait_ready()
    prepare_namespace(api)
    bucket.Bucket(host=sandbox.BRIDGE_ADDRESS)

    step("install into a namespace with the restricted profile")
    release = Release(api, binary)
    release.wait_rolled_out(3)
    check_monitoring(release)
    check_zones(release)
    run(*release.ledgermq("admin topic create orders"))
    check_rocketmq_4()
    check(sandbox.status_of(f"http://{SERVICE_ADDRESS}:8080/v1/topics") == 401, "the web port asks for a user")
    sent = WORK / "logs/sender"
    sender = sandbox.start(sent.name, *release.ledgermq("send --topic orders --body load --count 100000000"))
    release.wait_for("the first send", lambda: sent.stat().st_size)

    step("upgrade to four brokers, which rolls the first three")
    (add_node,) = release.grow(4)
    # The new pod is not ready before it is a member, which uses up the disruption budget.
    release.wait_for("a rejected eviction", lambda: release.evict(1, "?dryRun=All") == 429)
    release.wait_for("add-node", lambda: sandbox.attempt(*add_node)[0] == 0)
    release.wait_rolled_out(4)
    restarted = [name for name, _ in release.runner.history[3:]]
    check(restarted == [f"{NAME}-{node}" for node in [4, 3, 2, 1]], release.runner.history)
    release.wait_for("an allowed eviction", lambda: release.evict(1, "?dryRun=All") == 201)

    step("upgrades that would harm the cluster are rejected")
    rejected(*release.upgrade("replicas=3"), because="remove-node 4")
    rejected(*release.upgrade("replicas=4,clusterName=other"), because="clusterName cannot change")
    rejected(*release.upgrade("replicas=4,groups[0].name=other"), because="must remain group-1")
    rejected(*release.upgrade("replicas=4,groups[0].name=group-1,groups[1].name=new"), because="standby: true")
    if long:
        check_reused_ordinal(release)

    step("receive")
    size = sent.stat().st_size
    release.wait_for("a further send", lambda: sender.poll() is not None or sent.stat().st_size > size)
    check(sender.poll() is None, "a send failed")
    sender.kill()
    sender.wait()
    acknowledged = set(re.findall(r"^([0-9A-F]{32,})\n", sent.read_text(), re.MULTILINE))
    check(acknowledged, "the sender printed no message id")
    check_delivered(release, acknowledged)
    check_empty_volumes(release)


if __name__ == "__main__":
    parser = sandbox.arguments(__doc__)
    parser.add_argument("--long", action="store_true", help="also shrink the cluster and grow it again")
    options = parser.parse_args()
    sandbox.require(*control_plane.PROGRAMS, optional=True)
    sandbox.require("openssl", "curl", "minio")
    sandbox.main(lambda: test(options.binary, long=options.long))
