"""A simulated test that uses asyncio is told what to write instead."""

import asyncio

import pytest

import flowactor as fa
from flowactor.testing import simulate_test

pytestmark = pytest.mark.long


async def sleeps(_):
    await asyncio.sleep(1)


async def yields(_):
    await asyncio.sleep(0)


async def gathers(_):
    await asyncio.gather()


async def limits(_):
    async with asyncio.timeout(1):
        await asyncio.sleep(2)


@pytest.mark.parametrize(
    ("test", "advice"),
    [
        (sleeps, "await cluster.sleep"),
        (yields, "await cluster.sleep"),
        (gathers, "trio.open_nursery"),
        (limits, "trio.fail_after"),
    ],
)
def test_the_error_names_the_line_and_the_replacement(test, advice):
    """The error is one of flowactor's, whichever way asyncio fails without its event loop."""
    with pytest.raises(fa.FlowactorError, match=advice) as caught:
        simulate_test(test, app=fa.App([], loop="asyncio"), nodes=1)
    assert str(caught.value).startswith(f"{__file__}:{test.__code__.co_firstlineno + 1} ")
