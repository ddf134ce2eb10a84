"""Sagas: steps that are undone, last first, if their block does not succeed.

``SagaMarks`` records in the history which calls a saga has compensated, so that a fork of the run
does not rely on work that was undone.
"""

import inspect
from collections.abc import Awaitable, Callable
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar, TypeVarTuple

from flowactor._support.lazy_annotations import read_signature
from flowactor.errors import AlreadyClosed, InvalidInput, NotFound, WorkflowMisuse
from flowactor.workflow import (
    Cancelled,
    CancelScope,
    ContinuedAsNew,
    SagaMarks,
    StoppedCalls,
    as_cancellation,
    checkpoint,
    current_context,
    logger,
    must_await,
    noting_at_most_once,
    refuse_dropping,
    resuming_context,
    sleep,
    undoing,
    wait_until_ended,
)

R = TypeVar("R")
Ts = TypeVarTuple("Ts")

_Compensation = tuple[Callable[..., Awaitable[object]], tuple[Any, ...], dict[str, str]]
"""The function, its arguments, and the ``fa.context`` in which it was registered."""

_PAUSE_SECONDS_MIN: Final = 1.0
_PAUSE_SECONDS_MAX: Final = 600.0
"""Open runs have timers of these lengths in their histories, so they must not change."""


class Saga:
    """The compensations to run if a ``saga`` block fails. They are ordinary workflow state, so a
    replay restores them.
    """

    def __init__(self) -> None:
        self._undo: Final[list[_Compensation]] = []
        self._open: SagaMarks | None = None  # None outside the ``async with`` block
        self._stopped = StoppedCalls()

    @must_await
    async def step(
        self,
        function: Callable[[*Ts], Awaitable[R]],
        /,
        *args: *Ts,
        undo: Callable[[*Ts], Awaitable[object]],
    ) -> R:
        """Register the compensation ``undo(*args)``, then await ``function(*args)``.

        A failed step may still have had its effect, so it is compensated too. The compensation must
        therefore tolerate the case where the step did nothing.
        """
        _check_not_called("the first argument of saga.step", function)
        await checkpoint()  # a cancelled block begins nothing, so there is nothing to undo
        # ``covering`` notes that this compensation undoes the calls made inside the block.
        with self._register(undo, args).covering(), self._stopped.watching():
            return await function(*args)

    def on_failure(self, undo: Callable[[*Ts], Awaitable[object]], /, *args: *Ts) -> None:
        """Register the compensation ``undo(*args)`` without running a step. Use this when the
        compensation needs a step's result, for example.

        Raises:
            WorkflowMisuse: the block is not open, or ``undo`` cannot be awaited with ``args``.
        """
        # A fork must assume that this compensation can undo any step of the saga's block.
        self._register(undo, args).without_step()

    def drop_compensations(self) -> None:
        """Keep the work that is done so far: its compensations will never run. Call this before
        ``fa.continue_as_new`` inside the block. Later steps can register new compensations.

        Raises:
            WorkflowMisuse: the block is not open.
        """
        self._marks().drop()
        self._undo.clear()

    def _marks(self) -> SagaMarks:
        if self._open is None:
            raise WorkflowMisuse("a saga works only inside: async with fa.saga() as saga")
        return self._open

    def _register(self, undo: Callable[..., Awaitable[object]], args: tuple[Any, ...]) -> SagaMarks:
        marks = self._marks()
        _check(undo, args)
        self._undo.append((undo, args, current_context()))
        return marks

    if not TYPE_CHECKING:  # a type checker refuses the block

        def __enter__(self, *_: object) -> None:
            raise WorkflowMisuse("a saga awaits its undos. Write: async with fa.saga() as saga")

        __exit__ = __enter__

    async def __aenter__(self) -> Self:
        await checkpoint()
        self._open = SagaMarks()
        self._stopped = StoppedCalls()
        self._stopped.enter()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        marks = self._open
        self._open = None
        self._stopped.leave()
        registered = self._undo[::-1]
        self._undo[:] = []
        if registered and isinstance(error, ContinuedAsNew):
            refuse_dropping(_name_of(undo) for undo, *_ in registered)
        error = None if error is None else as_cancellation(error)
        # Compensate only after a failure or a cancellation. Other exceptions merely unwind the
        # code, for example when the run is unloaded from memory.
        if marks is None or not isinstance(error, Exception | Cancelled | BaseExceptionGroup):
            return
        failures: list[Exception] = []
        marks.compensating(error)
        if registered:
            with CancelScope(shield=True):
                await wait_until_ended(self._stopped)
        # ``undoing`` labels the steps that are called here as compensations.
        with CancelScope(shield=True), undoing():
            for undo, args, context in registered:
                with resuming_context(context):
                    if (failure := await _until_done(undo, args)) is not None:
                        failures.append(failure)
        marks.compensated()
        if failures:
            raise failures[0]


def saga() -> Saga:
    """Open a saga with ``async with``.

    If the block raises or is cancelled, its steps are compensated in reverse order, and each
    compensation is retried until it succeeds. The error then propagates. Steps and children
    that were cancelled or have timed out first get their ``cancel_timeout`` to end.

    A compensation is retried first by its retry policy, and then with a backoff from 1 second to 10
    minutes. It is not retried if it raises ``InvalidInput`` or ``WorkflowMisuse``, or has called an
    at-most-once step. Its error is then raised after the other compensations have run.

    The wait before the compensations covers every step that was called inside the block, and a
    child that the compensation ``child.cancel`` cancels. Each ``cancel_timeout`` counts from when
    the call was stopped. A saga that succeeds does not wait. Nor does a saga wait for a signal or
    an update, which arrives before any compensation that is sent to the same id. An actor finishes
    one message before it begins the next, but the async handlers of a workflow can overlap.
    """
    return Saga()


def _name_of(undo: object) -> str:
    return getattr(undo, "__name__", type(undo).__name__)


def _check_not_called(what: str, given: object) -> None:
    if not callable(given):
        if inspect.iscoroutine(given):
            given.close()  # or Python would advise to await it
        shown = "a call" if inspect.isawaitable(given) else f"{given!r:.80}"
        raise WorkflowMisuse(f"{what} is {shown}: pass the step itself, then its arguments")


def _check(undo: Callable[..., object], args: tuple[Any, ...]) -> None:
    """Check a compensation when it is registered, so that a mistake shows in every run, and not
    only when something fails. A lambda is allowed, because it may return an awaitable.
    """
    name = _name_of(undo)
    _check_not_called("undo", undo)
    # Since Python 3.14, ``isroutine`` is also true for a ``partial``.
    is_routine = inspect.isroutine(undo) and not isinstance(undo, partial)
    is_plain = is_routine and not inspect.iscoroutinefunction(inspect.unwrap(undo))
    if is_plain and name != "<lambda>":
        raise WorkflowMisuse(f"undo {name} cannot be awaited: decorate it with @fa.step")
    try:
        read_signature(undo).bind(*args)
    except TypeError:
        raise WorkflowMisuse(f"undo {name} must take the {len(args)} arguments it gets") from None


async def _until_done(
    undo: Callable[..., Awaitable[object]], args: tuple[Any, ...]
) -> Exception | None:
    """Repeat a compensation until it succeeds, even after the retry policy of its step gives up.

    Returns:
        The error of a compensation that must not be repeated: the call is wrong, or it has called
        an at-most-once step.
    """
    seconds = _PAUSE_SECONDS_MIN
    at_most_once_steps = list[str]()
    while True:
        try:
            with noting_at_most_once(at_most_once_steps):
                begun: object = undo(*args)
                if inspect.isawaitable(begun):  # a lambda may have done its work already
                    await begun
        except (AlreadyClosed, NotFound) as error:
            # The target has ended or does not exist, so another attempt would not help.
            logger.warning("undo %s is left out: %s", _name_of(undo), error)
            return None
        except (InvalidInput, WorkflowMisuse) as mistake:
            return mistake
        except Exception as error:  # noqa: BLE001  # whatever it is, the effect must not stay
            if at_most_once_steps:
                text = "undo %s failed and is not repeated, because step %s is at-most-once: %r"
                logger.error(text, _name_of(undo), at_most_once_steps[0], error)
                return error
            logger.warning("undo %s failed, next try in %g s: %r", _name_of(undo), seconds, error)
        else:
            return None
        await sleep(seconds)
        seconds = min(2 * seconds, _PAUSE_SECONDS_MAX)
