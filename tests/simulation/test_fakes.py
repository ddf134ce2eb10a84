"""Fakes for steps and for the lifespan, and apps whose lifespan cannot be simulated."""

import asyncio
import socket
import sys
from contextlib import asynccontextmanager, suppress

import pytest

import flowactor as fa
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Depth, Scenario, Start
from flowactor.testing import current_world, simulate_test

DEPTHS = [Depth.CORE, pytest.param(Depth.NODE, marks=pytest.mark.long)]


class Provider:
    async def pay(self) -> None:
        await current_world().ledger("payments").record("paid")


@asynccontextmanager
async def lifespan():
    while True:  # waits for the provider
        with suppress(Exception), socket.socket():
            break
        await asyncio.sleep(1)
    yield Provider()


@asynccontextmanager
async def fake_lifespan():
    await asyncio.sleep(0.2)
    yield Provider()


@asynccontextmanager
async def broken_lifespan():
    yield {}["DATABASE_URL"]


@fa.step
async def charge() -> None:
    await fa.resources(Provider).pay()


async def fake_charge() -> None:
    await Provider().pay()


@fa.workflow
async def order() -> None:
    await charge()


app = fa.App([order], loop="asyncio", lifespan=lifespan)


def paid(world) -> None:
    assert world.ledger("payments").values == ["paid"]


def played(fakes, depth=Depth.CORE):
    acts = (Start(0.0, "order", "o"),)
    scenario = Scenario(app=app, nodes=1, acts=acts, seconds=1, invariants=(paid,), fakes=fakes)
    return simulate(scenario, depth).failure


@pytest.mark.parametrize("depth", DEPTHS)
@pytest.mark.parametrize(
    "fakes", [{charge: fake_charge}, {lifespan: fake_lifespan}], ids=["step", "lifespan"]
)
def test_an_app_with_a_real_lifespan_is_simulated_with_fakes(fakes, depth):
    """A fake step needs no lifespan, a fake lifespan serves the real step, and both are undone."""
    assert played(fakes, depth) is None
    assert app.lifespan is lifespan


@pytest.mark.parametrize("depth", DEPTHS)
def test_a_step_that_needs_the_real_lifespan_is_refused(depth):
    """The refusal names the step's line, the lifespan's line, and the ways forward."""
    message = played({}, depth).message
    assert message.startswith(
        f"{__file__}:{charge.function.__code__.co_firstlineno + 2} calls fa.res"
    )
    assert f"{__file__}:{lifespan.__wrapped__.__code__.co_firstlineno + 3} calls socket" in message
    assert "--fake" in message
    assert "--real-steps" in message


@pytest.mark.long
def test_the_error_of_a_lifespan_is_reported_when_a_step_needs_it():
    """A lifespan may need settings that a test does not have."""
    assert played({lifespan: broken_lifespan, charge: fake_charge}) is None
    assert "KeyError('DATABASE_URL')" in played({lifespan: broken_lifespan}).message


@asynccontextmanager
async def exiting_lifespan():
    yield sys.exit("DATABASE_URL is not set")


@asynccontextmanager
async def waiting_lifespan():
    yield await asyncio.Event().wait()


@asynccontextmanager
async def badly_closing_lifespan():
    try:
        yield Provider()
    finally:
        raise ConnectionError


@pytest.mark.parametrize("opens", [exiting_lifespan, waiting_lifespan, badly_closing_lifespan])
def test_no_lifespan_fails_a_simulation_whose_steps_do_not_use_it(opens):
    """Earlier releases did not open the lifespan at core depth, so such simulations passed."""
    assert played({lifespan: opens, charge: fake_charge}) is None


def test_a_step_is_told_that_the_lifespan_is_still_opening():
    """The step does not wait forever."""
    assert "has not yielded after" in played({lifespan: waiting_lifespan}).message


@pytest.mark.parametrize(
    ("fakes", "told"),
    [
        ({paid: paid}, "neither a step nor the lifespan"),
        ({charge: charge}, "without @fa.step"),
        ({charge: paid}, "replacement of step charge"),
        ({lifespan: fake_lifespan.__wrapped__}, "asynccontextmanager"),
        ([charge], "must be a dict"),
    ],
    ids=["no step", "a step as fake", "arguments", "undecorated", "list"],
)
def test_a_fake_that_does_not_fit_is_refused(fakes, told):
    """The error comes before anything is simulated."""
    with pytest.raises(fa.ConfigurationError, match=told):
        played(fakes)


@pytest.mark.long
def test_a_simulated_test_needs_no_second_app():
    """``cluster.replace`` is enough, although the nodes start before it is called."""

    async def test(cluster):
        cluster.replace(charge, fake_charge)
        await cluster.client.execute(order)

    simulate_test(test, app=app, nodes=1, invariants=[paid])
