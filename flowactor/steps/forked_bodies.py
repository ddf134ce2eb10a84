"""Ends a child process that a step body has forked, when the child leaves the body.

The child has a copy of the stack that called the body. If it returned into that code, it would
report a second outcome, or wait forever for threads that exist only in the parent.
"""

import os
import sys
import traceback
from contextlib import suppress
from typing import Final

from flowactor.workflow import StepInfo
from flowactor.workflow.steps.calls import current_step

_FORKED_BY: Final[list[StepInfo | None]] = [None]
"""The attempt whose body has forked this process, if any."""


def exit_if_forked(info: StepInfo, error: BaseException | None = None) -> None:
    """If the body of this attempt has forked this process, exit as a script would that ends with
    ``error``, or without one.
    """
    if _FORKED_BY[0] is not info:
        return
    code = 0 if error is None else 1
    try:
        with suppress(OSError, ValueError):
            if isinstance(error, SystemExit) and isinstance(error.code, int | None):
                code = error.code or 0
            elif error is not None:
                traceback.print_exception(error)
            sys.stdout.flush()
            sys.stderr.flush()
    finally:
        os._exit(code)


def _in_child() -> None:
    _FORKED_BY[0] = current_step()


os.register_at_fork(after_in_child=_in_child)
