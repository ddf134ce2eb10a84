"""Retries the run of a failed call when the script makes that call again.

The retry is an ordinary fork. So it keeps the finished steps and the idempotency keys, and is
parked if it has a question. The journal decides which failed run a call retries.
"""

import logging
import os
import shlex
from typing import Any, Final, NamedTuple

from attrs import define

from flowactor import sync
from flowactor.client import Call
from flowactor.codec.payloads.context_envelope import context_of
from flowactor.errors import DeterminismViolation, InvalidInput, NotFound
from flowactor.identity import RunId
from flowactor.script_journal.other_runs import DISCARD_VARIABLE
from flowactor.workflow import Signature
from flowactor.workflow.starting.same_input import is_same_input

_LOGGER: Final = logging.getLogger("flowactor")


class FailedRun(NamedTuple):
    """A run that has ended without completing."""

    workflow_id: str
    run_id: RunId


@define
class RecentFailure:
    """A call of this execution that has failed, and that the script may try again.

    Attributes:
        may_be_undone: the script has made a call since then while it was handling an error.
    """

    call: Call
    run: FailedRun
    may_be_undone: bool = False

    def is_repeated_by(self, call: Call, signature: Signature) -> bool:
        """True if a call has the same workflow, context and input."""
        before, now = self.call.arguments, call.arguments
        if self.call.name != call.name or context_of(before) != context_of(now):
            return False
        return before == now or is_same_input(signature, before, now)


def is_discarded(workflow_id: str) -> bool:
    """True if the user wants the call with this id to start over."""
    return os.environ.get(DISCARD_VARIABLE) == workflow_id != ""


def advice_to_discard(workflow_id: str) -> str:
    """How to start a call over."""
    return (
        "To start over with new idempotency keys, which repeats the finished steps, execute the"
        f" script once with {DISCARD_VARIABLE}={shlex.quote(workflow_id)}"
    )


def retry(
    client: sync.Client, failed: FailedRun, workflow_id: str, version: int
) -> sync.WorkflowHandle[Any] | None:
    """Fork a failed run under this id. Returns None if it has made no call, so that a new run
    repeats nothing.

    Raises:
        DeterminismViolation: the retry is refused.
    """
    origin = client.get_handle(*failed)
    try:
        view = origin.describe()
        if view.position <= 1 and view.error_type and not view.repair.forked_from:
            return None
        fork = origin.fork(id=workflow_id, version=version)
    except (InvalidInput, NotFound, DeterminismViolation) as refusal:
        raise DeterminismViolation(
            f"fa.run cannot retry the failed run {failed.workflow_id!r}: {refusal}\n"
            + advice_to_discard(failed.workflow_id)
        ) from None
    _LOGGER.warning(
        "fa.run retries the failed run %r from its error. %s",
        failed.workflow_id,
        advice_to_discard(workflow_id),
    )
    # The handle of a fork would raise its questions, which ``fa.run`` words for scripts.
    return client.get_handle(fork.id, fork.run_id)
