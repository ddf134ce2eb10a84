"""Tells which failed calls caused the error that ends a run, so that a retry can begin there.

The text of an error cannot tell: three calls may all fail with "the mail server is down", and
``raise errors[0]`` means the first of them. So each function that raises the error of a call first
assigns the call's key to a local variable named ``_failed_call``. The exception's traceback keeps
that frame, also if the workflow stores the exception and raises it much later.

**Rejected.** An attribute of the exception would be visible to workflow code, in ``vars(error)``. A
table of exceptions would keep every handled error in memory, because built-in exceptions cannot be
referenced weakly.
"""

from collections.abc import Iterator
from traceback import walk_tb

from flowactor.identity import StepKey


def calls_behind(error: BaseException) -> tuple[StepKey, ...]:
    """The calls that raised this exception, one of its causes, or a member of its group."""
    keys: set[StepKey] = set()
    for each in _with_causes(error):
        for frame, _ in walk_tb(each.__traceback__):
            is_ours = frame.f_globals.get("__name__", "").startswith("flowactor.workflow.")
            if is_ours and "_failed_call" in frame.f_locals:
                keys.add(frame.f_locals["_failed_call"])
    return tuple(sorted(keys))


def _with_causes(error: BaseException) -> Iterator[BaseException]:
    """Yield the exceptions that Python would print for this one."""
    seen: set[int] = set()
    waiting = [error]
    while waiting:
        current = waiting.pop()
        if id(current) in seen:
            continue
        seen.add(id(current))
        yield current
        if isinstance(current, BaseExceptionGroup):
            waiting.extend(current.exceptions)
        if current.__cause__ is not None:
            waiting.append(current.__cause__)
        elif current.__context__ is not None and not current.__suppress_context__:
            waiting.append(current.__context__)
