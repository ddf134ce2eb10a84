"""Access control: answers only what an account may ask, and reports who changed what.

Each node checks the requests of its own clients. It then passes them on, with no trace of the
account: so roles never reach a log, and other nodes need not know them.
"""

from collections.abc import Callable
from typing import Any, Final

import attrs
from attrs import evolve

from flowactor.cluster.protocol.inspection import DescribeHosts
from flowactor.cluster.protocol.requests import (
    Answer,
    Body,
    DescribeCluster,
    DescribeRun,
    ListRuns,
    Request,
    RunView,
)
from flowactor.cluster.protocol.selection import SelectRuns
from flowactor.cluster.protocol.validation import Serve
from flowactor.cluster.runs.group_service import rejection_of
from flowactor.errors import Forbidden, InvalidInput
from flowactor.identity import SessionId
from flowactor.machine.operations import OpenSession
from flowactor.machine.replies import Rejected
from flowactor.observability.events import AccountActed, AccountRefused, Observer
from flowactor.security import Account, Role

__all__ = ["Access"]

_OF_NO_TYPE: Final = (OpenSession, DescribeCluster, DescribeHosts)
"""Requests that concern no workflow type, and that every account may send."""


class Access:
    """A channel for the requests of one account. In front of a node it is what its clients get; a
    ``Client`` made with it has the rights of the account.

    Args:
        account: whose requests these are.
        serve: answers those that are allowed.
        observer: receives an event for each change and each refusal.
        remote: the address of the client, for these events.
    """

    def __init__(
        self, account: Account, serve: Serve, observer: Observer, remote: str = ""
    ) -> None:
        self._account: Final = account
        self._serve: Final = serve
        self._observer: Final = observer
        self._remote: Final = remote

    async def request(self, request: Request) -> Answer:
        """Return the answer, or a ``Rejected`` that names the missing right."""
        body = request.body
        try:
            self._account.check(body.needs, _name_of(body))
            allowed = await self._restricted(request) if self._account.types else request
        except (Forbidden, InvalidInput) as error:
            self._tell(AccountRefused, body, str(error))
            return rejection_of(error)
        if isinstance(allowed, Rejected):
            return allowed
        answer = await self._serve(allowed)
        if body.needs is not Role.READER:
            outcome = answer.code if isinstance(answer, Rejected) else "done"
            self._tell(AccountActed, body, outcome)
        return answer

    async def _restricted(self, request: Request) -> Request | Rejected:
        """The request, if it concerns one of the account's workflow types, and only that.

        Raises:
            Forbidden: it concerns another type, or all.
        """
        body: Any = request.body
        what, types = _name_of(body), self._account.types
        if isinstance(body, _OF_NO_TYPE):
            return request
        if isinstance(body, SelectRuns):
            for name in body.criteria.types:
                self._account.check(body.needs, what, name)
            criteria = evolve(body.criteria, types=body.criteria.types or types)
            return evolve(request, body=evolve(body, criteria=criteria))
        if isinstance(body, ListRuns) and not body.workflow_type:
            if len(types) > 1:
                raise Forbidden(
                    f"{what} needs a right to all workflow types, and {self._account.name} has"
                    f" rights to some: name one of them, {' or '.join(types)}"
                )
            return evolve(request, body=evolve(body, workflow_type=types[0]))
        # A request with a start is refused if its id has a run of another type.
        if workflow_type := getattr(getattr(body, "start", None) or body, "workflow_type", ""):
            self._account.check(body.needs, what, workflow_type)
            return request
        names = attrs.fields_dict(type(body))
        if not names.keys() >= {"workflow_id", "run_id"}:
            raise Forbidden(
                f"{what} needs a right to all workflow types, and {self._account.name} has rights"
                f" to {', '.join(types)} only"
            )
        find = DescribeRun(body.workflow_id, body.run_id)
        found = await self._serve(
            Request(0, request.timeout_ms, SessionId(""), 0, 0, find, group=request.group)
        )
        if not isinstance(found, RunView):
            return found if isinstance(found, Rejected) else rejection_of(InvalidInput(what))
        self._account.check(body.needs, what, found.workflow_type)
        # The id may belong to another run by the time the request is applied.
        return evolve(request, body=evolve(body, run_id=found.run_id))

    def _tell(
        self, event: Callable[..., AccountActed | AccountRefused], body: Body, outcome: str
    ) -> None:
        if isinstance(body, OpenSession) and event is AccountActed:
            return
        account = self._account
        target = getattr(body, "workflow_id", "") or getattr(body, "name", "") or _rest_of(body)
        self._observer(
            event(account.name, account.role.value, self._remote, _name_of(body), target, outcome)
        )


def _name_of(body: Body) -> str:
    """What the request does, for people: ``signal run``."""
    if isinstance(body, OpenSession):
        return "changing anything"
    name = type(body).__name__.removesuffix("Json")
    return "".join(f" {letter.lower()}" if letter.isupper() else letter for letter in name).strip()


def _rest_of(body: Body) -> str:
    """The fields of a request about the cluster."""
    fields = attrs.asdict(body, recurse=False)
    return " ".join(f"{name}={value}" for name, value in fields.items())[:200]
