"""Versions in use, the check of a deployment, and who may see them."""

import pytest
import trio

import flowactor as fa
from flowactor.cluster.api.access import Access
from flowactor.security import Account, Role
from flowactor.testing import check_deployment
from tests.cluster.harness import cluster
from tests.features.search.workflows import Pallet, Parcel, app, changed


@pytest.mark.long
async def test_the_check_foretells_the_deployment(tmp_path, autojump_clock):
    """Exactly the runs that it names are parked. Then it tells that the old code would help."""
    async with cluster(tmp_path, app, size=1) as c:
        runs = [await c.client(1).start(Parcel.run, "wait", n, id=f"{n} steps") for n in (0, 1)]
        await c.client(1).start(Pallet.run, id="pallet")
        await trio.sleep(1)
        report = await check_deployment(changed, c.client(1))
        named = {result.name: result.verdict.value for result in report.would_park}
        assert named == {"1 steps": "mismatch", "pallet": "unregistered"}
        await c.stop()
        await c.start(app=changed)
        client = c.client(1)
        for run in runs:
            await client.get_handle(run.id).cancel()  # wakes it
        await trio.sleep(2)
        assert {run.workflow_id async for run in client.select(status="parked")} == {*named}
        uses = [(use.workflow_type, use.parked, use.nodes) for use in await client.versions()]
        assert uses == [("Pallet", 1, ()), ("Parcel", 1, (1,))]
        again = await check_deployment(changed, client)
        assert (again.is_safe, len(again.stay_parked)) == (True, 2)
        assert "2 of 2 parked runs agree" in str(await check_deployment(app, client))


async def test_an_account_reaches_only_its_types(tmp_path, autojump_clock):
    """And a reader deletes nothing."""
    async with cluster(tmp_path, app, size=1) as c:

        def client_of(role, *types):
            serve = c.client(1)._sender._channel.request
            return fa.Client(Access(Account("ann", role, types), serve, lambda _: None))

        await c.client(1).execute(Parcel.run, id="parcel", attributes={"a": 1})
        confined, reader = client_of(Role.OPERATOR, "Pallet"), client_of(Role.READER)
        assert [await each.search("a=1").count() for each in (confined, reader)] == [0, 1]
        assert [use.workflow_type for use in await confined.versions()] == ["Pallet"]
        for client in (confined, reader):
            assert (await check_deployment(app, client)).is_safe
            with pytest.raises(fa.Forbidden):
                await client.get_handle("parcel").delete()


def ledger(total_type, entry_type):
    @fa.actor(name="Ledger", idle=1)
    class Ledger:
        total: total_type = 0
        entries: fa.Map[int, entry_type]

        def __init__(self) -> None:
            self.entries = fa.Map()

        @fa.update
        def fill(self, total: int | str, last: int | str) -> None:
            self.total = total
            self.entries.update(enumerate([*range(100), last]))

    return fa.App([Ledger])


@pytest.mark.long
async def test_the_check_reads_the_state_of_idle_actors(tmp_path, autojump_clock):
    """Their attributes, and entries beyond the first page."""
    async with cluster(tmp_path, ledger(int | str, int | str), size=1) as c:
        client = c.client(1)
        for key, values in {"fits": (1, 1), "total": ("x", 1), "entry": (1, "x" * 2**21)}.items():
            await client.get_actor("Ledger", key).update("fill", *values)
        await trio.sleep(3)
        report = await check_deployment(ledger(int, int), client)
        assert {result.name for result in report.would_park} == {"Ledger/total", "Ledger/entry"}
        assert "Ledger.entries" in str(report)
        assert (await check_deployment(ledger(int | str, int | str), client)).is_safe


def nightly(version, release):
    @fa.workflow(name="Report", version=version)
    class Report:
        async def run(self) -> None:
            pass

    schedule = fa.Schedule("nightly", fa.call(Report.run), every=86400)
    return fa.App([Report], schedules=[schedule], release=release)


@pytest.mark.long
async def test_the_check_names_a_schedule_that_would_stop(tmp_path, autojump_clock):
    """An operator has replaced it, so the deploy might leave it as it is."""
    async with cluster(tmp_path, nightly(1, 3), size=1) as c:
        await trio.sleep(1)
        assert (await check_deployment(nightly(2, 3), c.client(1))).is_safe
        await c.client(1).schedules.put(nightly(1, 3).schedules[0])
        report = await check_deployment(nightly(2, 3), c.client(1))
        assert (report.is_safe, report.stopped_schedules) == (False, {"nightly": "Report v1"})
        assert (await check_deployment(nightly(1, 3), c.client(1))).is_safe
