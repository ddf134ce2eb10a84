"""The fixture ``flowactor_clock`` with an unchanged FastAPI app."""

import os
import subprocess
import sys

APP = """
from contextlib import asynccontextmanager
from fastapi import FastAPI
import flowactor as fa

MAILS = []

@fa.step
async def mail(who: str) -> None:
    MAILS.append(who)

@fa.workflow
async def trial(who: str) -> None:
    await fa.sleep(3 * 86_400)
    await mail(who)

@asynccontextmanager
async def lifespan(web):
    config = fa.NodeConfig(data="real", listen="127.0.0.1:0", bootstrap=True, shared=True)
    async with fa.Node(fa.App([trial], loop="asyncio"), config) as node:
        web.state.flows = node.client
        yield

web = FastAPI(lifespan=lifespan)

@web.post("/trials/{who}")
async def begin(who: str) -> None:
    await web.state.flows.start(trial, who, id=who)
"""
TESTS = """
import httpx, pytest, pytest_asyncio
from fastapi.testclient import TestClient
from service import MAILS, lifespan, web

@pytest_asyncio.fixture
async def http():
    transport = httpx.ASGITransport(web)
    async with lifespan(web), httpx.AsyncClient(transport=transport, base_url="http://t") as http:
        yield http

@pytest.fixture(autouse=True)
def no_mails():
    MAILS.clear()

@pytest.fixture
def client():
    with TestClient(web) as client:
        yield client

@pytest.mark.asyncio
async def test_async(http, flowactor_clock):
    await http.post("/trials/ann")
    await flowactor_clock.skip(days=2)
    assert MAILS == []
    await flowactor_clock.skip(days=1)
    assert MAILS == ["ann"]

def test_sync(client, flowactor_clock):
    client.post("/trials/ann")
    flowactor_clock.skip_blocking(days=3)
    assert MAILS == ["ann"]
"""


def test_the_fixture_works_with_asyncio_and_with_a_test_client(tmp_path):
    """Both kinds of test skip days, and the real directory is safe whatever the fixtures' order."""
    (tmp_path / "service.py").write_text(APP)
    (tmp_path / "test_service.py").write_text(TESTS)
    plugins = ("-p", "flowactor.testing.pytest_entry", "-p", "pytest_asyncio.plugin")
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", *plugins],
        cwd=tmp_path,
        env=os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert "2 passed" in done.stdout, done.stdout + done.stderr
    assert not (tmp_path / "real").exists()
