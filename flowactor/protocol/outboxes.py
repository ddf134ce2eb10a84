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
from flowactor.codec.record_layouts import record, since
from flowactor.errors import FlowactorError
from flowactor.levels import STOPPED_RELAYS
from flowactor.limits import NANOSECONDS

VARIABLE: Final = "flowactor.outboxes"
REPORT_SECONDS: Final = 10
"""A relay repeats an unchanged report after this time."""
CURRENT_SECONDS: Final = 3 * REPORT_SECONDS
"""The counts of an older report are out of date, for example because the relay is stopped."""
NOT_COUNTED: Final = "The numbers of rows are from an earlier count."
"""The end of the advice in a report that repeats old counts, because the database did not answer.
It is not a field of the report, because older nodes read the variable too.
"""
FORGET_SECONDS: Final = 7200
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
        age_ms: how long ago the rows were counted, or None if that is unknown.
    """

    name: str
    waiting: int
    waited_ms: int
    refused: int
    example: str
    trouble: str
    advice: str
    age_ms: int | None = since(STOPPED_RELAYS, default=None)

    @property
    def is_current(self) -> bool:
        """False if the counts may be out of date."""
        return self.age_ms is not None and self.age_ms < CURRENT_SECONDS * 1000


def outboxes_in(value: bytes, now_ns: int) -> Iterator[OutboxView]:
    """Decode the value of ``VARIABLE``."""
    now = now_ns / NANOSECONDS
    reports = Reports()
    with suppress(FlowactorError):  # any operator can overwrite a variable
        reports = payloads.decode_payload(value, Reports, "the reports of the outboxes")
    for name, (at, waiting, oldest, refused, example, trouble, advice) in sorted(reports.items()):
        if now - at < FORGET_SECONDS:
            waited_ms = int((now - oldest) * 1000) if waiting and 0 < oldest < now else 0
            age_ms = None if advice.endswith(NOT_COUNTED) else max(0, int((now - at) * 1000))
            yield OutboxView(name, waiting, waited_ms, refused, example, trouble, advice, age_ms)


def without_error_messages(view: OutboxView) -> OutboxView:
    """Return the view for a caller who must not see encrypted values, which any error may quote.

    A relay puts a colon before each error. The workflow id or the summary before it stays visible.
    """

    def hidden(text: str) -> str:
        summary, colon, _ = text.partition(": ")
        return f"{summary}: (the error is shown only to operators)" if colon else text

    return evolve(view, example=hidden(view.example), trouble=hidden(view.trouble))
