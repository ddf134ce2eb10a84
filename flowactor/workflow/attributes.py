"""Search attributes and retention: ``set_attributes``, ``Retention`` and their start options."""

import datetime as dt

from attrs import frozen

from flowactor.codec.old_wording import worded
from flowactor.errors import InvalidInput
from flowactor.limits import ATTRIBUTES_MAX, RETENTION_SECONDS_MIN
from flowactor.machine.commands import SetAttributes
from flowactor.machine.retention.attributes import Attribute, Filing, Keep, encode_attributes
from flowactor.workflow.engine import call_sites
from flowactor.workflow.engine.context import current
from flowactor.workflow.guards.awaits import refuse_await
from flowactor.workflow.scopes import Span, span_seconds, timeout_ns


@frozen(kw_only=True)
class Retention:
    """How long a finished run is kept, in seconds or as a ``timedelta``. None keeps it forever.

    Attributes:
        completed: the retention period for runs that completed successfully.
        failed: the retention period for runs that failed, timed out, or were cancelled or
            terminated.

    Raises:
        InvalidInput: a duration is less than a second.
    """

    completed: Span | None = None
    failed: Span | None = None

    def __attrs_post_init__(self) -> None:
        for name in ("completed", "failed"):
            span = getattr(self, name)
            is_span = isinstance(span, int | float | dt.timedelta | None) and span is not True
            if not (is_span and span_seconds(span) >= RETENTION_SECONDS_MIN):
                raise InvalidInput(
                    f"Retention: {name} is {span!r:.80}; it must be seconds or a timedelta, at"
                    f" least {RETENTION_SECONDS_MIN} s"
                    f" {worded('to read the result, or None for no limit')}"
                )


def encode_retention(retention: object) -> Keep | None:
    """Convert a ``Retention`` or None to its stored form. Raises ``InvalidInput`` otherwise."""
    if retention is None:
        return None
    if not isinstance(retention, Retention):
        raise InvalidInput(
            f"retention is {retention!r:.80}: write fa.Retention(completed=..., failed=...)"
        )
    return Keep(timeout_ns(retention.completed), timeout_ns(retention.failed))


def encode_start_options(given: object, retention: object) -> Filing | None:
    """Encode the start options ``attributes`` and ``retention``. Raises ``InvalidInput``."""
    keep = encode_retention(retention)
    attributes = () if given is None else encode_attributes(given)
    return Filing(attributes, keep) if attributes or keep else None


def set_attributes(**attributes: Attribute | None) -> None:
    """Set search attributes, which ``Client.select`` uses to find this run. A value of None removes
    the attribute.

    Raises:
        InvalidInput: a name or value is not allowed, or the run has set too many.
        WorkflowMisuse: the caller is a step, a query or a keyed actor.
    """
    scheduler = current("set_attributes")
    scheduler.check_writable("set_attributes")
    scheduler.check_not_actor("fa.set_attributes", "find actors by type and id_prefix")
    changes = encode_attributes(attributes, may_remove=True)
    # The names that are set after this call. A removal is encoded as an empty value.
    names = scheduler.attributes.difference(attributes) | {name for name, value in changes if value}
    if len(names) > ATTRIBUTES_MAX:
        raise InvalidInput(
            f"the run would have set {len(names)} attributes{worded(', but at most')}"
            f" {ATTRIBUTES_MAX} are allowed: remove"
            " one by setting it to None"
        )
    scheduler.attributes = names
    if changes:
        size = sum(len(name) + len(value.encode()) for name, value in changes)
        scheduler.emit(SetAttributes(changes, call_sites.here("")), size)
    refuse_await("fa.set_attributes")
