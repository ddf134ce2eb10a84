"""The steps of ``jobs``, with each kind of stand-in, on a node and in direct calls."""

import asyncio
import json
import os
import sys
import unittest
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import httpx
import jobs
import mongomock
import moto
import pytest
import responses
import respx
import sqlalchemy as sql
import vcr
from botocore.stub import Stubber
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from flowactor.testing import step_attempt

WORKFLOWS = [jobs.pay, jobs.pay_all, jobs.carry_on, jobs.carry_on_async]


@pytest.fixture(autouse=True)
def _table(_empty_folder):
    jobs.sql("create table paid (id)")
    jobs.JOURNAL.clear()


class Row(orm.declarative_base()):
    __tablename__ = "rows"
    id = sql.Column(sql.Integer, primary_key=True, autoincrement=True)
    name = sql.Column(sql.String)


class FakeGateway:
    """It knows nothing about idempotency."""

    def __init__(self):
        self.charges = []

    def get_price(self, item):
        return 450

    def charge(self, cents, idempotency_key):
        self.charges.append(cents)
        return "ch_1"

    def find_charges(self):
        return list(self.charges)

    def refund(self, cents):
        self.charges.append(-cents)


class SlowGateway(FakeGateway):
    async def charge(self, cents, idempotency_key):
        self.charges.append(cents)
        for _ in range(5 * cents):
            await asyncio.sleep(0)


def test_autospec_on_a_node(client, bug):
    """The key is passed by position, and each answer is there only once."""
    with mock.patch("jobs.gateway", mock.create_autospec(FakeGateway, instance=True)) as gateway:
        gateway.get_price.side_effect, gateway.charge.side_effect = [450], ["ch_1"]
        client.execute(jobs.pay.run, bug)
    gateway.get_price.assert_called_once()
    gateway.charge.assert_called_once()


def test_fake(monkeypatch, bug):
    """The step is called directly."""
    monkeypatch.setattr(jobs, "gateway", FakeGateway())
    jobs.pay.function(bug)
    assert jobs.gateway.charges == [450]


def test_fake_with_a_memory(monkeypatch, bug):
    """The twin looks for its earlier work, so a read must reach the fake."""
    monkeypatch.setattr(jobs, "gateway", FakeGateway())
    jobs.pay_unless_found.function(bug)


def test_async_fake_on_a_node(client, monkeypatch, bug):
    """One call is still in flight when the other one crashes."""
    monkeypatch.setattr(jobs, "gateway", SlowGateway())
    client.execute(jobs.pay_all.run, bug)
    assert sorted(jobs.gateway.charges) == [1, 2]


@pytest.mark.asyncio
async def test_async_mock(bug):
    """The step is awaited directly."""
    with mock.patch("jobs.gateway", mock.AsyncMock()) as gateway:
        await jobs.pay_all(bug)
    assert gateway.charge.await_count == 2


@pytest.mark.parametrize("kind", ["lambda", "append", "mock", "side_effect", "assigned"])
def test_function(monkeypatch, bug, kind):
    """Only the attribute has a telling name."""
    sent = []
    fakes = {
        "append": sent.append,
        "mock": mock.Mock(),
        "side_effect": mock.Mock(side_effect=lambda x: sent.append(x)),  # noqa: PLW0108
    }
    monkeypatch.setattr("jobs.send_sms", fakes.get(kind, lambda x: sent.append(x)))  # noqa: PLW0108
    if kind == "assigned":
        jobs.send_sms = lambda x: sent.append(x)  # noqa: PLW0108
    jobs.text.function(bug)
    assert (fakes[kind].call_count if kind == "mock" else len(sent)) == 1


def test_argument(bug):
    """The fake is inside an argument."""
    jobs.text_through.function(SimpleNamespace(notify=lambda *_, **__: None), bug)


def test_registry(monkeypatch, bug):
    """The fake is an item of a dict."""
    monkeypatch.setitem(jobs.CHANNELS, "send_sms", lambda **_: None)
    jobs.use_channel.function(bug)


def test_local_class(bug):
    """The test defines the fake, and no patch shows it."""

    class Notifier:
        __slots__ = ()

        def notify(self, *_, **__):
            pass

    jobs.text_through.function(Notifier(), bug)


def test_fake_that_a_step_imports(bug):
    """It is named in a setting, and the first execution has not wrapped it."""
    Path("fake_backend.py").write_text("class Backend:\n  def send(self, **_): pass")
    with mock.patch("sys.path", [*sys.path, str(Path.cwd())]):
        jobs.use_backend.function("fake_backend", bug)


class TestWithSubtests(unittest.TestCase):
    def test_result(self):
        """A subtest that fails after a crash is reported as that crash."""
        with self.subTest():
            assert jobs.first_time.function()


def test_loss(bug):
    """The bug commits first. An upload may be repeated."""
    with mock.patch("jobs.mailer") as mailer:
        jobs.mark_and_mail.function(bug)
    assert mailer.upload.call_count <= 1


def test_unknown_name():
    """It passes with a note."""
    with mock.patch("jobs.frobnicate", side_effect=["LAMP"]) as helper:
        jobs.use_helper.function()
    helper.assert_called_once()


def test_declined():
    """A call that raises has had no effect."""
    with mock.patch("jobs.send_sms", side_effect=OSError), pytest.raises(OSError):
        jobs.text.function(True)


@responses.activate
def test_responses(bug):
    """Each request is counted."""
    responses.get(f"{jobs.URL}/price", json=450)
    responses.post(f"{jobs.URL}/charges", json={"id": 1})
    jobs.post.function("requests", bug)
    assert len(responses.calls) == 2


@respx.mock
def test_respx(bug):
    """Each answer is there only once."""
    respx.get(f"{jobs.URL}/price").side_effect = [httpx.Response(200, json=450)]
    respx.post(f"{jobs.URL}/charges").side_effect = [httpx.Response(200, json={"id": 1})]
    jobs.post.function("httpx", bug)


@pytest.mark.parametrize("library", ["requests", "urllib3"])
def test_cassette(bug, library):
    """VCR sits below the observer of requests, and replaces that of urllib3."""

    def interaction(method, path, answer):
        request = {"method": method, "uri": jobs.URL + path, "body": None, "headers": {}}
        status, body = {"code": 200, "message": "OK"}, {"string": json.dumps(answer)}
        return {"request": request, "response": {"status": status, "headers": {}, "body": body}}

    recorded = [interaction("GET", "/price", 450), interaction("POST", "/charges", {"id": 1})]
    Path("cassette.json").write_text(json.dumps({"version": 1, "interactions": recorded}))
    with vcr.use_cassette("cassette.json", serializer="json", record_mode="none") as cassette:
        jobs.post.function(library, bug)
    assert cassette.play_count == 2


def test_patched_http_client(bug):
    """The mock is understood as a request."""
    with mock.patch("requests.request") as request:
        request.return_value.json.side_effect = [450, {"id": 1}]
        jobs.post.function("requests", bug)
    assert request.call_count == 2


def test_moto(monkeypatch, bug):
    """The bug stores the file under a new name in each attempt."""
    monkeypatch.setenv("MOTO_S3_CUSTOM_ENDPOINTS", jobs.URL)
    with moto.mock_aws():
        monkeypatch.setattr(jobs, "gateway", jobs.aws("s3"))
        jobs.gateway.create_bucket(Bucket="files")
        jobs.archive.function(bug)


def test_stubber(monkeypatch):
    """Its answer is there only once."""
    monkeypatch.setattr(jobs, "gateway", jobs.aws("s3"))
    with Stubber(jobs.gateway) as stubber:
        stubber.add_response("put_object", {})
        jobs.archive.function(False)


def test_mongomock(monkeypatch, bug):
    """Its documents are compared."""
    monkeypatch.setattr(jobs, "gateway", mongomock.MongoClient().shop)
    jobs.count.function(bug)


@pytest.mark.parametrize("in_thread", [False, True])
def test_a_dead_attempt_stops(client, in_thread):
    """Only the attempt that survives makes calls after the commit. The lock is released."""
    client.execute(jobs.carry_on.run, in_thread)
    assert [text for text, _ in jobs.JOURNAL] == ["after the commit", "in finally"]


@pytest.mark.asyncio
@pytest.mark.parametrize("place", ["node", "direct"])
async def test_a_dead_async_attempt_stops(client, place):
    """So does its other task, although the step itself is waiting."""
    with step_attempt():
        if place == "node":
            await asyncio.to_thread(client.execute, jobs.carry_on_async.run)
        else:
            await jobs.carry_on_async()
    assert [text for text, _ in jobs.JOURNAL] == ["in another task", "after the commit"]


def test_removed_file(bug):
    """The bug removes the file before it commits."""
    Path("scan.pdf").touch()
    jobs.file_away.function(bug)


def test_heartbeats(bug):
    """The retry gets the last heartbeat, and the list as it was."""
    with step_attempt() as attempt:
        jobs.resume.function([1, 2], bug)
    assert attempt.heartbeats(int) == [1, 2]


@pytest.mark.asyncio
async def test_checkpoints(bug):
    """The retry gets the recorded result."""
    with mock.patch("jobs.gateway", mock.AsyncMock()) as gateway, step_attempt() as attempt:
        gateway.get_plan.return_value = "north"
        await jobs.think(bug)
    assert bug or attempt.checkpoints == {"plan": "north"}


@pytest.mark.parametrize("mode", ["rollback_only", "create_savepoint"])
def test_shared_session(bug, mode):
    """The step uses the session of the test, inside a transaction that is never committed."""
    engine = sql.create_engine("sqlite://", connect_args={"isolation_level": None})
    with engine.connect() as db, mock.patch("jobs.gateway"):
        Row.metadata.create_all(db)
        db.exec_driver_sql("begin")
        session = orm.Session(db, join_transaction_mode=mode)
        session.add(Row(name="of the test"))
        session.flush()
        jobs.book.function(session, Row, bug)
        assert session.query(Row).filter_by(name="of the test").count() == 1
    engine.dispose()


@pytest.mark.asyncio
@pytest.mark.parametrize("driver", ["aiosqlite", "asyncpg"])
async def test_shared_async_session(bug, driver):
    """The retry sees neither the flushed row nor the changed object of the dead attempt."""
    url = "sqlite+aiosqlite://" if driver == "aiosqlite" else os.environ["POSTGRES_URL"]
    engine = create_async_engine(url.replace("psycopg", driver))
    async with engine.connect() as db:  # it never commits
        await db.run_sync(Row.metadata.create_all)
        session = AsyncSession(db, expire_on_commit=False)
        session.add(row := Row(name="open"))
        await session.flush()
        with mock.patch("jobs.gateway", mock.AsyncMock()):
            await jobs.book_async(session, Row, bug)
        assert row.name == "paid"
        assert await session.scalar(sql.select(sql.func.count(Row.id))) == 2
    await engine.dispose()


def test_replaced_step(client):
    """A fake of a whole step is not crashed."""
    with jobs.pay.replaced(fake := mock.Mock(return_value=None)):
        client.execute(jobs.pay.run, True)
    fake.assert_called_once()
