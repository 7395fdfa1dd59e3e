"""An S3 server inside the sandbox, and a proxy that injects faults in front of it."""

from __future__ import annotations

import contextlib
import http.client
import json
import re
import subprocess
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import sandbox
from sandbox import WORK, run

NAME, REGION = "ledgermq", "us-east-1"
KEY_ID, SECRET_KEY = "archiver", "a-secret-of-the-bucket"
CREDENTIALS = f"[default]\naws_access_key_id = {KEY_ID}\naws_secret_access_key = {SECRET_KEY}\n"
PORT, PROXY_PORT = 9000, 9100
PROGRAMS = {"minio": "minio", "seaweedfs": "weed"}


class Bucket:
    def __init__(self, server: str = "minio", host: str = "127.0.0.1", data: Path = WORK / "bucket") -> None:
        self.server, self.host, self.data = server, host, data
        self.endpoint = f"http://{host}:{PORT}"
        data.mkdir(exist_ok=True)
        self.process = self.spawn()
        sandbox.wait_for("the bucket", lambda: self.attempt("PUT", "") or self.attempt("GET", "?list-type=2"))

    def spawn(self) -> subprocess.Popen[bytes]:
        if self.server == "minio":
            env = {"MINIO_ROOT_USER": KEY_ID, "MINIO_ROOT_PASSWORD": SECRET_KEY, "HOME": str(WORK / "tmp")}
            env.update(MINIO_UPDATE="off", MINIO_BROWSER="off")
            return sandbox.start("minio", "minio", "server", self.data, "--address", f"{self.host}:{PORT}", env=env)
        keys = [{"accessKey": KEY_ID, "secretKey": SECRET_KEY}]
        identities = {"identities": [{"name": KEY_ID, "credentials": keys, "actions": ["Admin", "Read", "Write"]}]}
        (WORK / "s3.json").write_text(json.dumps(identities))
        options = f"-dir={self.data} -ip={self.host} -s3 -s3.port={PORT} -s3.config={WORK}/s3.json -volume.max=100"
        return sandbox.start("weed", "weed", "server", *options.split(), "-master.volumeSizeLimitMB=64")

    def curl(self, method: str, path: str) -> list[object]:
        signed = ["--aws-sigv4", f"aws:amz:{REGION}:s3", "--user", f"{KEY_ID}:{SECRET_KEY}"]
        signed += ["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
        return ["curl", "--silent", "--fail-with-body", "-X", method, *signed, f"{self.endpoint}/{NAME}{path}"]

    def attempt(self, method: str, path: str) -> bool:
        return sandbox.attempt(*self.curl(method, path))[0] == 0

    def keys(self, prefix: str = "") -> list[str]:
        """The first 1,000."""
        return re.findall(r"<Key>(.*?)</Key>", run(*self.curl("GET", f"?list-type=2&prefix={prefix}")))

    def get(self, key: str) -> bytes:
        run(*self.curl("GET", f"/{key}"), "--output", WORK / "object")
        return (WORK / "object").read_bytes()

    def put(self, key: str, content: bytes) -> None:
        """`key` may contain a range such as [1-100]."""
        (WORK / "object").write_bytes(content)
        run(*self.curl("PUT", f"/{key}"), "--data-binary", f"@{WORK}/object")

    def delete(self, key: str) -> None:
        run(*self.curl("DELETE", f"/{key}"))


class Proxy:
    """`before` and `after` get the method and the path. If `before` returns a status, the request is not forwarded."""

    def __init__(self) -> None:
        self.endpoint = f"http://127.0.0.1:{PROXY_PORT}"
        self.before: Callable[[str, str], int | None] = lambda _method, _path: None
        self.after: Callable[[str, str], object] = lambda _method, _path: None
        self.paths: list[str] = []
        proxy = self

        class Handler(BaseHTTPRequestHandler):
            def relay(self) -> None:
                with contextlib.suppress(OSError):
                    proxy.relay(self)

            do_GET = do_PUT = do_POST = do_DELETE = relay

            def log_message(self, *_: object) -> None:
                pass

        class Server(ThreadingHTTPServer):
            # With the default of 5, parallel downloads wait for retransmissions.
            request_queue_size = 512

        server = Server(("127.0.0.1", PROXY_PORT), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()

    def relay(self, request: BaseHTTPRequestHandler) -> None:
        body = request.rfile.read(int(request.headers.get("content-length", 0)))
        self.paths.append(request.path)
        if status := self.before(request.command, request.path):
            content = b"<Error><Code>SlowDown</Code><Message>Please reduce your request rate.</Message></Error>"
            headers = [("content-length", str(len(content)))]
        else:
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", PORT)) as server:
                server.request(request.command, request.path, body, dict(request.headers.items()))
                response = server.getresponse()
                status, headers, content = response.status, response.getheaders(), response.read()
            self.after(request.command, request.path)
        request.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("connection", "transfer-encoding"):
                request.send_header(name, value)
        request.end_headers()
        request.wfile.write(content)

    def heal(self) -> None:
        self.before = self.after = lambda _method, _path: None
