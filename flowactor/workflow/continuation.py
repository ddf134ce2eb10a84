"""``continue_as_new``: the same run continues with a new history.

The call only stores a command in ``scheduler.continuation``, and raises ``ContinuedAsNew`` to
unwind ``run``.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, Never, Protocol, TypeVar, TypeVarTuple, overload

from attrs import evolve

from flowactor.codec.changes.kept_fields import FieldWouldBeLost
from flowactor.codec.payloads.context_envelope import context_of, with_context
from flowactor.errors import WorkflowMisuse
from flowactor.levels import (
    CONTINUE_AS_NEW,
    CONTINUE_IN_NEW_VERSION,
    FINISHED_UPDATES,
    NAMED_VALUES,
)
from flowactor.machine.commands import ContinueAsNew
from flowactor.workflow.cancellation import ContinuedAsNew
from flowactor.workflow.contexts import attach_context
from flowactor.workflow.definition import DEFINITION
from flowactor.workflow.engine import call_sites
from flowactor.workflow.engine.context import current
from flowactor.workflow.engine.late_changes import LateChanges
from flowactor.workflow.engine.scheduler import Scheduler
from flowactor.workflow.engine.signatures import Signature
from flowactor.workflow.patches import patched

Ts = TypeVarTuple("Ts")

_NOT_ITS_RUN: Final = (
    "continue_as_new takes self.run and its arguments; start other workflows as children"
)
_NOT_A_FUNCTION: Final = (
    "continue_as_new: arguments= takes a function that returns all arguments as a tuple, such as"
    " arguments=lambda: (self.state,)"
)
_MOVE_PATCH: Final = "flowactor.continue-in-new-version"
_PAYLOAD_LEVEL: Final = CONTINUE_AS_NEW
"""The arguments are encoded in the form of the level that introduced continue-as-new."""


class _WorkflowObject(Protocol):
    """Tells the ``self`` of ``OrderV2.run`` from an argument that the caller has forgotten."""

    @property
    def run(self) -> Callable[..., Awaitable[object]]: ...


_W = TypeVar("_W", bound=_WorkflowObject)


@overload
def continue_as_new(run: Callable[[*Ts], Awaitable[object]], /, *args: *Ts) -> Never: ...
@overload
def continue_as_new(run: Callable[[_W, *Ts], Awaitable[object]], /, *args: *Ts) -> Never: ...
@overload
def continue_as_new(
    run: Callable[[*Ts], Awaitable[object]], /, *, arguments: Callable[[], tuple[*Ts]]
) -> Never: ...
@overload
def continue_as_new(
    run: Callable[[_W, *Ts], Awaitable[object]], /, *, arguments: Callable[[], tuple[*Ts]]
) -> Never: ...
def continue_as_new(
    run: Callable[..., Awaitable[object]],
    /,
    *args: object,
    arguments: Callable[[], tuple[object, ...]] | None = None,
) -> Never:
    """Restart the workflow with an empty history. This exits ``run``, deletes the history, and
    calls ``self.run(*args)`` on a new object.

    A workflow function passes itself: ``fa.continue_as_new(poll, cursor)``.

    To move the run to a newer version of the same workflow, pass that version instead:
    ``fa.continue_as_new(OrderV2.run, order)``.

    The run keeps its ids, timeout, children and callers. Signals and updates that it has not
    received yet are delivered to the new object. Branches are cancelled, open promises are dropped,
    and handlers in progress are treated the same way as when ``run`` returns. If a newer version
    cannot handle such a signal, the run is parked until you deploy a handler.

    If a handler in progress changes the object afterwards, ``args`` may be outdated, so the run is
    parked. To include such changes, pass a function instead: ``arguments=lambda: (self.balance,)``.
    It is called again when the last handler has ended, and must not have side effects.

    Raises:
        WorkflowMisuse: the caller is a handler or a branch, or ``run`` belongs to another workflow
            or to an older version.
        InvalidInput: ``run`` does not accept the arguments.
    """
    scheduler = current("continue_as_new")
    scheduler.check_not_actor("fa.continue_as_new", "its history does not grow")
    task = scheduler.task
    info = scheduler.info
    definition = getattr(run, DEFINITION, None)
    if task is None or task.path != scheduler.root_path:
        raise WorkflowMisuse(
            "continue_as_new works only in the task of run, not in a handler or a branch: set an"
            " attribute there, and wait for it in run"
        )
    # This raises in read-only code, or if an earlier call lacked its ``await``.
    scheduler.acting_task("continue_as_new")
    if not definition or definition.name != info.workflow_type:
        raise WorkflowMisuse(_NOT_ITS_RUN)
    moves = definition.version != info.version
    if moves:
        _check_move(scheduler, definition.version)
    if arguments is not None and (args or not callable(arguments)):
        raise WorkflowMisuse(_NOT_A_FUNCTION)
    encode = partial(_encoded, scheduler, definition.run, arguments or (lambda: args))
    encoded = attach_context(encode())
    site = call_sites.here(task.site)
    version = definition.version if moves else 0  # 0 keeps the current version
    scheduler.continuation = ContinueAsNew(encoded, site=site, version=version)
    if scheduler.open_handlers and arguments is not None:
        renew = partial(_renew_arguments, scheduler, partial(task.context.copy().run, encode))
        scheduler.late_changes = LateChanges(None, scheduler.root_path, renew)
    elif scheduler.open_handlers and scheduler.level >= FINISHED_UPDATES:
        check = partial(_refuse_if_changed, scheduler, site)
        scheduler.late_changes = LateChanges(scheduler.instance, scheduler.root_path, check)
    raise ContinuedAsNew


def _encoded(
    scheduler: Scheduler, signature: Signature, arguments: Callable[[], tuple[object, ...]]
) -> bytes:
    """Compute and encode the input of the next ``run``."""
    args: object = scheduler.read_only("the arguments of continue_as_new", arguments)
    if not isinstance(args, tuple):
        raise WorkflowMisuse(_NOT_A_FUNCTION)
    return _with_kept_fields(scheduler, partial(signature.encode, args, {}, level=_PAYLOAD_LEVEL))


def _renew_arguments(
    scheduler: Scheduler, encode: Callable[[], bytes], _changed: list[str]
) -> None:
    """Replace the arguments with those that the code computes after its last handler."""
    earlier = scheduler.continuation
    assert earlier is not None, "the code has asked to continue"
    arguments = with_context(encode(), context_of(earlier.arguments))
    scheduler.continuation = evolve(earlier, arguments=arguments)


def _refuse_if_changed(scheduler: Scheduler, site: str, changed: list[str]) -> None:
    if changed:
        attributes = ", ".join(f"self.{name}" for name in changed)
        scheduler.refuse(
            f"a handler has changed {attributes:.300} after continue_as_new had taken its arguments"
            f" ({call_sites.described(site)}), so that change would be lost. Pass a function that"
            " returns the arguments, as in `fa.continue_as_new(self.run, arguments=lambda:"
            " (self.state,))`. It is called again when the last handler has ended"
        )


def _with_kept_fields(scheduler: Scheduler, encode: Callable[[], bytes]) -> bytes:
    """Encode the next input. Park the run if it would erase a field that only the history has."""
    # ``kept`` tracks stored fields that the current classes no longer declare.
    if (kept := scheduler.kept) is None or scheduler.level < NAMED_VALUES:
        return encode()
    try:
        # ``encoded`` writes these fields back for the objects that were read with them. ``check``
        # raises if such an object may have been replaced by a copy, which lacks them.
        kept.begin()
        arguments = kept.encoded(encode, "continue_as_new")
        kept.check("continue_as_new")
    except FieldWouldBeLost as error:
        # Setting ``unreadable`` parks the run. A replay must follow its history instead.
        if scheduler.replay.recorded is None:  # this is not a replay
            scheduler.unreadable = str(error)
        return encode()
    return arguments


def _check_move(scheduler: Scheduler, version: int) -> None:
    """Raise ``WorkflowMisuse`` unless the run may move to this version."""
    info = scheduler.info
    # Every move used to be an error, and the history of an older run may have recorded that.
    if scheduler.level < CONTINUE_IN_NEW_VERSION and not patched(_MOVE_PATCH):
        raise WorkflowMisuse(_NOT_ITS_RUN)
    if version < info.version:
        raise WorkflowMisuse(
            f"continue_as_new cannot move {info.workflow_type} from version {info.version} back to"
            f" version {version}: register the older code under a higher version number"
        )
