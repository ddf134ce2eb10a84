"""Tasks that begin by a pattern and end without an interpreter behave like all others."""

import decimal
import enum
import random
from contextlib import nullcontext
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any, Literal

import pytest
import trio
from attrs import evolve

import flowactor as fa
from flowactor.cluster.runs.replay_history import HistoryPages
from flowactor.cluster.runs.task_shortcuts import final_result
from flowactor.cluster.user_code import Activate, InlineCode
from flowactor.cluster.user_code.hosted_run import HostedRun, opened_rows
from flowactor.codec.payloads.api import decode_payload, encode_payload
from flowactor.limits import LEVEL
from flowactor.machine.events import StepCompleted
from flowactor.machine.execution.call_identities import key_of_step, key_prefix
from flowactor.machine.operations import Advance
from flowactor.tasks.jobs import Job, ReturnValue
from flowactor.tasks.registry import job_call
from flowactor.workflow.definition import definition_of
from flowactor.workflow.starting.first_calls import first_call_of
from simulations.scenarios import a_backlog_of_tasks
from tests.cluster.harness import cluster
from tests.features.sealing.vaults import K1, SECRET, files_with_secret
from tests.tasks.versions import copy_of, declare, deploy

NOW = datetime(2030, 1, 1, tzinfo=UTC)
CALLS = []
WORKFLOW_OF_ANY_JOB = definition_of(a_backlog_of_tasks.WORKFLOW)


@dataclass
class Receipt:
    number: int


class Color(enum.StrEnum):
    RED = "red"


def _echo(value: Any) -> Any:
    info = fa.step_info()
    CALLS.append((value, info.attempt, dict(fa.current_context()), info.idempotency_key))
    if value == "fail" and info.attempt == 1:
        raise ValueError("no")
    return Receipt(1) if value == "receipt" else value


def _newer_echo(value: Any, language: str = "en") -> Any:
    return _echo(value)


def app_with(function=_echo, around=(), **options):
    app = fa.App(around=around)
    return app, declare(app, copy_of(function), **options)


def enqueued(task, *args, **kwargs):
    """The start that ``enqueue`` makes."""
    return task._call(task.arguments.encode(args, kwargs), NOW, None)


async def finished(c, call, node=1):
    handle = await c.client(node).start(call)
    await handle.result()
    return handle


def activations(c, handle):
    """A run's activations, without what must differ between two runs."""
    group = c.node(1).group
    rows = opened_rows(HistoryPages(group, handle.run_id, InlineCode()), group.sealer)
    return [evolve(row, run_id="", now_ns=0) for row in rows if isinstance(row, Advance)]


@pytest.fixture
def interpreted(monkeypatch):
    """The ids of the runs for which an interpreter has handled a request."""
    seen, handle = set(), HostedRun.handle

    def noting(hosted, ticket, request):
        seen.add(ticket.run_id)
        return handle(hosted, ticket, request)

    monkeypatch.setattr(HostedRun, "handle", noting)
    CALLS.clear()
    return seen


@pytest.mark.parametrize("is_special", [False, True])
async def test_a_pattern_writes_the_history_of_the_interpreter(
    tmp_path, autojump_clock, interpreted, is_special
):
    """That also holds with encryption, a context, a timeout and a decimal context."""
    app, echo = app_with(**{"start_to_close": 30} if is_special else {})
    context = {"tenant": SECRET} if is_special else {}
    value = {"z": SECRET, "a": [1.5, None]}
    with decimal.localcontext(prec=9) if is_special else nullcontext():
        async with cluster(tmp_path, app, 1, ring=K1 if is_special else None) as c:
            with fa.context(**context):
                first, second = [await finished(c, enqueued(echo, value)) for _ in range(2)]
            assert first.run_id in interpreted
            assert second.run_id not in interpreted
            assert await second.result() == value
            recorded = activations(c, second)
            assert repr(recorded) == repr(activations(c, first))
            kinds = [[event.kind for event in await each.history()] for each in (first, second)]
            assert kinds[0] == kinds[1]
            with pytest.raises(fa.NotFound):
                await second.query("nothing")
    step = recorded[0].commands[-1]
    prefixes = [key_prefix(each.run_id, step.step, b"", step.arguments) for each in (first, second)]
    assert [(value, 1, context, key_of_step("", step.step, each)) for each in prefixes] == CALLS
    assert len(recorded[0].commands) == 1 + is_special
    assert not (is_special and files_with_secret(tmp_path))


async def test_failures_and_objects_go_through_the_interpreter(
    tmp_path, autojump_clock, interpreted
):
    """A task is retried or fails as usual, and a result keeps its class."""
    app, echo = app_with(retry=fa.RetryPolicy(maximum_attempts=2))
    once = declare(app, copy_of(_echo), "once")
    async with cluster(tmp_path, app, 1) as c:
        for task in (echo, once):
            await finished(c, enqueued(task, "first"))
        assert await c.client(1).execute(enqueued(echo, "fail")) == "fail"
        receipt = await finished(c, enqueued(echo, "receipt"))
        assert receipt.run_id in interpreted
        assert await receipt.result() == Receipt(1)
        with pytest.raises(fa.WorkflowFailed, match="no"):
            await c.client(1).execute(enqueued(once, "fail"))
    assert [call[:2] for call in CALLS[2:]] == [
        ("fail", 1),
        ("fail", 2),
        ("receipt", 1),
        ("fail", 1),
    ]


async def test_other_arguments_park_a_task_without_using_an_attempt(
    tmp_path, autojump_clock, interpreted
):
    """It frees its slot, can be cancelled at once, and has its first attempt after the deploy."""
    options = {"queue": fa.Queue("one", concurrency=1), "retry": fa.FAIL_ON_ERROR}
    (old, echo), (new, newer) = app_with(**options), app_with(_newer_echo, **options)
    async with cluster(tmp_path, old, 1, seconds=2000) as c:
        await finished(c, enqueued(echo, "first"))
        waiting = await c.client(1).start(enqueued(newer, "new", language="de"))
        unwanted = await c.client(1).start(enqueued(newer, "never", language="de"))
        await finished(c, enqueued(echo, "behind"))
        await unwanted.cancel()
        assert (await unwanted.describe()).status is fa.RunStatus.CANCELLED
        view = await waiting.describe()
        assert view.status is fa.RunStatus.PARKED
        assert "this code cannot call the task" in view.reason
        assert not activations(c, waiting)
        await deploy(c, new)
        assert await c.client(1).get_handle(waiting.id).result() == "new"
    assert [call[:2] for call in CALLS] == [("first", 1), ("behind", 1), ("new", 1)]


async def test_a_lone_node_schedules_no_task_while_it_drains(tmp_path, autojump_clock, interpreted):
    """Such a task has no interrupted attempt after the restart."""
    app, echo = app_with()
    async with cluster(tmp_path, app, 1, seconds=200) as c:
        await c.stop(1)
        c.members[1].drain = 60
        await c.start(1)
        await finished(c, enqueued(echo, "first"))
        client, taken = c.client(1), c.node(1).steps.slots.take(1)  # the drain waits for this slot
        async with trio.open_nursery() as nursery:
            nursery.start_soon(c.stop, 1)
            await trio.sleep(1)
            late = await client.start(enqueued(echo, "late"))
            taken.release()
        await c.start(1)
        await c.client(1).get_handle(late.id).result()
    assert [call[:2] for call in CALLS] == [("first", 1), ("late", 1)]


def _failing_echo(value: Any, language: str = "en") -> Any:
    CALLS.append((value, fa.step_info().attempt))
    raise ConnectionError("the partner is down")


async def test_a_task_that_the_old_code_cannot_call_gets_the_options_of_the_new_code(
    tmp_path, autojump_clock, interpreted
):
    """The web servers are deployed first, while the node has a pattern with the old options."""
    old, echo = app_with(retry=fa.RetryPolicy(maximum_attempts=2))
    new, newer = app_with(_failing_echo, retry=fa.RetryPolicy(maximum_attempts=4))
    async with cluster(tmp_path, old, 1, seconds=2000) as c:
        await finished(c, enqueued(echo, "first"))
        waiting = await c.client(1).start(enqueued(newer, "new", language="de"))
        await finished(c, enqueued(echo, "behind"))
        await deploy(c, new)
        with pytest.raises(fa.WorkflowFailed, match="the partner is down"):
            await c.client(1).get_handle(waiting.id).result()
    assert CALLS[2:] == [("new", attempt) for attempt in (1, 2, 3, 4)]


def _takes_a_number(value: int) -> None:
    _echo(value)


def _takes_more(value: int | str) -> None:
    _echo(value)


def _takes_a_known_value(value: Literal[1, 2, 3]) -> None:
    _echo(value)


def _takes_a_new_value(value: Literal[1, 2, 3, "new"]) -> None:
    _echo(value)


@pytest.mark.long
@pytest.mark.parametrize("entrance", [1, 2], ids=["old node", "new node"])
@pytest.mark.parametrize(
    ("older", "newer"),
    [(_takes_a_number, _takes_more), (_takes_a_known_value, _takes_a_new_value)],
    ids=["plain types", "other types"],
)
async def test_no_pattern_schedules_a_value_that_the_owner_refuses(
    tmp_path, autojump_clock, interpreted, older, newer, entrance
):
    """It does not matter which node has validated the start, or which values have fitted before."""
    queue = fa.Queue("wide", concurrency=100)
    old, _ = app_with(older, queue=queue)
    new, task = app_with(newer, queue=queue)
    async with cluster(tmp_path, {1: old, 2: new, 3: old}, seconds=2000) as c:
        for value in (1, "new"):
            # Tasks that are due at the same moment are spread over all nodes.
            runs = [
                await c.client(entrance).start(enqueued(task, value), delay=5) for _ in range(40)
            ]
            for each in runs:
                await each.result()
        histories = [[event.kind for event in await each.history()] for each in runs]
    parked = [kinds for kinds in histories if "parked" in kinds]
    assert parked
    assert all(kinds.index("parked") < kinds.index("step_scheduled") for kinds in parked)
    assert {attempt for _, attempt, *_ in CALLS} == {1}


def test_only_plain_arguments_are_known_to_fit_in_another_process():
    """Their kind is the same wherever the task has the same parameters."""

    def first_call(function, value):
        app, _ = app_with(function)
        call = enqueued(app_with(_takes_more)[1], value)
        return first_call_of(app.get("django_task", 1), call.arguments, LEVEL, "here")

    plain = first_call(_takes_a_number, 1)
    assert not plain.only_for
    assert plain.kind == first_call(_takes_a_number, 2).kind != first_call(_takes_more, 1).kind
    assert first_call(_takes_a_known_value, 1).only_for == "here"
    assert first_call(_takes_a_number, "new") is None


def _takes_a_unit(value: int, unit: str) -> None:
    _echo((value, unit))


def test_a_declared_change_makes_another_kind():
    """A node without the declaration has the same parameters, but cannot call an older task."""
    older = enqueued(app_with(_takes_a_unit)[1], 1, unit="kg")
    undeclared, task = app_with(_takes_a_number)
    declared = fa.App()
    declare(declared, fa.changed(removed=["unit"])(copy_of(_takes_a_number)))

    def first_call(app, call):
        return first_call_of(app.get("django_task", 1), call.arguments, LEVEL, "here")

    assert first_call(undeclared, older) is None
    assert first_call(declared, older).kind != first_call(undeclared, enqueued(task, 1)).kind


class Shape:
    """Its converter might import a large library."""


def _read_shape(_text: str) -> Shape:
    CALLS.append("converter")
    return Shape()


fa.register_converter(Shape, encode=lambda _: "circle", decode=_read_shape)


@dataclass
class Drawing:
    name: str

    def __post_init__(self):
        CALLS.append("constructor")
        self.canvas = self.name.upper()


def _takes_a_shape(value: Shape) -> None:
    _echo(value)


def _takes_a_drawing(value: Drawing) -> None:
    _echo(value)


@pytest.mark.parametrize(
    ("function", "make"),
    [
        (_takes_a_shape, Shape),
        (_echo, Shape),
        (_takes_a_drawing, lambda: Drawing("a")),
        (_echo, lambda: [Drawing("a")]),
    ],
    ids=["converter", "converter without a hint", "constructor", "constructor without a hint"],
)
def test_a_start_runs_no_code_of_its_arguments(function, make):
    """Such code may be slow. ``enqueue`` would wait for it, and fail after five seconds."""
    app, task = app_with(function)
    definition, call = app.get("django_task", 1), enqueued(task, make())
    CALLS.clear()
    assert first_call_of(definition, call.arguments, LEVEL, "here") is None
    assert not CALLS


def test_an_object_without_code_can_begin_by_a_pattern():
    """A plain dataclass is rebuilt from its fields."""
    app, task = app_with()
    call = enqueued(task, Receipt(1))
    assert first_call_of(app.get("django_task", 1), call.arguments, LEVEL, "here")


def _hook(call):
    return nullcontext()


@pytest.mark.parametrize(
    "options",
    [
        {"at_most_once": True},
        {"retry": fa.RetryPolicy(maximum_attempts=1)},
        {"around": [_hook]},
        {"queue": fa.Queue("limited", rate=fa.Rate(5, per=1))},
    ],
    ids=lambda options: next(iter(options)),
)
async def test_some_tasks_always_have_an_interpreter(
    tmp_path, autojump_clock, interpreted, options
):
    """They must not run twice, have hooks around their runs, or count against a rate."""
    app, echo = app_with(**options)
    async with cluster(tmp_path, app, 1) as c:
        runs = [await finished(c, enqueued(echo, number)) for number in range(2)]
    assert {each.run_id for each in runs} <= interpreted


async def test_new_options_apply_after_a_deploy_or_a_reload(tmp_path, autojump_clock, interpreted):
    """A pattern does not outlive the definition from which it was learned."""
    (old, echo), (new, _) = app_with(start_to_close=1), app_with(start_to_close=2)
    async with cluster(tmp_path, old, 1, seconds=2000) as c:
        runs = [await finished(c, enqueued(echo, "old"))]
        runs.append(await c.client(1).start(enqueued(echo, "deployed"), delay=100))
        await deploy(c, new)
        await c.client(1).get_handle(runs[-1].id).result()
        declare(new, copy_of(_echo), start_to_close=3)
        runs += [await finished(c, enqueued(echo, "reloaded")) for _ in range(2)]
        limits = [activations(c, each)[0].commands[-1].start_to_close_ns // 10**9 for each in runs]
    assert limits == [1, 2, 3, 3]
    assert runs[-1].run_id not in interpreted


async def test_a_task_can_be_paused_asked_and_cancelled_in_its_step(
    tmp_path, autojump_clock, interpreted
):
    """A result that arrives during a pause is kept, and a cancellation ends the run."""
    app, echo = app_with()
    async with cluster(tmp_path, app, 1) as c:
        await finished(c, enqueued(echo, "first"))
        slots = c.node(1).steps.slots
        taken = slots.take(c.members[1].slots)
        runs = [await c.client(1).start(enqueued(echo, name)) for name in "abc"]
        await trio.sleep(0.1)
        assert interpreted.isdisjoint(each.run_id for each in runs)
        await runs[0].pause()
        await runs[1].cancel()
        with pytest.raises(fa.NotFound):
            await runs[2].query("nothing")
        taken.release()
        assert await runs[2].result() == "c"
        await runs[0].resume()
        assert await runs[0].result() == "a"
        assert (await runs[1].describe()).status is fa.RunStatus.CANCELLED
    assert [call[:2] for call in CALLS[1:]] == [("c", 1), ("a", 1)]


def _value(rng, depth=0):
    flat = [None, True, 0, -(2**70), 1.5, 0.1, -0.0, float("inf"), "", "é", b"\x00", Color.RED]
    flat += [Decimal("1.10"), date(2030, 1, 1), NOW, Receipt(2), {1, 2}]
    kind = rng.choice([None, list, tuple, dict]) if depth < 3 else None
    if kind is None:
        return rng.choice(flat)
    items = [_value(rng, depth + 1) for _ in range(rng.randrange(4))]
    return dict(zip(rng.sample("abcd", 4), items, strict=False)) if kind is dict else kind(items)


def test_values_have_the_bytes_that_the_interpreter_would_write():
    """This holds for every input with a first call, and every result that ends a run directly."""
    rng = random.Random(1)
    definition = WORKFLOW_OF_ANY_JOB
    inputs = results = 0
    for _ in range(300):
        job = Job(
            "shop.send", [_value(rng)], {"z": 1, "a": _value(rng)}, "default", "q", 0, None, NOW
        )
        data = job_call(job, "q", None).arguments
        if first := first_call_of(definition, data, LEVEL, "first"):
            inputs += 1
            read = definition.run.decode(data)
            assert first.arguments == definition.run.encode(*read, compact=True)
        events = (StepCompleted(((), "", 0), 1, encode_payload(_value(rng), ReturnValue, "it")),)
        if (result := final_result(Activate(0, events, events))) is not None:
            results += 1
            value = decode_payload(result, ReturnValue, "it", keeps_type=True)
            assert encode_payload(value, ReturnValue, "it") == result
    assert min(inputs, results) > 100


def test_an_input_with_an_unknown_class_has_no_first_call():
    """The step would otherwise get a plain value in place of the member of an enum."""
    definition = WORKFLOW_OF_ANY_JOB
    job = Job("shop.send", [], {}, "default", "q", 0, None, NOW)
    data = job_call(replace(job, args=[Color.RED]), "q", None).arguments
    assert first_call_of(definition, data, LEVEL, "first")
    assert first_call_of(definition, data.replace(b"Color", b"Other"), LEVEL, "first") is None
    assert first_call_of(definition, data, LEVEL - 1, "first") is None
