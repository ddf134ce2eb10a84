"""How ``fa.compute`` inside a step matches calls with recorded results."""

import re
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from queue import SimpleQueue

import pytest
import trio

import flowactor as fa
from flowactor.testing import step_attempt
from flowactor.workflow import StepCall, step_context
from flowactor.workflow.steps.calls import StepInfo


@dataclass
class Plan:
    stops: tuple[str, ...]

    def book(self):
        fail()


def fail(*_):
    raise ConnectionError


def never(*_):
    pytest.fail("a recorded call was executed")


async def test_every_attempt_gets_the_decoded_result():
    """Calls are numbered by name, and results have the function's return type."""
    original = Plan(("north",))

    async def plan() -> Plan:
        return original

    with step_attempt() as first:
        made = await fa.compute("plan", plan)
        assert [await fa.compute("n", int, each) for each in "12"] == [1, 2]
    assert (made, made is original) == (original, False)
    assert list(first.checkpoints) == ["plan", "n", "n#1"]
    with step_attempt(attempt=2, checkpoints=first.checkpoints):
        assert [await fa.compute("n", never, each) for each in "12"] == [1, 2]
        assert await fa.compute("plan", plan) == original
    with step_attempt(checkpoints={"n": 7}) as given:
        assert await fa.compute("n", never) == 7
    assert given.checkpoints == {"n": 7}


async def test_a_retry_inside_the_attempt_reuses_nested_calls():
    """A failed call gives its number back, and keeps its idempotency key and its inner results."""
    keys, inner = [], iter([lambda: "kept", never])

    async def outer() -> str:
        keys.append(fa.step_info().idempotency_key)
        result = await fa.compute("inner", next(inner))
        return result if len(keys) == 2 else fail()

    with step_attempt() as attempt:
        with suppress(ConnectionError):
            await fa.compute("outer", outer)
        await fa.compute("outer", outer)
    assert attempt.checkpoints == {"outer/inner": "kept", "outer": "kept"}
    assert keys[0] == keys[1]


async def test_nested_calls_belong_to_their_outer_call():
    """A retry skips a finished outer call together with its inner calls. That shifts neither the
    inner calls of the next outer call, nor calls of the same name at other depths.
    """
    executed = SimpleQueue()  # a list would be compared as data

    def fetch(what: str) -> str:
        executed.put(what)
        return what

    async def chapter(name: str) -> list[str]:
        pages = [await fa.compute("page", fetch, f"{name}{number}") for number in (1, 2)]
        return fail() if (name, fa.step_info().attempt) == ("b", 1) else pages

    async def book() -> list[object]:
        return [await fa.compute("page", chapter, name) for name in "abc"]

    async def body() -> list[object]:
        cover = await fa.compute("page", fetch, "cover")
        return [cover, await fa.compute("book", book), await fa.compute("page", fetch, "back")]

    with step_attempt() as first, pytest.raises(ConnectionError):
        await body()
    with step_attempt(attempt=2, checkpoints=first.checkpoints):
        assert await body() == ["cover", [["a1", "a2"], ["b1", "b2"], ["c1", "c2"]], "back"]
    fetched = [executed.get() for _ in range(executed.qsize())]
    assert fetched == ["cover", "a1", "a2", "b1", "b2", "c1", "c2", "back"]


async def test_each_call_has_its_own_key_whatever_its_name():
    """Names that look like numbers or nested calls collide with neither."""

    def key() -> str:
        return fa.step_info().idempotency_key

    async def nested() -> str:
        return await fa.compute("a", key)

    with step_attempt():
        keys = [key(), await fa.compute("a", nested)]
        keys += [await fa.compute(name, key) for name in ("a", "a#1", "a/a", "a%2Fa", "a" * 500)]
        assert key() == keys[0]
    assert len(set(keys)) == 7
    assert max(map(len, keys)) < 70


async def test_calls_that_a_later_attempt_could_confuse_are_refused():
    """Concurrent calls of one name, and a call that takes the place of a different failed one."""
    with step_attempt():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fa.compute, "x", trio.sleep_forever)
            await trio.lowlevel.checkpoint()
            await trio.lowlevel.checkpoint()
            with pytest.raises(fa.WorkflowMisuse, match="at the same time"):
                await fa.compute("x", never)
            nursery.cancel_scope.cancel()
        for _ in range(2):
            with pytest.raises(ConnectionError):
                await fa.compute("send", fail, "ann", object())
        with pytest.raises(fa.WorkflowMisuse, match="other arguments"):
            await fa.compute("send", never, "bob", object())


@pytest.mark.parametrize("form", ["closure", "default", "partial", "keyword", "method"])
async def test_arguments_count_wherever_they_are(form):
    """A loop that skips a failed item must not record the next item's result in its place."""

    async def send(*names):
        for name in names:
            functions = {
                "closure": lambda: fail(name),  # noqa: B023
                "default": lambda to=name: fail(to),
                "partial": partial(fail, name),
                "keyword": partial(lambda to: fail(to), to=name),  # noqa: PLW0108
                "method": Plan((name,)).book,
            }
            with suppress(ConnectionError):
                await fa.compute("send", functions[form])

    with step_attempt():
        await send("ann", "ann")
        with pytest.raises(fa.WorkflowMisuse, match="other arguments"):
            await send("bob")


@pytest.mark.parametrize("method", ["load_checkpoints", "save_checkpoint"])
async def test_a_cancelled_call_keeps_its_place(monkeypatch, method):
    """A timeout may strike while the call waits for the node. Its retry is the same call."""
    answers = iter(["for ann", "for bob"])

    def ask(_):
        return next(answers)

    async def hang(*_):
        await trio.sleep_forever()

    with step_attempt() as attempt:
        with monkeypatch.context() as patch, trio.move_on_after(0):
            patch.setattr(fa.step_info().reporter, method, hang)
            await fa.compute("ask", ask, "ann")
        with pytest.raises(fa.WorkflowMisuse, match="other arguments"):
            await fa.compute("ask", never, "bob")
        for name in ("ann", "bob"):
            await fa.compute("ask", ask, name)
    assert attempt.checkpoints == {"ask": "for ann", "ask#1": "for bob"}


@pytest.mark.parametrize(
    ("arguments", "options", "error", "text"),
    [
        (("x", never), {"retry": fa.RetryPolicy()}, fa.WorkflowMisuse, "takes no retry="),
        (("x", 5), {}, fa.WorkflowMisuse, "needs a function"),
        (("", never), {}, fa.InvalidInput, "name of a compute"),
        (("x", object), {}, fa.InvalidInput, "result of compute x"),
    ],
    ids=["retry", "no function", "no name", "unstorable"],
)
async def test_bad_calls_say_what_is_wrong(arguments, options, error, text):
    """Nothing is recorded for them."""
    with step_attempt() as attempt, pytest.raises(error, match=re.escape(text)):
        await fa.compute(*arguments, **options)
    assert not attempt.checkpoints


async def test_places_without_checkpoints_say_why():
    """A caller outside any step, and a plain step that starts an event loop."""
    assert not fa.in_step()
    with pytest.raises(fa.WorkflowMisuse, match="step_attempt"):
        await fa.compute("x", never)
    with step_context(StepInfo("w", "r", ((), "plain", 0), 1, "r:/plain#0", is_plain=True)):
        assert fa.in_step()
        with pytest.raises(fa.WorkflowMisuse, match="only async steps"):
            await fa.compute("x", never)


async def test_a_missing_await_fails_the_step():
    """Otherwise the function would silently never run."""

    async def body():
        fa.compute("x", never)

    with step_attempt(), pytest.raises(fa.WorkflowMisuse, match=r"fa\.compute"):
        await StepCall("body", body, b"\x80", None, "step body").invoke()
