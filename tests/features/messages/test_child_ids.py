"""``if_closed`` lets a child use the id of a run that has ended."""

from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import pytest
import trio

import flowactor as fa
from flowactor.levels import CHILD_IDS_REUSED
from flowactor.testing.replay import replay_histories
from tests.cluster.harness import cluster
from tests.features.messages.conftest import add_group
from tests.released.applying import check_rows
from tests.released.recordings import recording


@fa.workflow
class Sync:
    async def run(self, number: int, seconds: float = 0) -> int:
        await fa.sleep(seconds)
        if not number:
            raise ValueError("not now")
        return number


@fa.step
async def double(number: int) -> int:
    return 2 * number


@fa.workflow
class Manager:
    async def run(self, way: str, number: int, options: dict[str, str]) -> str:
        try:
            if way == "handle":
                child = await fa.start_child(Sync.run, number, id="sync", **options)
                again = fa.get_handle(child.id, run_id=child.run_id)
                return f"{await child.result()} {await again.result()}"
            call = {
                "method": (Sync.run, number),
                "name": ("Sync", number),
                "call": (fa.call(Sync.run, number),),
                "step": (double.run, number),
            }[way]
            return str(await fa.execute_child(*call, id="sync", **options))
        except fa.FlowactorError as error:
            return f"{type(error).__name__}: {error}"


@fa.actor
@dataclass
class Keeper:
    results: list[int] = field(default_factory=list)

    @fa.update
    async def sync(self, number: int, if_closed: str) -> None:
        await fa.start_child(Sync.run, number, id="sync", if_closed=if_closed, on_end=self.ended)

    @fa.signal
    async def ended(self, run: fa.RunHandle[int]) -> None:
        self.results.append(await run.result())

    @fa.query
    def read(self) -> list[int]:
        return self.results


APP = fa.App([Sync, double, Manager, Keeper])


@pytest.fixture
def node(tmp_path):
    @asynccontextmanager
    async def start(groups=1):
        async with cluster(tmp_path, APP, 1) as c:
            if groups > 1:
                await add_group(c)
            with trio.fail_after(200):
                yield c.client(1)

    return start


async def outcome(client, way, number, if_closed=None):
    options = {"if_closed": if_closed} if if_closed else {}
    return (await client.execute(Manager.run, way, number, options)).partition(":")[0]


@pytest.mark.parametrize(
    "way", ["method", *(pytest.param(way, marks=pytest.mark.long) for way in ("name", "call"))]
)
async def test_each_choice_acts_as_in_a_start_by_a_client(node, autojump_clock, way):
    """Without the option, the id stays taken."""
    async with node() as client:
        choices = [None, None, "refuse", "attach", "retry", "retry", "attach", "replace"]
        found = [await outcome(client, way, *each) for each in enumerate(choices)]
        failed, taken = "WorkflowFailed", "AlreadyExists"
        assert found == [failed, taken, taken, failed, "4", "4", "4", "7"]


@pytest.mark.parametrize("groups", [1, pytest.param(2, marks=pytest.mark.long)])
async def test_the_handle_names_the_run_that_was_attached(node, autojump_clock, groups):
    """So it can be passed on by its run id."""
    async with node(groups) as client:
        choices = ["attach", "retry", "attach", "replace", "retry"]
        found = [await outcome(client, "handle", *each) for each in enumerate(choices, 1)]
        assert found == ["1 1", "1 1", "1 1", "4 4", "4 4"]


@pytest.mark.long
async def test_open_runs_and_other_types_are_never_replaced(node, autojump_clock):
    """A step that runs as a workflow has its own type. A wrong choice is explained."""
    async with node() as client:
        run = await client.start(Sync.run, 1, 5, id="sync")
        assert await outcome(client, "method", 1, "replace") == "AlreadyExists"
        await run.result()
        assert await outcome(client, "step", 1, "replace") == "AlreadyExists"
        await run.delete()
        assert [await outcome(client, "step", n, "replace") for n in (1, 2)] == ["2", "4"]
        wrong = await client.execute(Manager.run, "method", 1, {"if_closed": "again"})
        assert "if_closed is 'again', but it must be one of 'attach'" in wrong


async def refusal_of_a_closed_id(c):
    client = c.client(1)
    run = await client.start(Sync.run, 1, 5, id="sync")
    assert (await client.execute(Manager.run, "method", 1, {})).endswith("running)")
    await run.result()
    assert (await client.execute(Manager.run, "step", 1, {})).endswith("completed)")
    return await client.execute(Manager.run, "method", 1, {})


@recording(APP, level=CHILD_IDS_REUSED - 1)
async def old_refusal_of_a_child(c):
    return await refusal_of_a_closed_id(c)


async def test_the_refusal_suggests_the_option(tmp_path, autojump_clock):
    """Only where it would help."""
    async with cluster(tmp_path, APP, 1) as c:
        assert "if_closed=" in await refusal_of_a_closed_id(c)


def test_an_old_log_gives_the_old_refusal(tmp_path):
    """Replicas that apply it after the upgrade must compute the same reply."""
    assert "if_closed=" not in old_refusal_of_a_child.facts()["result"]
    check_rows(old_refusal_of_a_child.unpack(tmp_path), 1, tmp_path / "again")


@pytest.mark.long
async def test_on_end_gets_the_outcome_of_an_attached_run(node, autojump_clock):
    """Actors start children with the same option."""
    async with node() as client:
        keeper = client.get_actor(Keeper, "k")
        for each in enumerate(["retry", "retry", "replace"], 1):
            await keeper.update(Keeper.sync, *each)
            await trio.sleep(1)
        assert await keeper.query(Keeper.read) == [1, 1, 3]


@recording(APP, level=CHILD_IDS_REUSED - 1)
async def child_option_before_its_level(c):
    await c.client(1).execute(Manager.run, "method", 1, {"nope": ""}, id="wrong")
    run = await c.client(1).start(Manager.run, "method", 1, {"if_closed": "retry"}, id="m")
    with pytest.raises(fa.DeadlineExceeded):
        await run.result(2)


@pytest.mark.long
async def test_the_option_waits_for_the_upgrade(tmp_path, autojump_clock):
    """The error about an unknown option keeps its text in old runs, as replays compare it."""
    async with child_option_before_its_level.upgraded(tmp_path) as c:
        wrong = c.client(1).get_handle("wrong")
        assert "on_parent_close, on_end. Pass" in await wrong.result()
        replay_histories(APP, [await wrong.export()]).check()
        assert await c.client(1).get_handle("m").result(30) == "1"
