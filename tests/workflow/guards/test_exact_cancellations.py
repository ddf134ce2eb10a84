"""A context manager can recognize a cancellation with ``kind is fa.Cancelled``."""

import importlib
import itertools
import sys

import pytest

import flowactor as fa
from flowactor.workflow.engine.interpreter import RefusedCall
from tests.workflow.driver import Driver

_NUMBERS = itertools.count()

HELPER = """
import flowactor as fa

SEEN = set()

class Transaction:
    async def __aenter__(self): ...
    async def __aexit__(self, kind, error, traceback):
        if not isinstance(error, GeneratorExit):  # a replay is being unloaded
            SEEN.add("roll back" if {test} else "commit")
"""

PROGRAM = """
import asyncio
import flowactor as fa
from {name}_helper import SEEN, Transaction

@fa.workflow
async def {name}() -> None:
    async with Transaction():
        try:
            await fa.sleep_forever()
        except {caught}:
            raise
"""


@pytest.fixture
def cancelled(tmp_path, monkeypatch):
    """Cancels a run of a new program, and returns what its context manager did."""
    name = f"program_{next(_NUMBERS)}"  # workflows and modules need names of their own
    monkeypatch.syspath_prepend(tmp_path)

    def cancel(test: str, caught: str) -> set[str]:
        (tmp_path / f"{name}_helper.py").write_text(HELPER.format(test=test))
        (tmp_path / f"{name}.py").write_text(PROGRAM.format(name=name, caught=caught))
        program = importlib.import_module(name)
        fa.App([getattr(program, name)])
        Driver(getattr(program, name)).cancel()
        return program.SEEN

    yield cancel
    del sys.modules[name], sys.modules[f"{name}_helper"]


@pytest.mark.parametrize(
    "test", ["kind is fa.Cancelled", "type(error) in (KeyError, fa.Cancelled)"]
)
def test_a_comparison_of_classes_is_true(cancelled, test):
    """The context manager may be in another module than the workflow."""
    assert cancelled(test, "KeyError") == {"roll back"}


def test_code_with_both_idioms_is_parked(cancelled):
    """One of them would silently miss the cancellation."""
    with pytest.raises(RefusedCall, match=r"_helper\.py:10 compares a class with fa\.Cancelled"):
        cancelled("kind is fa.Cancelled", "asyncio.CancelledError")
