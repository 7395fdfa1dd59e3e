"""Keycloak over HTTPS on loopback, with the realm `bank`. As a program, this installs it and builds the Java client."""

import base64
import json
import shutil
import ssl
import sys
import urllib.request
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

sys.path.append(str(Path(__file__).resolve().parents[2] / "clients/differential"))
sys.path.append(str(Path(__file__).resolve().parents[2] / "clients/kafka"))

from kafka_programs import java
from loopback_cluster import PASSWORD, Cluster, free_port
from programs import JAVA_FLAGS, installed

HERE = Path(__file__).resolve().parent
SHORT_LIFETIME_S = 20
# The groups of each person, and the token lifetime and groups of each application.
PEOPLE = {"dana": ["security"], "nora": ["canteen"]}
APPLICATIONS = {"shop": (SHORT_LIFETIME_S, ["shops"]), "reports": (900, ["shops"]), "stranger": (900, ["canteen"])}


def distribution() -> Path:
    script = """
        mvn --quiet --batch-mode -f "$1" dependency:copy-dependencies -DoutputDirectory="$2" && cd "$2" &&
        tar -xzf ./*.tar.gz --strip-components=1 && rm ./*.tar.gz && bin/kc.sh build --db=dev-mem
    """
    pom = HERE / "pom.xml"
    return installed("keycloak", [pom], script, lambda to: ["sh", "-c", script, "sh", str(pom), str(to)])


def kafka_client() -> list[str]:
    return java(HERE.parents[1] / "clients/kafka/java", [HERE / "Reauthentication.java"])


def decoded(token: str, part: int) -> Any:
    return json.loads(base64.urlsafe_b64decode(token.split(".")[part] + "=="))


def realm(console_url: str) -> dict[str, object]:
    def mapper(kind: str, settings: dict[str, str]) -> dict[str, object]:
        config = {"access.token.claim": "true", **settings}
        return {"name": kind, "protocol": "openid-connect", "protocolMapper": f"oidc-{kind}-mapper", "config": config}

    mappers = [
        mapper("audience", {"included.custom.audience": "ledgermq"}),
        mapper("group-membership", {"claim.name": "groups", "full.path": "false", "id.token.claim": "true"}),
    ]
    client = {"secret": PASSWORD, "protocolMappers": mappers}
    clients: list[object] = [{**client, "clientId": "ledgermq-console", "redirectUris": [f"{console_url}/signed-on"]}]
    clients.append({"clientId": "other-audience", "secret": PASSWORD, "serviceAccountsEnabled": True})
    users: list[object] = []
    for name, (lifetime, groups) in APPLICATIONS.items():
        attributes = {"access.token.lifespan": str(lifetime)}
        clients.append({**client, "clientId": name, "serviceAccountsEnabled": True, "attributes": attributes})
        account = {"username": f"service-account-{name}", "serviceAccountClientId": name}
        users.append({**account, "enabled": True, "groups": groups})
    for name, groups in PEOPLE.items():
        person = {"username": name, "firstName": name, "lastName": name, "email": f"{name}@example.com"}
        credentials = [{"type": "password", "value": PASSWORD}]
        users.append({**person, "enabled": True, "groups": groups, "credentials": credentials})
    all_groups = [{"name": name} for name in ["security", "canteen", "shops"]]
    return {"realm": "bank", "enabled": True, "groups": all_groups, "clients": clients, "users": users}


class Keycloak:
    def __init__(self, cluster: Cluster, console_url: str) -> None:
        port, (certificate, key) = free_port(), cluster.authority.files("server")
        # For a browser, this is another site than the console at 127.0.0.1.
        self.url = f"https://localhost:{port}"
        self.issuer = f"{self.url}/realms/bank"
        self.tls = ssl.create_default_context(cafile=cluster.authority.ca)
        home = shutil.copytree(distribution(), cluster.directory / "keycloak")
        (home / "data/import").mkdir(parents=True, exist_ok=True)
        (home / "data/import/bank-realm.json").write_text(json.dumps(realm(console_url)))
        self.process = cluster.spawn(
            "keycloak",
            *["env", f"JAVA_OPTS={' '.join(JAVA_FLAGS)} -Xms256m -Xmx768m -Djava.net.preferIPv4Stack=true"],
            *["KC_BOOTSTRAP_ADMIN_CLIENT_ID=root", f"KC_BOOTSTRAP_ADMIN_CLIENT_SECRET={PASSWORD}"],
            *[home / "bin/kc.sh", "start", "--optimized", "--import-realm", "--cache=local"],
            # Otherwise the database is dropped with its last idle connection.
            "--db-url=jdbc:h2:mem:keycloak;DB_CLOSE_DELAY=-1;NON_KEYWORDS=VALUE",
            *["--http-host=127.0.0.1", f"--https-port={port}", f"--hostname={self.url}"],
            *[f"--https-certificate-file={certificate}", f"--https-certificate-key-file={key}"],
        )
        cluster.wait_for_output("keycloak", self.process, "Listening on", within_s=420)

    def request(self, request: urllib.request.Request) -> Any:
        with urllib.request.urlopen(request, context=self.tls, timeout=300) as response:
            return json.loads(response.read() or "null")

    def token(self, client: str, realm: str = "bank") -> str:
        form = urlencode({"grant_type": "client_credentials", "client_id": client, "client_secret": PASSWORD})
        url = f"{self.url}/realms/{realm}/protocol/openid-connect/token"
        return str(self.request(urllib.request.Request(url, form.encode()))["access_token"])

    def admin(self, method: str, path: str, body: object = None) -> Any:
        headers = {"Authorization": f"Bearer {self.token('root', 'master')}", "Content-Type": "application/json"}
        data = json.dumps(body).encode() if body else None
        url = f"{self.url}/admin/realms/bank/{path}"
        return self.request(urllib.request.Request(url, data, headers, method=method))

    def add_signing_key(self) -> None:
        provider = {"providerId": "rsa-generated", "providerType": "org.keycloak.keys.KeyProvider"}
        # A longer key takes minutes to generate on a busy machine.
        config = {"priority": ["200"], "keySize": ["2048"]}
        self.admin("POST", "components", {**provider, "name": "rotated", "config": config})

    def withdraw_key_of(self, token: str) -> None:
        (key,) = (key for key in self.admin("GET", "keys")["keys"] if key["kid"] == decoded(token, 0)["kid"])
        self.admin("DELETE", f"components/{key['providerId']}")


if __name__ == "__main__":
    distribution()
    kafka_client()
