"""A real Kubernetes control plane on loopback: etcd, the API server, and the controllers that the chart relies on."""

from __future__ import annotations

import json
import os
import ssl
import urllib.error
import urllib.request
from typing import Any

from sandbox import WORK, make_certificate, start, wait_for

PROGRAMS = ["helm", "etcd", "kube-apiserver", "kube-controller-manager"]
SERVER = "https://127.0.0.1:6443"
TOKEN = "administrator"
CONTROLLERS = "statefulset,disruption,endpointslice,serviceaccount,pvc-protection"

Object = dict[str, Any]


class ControlPlane:
    def __init__(self) -> None:
        files = WORK / "control-plane"
        files.mkdir()
        key, certificate, tokens = files / "key.pem", files / "certificate.pem", files / "tokens.csv"
        make_certificate(key, certificate, "IP:127.0.0.1")
        tokens.write_text(f"{TOKEN},admin,1,system:masters\n")
        self.tls = ssl.create_default_context(cafile=certificate)
        kubeconfig = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": {"server": SERVER, "certificate-authority": str(certificate)}}],
            "users": [{"name": "test", "user": {"token": TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (files / "kubeconfig").write_text(json.dumps(kubeconfig))
        (files / "kubeconfig").chmod(0o600)
        os.environ.update(KUBECONFIG=str(files / "kubeconfig"), HOME=str(files))

        start("etcd", "etcd", f"--data-dir={files}/etcd")
        start(
            "kube-apiserver",
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            # The default from Kubernetes 1.35 on.
            "--feature-gates=PodTopologyLabelsAdmission=true",
            "--service-cluster-ip-range=10.96.0.0/16",
            f"--tls-cert-file={certificate}",
            f"--tls-private-key-file={key}",
            f"--token-auth-file={tokens}",
            f"--service-account-issuer={SERVER}",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
        )

    def wait_ready(self) -> None:
        def is_ready() -> bool:
            try:
                return self.request("GET", "/readyz")[0] == 200
            except OSError:
                return False

        wait_for("the API server", is_ready)
        start(
            "kube-controller-manager",
            "kube-controller-manager",
            f"--kubeconfig={os.environ['KUBECONFIG']}",
            f"--controllers={CONTROLLERS}",
            "--leader-elect=false",
            "--secure-port=0",
        )

    def request(self, method: str, path: str, body: Object | None = None) -> tuple[int, str]:
        media_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": media_type}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(SERVER + path, data, headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=60, context=self.tls) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    def call(self, method: str, path: str, body: Object | None = None) -> Object:
        status, text = self.request(method, path, body)
        if status >= 300:
            raise AssertionError(f"{method} {path}: {status} {text}")
        result: Object = json.loads(text)
        return result
