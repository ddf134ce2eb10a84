"""The exit codes of all commands. ``docs/reference/cli.md`` lists them too."""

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
    RUN_ENDED_BADLY = 1
    """The run failed, was cancelled, was terminated or timed out; a replay or a simulation found a
    problem.
    """
    USAGE = 2
    """The command line is invalid."""
    UNAVAILABLE = 3
    """No answer in time, so the outcome may be unknown, or no address to listen on yet. A later try
    may succeed.
    """
    REFUSED = 4
    """The cluster or flowactor refuses the command, and would refuse it again."""
    NODE_FAILED = 5
    """A node or the demo could not start, or failed."""
    NO_MAJORITY = 6
    """A group cannot commit, so the cluster serves only a part of the runs, or none."""
    INTERRUPTED = 130
    """Ctrl-C, with the code that shells use."""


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
