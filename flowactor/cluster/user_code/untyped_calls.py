"""Completes the arguments of calls for which workflow code has no signature.

Suppose that a workflow starts the child "ship" by name, and passes a dict for an ``Order`` whose
``id`` defaults to a random UUID. If the dict were stored as it is, each replay of the child would
generate another id.

Code that names a child or a handler with a string, or starts a stored ``Call``, does not know the
receiver's parameters. The owner of the run adds their names before it proposes the activation, and
fills in defaults that would differ in each replay of the receiver. A node does the same for the
calls of clients. ``Send.given`` has two roles in this:

- Before ``completed``, it marks an untyped call, and holds the arguments as the code passed them.
- In the log, it keeps these original arguments if defaults were filled in, and is otherwise empty.

A replay of the sender compares ``given``, or the message's arguments if ``given`` is empty. It
ignores parameter names, so it need not know the receiver.

The arguments stay as they are if this node lacks the receiver's code. That also happens for a
signal or an update to a run whose group has no replica here, because the run's type is then
unknown. ``flowactor check`` reports such arguments.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final

from attrs import evolve

from flowactor.codec.changes.classes import collecting_doubts
from flowactor.codec.changes.descriptions import description_of
from flowactor.codec.changes.differences import noting_differences
from flowactor.codec.changes.envelope import without_descriptions
from flowactor.codec.payloads.api import wire_form, with_parameters
from flowactor.errors import FlowactorError, InvalidInput
from flowactor.identity import ACTOR_VERSION, actor_of
from flowactor.levels import COMPLETED_CALLS
from flowactor.limits import FILLED_BYTES_MAX
from flowactor.machine import Machine
from flowactor.machine.commands import Command, Send
from flowactor.machine.messages.kinds import Postpone, SendSignal, SendUpdate, StartChild
from flowactor.machine.values.input_digests import input_digest
from flowactor.workflow import App, Signature, WorkflowDefinition
from flowactor.workflow.engine import call_sites
from flowactor.workflow.engine.interpreter import RefusedCall
from flowactor.workflow.starting.keywords import describe_options, problem_with_options


class Receivers:
    """Finds the signatures of calls on the workflow side.

    Args:
        app: the code of this node.
        machines: returns the execution groups of this node.
        in_engine: wraps a function so that the workflow thread runs it in the engine's thread.
            Only that thread may read ``machines``.

    Attributes:
        searchable: the context keys that become attributes of the receivers.
    """

    def __init__(
        self, app: App, machines: Callable[[], Iterable[Machine]], in_engine: Callable[[Any], Any]
    ) -> None:
        self._app: Final = app
        self.searchable: Final = app.searchable
        self._by_signal: Final[dict[str, list[WorkflowDefinition]]] = {}
        for definition in app.definitions:
            for name in definition.signals:
                self._by_signal.setdefault(name, []).append(definition)
        self._machines: Final = machines
        self._code_of: Final[Callable[[str], WorkflowDefinition | None]] = in_engine(self._find)

    def _find(self, workflow_id: str) -> WorkflowDefinition | None:
        """Return the code of the run with this workflow id, if this node has both."""
        runs = (machine.find(workflow_id, "") for machine in self._machines())
        run = next(filter(None, runs), None)
        return self._app.find(run.workflow_type, run.version) if run else None

    def misfits(self, signal: SendSignal) -> tuple[tuple[str, int], ...]:
        """The workflows whose signal of this name does not accept the arguments. This decodes
        them, so it runs code of the users' classes.
        """
        return tuple(
            (each.name, each.version)
            for each in self._by_signal.get(signal.name, ())
            if not _fits(signal.arguments, each.signals[signal.name].signature)
        )

    def signature_of(self, send: Send) -> Signature | None:
        """The signature of the function that receives a message, if this node knows it."""
        message: Any = send.message
        with suppress(FlowactorError):
            if isinstance(message, StartChild):
                return self._app.get(message.workflow_type, message.version).run
            actor_type, _ = actor_of(send.target)
            actor = self._app.find(actor_type, ACTOR_VERSION)
            code = actor or self._code_of(send.target)
            if code is None:
                return None
            if isinstance(message, Postpone):  # a debounce, which carries the run's arguments
                return code.run
            named = code.signal_named if isinstance(message, SendSignal) else code.update_named
            return named(message.name).signature
        return None


def completed(commands: Iterable[Command], receivers: Receivers | None) -> tuple[Command, ...]:
    """Return the commands as they will be recorded, with the arguments of untyped calls completed.
    This decodes the arguments, so it runs code of the users' classes.

    Only an untyped call arrives with ``Send.given``, the arguments as the code passed them. That
    copy is recorded only if defaults were filled in.
    """
    room = FILLED_BYTES_MAX
    result = []
    for command in commands:
        if not (isinstance(command, Send) and command.given):
            result.append(command)
            continue
        message: Any = command.message
        signature = receivers and receivers.signature_of(command)
        recorded_original = b""
        filled = _filled(command.given, signature) if signature else None
        if filled and len(filled) <= room:
            room -= len(filled)
            recorded_original = command.given
            if isinstance(message, StartChild | Postpone):  # a repeated start is still recognized
                message = evolve(message, digest=input_digest(recorded_original, COMPLETED_CALLS))
            message = evolve(message, arguments=filled)
        elif signature and signature.parameters:
            named = with_parameters(command.given, signature.parameters)
            message = evolve(message, arguments=named)
        result.append(evolve(command, message=message, given=recorded_original))
    return tuple(result)


def check_options(commands: Iterable[Command], receivers: Receivers) -> None:
    """Raise ``RefusedCall`` if the ``id`` of a message by name may be meant as an argument
    (``workflow.starting.keywords``).
    """
    for command in commands:
        if not (isinstance(command, Send) and command.given):
            continue
        if not isinstance(message := command.message, SendSignal | SendUpdate):
            continue
        if message.id and (signature := receivers.signature_of(command)):
            options = describe_options(tuple(wire_form(command.given)), {"id": message.id})
            if problem := problem_with_options(signature, message.name, options, "call"):
                site = call_sites.described(command.site)
                raise RefusedCall(f"{site}: {problem}" if site else problem)


def with_misfits(commands: Iterable[Command], receivers: Receivers) -> tuple[Command, ...]:
    """Tell the state machine for which receivers it must refuse each signal
    (``machine.messages.unhandled_signals``).
    """
    result: list[Command] = []
    for command in commands:
        if (signal := checked_signal_of(command)) and (misfits := receivers.misfits(signal)):
            assert isinstance(command, Send), "it has a signal"
            result.append(evolve(command, message=evolve(signal, misfits=misfits)))
        else:
            result.append(command)
    return tuple(result)


def checked_signal_of(command: Command) -> SendSignal | None:
    """The signal that a command sends, if its sender wants an error when it cannot be handled."""
    if type(command) is Send and type(signal := command.message) is SendSignal:
        return signal if signal.is_checked else None
    return None


def _fits(arguments: bytes, signature: Signature) -> bool:
    try:
        with collecting_doubts():  # the signature may belong to an unrelated workflow
            signature.decode(arguments)
    except Exception:  # noqa: BLE001  # user code may raise anything
        return False
    return True


def _filled(data: bytes, signature: Signature) -> bytes | None:
    """Decode the arguments as the receiver would, and return them with the missing defaults filled
    in. Return None if that is unnecessary or fails.
    """
    with suppress(Exception):  # user code may raise anything, and the receiver reports it
        # The decoded values are discarded. Decoding only records the missing fields in ``found``.
        with noting_differences() as found:
            signature.decode(data)
            # ``tail`` is empty if these hints need no description. A node may have described a
            # partial dict as the complete class, which hides its missing fields. So decode it
            # without the description, too.
            if description_of((*signature.hints.values(),)).tail:
                with suppress(InvalidInput):
                    signature.decode(without_descriptions(data))
        return signature.with_defaults(data, found)
    return None
