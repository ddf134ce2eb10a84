"""Validates the options of a start, and converts them to the fields of a request."""

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Literal, get_args

from flowactor._support.conversions import delay_until
from flowactor.client.connection.system import wall_time
from flowactor.errors import InvalidInput
from flowactor.limits import NANOSECONDS, REQUEST_NUMBER_MAX
from flowactor.machine.start_policy import IfTaken, QueuePlace, StartPolicy
from flowactor.workflow import Span, span_seconds
from flowactor.workflow.starting.calls import Call, RunSettings, check_options

IfRunning = Literal["attach", "refuse", "replace"]
IfClosed = Literal["attach", "refuse", "replace", "retry"]


class StartOptions(RunSettings, total=False):
    """``RunSettings``, plus the options that only ``Client.start`` accepts."""

    if_running: IfRunning | None
    if_closed: IfClosed | None
    delay: Span | datetime | None


def start_fields(
    call: Call, version: int, timeout: Span | None, options: Mapping[str, Any]
) -> dict[str, Any]:
    """The fields of a request that starts the call with these ``StartOptions``."""
    check_options("start", options, StartOptions.__annotations__)
    call = call.with_options({"version": version, "timeout": timeout, **options})
    get = options.get
    return {
        "workflow_type": call.name,
        "version": call.version,
        "timeout_ns": call.timeout_ns,
        "filing": call.filing,  # the run's search attributes and retention
        "policy": start_policy(get("if_running"), get("if_closed"), get("delay"), call.place),
    }


def start_policy(
    if_running: object,
    if_closed: object,
    delay: Span | datetime | None,
    place: QueuePlace | None = None,
) -> StartPolicy | None:
    """Return the record that says when a run begins, and what to do if its workflow id is taken.

    ``place`` is the run's queue, key and priority. If no option is given, the result is None, so
    that nodes of every version can read the start.

    Raises:
        InvalidInput: an option is invalid.
    """
    if if_running is None and if_closed is None and delay is None and place is None:
        return None
    if isinstance(delay, datetime):
        delay = delay_until(delay, wall_time().timestamp())
    delay_ns = 0 if delay is None else span_seconds(delay) * NANOSECONDS
    if not 0 <= delay_ns < REQUEST_NUMBER_MAX // 2:
        raise InvalidInput(
            f"delay is {delay!r}, but it must be a finite, non-negative number of seconds"
        )
    return StartPolicy(
        _choice("if_running", if_running, get_args(IfRunning)),
        _choice("if_closed", if_closed, get_args(IfClosed)),
        round(delay_ns),
        place,
    )


def _choice(name: str, given: object, choices: tuple[str, ...]) -> IfTaken:
    if given is not None and given not in choices:
        known = ", ".join(map(repr, choices))
        raise InvalidInput(f"{name} is {given!r:.80}, but it must be one of {known}")
    return IfTaken(given or "")
