"""Keeps accounts from gaining rights by starting a built-in workflow.

Built-in steps send their requests with all the rights of their node. An operator who could start
``flowactor.Backup``, directly or through a schedule, a debounce or a fork, would therefore take and
delete backups, which needs the role ``admin``.
"""

from collections.abc import Iterator
from typing import Any

from attrs import evolve

from flowactor.cluster.api.type_rights import debounced_type
from flowactor.codec import decode_payload, records
from flowactor.errors import NotFound, by_code
from flowactor.identity import (
    ACTOR_VERSION,
    BACKUP_SCHEDULE,
    BACKUP_TYPE,
    SCHEDULE_TYPE,
    actor_of,
)
from flowactor.machine.commands import Send
from flowactor.machine.messages.kinds import StartChild
from flowactor.machine.replies import Rejected
from flowactor.machine.requests import CONTROLS, CancelOnce, ForkRun
from flowactor.protocol.built_ins import role_for
from flowactor.protocol.bulk import StartBulk
from flowactor.protocol.requests import Answer, DescribeRun, PayloadAnswer, Query, Request
from flowactor.protocol.run_views import RunView
from flowactor.protocol.validation import Serve, checked_payload
from flowactor.security import Account, Role
from flowactor.workflow import App, Schedule, ScheduleView


async def check_built_ins(account: Account, request: Request, serve: Serve, what: str) -> None:
    """Check a change against ``role_for``. ``what`` names the request in errors.

    Raises:
        Forbidden: it would start or change a built-in workflow that needs a higher role.
        FlowactorError: its target could not be looked up, or its arguments are invalid.
    """
    body = request.body
    if isinstance(body, StartBulk) and SCHEDULE_TYPE in body.criteria.types:
        account.check(Role.ADMIN, "a bulk operation on schedules")
    if isinstance(body, ForkRun) and any(_schedule_of(send.target) for send in _repeated(body)):
        account.check(Role.ADMIN, "a fork that repeats a message to a schedule")
    for name in _named_types(body):
        account.check(role_for(name), f"{what} for {name}")
    if _needs_lookup(body):
        for name in await _stored_types(request, serve):
            account.check(role_for(name), f"{what} for {name}")


def _named_types(body: Any) -> Iterator[str]:
    """The workflow types that the request itself shows it to be about.

    An empty string stands for no type, and needs only the role ``operator``.
    """
    for part in (body, getattr(body, "start", None)):
        yield getattr(part, "workflow_type", "")
        yield _type_of_id(getattr(part, "workflow_id", ""))
    if isinstance(body, StartBulk):
        yield from body.criteria.types
    if isinstance(body, ForkRun):
        for send in _repeated(body):
            yield _type_of_id(send.target)
            if isinstance(send.message, StartChild):
                yield send.message.workflow_type


def _repeated(fork: ForkRun) -> list[Send]:
    """The messages that a fork sends again. They come from the client, like its whole history."""
    # ``again`` has pairs of a message's key and its update id. Only the keys matter here.
    again = dict(fork.plan.again)
    return [each for each in fork.plan.commands if isinstance(each, Send) and each.key in again]


def _type_of_id(workflow_id: str) -> str:
    """The type for which an id is reserved, or which its actor starts. Any run with the id of a
    scheduled backup would make the schedule skip that time.
    """
    is_backup_schedule = _schedule_of(workflow_id) == BACKUP_SCHEDULE
    if is_backup_schedule or workflow_id.startswith(f"{BACKUP_SCHEDULE}@"):
        return BACKUP_TYPE
    return debounced_type(workflow_id)


def _schedule_of(workflow_id: str) -> str:
    """Return the name of the schedule whose actor has this id, or "" for any other id."""
    actor_type, key = actor_of(workflow_id)
    return key if actor_type == SCHEDULE_TYPE else ""


def _needs_lookup(body: Any) -> bool:
    """True if the check must read the target run: for a control such as a cancellation, and for a
    message that has only a run id or goes to a schedule. Other changes cost no further request.
    """
    if isinstance(body, (*CONTROLS, CancelOnce)):
        return True
    is_message = hasattr(body, "run_id") and hasattr(body, "name") and hasattr(body, "arguments")
    return is_message and (not body.workflow_id or bool(_schedule_of(body.workflow_id)))


async def _stored_types(request: Request, serve: Serve) -> list[str]:
    """The type of the request's run. For a schedule, also the types that it starts now and that it
    would start after the request.
    """
    body: Any = request.body
    workflow_id = body.workflow_id
    types = []

    async def read(asked: DescribeRun | Query) -> Answer:
        sent = Request.without_session(asked, timeout_ms=request.timeout_ms, group=request.group)
        # Do not ask for decrypted values, so that the check works even if their key is lost.
        answer = await serve(evolve(sent, hides_values=True))
        if isinstance(answer, Rejected) and answer.code != NotFound.__name__:
            raise by_code(answer.code, answer.message)
        return answer

    run = await read(DescribeRun(workflow_id, body.run_id))
    if isinstance(run, RunView):
        workflow_id = run.workflow_id
        types += [run.workflow_type, _type_of_id(workflow_id)]
        if run.workflow_type == SCHEDULE_TYPE:
            answer = await read(Query(workflow_id, "", "view", records.join([])))
            if isinstance(answer, PayloadAnswer):
                view = decode_payload(answer.payload, ScheduleView | None, "the view of a schedule")
                if view:
                    types.append(view.schedule.call.name)
    if _schedule_of(workflow_id) and hasattr(body, "arguments"):
        types += _scheduled_by(body.name, body.arguments)
    return types


def _scheduled_by(handler_name: str, arguments: bytes | str) -> list[str]:
    """The types that the schedules in the arguments of a message would start."""
    # Even an empty app has the built-in actors.
    actor = App([]).get(SCHEDULE_TYPE, ACTOR_VERSION)
    handler = actor.updates.get(handler_name) or actor.signals.get(handler_name)
    if handler is None:
        return []
    args, kwargs = handler.signature.decode(checked_payload(arguments, handler.signature))
    return [each.call.name for each in (*args, *kwargs.values()) if isinstance(each, Schedule)]
