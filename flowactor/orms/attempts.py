"""Tells every supported ORM about the attempts of steps, so that their runners need know none."""

import sys
from collections.abc import Callable
from functools import partial
from typing import Final

from flowactor.orms.connection_users import ConnectionUser, add_user
from flowactor.orms.django import DJANGO
from flowactor.orms.sqlalchemy import SQLALCHEMY
from flowactor.workflow import StepCall

_ORMS: Final = (DJANGO, SQLALCHEMY)


def add_attempt(attempt: ConnectionUser) -> None:
    """Before an attempt begins: make it wait if it asks for a connection and there is no room. The
    caller must keep a reference to the attempt.
    """
    for orm in _ORMS:
        if orm.package in sys.modules:
            add_user(attempt)
            if orm.prepare is not None:
                orm.prepare(attempt)


def invoke_with_own_connections(call: StepCall) -> bytes:
    """Call a plain step, which neither inherits a connection nor leaves one behind."""
    invoke: Callable[[], bytes] = call.invoke_plainly
    for orm in _ORMS:
        if orm.invoke_plain is not None:
            invoke = partial(orm.invoke_plain, invoke)
    return invoke()


def with_own_connections(call: StepCall) -> StepCall:
    """Return the call of an async step that neither inherits a connection nor leaves one behind."""
    for orm in _ORMS:
        if orm.wrap_async is not None:
            call = orm.wrap_async(call)
    return call


def connection_waits() -> list[float]:
    """For each step that waits for a connection, how many seconds it has waited. For any thread."""
    return [seconds for orm in _ORMS for seconds in orm.waits()]


def close_idle_connections() -> None:
    """Close the connections that are being kept for later steps."""
    for orm in _ORMS:
        if orm.close_idle is not None:
            orm.close_idle()
