"""A real S3 server behind a gateway that sometimes answers in its place, or is slow."""

import http.client
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

import flowactor as fa
from flowactor.backups.catalog import find_backup
from flowactor.backups.manifest import MANIFEST, Backup, backup_name, encode_manifest
from flowactor.errors import FlowactorError, NotFound, Unavailable
from flowactor.stores import objects, open_store, read_object
from flowactor.workflow import encode_failure

pytestmark = [pytest.mark.long, pytest.mark.processes]

PAGE = (200, "text/html", b"<html><body>Back soon</body></html>")
OUTAGES = {
    "no route": (404, "text/plain", b"404 page not found"),
    "expired token": (400, "application/xml", b"<Error><Code>ExpiredToken</Code></Error>"),
    "forbidden": (403, "application/xml", b"<Error><Code>AccessDenied</Code></Error>"),
    "page": PAGE,
    "notice": (200, "text/plain", b"We are down for maintenance, and will be back soon"),
}


class Forwarder(BaseHTTPRequestHandler):
    """``server.instead(path)`` returns the gateway's own answer, or None."""

    def forward(self):
        left, body = int(self.headers.get("Content-Length", 0)), b""
        while len(body) < left and (piece := self.rfile.read(min(8192, left - len(body)))):
            body += piece
            time.sleep(self.server.pause)
        if answer := self.server.instead(self.path) or (self.command == "PUT" and self.server.put):
            status, kind, data = answer
            headers = [("Content-Type", kind), ("ETag", '"1"'), ("Content-Length", len(data))]
        else:
            upstream = http.client.HTTPConnection(self.server.upstream)
            upstream.request(self.command, self.path, body, dict(self.headers))
            with upstream.getresponse() as real:
                status, data = real.status, real.read()
                headers = [each for each in real.getheaders() if each[0] != "Transfer-Encoding"]
            upstream.close()
        self.send_response_only(status)
        for header in headers:
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else data)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward  # noqa: N815


@pytest.fixture
def gateway(s3, monkeypatch):
    with ThreadingHTTPServer(("127.0.0.1", 0), Forwarder) as server:
        server.upstream = s3.endpoint.removeprefix("http://")
        server.instead, server.pause, server.bucket = lambda _: None, 0, s3.new_bucket()
        server.put = None
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{server.server_port}")
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


def test_a_step_is_retried_after_any_outage(gateway):
    """Only the store's own word makes a blob lost."""
    files = fa.Blobs(url := f"s3://{gateway.bucket}")
    blob = files.put_sync("content")
    for name, answer in OUTAGES.items():
        gateway.instead = lambda _, answer=answer: answer
        for use in (lambda: files.get_sync(blob), open_store(url).list):
            with pytest.raises(FlowactorError) as raised:
                use()
            assert encode_failure(raised.value).retryable, name
    once = [OUTAGES["notice"]]
    gateway.instead = lambda _: once and once.pop()
    assert files.get_sync(blob) == "content"
    open_store(url).delete(blob.id)
    with pytest.raises(fa.BlobLost):
        files.get_sync(blob)


def test_an_outage_never_selects_an_older_backup(gateway, s3):
    """It strikes the newest manifest, or the second page of the listing."""
    folder, names = s3.folder / gateway.bucket, []
    for time_ns in (10**9, 2 * 10**9):
        names.append(name := backup_name("cluster", time_ns, "ab"))
        (folder / name).mkdir()
        backup = Backup(name, "cluster", "origin", time_ns, 7, ())
        (folder / name / MANIFEST).write_bytes(encode_manifest(backup))
    for number in range(1000):
        (folder / names[0] / f"part-{number:04}").touch()
    store = open_store(f"s3://{gateway.bucket}")
    for answer in (OUTAGES["no route"], PAGE, (404, "text/xml", b"<Code>NoSuchKey</Code>")):
        gateway.instead = lambda path, answer=answer: f"{names[1]}/" in path and answer
        with pytest.raises(Unavailable):
            find_backup(store)
    once = [PAGE]
    gateway.instead = lambda path: "continuation-token" in path and once and once.pop()
    assert find_backup(store).name == names[1]
    assert not once
    with pytest.raises(NotFound):
        read_object(store, "absent")


def test_a_slow_upload_is_not_taken_for_silence(gateway, monkeypatch):
    """It takes three times as long as the server may be silent."""
    monkeypatch.setattr(objects, "SILENCE_SECONDS_MAX", 0.3)
    monkeypatch.setattr(objects, "RETRIES_MAX", 0)
    gateway.pause = 0.03
    store = open_store(f"s3://{gateway.bucket}")
    store.put("slow", bytes(30 * 8192))
    gateway.pause = 1
    with pytest.raises(Unavailable):
        store.put("stalled", b"small")


@pytest.mark.parametrize("size", [4, 100_000])
def test_an_upload_that_a_gateway_swallows_fails(gateway, size):
    """The gateway answers it with 200 and an ETag, and may answer the other requests too."""
    store = open_store(f"s3://{gateway.bucket}")
    store.put("old", b"1234")
    for gateway.put, gateway.instead in ((PAGE, lambda _: None), (None, lambda _: PAGE)):
        for key, data in (("new", bytes(size)), ("new", [bytes(size)]), ("old", bytes(size))):
            with pytest.raises(Unavailable):
                store.put(key, data)


def test_a_large_upload_fails_soon_if_the_server_hangs(gateway, monkeypatch):
    """At the lowest speed, it would have half an hour."""
    monkeypatch.setattr(objects, "SILENCE_SECONDS_MAX", 0.2)
    monkeypatch.setattr(objects, "RETRIES_MAX", 0)
    released = threading.Event()
    gateway.instead = lambda _: released.wait(60) and PAGE
    began = time.monotonic()
    with pytest.raises(Unavailable):
        open_store(f"s3://{gateway.bucket}").put("large", iter([bytes(100_000)]))
    released.set()
    assert time.monotonic() - began < 30
