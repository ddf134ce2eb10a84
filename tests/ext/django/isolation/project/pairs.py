"""Runs generated pairs of unrelated work.

Every kind of work leaves each of its traces twice: before work of its own kind, which most likely
gets the same thread or session, and before work that the seed chooses.
"""

import ast
from contextlib import nullcontext
from functools import partial
from random import Random

import pytest
from traces import COROUTINE, IN_MEMORY, IN_THE_SESSION
from work import STEPS, TASKS, Actor, Run

import flowactor as fa
from flowactor.ext.django import get_client

ALONE = {
    "tenant": "nobody",
    "tax": "0.53",
    "third": "0.33",
    "schema": "public",
    "in a transaction": False,
    "beside": False,
}
HANDLERS = ("signal", "async_signal", "update", "async_update", "validated", "query")
client = get_client()


def ask(target, place, trace):
    """Let a run or an actor execute one of its handlers, and return what that has found."""
    if place == "query":
        return target.query(place, trace)
    if place.endswith("signal"):
        target.signal(place, trace)
        return target.update("latest")
    try:
        return target.update(place, trace)
    except fa.UpdateFailed as refusal:
        return ast.literal_eval(str(refusal.__cause__))


def prepare_run(place):
    """The run is open before the other work begins, unless its constructor is tested."""

    def construct(trace):
        with fa.context(trace=trace):
            return client.start(Run.run).update("latest")

    def finish(trace):
        run.signal(Run.finish, place, trace)
        return run.result()

    if place == "constructor":
        return construct
    run = client.start(Run.run)
    run.update("latest")
    return partial(ask, run, place) if place in HANDLERS else finish


def prepare_message(place):
    """All messages go to the same actor, because each must start afresh."""
    actor = client.get_actor(Actor, "shared")

    def construct(trace):
        with fa.context(trace=trace):
            return actor.update("constructor")

    return construct if place == "constructor" else partial(ask, actor, place)


def prepare_step(name):
    return partial(client.execute, STEPS[name].run)


def prepare_task(name):
    def execute(trace):
        return client.get_handle(TASKS[name].enqueue(trace).id).result()

    return execute


def all_work():
    """Yield each kind of work: its name, the function that prepares it, and its traces."""
    for place in ("constructor", "run", "branch", "condition", *HANDLERS):
        yield f"run {place}", partial(prepare_run, place), IN_MEMORY
    for place in ("constructor", *HANDLERS):
        yield f"actor {place}", partial(prepare_message, place), IN_MEMORY
    for name in (*STEPS, *TASKS):
        traces = (*IN_MEMORY, *IN_THE_SESSION)
        if "asgiref" in name or "to_thread" in name:
            traces += (COROUTINE,)
        yield name, partial(prepare_step if name in STEPS else prepare_task, name), traces


def faults(seed):
    """Yield a description of each pair whose second has found something."""
    work, random = list(all_work()), Random(seed)
    for first, prepare_first, traces in work:
        for trace in traces:
            for second, prepare_second, _ in ((first, prepare_first, ()), random.choice(work)):
                look = prepare_second()
                failing = pytest.raises(fa.WorkflowFailed, match=COROUTINE)
                with failing if trace == COROUTINE else nullcontext():
                    prepare_first()(trace)
                found = look("")
                if not found or not found.items() <= ALONE.items():
                    yield f"after {first} has left its {trace}, {second} finds {found}"
