"""The ``conftest.py`` of the apps: ordinary fixtures that know nothing about crashes.

A test with the fixture ``bug`` runs with a planted bug, and as a correct twin. Both pass without
the flag.
"""

import http.server
import os
import socket
import threading

import pytest
from aiosmtpd.controller import Controller

import flowactor as fa


@pytest.fixture(params=["bug", "twin"])
def bug(request):
    return request.param == "bug"


@pytest.fixture(autouse=True)
def _empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def client(request, tmp_path_factory):
    """A node with the module's ``WORKFLOWS``."""
    config = fa.NodeConfig(
        data=tmp_path_factory.mktemp("node"), listen="127.0.0.1:0", bootstrap=True
    )
    with fa.sync.Node(fa.App(request.module.WORKFLOWS, loop="asyncio"), config) as node:
        yield node.client


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        self.rfile.read(int(self.headers.get("content-length", 0)))
        self.server.accepted.setdefault(self.headers.get("Idempotency-Key") or object(), self.path)
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()

    def do_PATCH(self):
        self.do_POST()

    def do_PUT(self):
        self.do_POST()

    def do_DELETE(self):
        self.do_POST()

    def do_GET(self):
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture(scope="session")
def http_server():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def provider(http_server):
    """An API that honors Idempotency-Key. ``accepted`` has the paths that took effect."""
    http_server.accepted = {}
    return http_server


@pytest.fixture(scope="session")
def smtp_port():
    class Inbox:
        async def handle_DATA(self, *_):  # noqa: N802
            return "250 OK"

    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    controller = Controller(Inbox(), "127.0.0.1", port, server_hostname="localhost")
    controller.start()
    yield port
    controller.stop()


@pytest.fixture
def postgres_url():
    """An empty database, except that its sequence is never reset."""
    import psycopg

    url = os.environ["POSTGRES_URL"]
    with psycopg.connect(url) as db:
        db.execute("""
            create table if not exists accounts (number serial primary key, cents int);
            create table if not exists done (
                number serial primary key, key text unique, account int references accounts);
            truncate accounts, done;
            insert into accounts (cents) values (100)
        """)
    return url
