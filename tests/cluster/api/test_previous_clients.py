"""A client of the previous release gets only what it can decode, and older clients are refused."""

from decimal import localcontext
from types import SimpleNamespace

import pytest

import flowactor as fa
from flowactor._support.decimal_settings import current_settings
from flowactor.cluster.service import queries
from flowactor.codec.record_layouts import level_of_fields
from flowactor.limits import OLDEST_LEVEL
from flowactor.machine import commands
from flowactor.protocol import previous_clients
from flowactor.protocol.validation import readable_at
from flowactor.transport.hello import Hello, with_facts
from flowactor.transport.link import dial_and_greet
from tests.cluster.harness import cluster


@fa.step(retry=fa.FAIL_ON_ERROR)
async def pay() -> None:
    raise ConnectionError


@fa.workflow
async def paying() -> None:
    await pay()


APP = fa.App([paying])


@pytest.mark.long
@pytest.mark.parametrize("page_bytes", [10_000, 40])
async def test_an_export_has_no_newer_fields(tmp_path, autojump_clock, monkeypatch, page_bytes):
    """It has all rows, even if they span several pages. The retry has a decimal context."""
    for module in (queries, previous_clients):
        monkeypatch.setattr(module, "PAGE_BYTES_MAX", page_bytes)
    with localcontext(prec=9):
        settings = current_settings()
    monkeypatch.setattr(commands, "recorded_decimals", lambda _: settings)
    async with cluster(tmp_path, APP, 1) as c:
        run = await c.client(1).start(paying, id="job")
        await run.wait()
        retry = await run.fork(pay, keys="new")
        await retry.wait()
        serve = readable_at(OLDEST_LEVEL, c.client(1)._sender.send_as_it_is)
        old = await fa.Client(SimpleNamespace(request=serve)).get_handle("job").export()
        whole = await retry.export()
    assert (len(old.rows), old.stamps) == (len(whole.rows), whole.stamps)
    assert level_of_fields(old.rows) <= OLDEST_LEVEL < level_of_fields(whole.rows)


@pytest.mark.parametrize("level", [1, OLDEST_LEVEL - 1])
async def test_an_older_client_is_told_to_upgrade(tmp_path, autojump_clock, level):
    """A client of the previous release is accepted."""
    async with cluster(tmp_path, APP, 1) as c:
        transport = c.wires.transport("memory:9")
        with pytest.raises(fa.Refused, match="install the node's version of flowactor"):
            await dial_and_greet(transport, "memory:1", with_facts(Hello(), level=level))
        hello = with_facts(Hello(), level=OLDEST_LEVEL)
        connection, _ = await dial_and_greet(transport, "memory:1", hello)
        await connection.aclose()
