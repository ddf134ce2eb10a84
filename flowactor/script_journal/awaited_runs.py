"""Chooses the workflow id of a call of ``fa.run``, and records that its outcome was delivered.

The id is the workflow type and a digest of the arguments. A cluster variable records the last run
whose outcome a call has delivered, and only that run is replaced by a new one. Another variable
lists the ids that await delivery. The same input can have other bytes, so a call tries to start
under each of these ids, and the node decides whether the input is the same.

The format of ids and the names of the variables are stored, so changing them would repeat
interrupted runs.
"""

import hashlib
import hmac
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from attrs import frozen

from flowactor import sync
from flowactor.client import Call
from flowactor.codec.payloads.context_envelope import context_of, without_context
from flowactor.errors import AlreadyExists, DeterminismViolation, NotFound, UnsealError
from flowactor.script_journal.failed_runs import FailedRun
from flowactor.script_journal.matching import differing_names
from flowactor.script_journal.old_ids import default_ids
from flowactor.script_journal.retries import VARIABLE
from flowactor.security.key_file import read_ring

_AWAITED: Final = "flowactor.run/awaited"
_CALLERS: Final = "flowactor.run/callers"
"""The context and the command line with which each awaited run was started."""
_COMMAND: Final = ""
"""The key of the command line there. No name in a context is empty."""

Start = Callable[..., sync.WorkflowHandle[Any]]
"""Starts the workflow of a call. It takes a client, and further options of ``Client.start``."""


@frozen
class AwaitedRuns:
    """The runs that await delivery, as one call sees them.

    Attributes:
        keys: the key file, if values are encrypted.
        replaces: the call starts over instead of continuing an interrupted run.
    """

    client: sync.Client
    start: Start
    request: Call
    keys: Path | None
    replaces: bool

    def claim(
        self,
        choice: str,
        command: str = "",
        own_id: str = "",
        foreign_ids: frozenset[str] = frozenset(),
        failed: FailedRun | None = None,
    ) -> str:
        """Return the id of the interrupted run that the call continues, or list a new id.

        Args:
            choice: the user's answer to the question below, or an empty string.
            command: a digest of the script's command line.
            own_id: the interrupted run that the script's journal has matched with the call.
            foreign_ids: the runs that belong to other calls in the journal.
            failed: the run that the call retries.

        Raises:
            DeterminismViolation: an interrupted run has the same input, but another context or
                command line.
        """
        awaited = _awaited_ids(self.client)
        if own_id in awaited and (failed is None or is_awaited(self.client, own_id)):
            return own_id
        variable = self.client.variable(_CALLERS, dict[str, dict[str, str]])
        callers = {x: each for x, each in (variable.read().value or {}).items() if x in awaited}
        caller = {**context_of(self.request.arguments), _COMMAND: command}
        if failed is None:
            others = {x: callers.get(x, caller) for x in awaited}
            workflow_id = self._id_for(caller, others, foreign_ids, choice)
        else:
            workflow_id = self._id_of_retry(failed)
        if workflow_id not in awaited:
            self.client.variable(_AWAITED, list[str]).set([*awaited, workflow_id])
        variable.set(callers | {workflow_id: caller})
        return workflow_id

    def _id_for(
        self,
        caller: dict[str, str],
        awaited: dict[str, dict[str, str]],
        foreign_ids: frozenset[str],
        choice: str,
    ) -> str:
        """The id of an interrupted run with the same input, or else a free id. ``awaited`` has the
        caller of each awaited id.
        """
        new_id = self._default_id()
        prefix = new_id.rpartition("-")[0]
        similar = (x for x in awaited if x.rpartition("-")[0] == prefix)
        taken = {x for x in similar if is_awaited(self.client, x)}
        equal = [x for x in sorted(taken - foreign_ids) if x == new_id or self._has_same_input(x)]
        differences = {x: differing_names(awaited[x], caller) for x in equal}
        nearest = min(equal, key=lambda x: len(differences[x]), default="")
        if nearest and self._continues(nearest, differences[nearest], choice):
            return nearest
        while new_id in taken | foreign_ids:
            new_id = f"{prefix}-{short_digest(new_id.encode())}"
        return new_id

    def _id_of_retry(self, failed: FailedRun) -> str:
        """A retry takes over the failed run's id, unless another call has used that id since."""
        with suppress(NotFound):
            latest = self.client.get_handle(failed.workflow_id).describe()
            origin = latest.repair.forked_from
            if failed.run_id not in (latest.run_id, origin and origin.run_id):
                prefix = failed.workflow_id.rpartition("-")[0]
                return f"{prefix}-{short_digest(failed.run_id.encode())}"
        return failed.workflow_id

    def _continues(self, workflow_id: str, names: tuple[str, ...], choice: str) -> bool:
        """True if the call takes over a run whose caller differed in these names."""
        if not names or self.replaces or choice.startswith("reuse"):
            return True
        if choice.startswith("rerun"):
            return False
        described = " and ".join(
            f"another value of {name!r} in fa.context" if name else "another command line"
            for name in names
        )
        raise DeterminismViolation(
            f"fa.run needs a decision about {self.request.name}. It has not run, because the"
            f" interrupted run {workflow_id!r} has the same arguments, but was started with"
            f" {described}. Execute the script again with {VARIABLE}=reuse to continue that run, or"
            f" with {VARIABLE}=rerun to start another one. A call with id= is never asked."
        )

    def _has_same_input(self, workflow_id: str) -> bool:
        """Only a start can tell: it attaches to a run with the same input, and raises otherwise."""
        with suppress(AlreadyExists, UnsealError):
            self.start(self.client, id=workflow_id)
            return True
        return False

    def _default_id(self) -> str:
        """The workflow's name and a hash of its arguments. Ids are stored in plain text, so with
        keys the hash is keyed. Otherwise anyone could use it to confirm a guess of the arguments.
        """
        prefix = f"{self.request.name:.200}-"
        arguments = without_context(self.request.arguments)
        plain = prefix + short_digest(arguments)
        if self.keys is None:
            return plain
        with suppress(NotFound):  # it is found if it began before the keys existed
            return self.client.get_handle(plain).describe().workflow_id
        keyed = hmac.digest(read_ring(self.keys).hmac_key, arguments, "sha256")
        return prefix + short_digest(keyed)


def deliver(client: sync.Client, workflow_id: str, run_id: str) -> None:
    """Record that a call has its outcome, so that the next one starts a new run."""
    _delivered(client, workflow_id).set(run_id)
    client.variable(_AWAITED, list[str]).set([x for x in _awaited_ids(client) if x != workflow_id])


def forget(client: sync.Client, workflow_id: str, *, is_claimed: bool) -> None:
    """Let no call get the outcome of a discarded run. ``is_claimed`` means that the current call
    is about to start another run with this id.
    """
    with suppress(NotFound):
        run_id = client.get_handle(workflow_id).describe().run_id
        if is_claimed:
            _delivered(client, workflow_id).set(run_id)
        else:
            deliver(client, workflow_id, run_id)


def is_delivered(client: sync.Client, workflow_id: str, run_id: str) -> bool:
    """True if a call has received the outcome of this run."""
    return run_id == _delivered(client, workflow_id).read().value


def short_digest(data: bytes) -> str:
    """Sixteen hexadecimal digits for an id or a name."""
    return hashlib.sha256(data).hexdigest()[:16]


def _delivered(client: sync.Client, workflow_id: str) -> sync.ClusterVariable[str]:
    """The variable with the id of the last run that was delivered under this workflow id."""
    return client.variable(f"flowactor.run/{short_digest(workflow_id.encode())}", str)


def _awaited_ids(client: sync.Client) -> list[str]:
    """The ids of the calls that have no outcome yet."""
    listed = client.variable(_AWAITED, list[str]).read().value
    if listed is not None:
        return listed
    return [workflow_id for workflow_id in default_ids(client) if is_awaited(client, workflow_id)]


def is_awaited(client: sync.Client, workflow_id: str) -> bool:
    """True if a run has this id, and its outcome has not been delivered."""
    try:
        run_id = client.get_handle(workflow_id).describe().run_id
    except NotFound:
        return False
    return not is_delivered(client, workflow_id, run_id)
