"""The exit codes of all commands. ``docs/reference/cli.md`` shows their docstrings."""

import enum
import errno

from flowactor.errors import (
    CallerError,
    ConfigurationError,
    FlowactorError,
    RunError,
    StorageError,
    WorldError,
)


class Exit(enum.IntEnum):
    OK = 0
    """Success."""
    RUN_ENDED_BADLY = 1
    """The run did not complete successfully, or a replay or simulation failed."""
    USAGE = 2
    """The command line is wrong. Nothing was sent."""
    UNAVAILABLE = 3
    """There was no answer in time, or stdout is not writable. The outcome may be unknown, and a
    retry may succeed.
    """
    REFUSED = 4
    """The request was refused, and a retry would be refused too. For example, the run does not
    exist or has ended, the arguments are invalid, or the app cannot be imported.
    """
    NODE_FAILED = 5
    """A node failed or could not start, a query raised an error, or the code disagrees with a run's
    history.
    """
    NO_MAJORITY = 6
    """A group cannot commit (``status``), or the node fails ``health --ready`` or ``health
    --safe-to-stop``.
    """
    INTERRUPTED = 130
    """Interrupted by Ctrl-C."""


def exit_of(error: FlowactorError) -> Exit:
    """The exit code for an error that ends a command."""
    match error:
        case RunError():
            return Exit.RUN_ENDED_BADLY
        case ConfigurationError() if _lacks_address(error.__cause__):
            return Exit.UNAVAILABLE
        case CallerError():
            return Exit.REFUSED
        case StorageError():
            return Exit.NODE_FAILED
        case WorldError() if error.retry_is_safe or error.outcome_unknown:
            return Exit.UNAVAILABLE
        case WorldError():
            return Exit.REFUSED
        case _:
            return Exit.NODE_FAILED


def _lacks_address(cause: BaseException | None) -> bool:
    """While a machine boots, it may not have its address yet, or its name may not resolve. Errors
    of name resolution have negative numbers.
    """
    number = (cause.errno or 0) if isinstance(cause, OSError) else 0
    return number == errno.EADDRNOTAVAIL or number < 0
