"""Updates, promises and imports at node depth, through the client library.

Each function here performs one action of a scenario (``act``). Most return what the client
observed, which the checkers later compare with the cluster's state.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import trio

from flowactor.client import Client
from flowactor.client.calls.encoded import EncodedCalls
from flowactor.client.connection.request_sender import expect
from flowactor.codec.json.numbers import exact_json
from flowactor.codec.payloads.api import encode_payload, payload_to_json
from flowactor.errors import (
    AlreadyClosed,
    FlowactorError,
    NotFound,
    Refused,
    UpdateFailed,
    WorkflowCancelled,
    WorkflowFailed,
    WorkflowTerminated,
    WorkflowTimedOut,
    WorldError,
)
from flowactor.identity import ACTOR_VERSION, actor_of
from flowactor.machine.interaction.promises import parse_token
from flowactor.machine.replies import Done, RunStatus
from flowactor.machine.requests import CancelOnce
from flowactor.simulation.checks.features.answers import (
    Heard,
    ObservedEnd,
    ObservedResolve,
    ObservedUpdate,
)
from flowactor.simulation.checks.features.idempotency import Keyed, ObservedKey, fingerprint_of_act
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Cancel, Reimport, Resolve, Signal, Start, Update
from flowactor.workflow import App, Call

ANSWER_SECONDS: Final = 30.0
"""A handler may wait forever, and its caller must not."""
_START_OPTIONS: Final = ("if_running", "if_closed", "delay", "queue", "key", "priority")
_ENDS: Final[dict[type[FlowactorError], RunStatus]] = {
    WorkflowFailed: RunStatus.FAILED,
    WorkflowCancelled: RunStatus.CANCELLED,
    WorkflowTerminated: RunStatus.TERMINATED,
    WorkflowTimedOut: RunStatus.TIMED_OUT,
}


async def update(
    client: Client, act: Update, new_id: str, now_ns: Callable[[], int]
) -> ObservedUpdate:
    """Send the update. Raises only errors that mean that it had no effect."""
    update_id = act.update_id or new_id
    invoked_ns = now_ns()
    heard = None
    try:
        result = await client.get_handle(act.id).update_json(
            act.name, exact_json(act.arguments), id=update_id, timeout=ANSWER_SECONDS
        )
        heard = Heard("completed", result)
    except UpdateFailed as error:
        heard = Heard("refused" if error.refused else "failed")
    except WorldError as error:
        if not error.outcome_unknown:
            raise
    return ObservedUpdate(act, update_id, invoked_ns, now_ns(), heard)


async def send_with_key(client: Client, app: App, act: Keyed) -> ObservedKey:
    """Send a request with an idempotency key, as the HTTP API does."""
    calls = EncodedCalls(client)
    values = list(act.arguments)
    key = act.idempotency_key
    fingerprint = fingerprint_of_act(act)
    if isinstance(act, Start):
        definition = app.get(act.workflow, act.version)
        call = Call(act.workflow, definition.run.encode_json(values), Any, act.version)
        options = {name: getattr(act, name) for name in _START_OPTIONS}
        started = await calls.start(call, act.id, options, key, fingerprint)
        return ObservedKey(act, started.run_id)
    # The id of a keyed actor contains its type. For a workflow, ask the cluster for the type.
    actor_type, actor_key = actor_of(act.id)
    receiver = app.find(actor_type, ACTOR_VERSION) if actor_key else None
    if not receiver:
        view = await client.get_handle(act.id).describe()
        receiver = app.get(view.workflow_type, view.version)
    if isinstance(act, Signal):
        arguments = receiver.signal_named(act.name).signature.encode_json(values)
        await calls.signal((act.id, ""), act.name, arguments, key, fingerprint)
    else:
        arguments = receiver.update_named(act.name).signature.encode_json(values)
        await calls.update((act.id, ""), act.name, arguments, key, ANSWER_SECONDS, fingerprint)
    return ObservedKey(act)


async def cancel_with_key(client: Client, act: Cancel) -> bool:
    """Send a cancellation as an outbox does. Returns whether it has changed a run."""
    # The empty run id means the current run. With ``insists``, a repetition may cancel a run even
    # if the first attempt found none.
    body = CancelOnce(act.id, "", "asked by the simulation", act.idempotency_key, insists=True)
    # The client's ``deliver`` does not say whether a run has changed, so use its sender directly.
    reply = await client._sender.change(body)  # noqa: SLF001
    return expect(reply, Done).changed


async def execute(client: Client, app: App, act: Start) -> ObservedEnd | None:
    """Start a run and wait for its end. None if that takes too long. Raises like ``start``."""
    arguments = app.get(act.workflow, act.version).run.encode_json(list(act.arguments))
    call = Call(act.workflow, arguments, Any, act.version)
    options = {name: getattr(act, name) for name in _START_OPTIONS}
    with trio.move_on_after(ANSWER_SECONDS):
        try:
            result = await client.execute(call, id=act.id, **options)
        except tuple(_ENDS) as error:
            # The most specific class of the error decides.
            status = next(_ENDS[cls] for cls in type(error).mro() if cls in _ENDS)
            return ObservedEnd(act, status)
        return ObservedEnd(
            act, RunStatus.COMPLETED, payload_to_json(encode_payload(result, None, "result"))
        )
    return None


async def resolve(client: Client, act: Resolve) -> ObservedResolve:
    """Answer the oldest open promise. Raises ``NotFound`` if there is none yet."""
    run = await client.get_handle(act.id).describe()
    if not run.calls.promises:
        raise (NotFound if run.status.is_open else AlreadyClosed)(f"{act.id} has no open promise")
    token = run.calls.promises[0].token
    was_first = await client.resolve_json(token, exact_json(act.value))
    _, promise_key = parse_token(token)
    return ObservedResolve(act, promise_key, was_first)


async def reimport(client: Client, act: Reimport) -> str:
    """Delete a run, import it, and check that it is exported as before (I93). Raises like the
    client.
    """
    before = await client.get_handle(act.id).export()
    if before.details is None:
        raise Refused("the run is open, or the level of its group is too low")
    await client.get_handle(act.id, before.run_id).delete()

    async def rival() -> None:
        """Compete with another import, and give up midway if the time runs out."""
        with trio.move_on_after(act.rival_seconds), suppress(FlowactorError):
            await client.import_run(before)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(rival)
        nursery.start_soon(rival)
    after = await (await client.import_run(before)).export()
    # ``stamps`` has the log time and the owner of each row. Comparing the exports would ignore it.
    if (after.rows, after.stamps) != (before.rows, before.stamps):
        raise CheckFailed("I93", f"run {before.run_id} has another history after its import")
    return "done"
