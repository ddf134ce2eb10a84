"""The state of the outboxes in an application's databases, as their relays report it.

Only a relay can read its database. It writes a report to a cluster variable, from which the nodes
derive the status and the metrics.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads import api as payloads
from flowactor.codec.record_layouts import record
from flowactor.errors import FlowactorError
from flowactor.limits import NANOSECONDS

VARIABLE: Final = "flowactor.outboxes"
REPORT_SECONDS: Final = 3600
"""A relay repeats an unchanged report after this time."""
FORGET_SECONDS: Final = 2 * REPORT_SECONDS
"""An older report comes from a relay that the app no longer has."""

Reports = dict[str, tuple[float, int, float, int, str, str, str]]
"""By the name of the relay: when it reported, and then the fields of ``OutboxView``, with the time
at which the oldest row was written instead of its age.
"""


@record(1700)
@frozen
class OutboxView:
    """An outbox, as of its relay's last report. Since level 7.

    Attributes:
        name: the name of the relay.
        waiting, waited_ms: the rows that are yet to be delivered, and the age of the oldest.
        refused, example: the rows that the cluster has refused, and the error of one of them.
        trouble, advice: why the relay cannot do its work and what to do about it, or empty.
    """

    name: str
    waiting: int
    waited_ms: int
    refused: int
    example: str
    trouble: str
    advice: str


def outboxes_in(value: bytes, now_ns: int) -> Iterator[OutboxView]:
    """Decode the value of ``VARIABLE``."""
    now = now_ns / NANOSECONDS
    reports = Reports()
    with suppress(FlowactorError):  # any operator can overwrite a variable
        reports = payloads.decode_payload(value, Reports, "the reports of the outboxes")
    for name, (at, waiting, oldest, refused, example, trouble, advice) in sorted(reports.items()):
        if now - at < FORGET_SECONDS:
            waited_ms = int((now - oldest) * 1000) if waiting and 0 < oldest < now else 0
            yield OutboxView(name, waiting, waited_ms, refused, example, trouble, advice)


def without_error_messages(view: OutboxView) -> OutboxView:
    """Return the view for a caller who must not see encrypted values, which any error may quote.

    A relay puts a colon before each error. The workflow id or the summary before it stays visible.
    """

    def hidden(text: str) -> str:
        summary, colon, _ = text.partition(": ")
        return f"{summary}: (the error is shown only to operators)" if colon else text

    return evolve(view, example=hidden(view.example), trouble=hidden(view.trouble))
