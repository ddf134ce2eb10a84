"""The requests that a node with keys refuses to an account that has only the role ``reader``."""

from typing import Final

from flowactor.errors import Forbidden
from flowactor.identity import QUEUE_TYPE, SCHEDULE_TYPE, actor_of
from flowactor.protocol import calls, requests
from flowactor.protocol.inspection import ReadLogs

_VALUE_READS: Final[dict[type, str]] = {
    requests.Query: "a query",
    requests.QueryJson: "a query",
    requests.ReadVariable: "reading a variable",
    requests.WatchVariable: "watching a variable",
    requests.ReadRunVariable: "reading a variable",
    calls.GetUpdate: "reading the result of an update",
    calls.ReadAnswers: "reading the results of updates",
    calls.ReadStream: "reading a stream",
    calls.ReadActorRows: "reading the state of an actor",
    ReadLogs: "reading log lines",
}
"""The reads whose answers consist of users' values, and how an error names each of them."""


def check_reader(body: requests.Body) -> None:
    """Raise ``Forbidden`` if the request asks for values rather than for a view."""
    what = _VALUE_READS.get(type(body))
    if isinstance(body, requests.ExportHistory) and body.opened:
        what = "a decrypted export"
    elif isinstance(body, requests.Query) and _describes_queue_or_schedule(body):
        what = None
    if what:
        raise Forbidden(f"{what} needs the role operator, because this cluster encrypts values")


def _describes_queue_or_schedule(query: requests.Query) -> bool:
    """The handler of the query removes the arguments of a schedule."""
    actor_type, key = actor_of(query.workflow_id)
    return bool(key) and actor_type in (QUEUE_TYPE, SCHEDULE_TYPE) and query.name == "view"
