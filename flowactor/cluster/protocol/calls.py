"""Requests and answers about updates and promises that are not operations of the log."""

from attrs import frozen

from flowactor.codec.records import record
from flowactor.identity import RunId
from flowactor.machine.commands import AnswerUpdate
from flowactor.machine.level import UPDATES
from flowactor.security import Role

__all__ = [
    "CallAnswer",
    "CallRead",
    "CallsView",
    "GetUpdate",
    "PromiseView",
    "SettlePromiseJson",
    "UpdateRunJson",
    "UpdateState",
    "UpdateView",
]


@record(554)
@frozen
class UpdateRunJson:
    span = "update {0.name}"
    needs = Role.OPERATOR
    level = UPDATES

    workflow_id: str
    run_id: str
    id: str
    name: str
    arguments: str


@record(555)
@frozen
class GetUpdate:
    """Answered with ``UpdateState`` once the update has an answer, or after ``wait_ms``."""

    needs = Role.READER
    level = UPDATES

    workflow_id: str
    run_id: str
    id: str
    wait_ms: int


@record(556)
@frozen
class UpdateState:
    """An accepted update. ``answer`` is None while it is pending."""

    run_id: RunId
    name: str
    answer: AnswerUpdate | None


@record(564)
@frozen
class SettlePromiseJson:
    """``arguments`` is the value as a JSON text."""

    span = "settle promise"
    needs = Role.OPERATOR
    level = UPDATES

    workflow_id: str
    run_id: str
    key: str
    arguments: str


@record(557)
@frozen
class UpdateView:
    """An update without an answer."""

    id: str
    name: str
    accepted_ns: int


@record(565)
@frozen
class PromiseView:
    """A promise without an answer. ``expects`` names the type of its value, and ``site`` the line
    that created it.
    """

    token: str
    expects: str
    created_ns: int
    site: str


@record(559)
@frozen
class CallsView:
    """What a run exchanges with the outside world. Of many items it has the oldest ones."""

    updates: tuple[UpdateView, ...] = ()
    promises: tuple[PromiseView, ...] = ()


CallRead = GetUpdate
CallAnswer = UpdateState
