"""Gives a retry the answers that a stand-in gave to the crashed attempt.

A stand-in plays the service, and this module plays the service's idempotency. A call that gets its
earlier answer does not reach the stand-in, so cassettes, ``side_effect`` lists and
``assert_called_once`` work unchanged. It still counts as an effect.

A *fixed* stand-in has only the answers that the test has prepared, so every repeated call gets its
earlier answer. A *live* stand-in runs code, and may remember what it was told. A retry must be able
to find the earlier work there, so only the writes that a service would recognize are held back. A
real server always gets the call.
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
from flowactor.testing.crashes.effects import ENCLOSING, Attempt, covered

IN_FLIGHT_SECONDS: Final = 1.0
"""For how long a dead async attempt waits for the answers to its other calls."""

_TIME: Final = re.compile(r"\d{4}-\d\d-\d\d[T +]\d\d[\w:%.+-]*|\d{10,}(\.\d+)?")


def steady(text: str) -> str:
    """The text without the ids and times that an attempt may generate."""
    return _TIME.sub("<time>", without_ids(text))


def duplicate(value: Any) -> Any:
    """Copy the data that an attempt can change or use up. Other objects keep their identity."""
    kind = type(value)
    if kind is dict:
        return {key: duplicate(item) for key, item in value.items()}
    if kind in (list, tuple):
        return kind(map(duplicate, value))
    is_model = hasattr(kind, "_meta") or hasattr(kind, "model_fields")
    is_stream = kind in (io.BytesIO, io.StringIO) and not value.closed
    return copy.copy(value) if is_model or is_stream or kind is set else value


@define(eq=False)
class Call:
    """One call that a stand-in may answer.

    Attributes:
        identity: equal for the same call in another attempt.
        source: who answers it. An observer may find that out only during the call.
        is_recognized: a service would know a repetition, for example by its idempotency key.
        is_atomic: it is one effect, so the stand-ins that it calls are not observed.
        keep: copies the answer before the attempt can use it up.
        has_effects: something inside it was observed, so it is more than a stand-in.
        earlier: the same call in the attempt that has crashed.
        values: its answer, if that may be needed again.
    """

    attempt: Attempt
    identity: Hashable
    source: Literal["service", "fixed", "live"]
    is_recognized: bool = False
    is_atomic: bool = False
    is_read: bool = False
    keep: Callable[[Any], Any] = duplicate
    has_effects: bool = field(default=False, init=False)
    is_open: bool = field(default=False, init=False)
    earlier: "Call | None" = field(default=None, init=False)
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
        is_known = self.is_recognized or (self.is_read and self.attempt.recorder.answers_reads)
        return earlier.source == "live" and is_known and bool(earlier.values)

    def make(self, effect: AbstractContextManager[object], function: Callable[[], Any]) -> Any:
        """Call ``function`` within ``effect``, unless the answer is known."""
        __tracebackhide__ = True
        with effect, self.opened():
            return self._again() if self.is_answered else self._kept(function())

    async def make_async(
        self, effect: AbstractContextManager[object], function: Callable[[], Awaitable[Any]]
    ) -> Any:
        """Like ``make``. A crash would cancel concurrent calls, but a service finishes them."""
        __tracebackhide__ = True
        try:
            with effect, self.opened():
                return self._again() if self.is_answered else self._kept(await function())
        finally:
            deadline = monotonic() + IN_FLIGHT_SECONDS
            while self.attempt.is_dead and self._has_open_siblings() and monotonic() < deadline:
                await (trio if sniffio.current_async_library() == "trio" else asyncio).sleep(0)

    def _has_open_siblings(self) -> bool:
        return any(each.is_open and each not in ENCLOSING.get() for each in self.attempt.calls)

    @contextmanager
    def opened(self) -> Iterator[None]:
        """Surround what the call does."""
        token, self.is_open = ENCLOSING.set((*ENCLOSING.get(), self)), True
        try:
            yield
        except Exception as error:
            self._error = error
            raise
        finally:
            self.is_open = False
            ENCLOSING.reset(token)

    def _kept(self, value: Any) -> Any:
        may_repeat = (self.attempt.keeps_answers or self.earlier) and self.source != "service"
        if may_repeat and not inspect.iscoroutine(value):
            with covered():
                self.values.append(self.keep(value))
        return value

    def _again(self) -> Any:
        assert self.earlier is not None
        if (error := self.earlier._error) is not None:  # noqa: SLF001
            raise error
        return self.earlier.values[0]


def answered_by(*, is_fixed: bool) -> None:
    """Note that a stand-in is answering the request that an observer has surrounded."""
    for call in ENCLOSING.get()[-1:]:
        if call.source == "service" or not is_fixed:
            call.source = "fixed" if is_fixed else "live"
