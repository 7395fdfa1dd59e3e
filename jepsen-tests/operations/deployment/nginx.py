#!/usr/bin/env python3
"""Runs nginx with the unmodified deploy/nginx/ledgermq.conf in front of three brokers that require authentication."""

from __future__ import annotations

import base64
import http.client
import json
import os
import re
import socket
import ssl
import subprocess
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import urljoin, urlsplit

import sandbox
from sandbox import DEPLOY, WORK, check, run, step, wait_for

HOST, PREFIX, SECRET_KEY = "mq.example.com", "/ledgermq", "a-secret-of-the-test"
# Only a trusted X-Forwarded-For can tell a broker this address.
CLIENT_ADDRESS = "10.0.0.77"
CONFIGURATION = DEPLOY / "nginx/ledgermq.conf"
CERTIFICATE = Path(f"/etc/nginx/tls/{HOST}.crt")
BASIC = {"Authorization": "Basic " + base64.b64encode(f"root:{SECRET_KEY}".encode()).decode()}
PATIENT = {"Request-Timeout-Ms": "60000"}
TOPIC = f"{PREFIX}/v1/topics/orders"


def start_brokers(binary: Path) -> list[subprocess.Popen[bytes]]:
    (WORK / "access-key").write_text(os.urandom(32).hex())
    # The section that the comment at the top of the nginx configuration asks for.
    web = "".join(re.findall(r"^#   (.*\n)", CONFIGURATION.read_text(), re.MULTILINE))
    access = f'[access]\nmode = "enforcing"\nkey_file = "{WORK}/access-key"\n'
    (WORK / "broker.toml").write_text((DEPLOY / "systemd/broker.cluster.toml").read_text() + web + access)
    brokers = []
    for node in [1, 2, 3]:
        command = [*sandbox.Machine(node).network(), binary, "broker", "--config", WORK / "broker.toml"]
        command += [f"--node.id={node}", f"--storage.data_dir={WORK}/data-{node}"]
        command += [f"--storage.segment_size_bytes={sandbox.SEGMENT_BYTES}"]
        env = {"LEDGERMQ_FIRST_ADMINISTRATOR": f"root:{SECRET_KEY}"}
        brokers.append(sandbox.start(f"broker-{node}", *command, env=env))
    urls = [f"http://10.0.0.{node}:8083/readyz" for node in [1, 2, 3]]
    wait_for("the brokers", lambda: all(sandbox.status_of(url) == 200 for url in urls))
    return brokers


def start_nginx() -> None:
    # These mounts exist only in the sandbox.
    for directory in ["/etc/nginx", "/var/lib/nginx"]:
        run("mount", "-n", "-t", "tmpfs", "nginx", directory)
    (WORK / "hosts").write_text(f"{sandbox.BRIDGE_ADDRESS} {HOST}\n")
    run("mount", "-n", "--bind", WORK / "hosts", "/etc/hosts")
    sandbox.ip(f"address add {CLIENT_ADDRESS}/32 dev lo")
    CERTIFICATE.parent.mkdir()
    sandbox.make_certificate(CERTIFICATE.with_suffix(".key"), CERTIFICATE, f"DNS:{HOST}")
    main = f"daemon off; user root; error_log stderr; events {{}} http {{ access_log off; include {CONFIGURATION}; }}"
    Path("/etc/nginx/nginx.conf").write_text(main)
    sandbox.start("nginx", "nginx")

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((HOST, 443)) == 0

    wait_for("nginx", is_listening)


def request(method: str, path: str, headers: Mapping[str, str], body: bytes = b"") -> http.client.HTTPResponse:
    tls = ssl.create_default_context(cafile=CERTIFICATE)
    connection = http.client.HTTPSConnection(
        HOST, context=tls, timeout=sandbox.WITHIN_S, source_address=(CLIENT_ADDRESS, 0)
    )
    connection.request(method, path, body, {**PATIENT, **headers})
    return connection.getresponse()


def call(method: str, path: str, body: bytes = b"") -> Any:
    response = request(method, path, BASIC, body)
    text = response.read()
    check(response.status == 200, f"{method} {path}: {response.status} {text!r}")
    return json.loads(text)


def receive(topic: str, group: str) -> Any:
    path = f"{topic}/groups/{group}/receive?wait_ms=20000&invisible_ms=600000"
    (message,) = wait_for("a message", lambda: call("POST", path)["messages"])
    return message


def check_messages() -> None:
    call("PUT", TOPIC, b"{}")
    with ThreadPoolExecutor() as pool:
        poll = pool.submit(receive, TOPIC, "billing")
        events = request("GET", f"{TOPIC}/events?from=beginning", BASIC)
        check(events.getheader("Content-Type", "").startswith("text/event-stream"), events.status)
        sent = call("POST", f"{TOPIC}/messages", b"hello")
        # The stream never ends, so a buffered event would not arrive.
        event = next(line for line in events if line.startswith(b"data:"))
        check(json.loads(event[len("data:") :])["message_id"] == sent["message_id"], event)
        events.close()
        handles = json.dumps({"handles": [poll.result()["handle"]]}).encode()
    call("POST", f"{TOPIC}/groups/billing/dead-letter", handles)
    check(receive(f"{PREFIX}/v1/topics/%25DLQ%25billing", "review")["body"] == "hello", "a name with `%`")
    # Four times nginx's default limit.
    call("PUT", f"{PREFIX}/v1/topics/large", b"{}")
    call("POST", f"{PREFIX}/v1/topics/large/messages", b"x" * 4 * 1024 * 1024)


def check_console() -> None:
    def follow(path: str, headers: Mapping[str, str]) -> tuple[str, str]:
        check(path.startswith(f"{PREFIX}/"), f"{path} is outside the prefix")
        response = request("GET", path, headers)
        if location := response.getheader("Location"):
            return follow(urljoin(path, location), headers)
        check(response.status == 200, f"GET {path}: {response.status}")
        return path, response.read().decode(errors="replace")

    def follow_links(path: str, headers: Mapping[str, str]) -> tuple[str, str]:
        path, page = follow(path, headers)
        links = {urljoin(path, link.replace("&amp;", "&")) for link in re.findall(r'(?:href|src)="([^"#]+)"', page)}
        check(any(urlsplit(link).path.endswith(".css") for link in links), page)
        for link in links:
            follow(link, headers)
        return path, page

    path, page = follow_links(f"{PREFIX}/", {})
    (action,) = re.findall(r'<form[^>]*action="([^"]*sign-in[^"]*)"', page)
    form = {"Content-Type": "application/x-www-form-urlencoded", "Origin": f"https://{HOST}"}
    signed_in = request("POST", urljoin(path, action), form, f"user=root&password={SECRET_KEY}".encode())
    cookie = signed_in.getheader("Set-Cookie", "")
    check("Secure" in cookie, f"the broker learns that the browser uses TLS: {signed_in.status} {cookie}")
    session = {"Cookie": cookie.split(";")[0]}
    check("sign-in" not in follow_links(f"{PREFIX}/", session)[0], "the cookie is accepted")

    for browser, status in [
        ({"Origin": f"https://{HOST}"}, 200),
        ({"Origin": f"https://{HOST}:8443", "Host": f"{HOST}:8443"}, 200),
        ({"Origin": "https://other.example.com"}, 403),
        ({"Sec-Fetch-Site": "cross-site"}, 403),
    ]:
        response = request("POST", f"{PREFIX}/v1/topics/large/messages", {**session, **browser}, b"from a page")
        check(response.status == status, f"{browser}: {response.status} {response.read()!r}")


def test(binary: Path) -> None:
    def ledgermq(line: str, stdin: str = "") -> str:
        connection = ["--endpoint", f"{HOST}:8081", "--tls-ca", CERTIFICATE, "--timeout", "60s"]
        env = {"LEDGERMQ_ACCESS_KEY": "root", "LEDGERMQ_SECRET_KEY": SECRET_KEY}
        return run(binary, *line.split(), *connection, stdin=stdin, env=env)

    start_nginx()
    brokers = start_brokers(binary)
    step("HTTP: a long poll, server-sent events, a name with %, and a large body")
    check_messages()
    check(CLIENT_ADDRESS in ledgermq("admin audit --json"), "the audit log has the client's address")
    step("the console below its prefix, and the CSRF check")
    check_console()

    step("gRPC and HTTP, after the leader was killed")
    ledgermq("admin topic create payments")
    (leader, *_) = re.findall(r'"leader": *(\d)', ledgermq("admin cluster status --json"))
    brokers[int(leader) - 1].kill()
    brokers[int(leader) - 1].wait()
    ledgermq("send --topic payments --body -", stdin="x" * 2_000_000)
    for _ in brokers:
        call("POST", f"{PREFIX}/v1/topics/payments/messages", b"after")
    received = ledgermq("receive --topic payments --group billing --count 4 --wait 60s").split()
    check(sorted(received) == ["after"] * 3 + ["x" * 2_000_000], [len(body) for body in received])


if __name__ == "__main__":
    options = sandbox.arguments(__doc__).parse_args()
    sandbox.require("nginx", "openssl")
    sandbox.main(lambda: test(options.binary))
