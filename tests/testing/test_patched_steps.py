"""Tests of a workflow's logic: the fixture with a client, and the ways to replace a step."""

import gc
from unittest import mock

import pytest

import flowactor as fa


@fa.step
def charge(cents: int) -> str:
    return f"charged {cents}"


@fa.step
async def ship() -> str:
    return "shipped"


QUICKLY = charge.options(start_to_close=30)


@fa.workflow
async def order() -> list[str]:
    return [await charge(1), await QUICKLY(2), await ship()]


@pytest.fixture
def flowactor_app():
    return fa.App([order])


@pytest.mark.long
def test_a_patched_function_takes_effect_in_runs(flowactor_client, monkeypatch):
    """Patches and replacements nest, and each restores what was there before it."""
    with mock.patch.object(charge, "function", return_value="outer") as outer:
        with mock.patch.object(charge, "function", return_value="inner"):
            assert flowactor_client.execute(order) == ["inner", "inner", "shipped"]
        with (
            charge.replaced(lambda cents: f"{cents}"),
            mock.patch.object(ship, "function", return_value="fake"),
        ):
            assert flowactor_client.execute(order) == ["1", "2", "fake"]
        assert flowactor_client.execute(order) == ["outer", "outer", "shipped"]
    assert outer.call_args_list == [mock.call(1), mock.call(2)]
    monkeypatch.setattr(charge, "function", lambda cents: "patched")
    assert flowactor_client.execute(order)[0] == "patched"
    monkeypatch.undo()
    assert flowactor_client.execute(order) == ["charged 1", "charged 2", "shipped"]


@pytest.mark.long
async def test_an_async_test_gets_an_async_client(flowactor_client):
    """The fixture is the same."""
    with ship.replaced(lambda: "fake"):
        assert await flowactor_client.execute(order) == ["charged 1", "charged 2", "fake"]


async def test_a_patched_function_takes_effect_in_direct_calls():
    """Also for a step with options. A value that cannot be called is refused."""
    with mock.patch.object(charge, "function", return_value="fake"):
        assert [await charge(1), await QUICKLY(1), QUICKLY.function(1)] == ["fake"] * 3
    with pytest.raises(fa.ConfigurationError, match="not callable"):
        charge.function = "fake"
    assert await charge(1) == "charged 1"


def test_a_plain_step_that_is_never_awaited_explains_itself():
    """Python's warning says how to call the step."""

    def forget():
        charge(1)
        gc.collect(0)

    with pytest.warns(RuntimeWarning, match=r"await it, or call charge\.function\(\.\.\.\)"):
        forget()
