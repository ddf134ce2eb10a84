"""Stand-ins for machines and pods: a directory, free ports on loopback, and a process."""

import json
import os
import re
import signal
import ssl
import subprocess
import sys
import threading
import time
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import httpx
import trustme

from flowactor.security import Account, Role
from flowactor.security.authority import Authority
from tests.processes.addresses import free_addresses
from tests.waiting import until

ROOT = Path(__file__).parents[2]
PATIENCE_SECONDS = 60


class Hosts:
    """Host ``n`` has the address ``127.0.0.1n``, and its files below ``folder/n``."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.port, self.probe_port = (each.split(":")[1] for each in free_addresses(2))
        self.processes: dict[int, subprocess.Popen] = {}
        self.authority = Authority.create(folder / "ca", "test", 365, time.time_ns())
        self._http = httpx.Client(trust_env=False, timeout=10)

    def certify(self, path: Path, role: Role = Role.NODE) -> Path:
        self.authority.issue(path, Account(role.value, role), days=99, now_ns=time.time_ns())
        return path

    def address(self, host: int) -> str:
        return f"127.0.0.1{host}:{self.port}"

    def local(self, host: int, word: str) -> str:
        """A word of a command line, with the paths and addresses of a host."""
        if word in {"python", "flowactor", "/srv/flowactor/bin/flowactor"}:
            return str(Path(sys.executable).with_name(Path(word).name))
        for pattern, replacement in (
            (r"(0\.0\.0\.0|127\.0\.0\.1):", f"127.0.0.1{host}:"),
            (r"10\.0\.0\.", "127.0.0.1"),
            (r"flowactor-\{\}\.flowactor-nodes:", "127.0.0.1{}:"),
            (r"=flowactor:", "=127.0.0.11:"),
            (r":7400\b", f":{self.port}"),
            (r":7481\b", f":{self.probe_port}"),
            (r"(^|=)/", rf"\1{self.folder}/{host}/"),
        ):
            word = re.sub(pattern, replacement, word)
        assert all(name.startswith("127.") for name in re.findall(r"([^=,]+):\d+", word)), word
        return word

    def path(self, host: int, path: str) -> Path:
        made = Path(self.local(host, path))
        made.mkdir(parents=True, exist_ok=True)
        return made

    def spawn(self, host: int, command: list[str], cwd: str, variables: dict[str, str]):
        with (self.folder / f"{host}.log").open("ab") as log:
            return subprocess.Popen(
                [self.local(host, word) for word in command],
                cwd=self.path(host, cwd),
                env=os.environ | {key: self.local(host, word) for key, word in variables.items()},
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def stop(self, *hosts: int) -> None:
        for host in hosts:
            self.processes[host].terminate()
        for host in hosts:
            assert self.processes[host].wait(PATIENCE_SECONDS) == 0, self.logs()
            del self.processes[host]

    def passes(self, host: int, path: str) -> bool:
        assert self.processes[host].poll() is None, self.logs()
        with suppress(httpx.TransportError):
            return self._http.get(f"http://127.0.0.1{host}:{self.probe_port}{path}").is_success
        return False

    def metrics(self, host: int) -> str:
        return self._http.get(f"http://127.0.0.1{host}:{self.probe_port}/metrics").text

    def wait_probe(self, path: str) -> None:
        self.until(lambda: all(self.passes(host, path) for host in self.processes))

    def until(self, condition) -> None:
        until(condition, self.logs, seconds=PATIENCE_SECONDS, interval=0.1)

    def logs(self) -> str:
        logs = sorted(self.folder.glob("*.log"))
        return "\n".join(f"{log.name}: {log.read_text()[-1200:]}" for log in logs)

    def close(self) -> None:
        self._http.close()
        for process in self.processes.values():
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


class _Scale(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        wanted = ("/apis/apps/v1/namespaces/shop/statefulsets/flowactor/scale", "Bearer secret")
        is_allowed = (self.path, self.headers["Authorization"]) == wanted
        self.send_response(200 if is_allowed else 403)
        self.end_headers()
        self.wfile.write(json.dumps({"spec": {"replicas": self.server.replicas}}).encode())


@contextmanager
def kubernetes_api():
    """A server that tells its ``replicas``. ``account`` has the files of a service account."""
    ca, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert("127.0.0.1").configure_cert(context)
    with HTTPServer(("127.0.0.1", 0), _Scale) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        server.account = {"ca.crt": ca.cert_pem.bytes(), "namespace": b"shop", "token": b"secret"}
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
