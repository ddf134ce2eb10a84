"""Mistakes with children, handles, sagas and patches say what is wrong."""

import pytest

import flowactor as fa
from tests.features.messages.family import Listens, Square, own


async def forgets_start():
    fa.start_child(Square.run, 1)


async def forgets_signal():
    fa.get_handle("x").signal(Listens.stop)


async def undone_by(undo):
    async with fa.saga() as saga:
        await saga.step(fa.sleep, 0, undo=undo)


async def forgets_saga_step():
    async with fa.saga() as saga:
        saga.step(fa.sleep, 0, undo=fa.sleep)


async def forgets_promise():
    if fa.promise(bool).wait():
        await fa.sleep(1)


async def forgets_async():
    with fa.saga():
        pass


MISTAKES = {
    "calls step without await": forgets_saga_step,
    "calls wait without await": forgets_promise,
    "Write: async with": forgets_async,
    "saga.step is a call": lambda: fa.saga().step(fa.sleep(0), undo=fa.sleep),
    "undo is a call": lambda: undone_by(fa.sleep(0)),
    r"arguments of Square.*number: expected int": lambda: fa.execute_child(Square.run, "three"),
    "no option 'number'.*by position": lambda: fa.execute_child(Square.run, number=3),
    "must be 'cancel', 'terminate' or": lambda: fa.start_child(Listens, on_parent_close="kill"),
    "more than 0 seconds": lambda: fa.start_child(Listens, timeout=0),
    "version is -1": lambda: fa.start_child(Listens, version=-1),
    "non-empty string, not 7": lambda: fa.start_child(Listens, id=7),
    "own is not a workflow": lambda: fa.execute_child(own),
    r"is not a valid signal.*use \.update": lambda: fa.get_handle("x").signal(Listens.add, "a"),
    r"is not a valid query.*use \.update": lambda: fa.get_handle("x").query(Listens.add, "a"),
    "reason is 3": lambda: fa.get_handle("x").cancel(3),
    "its own result": lambda: fa.get_handle(fa.workflow_info().workflow_id).result(),
    "calls start_child without await": forgets_start,
    "calls signal without await": forgets_signal,
    "only inside: async with": lambda: fa.saga().step(fa.sleep, 0, undo=fa.sleep),
    "undo own cannot be awaited": lambda: undone_by(own),
    "undo forgets_start must take": lambda: undone_by(forgets_start),
    "the first patched": lambda: fa.wait_condition(lambda: fa.patched("x")),
}


@fa.workflow
class Errs:
    async def run(self, mistake: str) -> None:
        await MISTAKES[mistake]()


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
async def test_each_mistake_fails_the_run_with_its_reason(nodes, autojump_clock):
    """The reason names what to change."""
    async with nodes(app=fa.App([Errs])) as c:
        for mistake in MISTAKES:
            with pytest.raises(fa.WorkflowFailed, match=mistake):
                await c.client(1).execute(Errs.run, mistake)


async def test_outside_a_workflow_the_error_names_the_client():
    """That is what the caller was looking for."""
    with pytest.raises(fa.WorkflowMisuse, match=r"client\.start"):
        await fa.execute_child(Square.run, 1)
    with pytest.raises(fa.WorkflowMisuse, match=r"client\.get_handle"):
        fa.get_handle("x")
