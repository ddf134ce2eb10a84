"""A parallel error does not discard a call of ``fa.compute``, but a cancellation interrupts it."""

import asyncio
from contextlib import suppress

import pytest

import flowactor as fa
from flowactor.extending import advise_retry, finishing_calls
from flowactor.machine.attempts.reasons import Reason
from flowactor.steps.outcomes import failure_of
from flowactor.testing import step_attempt
from flowactor.workflow import StepCall
from flowactor.workflow.steps import running_calls


class Bank:
    def __init__(self, seconds=0.02):
        self.seconds, self.events, self.has_begun = seconds, [], asyncio.Event()

    async def _pay(self):
        self.has_begun.set()
        try:
            await asyncio.sleep(self.seconds)
        except asyncio.CancelledError:
            self.events.append("cancelled")
            raise
        await fa.compute("receipt", self.events.append, "paid")

    async def order(self):
        await fa.compute("pay", self._pay)
        await fa.compute("ship", self.events.append, "shipped")

    async def fail(self):
        await self.has_begun.wait()
        raise ConnectionError


async def gathered(bank):
    await asyncio.gather(bank.order(), bank.fail())


async def grouped(bank):
    async with finishing_calls(), asyncio.TaskGroup() as group:
        group.create_task(bank.order())
        group.create_task(bank.fail())


async def nested(bank):
    async def inner():
        async with finishing_calls():
            await bank.order()

    async with finishing_calls(), asyncio.TaskGroup() as group:
        group.create_task(inner())
        group.create_task(bank.fail())


async def begun_too_late(bank):
    """A library ends its block first, and cancels its own task only after that has begun a call."""
    has_ended = asyncio.Event()

    async def work():
        await has_ended.wait()
        await bank.order()

    async def library():
        try:
            async with finishing_calls():
                worker = asyncio.create_task(work())
                await asyncio.Event().wait()
        finally:
            has_ended.set()
            await bank.has_begun.wait()
            worker.cancel()
            await asyncio.wait([worker])

    async def fail():
        await asyncio.sleep(0)
        raise ConnectionError

    async with finishing_calls(), asyncio.TaskGroup() as group:
        group.create_task(library())
        group.create_task(fail())


def attempt(body, bank, *, is_cancelled=False):
    """The events and checkpoints, before the end of the event loop cancels everything."""

    async def main():
        no_arguments = fa.extending.encode_value([])
        task = asyncio.create_task(
            StepCall("s", lambda: body(bank), no_arguments, None, "s").invoke()
        )
        if is_cancelled:
            await bank.has_begun.wait()
            await asyncio.sleep(0.01)
            task.cancel()
        with pytest.raises(asyncio.CancelledError if is_cancelled else (OSError, ExceptionGroup)):
            await task
        recorded = set(step.checkpoints)
        await asyncio.sleep(0.01)
        return list(bank.events), recorded

    with step_attempt() as step:
        return asyncio.run(main())


each_body = pytest.mark.parametrize("body", [gathered, grouped, nested, begun_too_late])


@each_body
def test_a_begun_call_is_recorded_and_no_other_begins(body):
    """The calls inside the running call are still made."""
    assert attempt(body, Bank()) == (["paid"], {"pay", "pay/receipt"})


@each_body
def test_a_cancellation_ends_the_wait(body):
    """The call is interrupted with its step."""
    assert attempt(body, Bank(600), is_cancelled=True) == (["cancelled"], set())


@each_body
def test_the_wait_is_limited(body, monkeypatch, caplog):
    """A warning names the call that will be repeated."""
    monkeypatch.setattr(running_calls, "FINISH_SECONDS_MAX", 0.01)
    assert attempt(body, Bank(600)) == (["cancelled"], set())
    assert "these calls of fa.compute: pay" in caplog.text


def test_the_callers_own_timeout_interrupts_a_call(caplog):
    """The caller can then repeat the call."""

    async def body(bank):
        async with finishing_calls():
            with suppress(TimeoutError):
                async with asyncio.timeout(0.01):
                    await bank.order()
            async with asyncio.timeout(0.01):
                await bank.order()

    assert attempt(body, Bank(600)) == (["cancelled"] * 2, set())
    assert not caplog.text


def test_advice_applies_only_to_its_error():
    """It also applies inside a group. An error that it has caused inherits only the delay."""
    final, throttled = OSError(), OSError()

    def outcome(error, cause=None):
        error.__cause__ = cause
        failure = failure_of(error, fa.step_info(), ())
        return failure.retryable, failure.retry_after_ns, failure.reason is Reason.DEFERRED

    with step_attempt():
        advise_retry(final, is_final=True)
        advise_retry(throttled, delay="2", is_counted=False)
        assert outcome(final) == outcome(ExceptionGroup("", [final])) == (False, None, False)
        assert outcome(throttled) == outcome(ValueError(), throttled) == (True, 2 * 10**9, True)
        assert outcome(OSError()) == outcome(ValueError(), final) == (True, None, False)


def test_a_foreign_cancellation_follows_the_retry_policy():
    """The attempt is retried, and counts."""
    with step_attempt():
        failure = failure_of(asyncio.CancelledError(), fa.step_info(), ())
    assert (failure.retryable, failure.reason) == (True, Reason.RAISED)
    assert "asyncio.shield" in failure.message
