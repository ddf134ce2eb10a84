"""A step cannot change the thread-local state of other steps or of the program."""

import decimal
from contextvars import ContextVar, copy_context

import pytest

import flowactor as fa
from flowactor.testing import step_attempt


def lower_precision() -> int:
    context = decimal.getcontext()
    before, context.prec = context.prec, 3
    return before


@fa.step
def in_thread() -> int:
    return lower_precision()


@fa.step(loop="trio")
async def in_trio() -> int:
    return lower_precision()


@fa.step(loop="asyncio")
async def in_asyncio() -> int:
    return lower_precision()


@pytest.mark.long
def test_each_step_gets_a_copy_of_the_decimal_context(tmp_path):
    """A thread starts with the program's precision, and no step sees another step's change."""
    steps = [in_thread, in_trio, in_asyncio]
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with decimal.localcontext(prec=12), fa.sync.Node(fa.App(steps), config) as node:
        seen = [node.client.execute(step.run) for step in steps * 3]
        assert seen[::3] == [12] * 3
        assert 3 not in seen
        assert decimal.getcontext().prec == 12


def test_only_thread_local_values_are_copied():
    """Version 3.8 of asgiref changes its dict in place. The program's own dict stays shared."""
    local, shared = ContextVar("asgiref.local"), ContextVar("counters")

    def program():
        local.set({"language": "en"})
        shared.set({})
        with step_attempt():
            shared.get().update(local.get())
            local.get()["language"] = "de"
        return local.get(), shared.get()

    assert copy_context().run(program) == ({"language": "en"}, {"language": "en"})
