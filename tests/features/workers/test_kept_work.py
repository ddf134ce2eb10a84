"""A worker keeps results and some bodies beyond its lease, until a node adopts or refuses them."""

import pytest
import trio

from flowactor.worker import bodies
from tests.cluster.harness import OUTSIDE
from tests.features.workers.remote import ENDED

pytestmark = pytest.mark.long

LEASE_SECONDS = 2
OUTAGE_SECONDS = 10


async def end_node(site, how):
    if how == "stop":
        await site.nodes.stop(1)
    else:
        site.nodes.kill(1)
        await site.nodes.dead(1)


@pytest.mark.parametrize(
    ("how", "is_finished", "executions"),
    [("stop", False, 1), ("kill", True, 1), ("kill", False, 2)],
)
async def test_an_outage_that_outlasts_the_lease(
    sites, autojump_clock, how, is_finished, executions
):
    """Only a coroutine whose node has crashed is given up."""
    async with sites() as site:
        await site.start("w", lease=LEASE_SECONDS)
        await site.running("a")
        await trio.sleep(0.5)
        await end_node(site, how)
        if is_finished:
            OUTSIDE.open("a")
        await trio.sleep(OUTAGE_SECONDS)
        await site.nodes.start(1)
        await trio.sleep(6)
        OUTSIDE.open("a")
        assert await site.client.get_handle("a").result() == "w"
        assert OUTSIDE.count("a") == executions


@pytest.mark.parametrize("is_finished", [False, True])
async def test_a_node_refuses_what_its_run_no_longer_needs(sites, autojump_clock, is_finished):
    """The run has ended while the worker was cut off."""
    async with sites() as site:
        await site.start("w", lease=LEASE_SECONDS)
        await site.running("a")
        await site.nodes.stop(1)
        site.cut("w")
        if is_finished:
            OUTSIDE.open("a")
        await site.nodes.start(1)
        await site.client.get_handle("a").terminate()
        await trio.sleep(OUTAGE_SECONDS)
        assert ["a"] * is_finished == ENDED
        site.nodes.heal()
        await site.until(lambda: site.pool()._links)
        await trio.sleep(2)
        assert (ENDED, site.pool()._links[0].adoptable_keys) == (["a"], set())


async def test_a_kept_body_is_given_up_in_the_end(sites, autojump_clock, monkeypatch):
    """Its node never comes back."""
    monkeypatch.setattr(bodies, "WORKER_KEEP_SECONDS", OUTAGE_SECONDS)
    async with sites() as site:
        await site.start("w", lease=LEASE_SECONDS)
        await site.running("a")
        await site.nodes.stop(1)
        await trio.sleep(OUTAGE_SECONDS - 1)
        assert ENDED == []
        await trio.sleep(2)
        assert ENDED == ["a"]
