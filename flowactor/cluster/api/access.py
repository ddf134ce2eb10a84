"""Access control: answers only what an account may ask, and reports who changed what.

Each node checks the requests of its own clients. It then passes them on, with no trace of the
account: so roles never reach a log, and other nodes need not know them. A request only says whether
its caller may see encrypted values.

Only other nodes can relay requests. ``type_rights`` restricts an account
to its workflow types, and ``built_in_rights`` has the role of each built-in workflow.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import Final

import attrs

from flowactor.cluster.api.built_in_rights import check_built_ins
from flowactor.cluster.api.type_rights import TypeRights
from flowactor.cluster.service.context import rejection_of
from flowactor.cluster.service.promise_tokens import without_promise_tokens
from flowactor.codec.payloads.api import decode_payload
from flowactor.codec.truncation import shortened
from flowactor.errors import FlowactorError, Forbidden
from flowactor.identity import QUEUE_TYPE, SCHEDULE_TYPE, actor_of
from flowactor.limits import TEXT_BYTES_MAX
from flowactor.machine.operations import OpenSession
from flowactor.machine.replies import Rejected
from flowactor.machine.requests import DiscardMessages, RedeliverMessages, UpdateRun
from flowactor.observability.events import AccountActed, AccountRefused, Observer
from flowactor.placement.operations import AdmitNode
from flowactor.protocol import backups
from flowactor.protocol.bulk import StartBulk
from flowactor.protocol.calls import SettlePromiseJson
from flowactor.protocol.requests import (
    Answer,
    BeginVariableUpdate,
    Body,
    Request,
)
from flowactor.protocol.validation import Serve
from flowactor.security import Account, Role

_TYPED: Final = {"StartJson": "StartRun", "SignalJson": "SignalRun"}
"""A request has one name in the audit log, whether its arguments are JSON or not."""
_PREPARATIONS: Final = (OpenSession, BeginVariableUpdate)
"""These need the right to make a change, but only the change itself is audited."""
_PARTS_OF_A_BACKUP: Final = (
    backups.FindLeader,
    backups.KeepCopy,
    backups.ReadEntries,
    backups.ReadCopy,
    backups.DropCopy,
)
"""A backup sends thousands of these. Its copies and its cut are audited."""
_NOT_AUDITED: Final = _PREPARATIONS + _PARTS_OF_A_BACKUP


class Access:
    """A channel for the requests of one account. In front of a node it is what its clients get; a
    ``Client`` made with it has the rights of the account.

    Args:
        account: whose requests these are.
        serve: answers those that are allowed.
        observer: receives an event for each change and each refusal.
        remote: the address of the client, for these events.
        may_join: the client may join the cluster as a node, although it lacks the role ``node``.
    """

    def __init__(
        self,
        account: Account,
        serve: Serve,
        observer: Observer,
        remote: str = "",
        *,
        may_join: bool = False,
    ) -> None:
        self._may_join: Final = may_join
        self._account: Final = account
        self._serve: Final = serve
        self._observer: Final = observer
        self._remote: Final = remote

    async def request(self, request: Request) -> Answer:
        """Return the answer, or a ``Rejected`` that names the missing right."""
        answer = await self._answer(request)
        if self._account.role is Role.READER:
            return await without_promise_tokens(answer, request, self._serve)
        return answer

    def refuse(self, body: Body, error: Forbidden) -> Rejected:
        """Report a refused request, and return its answer."""
        self._emit(AccountRefused, body, str(error))
        return rejection_of(error)

    async def _answer(self, request: Request) -> Answer:
        body = request.body
        account = self._account
        serve = self._serve
        what = _name_of(type(body).__name__)
        # Each restriction wraps ``serve``, so types are checked before built-in workflows.
        if body.needs is Role.OPERATOR and not account.may(Role.ADMIN):
            serve = self._serve_operator
        if account.types:
            serve = TypeRights(account, serve, what).request
        if account.role is Role.READER:
            request = attrs.evolve(request, hides_values=True)
        if request.wait_ms:  # a start is audited at once, and its result needs its own check
            request = attrs.evolve(request, wait_ms=0)
        try:
            if not (self._may_join and isinstance(body, AdmitNode)):
                account.check(body.needs, what)
            answer = await serve(request)
        except Forbidden as error:
            return self.refuse(body, error)
        except BaseException:
            self._acted(body, "unknown")  # a change is applied even if its client hangs up
            raise
        if (
            isinstance(answer, Rejected)
            and answer.code == Forbidden.__name__
            and request.hides_values
        ):
            # The node has refused to show encrypted values, in an answer rather than by raising.
            self._emit(AccountRefused, body, answer.message)
        self._acted(body, _outcome_of(answer))
        return answer

    async def _serve_operator(self, request: Request) -> Answer:
        """Like ``serve``, but raise ``Forbidden`` for a built-in workflow with a higher role."""
        # Test this again, because ``TypeRights`` also sends its own reads through here.
        if request.body.needs is Role.OPERATOR:
            what = _name_of(type(request.body).__name__)
            try:
                await check_built_ins(self._account, request, self._serve, what)
            except Forbidden:
                raise
            except FlowactorError as error:
                return rejection_of(error)
        return await self._serve(request)

    def _acted(self, body: Body, outcome: str) -> None:
        """Report a request for the audit log, if it is a change that is audited."""
        if isinstance(body, SettlePromiseJson) and not body.arguments:
            return  # it cannot change anything, and a webhook's token is tested that way
        if body.needs is not Role.READER and not isinstance(body, _NOT_AUDITED):
            self._emit(AccountActed, body, outcome)

    def _emit(
        self, event: Callable[..., AccountActed | AccountRefused], body: Body, outcome: str
    ) -> None:
        account = self._account
        what = _name_of(type(body).__name__)
        texts = (shortened(text, TEXT_BYTES_MAX) for text in (_target_of(body), outcome))
        self._observer(event(account.name, account.role.value, self._remote, what, *texts))


def _outcome_of(answer: Answer) -> str:
    if not isinstance(answer, Rejected):
        return "done"
    return "unknown" if answer.outcome_unknown else answer.code


@cache
def _name_of(kind: str) -> str:
    """A readable name for the request, such as ``signal run``."""
    if kind == OpenSession.__name__:
        return "changing anything"
    if kind == backups.FindLeader.__name__:  # the first request of a backup
        return "making a backup"
    name = _TYPED.get(kind) or kind.removesuffix("Json")
    return "".join(f" {letter.lower()}" if letter.isupper() else letter for letter in name).strip()


def _target_of(body: Body) -> str:
    """The run or variable with the name of a handler, or the fields of a request about the cluster.
    Never a user's value.
    """
    if body.needs.includes(Role.ADMIN):
        fields = attrs.asdict(body, recurse=False)
        return " ".join(f"{name}={value}" for name, value in fields.items())
    if isinstance(body, StartBulk):
        criteria = attrs.asdict(body.criteria, filter=lambda _, value: bool(value))
        return f"{body.workflow_id} {body.action} {body.name} {criteria}"
    run = getattr(body, "workflow_id", "") or getattr(body, "run_id", "")
    if isinstance(body, RedeliverMessages | DiscardMessages) and body.number is not None:
        return f"{run} message {body.number}"
    if isinstance(body, UpdateRun) and _is_resume(body):
        return f"{run} resume"
    return f"{run} {getattr(body, 'name', '')}".strip()


def _is_resume(update: UpdateRun) -> bool:
    """A queue is resumed with its update ``pause(None)``, and a schedule with ``pause(False)``."""
    if update.name == "pause" and actor_of(update.workflow_id)[0] in (QUEUE_TYPE, SCHEDULE_TYPE):
        with suppress(FlowactorError):  # the node refuses such arguments
            arguments = decode_payload(update.arguments, list[object], "the update")
            return arguments[:1] in ([None], [False])
    return False
