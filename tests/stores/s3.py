"""A real S3-compatible server on loopback: ``rclone serve s3``, which checks signatures and has no
telemetry. Clients get explicit credentials, so they never look for a metadata service.

The server caches a directory once it has read it, so tests must not change its files after that.
Do not turn the cache off: with ``--dir-cache-time 0s``, rclone starts a busy loop for each
directory that it reads, and soon stops answering.
"""

import os
import re
import shutil
import subprocess
import time
from contextlib import suppress
from itertools import count

import pytest

KEY = "FLOWACTORTESTKEY"
SECRET = "test/secret+4f9c1e7b"

_buckets = count(1)


class S3Server:
    def __init__(self, folder, endpoint):
        self.folder = folder
        self.endpoint = endpoint
        self.environment = {
            "AWS_ACCESS_KEY_ID": KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET,
            "AWS_ENDPOINT_URL": endpoint,
            "AWS_REGION": "us-east-1",
        }

    def new_bucket(self, name=None):
        name = name or f"bucket-{next(_buckets)}"
        command = [shutil.which("rclone"), "mkdir", f":s3:{name}", "--s3-provider", "Rclone"]
        command += ["--s3-endpoint", self.endpoint, "--s3-region", "us-east-1"]
        command += ["--s3-access-key-id", KEY, "--s3-secret-access-key", SECRET, "--quiet"]
        subprocess.run(command, env={"HOME": str(self.folder.parent)}, check=True, timeout=60)
        return name


@pytest.fixture(scope="module")
def s3_server(tmp_path_factory):
    program = shutil.which("rclone")
    if program is None:
        reason = "the tests of S3 need rclone 1.65 or later on the PATH, for `rclone serve s3`"
        if os.environ.get("CI") or os.environ.get("FLOWACTOR_CI"):
            pytest.fail(reason)
        pytest.skip(reason)
    home = tmp_path_factory.mktemp("s3")
    (home / "buckets").mkdir()
    command = [program, "serve", "s3", home / "buckets", "--addr", "127.0.0.1:0"]
    command += ["--auth-key", f"{KEY},{SECRET}"]
    log = home / "log"
    with subprocess.Popen([*command, "--log-file", log], env={"HOME": str(home)}) as server:
        try:
            said, deadline = "", time.monotonic() + 60
            while not (endpoint := re.search(r"(http://127\.0\.0\.1:\d+)/", said)):
                assert time.monotonic() < deadline, f"rclone does not start: {said}"
                with suppress(subprocess.TimeoutExpired):
                    pytest.fail(f"rclone has ended with code {server.wait(0.02)}: {said}")
                said = log.read_text() if log.exists() else ""
            yield S3Server(home / "buckets", endpoint[1])
        finally:
            server.kill()


@pytest.fixture
def s3(s3_server, monkeypatch):
    """The server, with its credentials and nothing else of AWS in the environment."""
    for name in list(os.environ):
        if name.startswith("AWS_") or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    for name, value in s3_server.environment.items():
        monkeypatch.setenv(name, value)
    return s3_server
