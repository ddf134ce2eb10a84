"""Gives a retry the answers that a mock or a fake gave to the crashed attempt.

A stand-in was written for a test without crashes, so it does not expect a retry. For example:

1. The test sets ``charge.side_effect = [receipt]``, and ends with ``charge.assert_called_once()``.
2. The step calls ``charge(idempotency_key="k")``, and the crash test kills the attempt.
3. The retry makes the same call. A real payment service would recognize the key and return the same
   receipt. The mock would raise ``StopIteration``, so a correct step would fail the test.

So each observed call becomes a ``StandInCall``, which saves its answer. In step 3, the new
``StandInCall`` finds the earlier one and returns the saved answer without reaching the mock. The
repetition still counts as an effect, so a charge without a key is still reported as a duplicate.

Whether an answer is replayed depends on its ``source``:

- ``"fixed"``: the stand-in has only the answers that the test has prepared. Every repeated call
  gets its earlier answer or exception.
- ``"live"``: the stand-in runs code and may have state, like a fake database. The retry must be
  able to see its earlier work there, so most calls go through. Only a write that a real service
  would recognize as a repetition is replayed.
- ``"service"``: a real server, which always gets the call.
"""

import asyncio
import copy
import inspect
import io
import re
from collections.abc import Awaitable, Callable, Hashable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Final, Literal

import sniffio
import trio
from attrs import define, field

from flowactor.concurrency.system_clock import monotonic
from flowactor.simulation.real_steps.states import without_ids
from flowactor.testing.crashes.effects import ENCLOSING, ObservedAttempt, covered

IN_FLIGHT_SECONDS: Final = 1.0
"""How long a crashed async attempt waits for its other concurrent calls to finish."""

_TIME: Final = re.compile(r"\d{4}-\d\d-\d\d[T +]\d\d[\w:%.+-]*|\d{10,}(\.\d+)?")


def steady(text: str) -> str:
    """Mask generated ids and times in a string, so that it is the same in every attempt."""
    return _TIME.sub("<time>", without_ids(text))


def duplicate(value: Any) -> Any:
    """Copy the data that an attempt can change or use up. Other objects keep their identity."""
    kind = type(value)
    if kind is dict:
        return {key: duplicate(item) for key, item in value.items()}
    if kind in (list, tuple):
        return kind(map(duplicate, value))
    # These attributes identify the models of Django and of Pydantic.
    is_model = hasattr(kind, "_meta") or hasattr(kind, "model_fields")
    is_stream = kind in (io.BytesIO, io.StringIO) and not value.closed
    return copy.copy(value) if is_model or is_stream or kind is set else value


@define(eq=False)
class StandInCall:
    """One call that a stand-in may answer. Creating it pairs it with the crashed attempt's call.

    Attributes:
        identity: equal for the same call in another attempt.
        source: who answers it: "fixed", "live" or "service". An observer may find that out only
            during the call.
        is_recognized: a service would detect a repetition, for example by its idempotency key.
        is_atomic: it counts as one effect, so the stand-ins that it calls are not observed.
        is_read: it changes nothing.
        keep: copies the answer before the attempt can modify or consume it.
        has_effects: an effect was observed inside it. So it runs real code, and is never replayed.
        is_open: it is executing.
        earlier: the same call in the attempt that has crashed. Each call is paired only once.
        values: holds the saved answer, or is empty if none was saved.
    """

    attempt: ObservedAttempt
    identity: Hashable
    source: Literal["service", "fixed", "live"]
    is_recognized: bool = False
    is_atomic: bool = False
    is_read: bool = False
    keep: Callable[[Any], Any] = duplicate
    has_effects: bool = field(default=False, init=False)
    is_open: bool = field(default=False, init=False)
    earlier: "StandInCall | None" = field(default=None, init=False)
    # True once a call of a later attempt has this call as its ``earlier``.
    _was_repeated: bool = field(default=False, init=False)
    values: list[Any] = field(factory=list, init=False)
    _error: Exception | None = field(default=None, init=False)

    def __attrs_post_init__(self) -> None:
        for each in self.attempt.recorder.earlier_calls(self.attempt):
            if each.identity == self.identity and not each._was_repeated:  # noqa: SLF001
                self.earlier, each._was_repeated = each, True  # noqa: SLF001  # its own class
                break
        self.attempt.calls.append(self)

    @property
    def is_answered(self) -> bool:
        """True if it gets the earlier answer, and must not reach the stand-in."""
        if (earlier := self.earlier) is None or earlier.has_effects:
            return False
        if earlier.source == "fixed":
            return bool(earlier.values or earlier._error)  # noqa: SLF001
        # ``answers_reads`` is set in an extra execution, which finds out whether the test has
        # failed only because it counts reads.
        is_known = self.is_recognized or (self.is_read and self.attempt.recorder.answers_reads)
        return earlier.source == "live" and is_known and bool(earlier.values)

    def make(self, effect: AbstractContextManager[object], function: Callable[[], Any]) -> Any:
        """Return the earlier answer if there is one to replay, and otherwise call ``function``.
        ``effect`` is the observer's context manager that records the call, in either case.
        """
        __tracebackhide__ = True
        with effect, self.opened():
            return self._replay_answer() if self.is_answered else self._save_answer(function())

    async def make_async(
        self, effect: AbstractContextManager[object], function: Callable[[], Awaitable[Any]]
    ) -> Any:
        """Like ``make``. If the attempt dies, wait for its concurrent calls: the crash would cancel
        them, whereas a real service finishes the requests that it has received.
        """
        __tracebackhide__ = True
        try:
            with effect, self.opened():
                return (
                    self._replay_answer()
                    if self.is_answered
                    else self._save_answer(await function())
                )
        finally:
            deadline = monotonic() + IN_FLIGHT_SECONDS
            while self.attempt.is_dead and self._has_open_siblings() and monotonic() < deadline:
                library = trio if sniffio.current_async_library() == "trio" else asyncio
                await library.sleep(0)

    def _has_open_siblings(self) -> bool:
        """Return True if the attempt has calls in progress besides those that enclose this code."""
        return any(each.is_open and each not in ENCLOSING.get() for each in self.attempt.calls)

    @contextmanager
    def opened(self) -> Iterator[None]:
        """Mark the call as executing, so that nested observers can see it, and save its
        exception.
        """
        token = ENCLOSING.set((*ENCLOSING.get(), self))
        self.is_open = True
        try:
            yield
        except Exception as error:
            self._error = error
            raise
        finally:
            self.is_open = False
            ENCLOSING.reset(token)

    def _save_answer(self, value: Any) -> Any:
        """Return ``value``, and save a copy if a retry may need it. A coroutine is not saved,
        because it can be awaited only once.
        """
        # ``keeps_answers`` means that a fault is aimed at the attempt. A retry's answer is saved
        # too, so that it can be compared with the earlier one.
        is_needed = (self.attempt.keeps_answers or self.earlier) and self.source != "service"
        if is_needed and not inspect.iscoroutine(value):
            with covered():  # copying may read a response, which observers must not see
                self.values.append(self.keep(value))
        return value

    def _replay_answer(self) -> Any:
        assert self.earlier is not None
        if (error := self.earlier._error) is not None:  # noqa: SLF001
            raise error
        return self.earlier.values[0]


def answered_by(*, is_fixed: bool) -> None:
    """Note that the innermost open call has reached a stand-in, and not a real service. This
    happens if an HTTP client is observed, and the test has mocked the transport below it.
    """
    open_calls = ENCLOSING.get()
    if not open_calls:
        return
    call = open_calls[-1]
    if not is_fixed:
        call.source = "live"
    elif call.source == "service":  # a call that has reached live code stays live
        call.source = "fixed"
