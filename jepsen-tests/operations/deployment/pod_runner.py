"""Stands in for the kubelet, the cluster DNS and kube-proxy, so that the real controllers drive real brokers.

Each Pod object becomes a process with that object's arguments, environment, user and volumes, in a root directory
that holds nothing else, and at an address that no earlier pod had. Its readiness probe and its preStop hook are
executed. No container runtime is involved, so images, resources, seccomp and network policies have no effect.
"""

from __future__ import annotations

import base64
import contextlib
import itertools
import os
import re
import socket
import struct
import threading
import time
from pathlib import Path

import sandbox
from control_plane import ControlPlane, Object
from sandbox import WORK, check

# Paces a sender that waits for each response, which would otherwise take a whole core.
PROXY_LATENCY_S = 0.01
# Pod N runs on node N. The third node has no label, as pods have none before Kubernetes 1.35.
NODE_ZONES = ["east", "west", "", "east"]


class Pod:
    def __init__(self, runner: PodRunner, pod: Object, number: int) -> None:
        self.runner, self.name, self.spec = runner, pod["metadata"]["name"], pod["spec"]
        (self.container,) = self.spec["containers"]
        self.machine = sandbox.Machine(number)
        self.is_ready: bool | None = None
        self.deleted_at: float | None = None
        self.is_signalled = False

        root, security = self.machine.root, self.spec["securityContext"]
        sandbox.bind(runner.binary, root / "ledgermq")
        sandbox.bind(runner.hosts, root / "etc/hosts")
        # The libraries of a binary that is not static.
        for library in re.findall(r"(/\S+) \(0x", sandbox.attempt("ldd", runner.binary)[1]):
            sandbox.bind(Path(library), root / library[1:])
        volumes = {volume["name"]: volume for volume in self.spec["volumes"]}
        for mount in self.container["volumeMounts"]:
            self.mount(volumes[mount["name"]], root / mount["mountPath"][1:], security["fsGroup"])
        env = {variable["name"]: value_of(variable, pod) for variable in self.container["env"]}
        user = f"{security['runAsUser']}:{security['runAsGroup']}"
        command = self.machine.command(["/ledgermq", *self.container["args"]], user)
        self.process = sandbox.start(self.name, *command, env=env)

    def mount(self, volume: Object, target: Path, group: int) -> None:
        target.mkdir(parents=True, exist_ok=True)
        if "persistentVolumeClaim" in volume:
            claim = self.runner.get(f"persistentvolumeclaims/{volume['persistentVolumeClaim']['claimName']}")
            disk = WORK / "volumes" / claim["metadata"]["uid"]
            (disk / "lost+found").mkdir(0o700, parents=True, exist_ok=True)
            os.chown(disk, 0, group)
            disk.chmod(0o2775)
            sandbox.bind(disk, target)
        elif "configMap" in volume:
            for name, text in self.runner.get(f"configmaps/{volume['configMap']['name']}")["data"].items():
                (target / name).write_text(text)
        elif "secret" in volume:
            for name, encoded in self.runner.get(f"secrets/{volume['secret']['secretName']}")["data"].items():
                (target / name).write_bytes(base64.b64decode(encoded))
                os.chown(target / name, 0, group)
                (target / name).chmod(volume["secret"]["defaultMode"])
        else:
            check("emptyDir" in volume, volume)
            target.chmod(0o777)

    def probe(self, kind: str) -> bool:
        get = self.container[kind]["httpGet"]
        (port,) = (port["containerPort"] for port in self.container["ports"] if port["name"] == get["port"])
        return sandbox.status_of(f"http://{self.machine.address}:{port}{get['path']}") == 200

    def report(self) -> None:
        # As with a failure threshold, an election does not make a ready pod unready.
        is_ready = bool(self.is_ready) or all(map(self.probe, ["startupProbe", "livenessProbe", "readinessProbe"]))
        if is_ready != self.is_ready:
            now, address = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()), self.machine.address
            ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
            status = {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}], "conditions": [ready]}
            self.runner.api.call("PATCH", f"{self.runner.core}/pods/{self.name}/status", {"status": status})
            self.is_ready = is_ready

    def terminate(self) -> bool:
        """Takes the next step of a graceful stop, and returns whether the process has exited."""
        self.deleted_at = self.deleted_at or time.monotonic()
        hook_s = self.container["lifecycle"]["preStop"]["sleep"]["seconds"]
        if not self.is_signalled and time.monotonic() - self.deleted_at >= hook_s:
            self.process.terminate()
            self.is_signalled = True
        return self.process.poll() is not None


def value_of(variable: Object, pod: Object) -> str:
    if "value" in variable:
        return str(variable["value"])
    (label,) = re.findall(r"^metadata\.labels\['(.*)'\]$", variable["valueFrom"]["fieldRef"]["fieldPath"])
    return str(pod["metadata"]["labels"].get(label, ""))


class PodRunner:
    """Runs the pods of one namespace, and serves the cluster IP of one Service."""

    def __init__(self, api: ControlPlane, namespace: str, service: str, binary: Path) -> None:
        self.api, self.namespace, self.binary = api, namespace, binary
        self.core = f"/api/v1/namespaces/{namespace}"
        self.service = self.get(f"services/{service}")
        self.hosts = WORK / "hosts"
        self.hosts.touch()
        self.pods: dict[str, Pod] = {}
        self.numbers = itertools.count(10)
        # The name and the address of each pod that was started.
        self.history: list[tuple[str, str]] = []
        self.failure: Exception | None = None
        # Pods stay Pending without a node, and the API server deletes those without a grace period.
        for node, zone in enumerate(NODE_ZONES, 1):
            labels = {"topology.kubernetes.io/zone": zone} if zone else {}
            api.call("POST", "/api/v1/nodes", {"metadata": {"name": f"node-{node}", "labels": labels}})
        address = self.service["spec"]["clusterIP"]
        sandbox.ip(f"address add {address}/32 dev lo")
        for port in self.service["spec"]["ports"]:
            listener = socket.create_server((address, port["port"]))
            threading.Thread(target=self.accept, args=(listener, port["name"]), daemon=True).start()
        threading.Thread(target=self.reconcile_for_ever, daemon=True).start()

    def get(self, path: str) -> Object:
        return self.api.call("GET", f"{self.core}/{path}")

    def endpoints(self, service: str) -> list[tuple[Object, Object]]:
        """Each ready endpoint, with the slice that lists it."""
        path = f"/apis/discovery.k8s.io/v1/namespaces/{self.namespace}/endpointslices"
        slices = self.api.call("GET", f"{path}?labelSelector=kubernetes.io/service-name={service}")["items"]
        return [(each, of) for of in slices for each in of["endpoints"] or [] if each["conditions"]["ready"]]

    def reconcile_for_ever(self) -> None:
        try:
            while True:
                self.reconcile()
                time.sleep(0.15)
        except Exception as error:
            self.failure = error
            raise

    def reconcile(self) -> None:
        services = set()
        for listed in self.get("pods")["items"]:
            name, uid = listed["metadata"]["name"], listed["metadata"]["uid"]
            services.add(listed["spec"]["subdomain"])
            if uid not in self.pods:
                node = f"node-{name.rsplit('-', 1)[1]}"
                binding = {"metadata": {"name": name}, "target": {"kind": "Node", "name": node}}
                self.api.call("POST", f"{self.core}/pods/{name}/binding", binding)
                self.pods[uid] = Pod(self, self.get(f"pods/{name}"), next(self.numbers))
                self.history.append((name, self.pods[uid].machine.address))
            pod = self.pods[uid]
            if "deletionTimestamp" not in listed["metadata"]:
                check(pod.process.poll() is None, f"{name} exited with {pod.process.returncode}")
                pod.report()
            elif pod.terminate():
                check(pod.process.returncode == 0, f"{name} stopped with {pod.process.returncode}")
                pod.machine.unplug()
                del self.pods[uid]
                self.api.call("DELETE", f"{self.core}/pods/{name}?gracePeriodSeconds=0")
        self.publish_names(services)

    def publish_names(self, services: set[str]) -> None:
        records = "".join(
            f"{endpoint['addresses'][0]} {endpoint['hostname']}.{service}.{self.namespace}.svc.cluster.local\n"
            for service in services
            for endpoint, _ in self.endpoints(service)
        )
        # One write of a constant size, so that no resolver reads an empty file.
        with self.hosts.open("r+") as hosts:
            hosts.write(records.ljust(4000, "\n"))

    def accept(self, listener: socket.socket, port_name: str) -> None:
        for turn in itertools.count():
            client, _ = listener.accept()
            ready = self.endpoints(self.service["metadata"]["name"])
            try:
                endpoint, of = ready[turn % len(ready)]
                (port,) = (port["port"] for port in of["ports"] if port["name"] == port_name)
                server = socket.create_connection((endpoint["addresses"][0], port))
            except (ZeroDivisionError, OSError):
                client.close()
                continue
            for source, sink in [(client, server), (server, client)]:
                sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=relay, args=(source, sink), daemon=True).start()


def relay(source: socket.socket, sink: socket.socket) -> None:
    """Copies one direction, and ends it as the source did: gracefully or with a reset."""
    with contextlib.suppress(OSError):
        try:
            while data := source.recv(65536):
                time.sleep(PROXY_LATENCY_S)
                with contextlib.suppress(OSError):
                    sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)
        except ConnectionResetError:
            sink.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            sink.shutdown(socket.SHUT_RD)
            sink.close()
