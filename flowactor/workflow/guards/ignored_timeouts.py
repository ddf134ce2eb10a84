"""Parks a run whose code expects an error from a timeout that raises none.

``wait_condition`` returns False when its time is up, so this workflow would pay a claim that nobody
has approved::

    try:
        await fa.wait_condition(lambda: self.approved, timeout=3600)
    except TimeoutError:
        return
    await pay()

The same happens with ``move_on_after`` around the wait. Discarding the result is not a mistake in
itself, because that is how to write a sleep that a signal can interrupt. So there must also be a
handler around the wait, possibly in a calling function:

- If its block awaits nothing else, a handler of any kind of timeout can never run. If the wait is
  the block's only statement, neither can a handler of ``Exception``.
- Otherwise, a handler of ``TimeoutError`` or ``TooSlowError`` may be meant for another call. It is
  ignored if the code polls, or tests the condition itself afterwards.

A handler never counts if other code in its block could raise its error (``error_origins``), as
``fail_after`` does with ``TooSlowError``. For ``TimeoutError``, the run only logs the suspicion.

``timeout_sites`` reads all this from the source code, which a node may lack. The run is therefore
parked rather than failed: no replay depends on the verdict, and a deploy of the fix lets the run
continue. The check happens when the wait begins, so a test notices it even if nothing times out.
"""

import ast
import inspect
import re
from collections.abc import Iterator
from types import FrameType
from typing import Final

from flowactor._support.stack_frames import is_user
from flowactor.levels import REFUSED_MISTAKES
from flowactor.workflow.engine.context import ACTIVE
from flowactor.workflow.engine.errors.tracebacks import location_of
from flowactor.workflow.guards.error_origins import may_raise
from flowactor.workflow.guards.timeout_sites import Handler, Site, site_of
from flowactor.workflow.logs import is_replaying, logger

_USUAL: Final = frozenset({"TimeoutError", "TooSlowError"})
"""The errors that timeouts raise in asyncio, Trio and Temporal."""
_ANY_TIMEOUT: Final = re.compile("Timeout|TimedOut|TooSlow|Deadline|Expired")
_GENERAL: Final = frozenset({"Exception", "FlowactorError"})
"""``BaseException`` is missing, because it may be meant for a cancellation."""
_REPORTED: Final[set[str]] = set()


def check_timed_wait(waiting: FrameType | None) -> None:
    """Check the callers of ``wait_condition``, whose frame is ``waiting``."""
    if not _is_new_activation():
        return
    sites = [(frame, site_of(frame)) for frame in _callers(waiting)]
    # A helper may return the result to a caller that discards it.
    consumer = next(((frame, site) for frame, site in sites if not site.returns_result), None)
    if consumer is None:
        return
    frame, site = consumer
    if not site.discards_result:
        return
    for error, has_other_origin in _expected_errors(sites):
        if has_other_origin and error != "TimeoutError":
            continue
        _report(
            frame,
            f"discards the result of wait_condition inside a block that handles {error}."
            " wait_condition does not raise that error. It returns False, so after a timeout the"
            " code would continue as if the condition were true. Write instead: if not await"
            " fa.wait_condition(...): ... If the timeout does not matter, assign the result to _",
            is_certain=not has_other_origin,
        )


def check_moving_on(creating: FrameType | None) -> None:
    """Check the caller of ``move_on_after`` or ``move_on_at``, whose frame is ``creating``."""
    frame = creating and creating.f_back
    if frame is None or not _is_new_activation() or not is_user(frame):
        return
    for handler in site_of(frame).handlers_of_scope:
        for error in _names_among(handler, frame, is_alone=True):
            if may_raise(error, handler.block.names, frame):
                continue
            _report(
                frame,
                f"moves on after a deadline, inside a block that handles {error}. That scope"
                " raises no error, so after a timeout the code would continue as if the wait had"
                " succeeded. Use fa.fail_after or fa.fail_at, and handle fa.TooSlowError",
            )
            return


def _is_new_activation() -> bool:
    return ACTIVE.scheduler is not None and ACTIVE.scheduler.replay.recorded is None


def _report(frame: FrameType, mistake: str, *, is_certain: bool = True) -> None:
    scheduler = ACTIVE.scheduler
    assert scheduler is not None, "only workflow code is checked"
    location = location_of(frame, frame.f_lineno)
    if is_certain and scheduler.level >= REFUSED_MISTAKES:
        scheduler.refuse(f"{location} {mistake}")
    elif location not in _REPORTED and not is_replaying():  # an older run continues as it began
        _REPORTED.add(location)
        logger.warning("%s %s", location, mistake)


def _callers(frame: FrameType | None) -> Iterator[FrameType]:
    """Yield the user's coroutines in the current task of the workflow, innermost first."""
    while frame is not None and frame.f_code.co_flags & inspect.CO_COROUTINE:
        if is_user(frame):
            yield frame
        frame = frame.f_back


def _expected_errors(sites: list[tuple[FrameType, Site]]) -> Iterator[tuple[str, bool]]:
    """Yield the errors that the code seems to expect from the wait, and whether other code in the
    handler's block could raise them.
    """
    is_alone = True  # the functions so far await nothing but this wait
    is_sleep = False
    may_be_too_slow = False
    for depth, (frame, site) in enumerate(sites):
        is_sleep |= site.tests_condition
        for handler in site.handlers:
            is_dead = is_alone and handler.block.awaits_nothing_else
            # If a block that only suppresses ends with the wait, raising would change nothing.
            is_harmless = handler.only_suppresses and (is_dead or not depth)
            if is_harmless or (not is_dead and (is_sleep or handler.block.polls)):
                continue
            errors = _names_among(
                handler,
                frame,
                is_alone=is_dead,
                is_only_statement=handler.has_one_statement and not depth,
                may_be_too_slow=may_be_too_slow,
            )
            for error in errors:
                yield error, may_raise(error, handler.block.names, frame)
        is_alone &= site.function.awaits_nothing_else
        is_sleep |= site.function.polls
        may_be_too_slow |= site.function.has_deadline


def _names_among(
    handler: Handler,
    frame: FrameType,
    *,
    is_alone: bool,
    is_only_statement: bool = False,
    may_be_too_slow: bool = False,
) -> Iterator[str]:
    """Yield the errors of a handler that seem to be meant for the timeout."""
    for error in handler.errors:
        name = _class_name(error, frame)
        if name == "TooSlowError" and (may_be_too_slow or handler.block.has_deadline):
            continue
        is_general = is_only_statement and name in _GENERAL and not handler.raises_again
        if name in _USUAL or (is_alone and (is_general or _ANY_TIMEOUT.search(name))):
            yield name


def _class_name(error: ast.expr, frame: FrameType) -> str:
    """The name of the class in an ``except`` clause, which may be imported under another name."""
    if isinstance(error, ast.Attribute):
        return error.attr
    if not isinstance(error, ast.Name):
        return ""
    value = frame.f_globals.get(error.id)
    classes = value if isinstance(value, tuple) else (value,)
    names = [each.__name__ for each in classes if isinstance(each, type)] or [error.id]
    return next((name for name in names if name in _USUAL), names[0])
