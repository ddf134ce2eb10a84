"""The overview counts the failures that still need someone, and a search finds them."""

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import cluster
from tests.web.clocks import page_clock
from tests.web.reading import get, links, section, words

__all__ = ["page_clock"]

SECONDS: dict[str, float] = {}
"""How long the step takes for each workflow id. It fails for all other ids."""


@fa.step(retry=fa.FAIL_ON_ERROR)
async def deliver_parcel() -> None:
    await trio.sleep(SECONDS[fa.step_info().workflow_id])


@fa.workflow
async def parcel_delivery() -> None:
    await deliver_parcel()


APP = fa.App([parcel_delivery])


@pytest.mark.long
async def test_a_failure_counts_until_it_is_retried_or_replaced(tmp_path, autojump_clock):
    """If the retry fails too, it counts instead of its origin."""
    SECONDS.clear()
    SECONDS.update(late=999)
    async with cluster(tmp_path, APP, 1) as nodes:
        client = nodes.client(1)
        names = ("left", "fixed", "slow", "again", "moved", "replaced")
        runs = {name: await client.start(parcel_delivery, id=name) for name in names}
        late = await client.start(parcel_delivery, id="late", timeout=1)
        await late.wait()
        assert "7 failed runs need attention" in words(await get(client))
        SECONDS.update(fixed=0, slow=999, elsewhere=999, replaced=0)
        forks = {name: await runs[name].fork() for name in ("fixed", "slow", "again")}
        await runs["moved"].fork(id="elsewhere")
        await client.start(parcel_delivery, id="replaced", if_closed="retry")
        await trio.sleep(1)
        await forks["fixed"].delete()

        unresolved = client.search("@unresolved=true")
        expected = {run.run_id for run in (runs["left"], late, forks["again"])}
        assert {run.run_id async for run in unresolved} == expected
        assert await client.select(unresolved=False).count() == await client.select().count() - 3
        problems = section(await get(client), "problems")
        assert "3 failed runs need attention" in words(problems)
        assert "No problems" not in problems
        assert (await get(client, links(problems)[0])).count('<tr id="run-') == 3
        assert not (await client.status()).problems  # they decide the exit code of ``status``

        SECONDS.update(left=0, again=999)
        await late.delete()
        assert await unresolved.fork() == 2
        assert "No problems found" in await get(client)


@pytest.mark.long
async def test_a_stopped_retry_counts_until_the_failure_is_repaired(tmp_path, autojump_clock):
    """Terminated runs that do not descend from a failure need nobody."""
    SECONDS.clear()
    SECONDS.update(stopped=999)
    async with cluster(tmp_path, APP, 1) as nodes:
        client = nodes.client(1)
        names = ("same", "twice", "moved", "dismissed", "stopped")
        runs = {name: await client.start(parcel_delivery, id=name) for name in names}
        await trio.sleep(1)
        await runs["stopped"].terminate()
        SECONDS.update(dict.fromkeys((*names, "elsewhere"), 999))
        for name in (*names, "twice", "stopped"):
            runs[name] = await runs[name].fork(id="elsewhere" if name == "moved" else None)
            await (runs[name].cancel() if name == "same" else runs[name].terminate())
            await runs[name].wait()
        await runs["dismissed"].delete()

        unresolved = client.select(unresolved=True)
        expected = {runs[name].run_id for name in ("same", "twice", "moved")}
        assert {run.run_id async for run in unresolved} == expected
        assert await client.select(unresolved=False).count() == await client.select().count() - 3
        assert "3 failed runs need attention" in words(await get(client))
        SECONDS.update(same=0, twice=0, elsewhere=0)
        assert await client.search("@unresolved=true status=terminated,cancelled").fork() == 3
        await trio.sleep(1)
        assert await unresolved.count() == 0
