"""Django's test backend for email, and the transaction of a ``TestCase``.

In that transaction, steps never really commit. A write outside ``atomic`` counts as a commit there,
and so does the end of the step's outermost ``atomic`` block.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib import import_module
from typing import Any

from flowactor.testing.crashes.effects import Attempt
from flowactor.testing.crashes.observers import sql
from flowactor.testing.crashes.observers.smtp import EMAIL, an_email
from flowactor.testing.crashes.patching import surround


@contextmanager
def _sending(attempt: Attempt, _backend: Any, messages: Any) -> Iterator[None]:
    with ExitStack() as stack:
        attempt.before_write(EMAIL)
        for each in messages:
            effect = an_email(", ".join(map(str, each.to)), each.subject, each.body)
            stack.enter_context(attempt.happening(effect))
        yield


def _is_in_test_case(connection: Any) -> bool:
    return any(getattr(block, "_from_testcase", False) for block in connection.atomic_blocks)


@contextmanager
def _using(attempt: Attempt, connection: Any) -> Iterator[None]:
    raw = id(connection.connection)
    if raw not in sql.IN_TEST_CASE and _is_in_test_case(connection):
        sql.IN_TEST_CASE.add(raw)
        attempt.at_end.append(partial(sql.IN_TEST_CASE.discard, raw))
    yield


@contextmanager
def _entering(_attempt: Attempt, block: Any) -> Iterator[None]:
    """Without a savepoint, the block could neither be seen nor be rolled back."""
    wanted = block.savepoint
    block.savepoint |= _is_in_test_case(
        import_module("django.db.transaction").get_connection(block.using)
    )
    try:
        yield
    finally:
        block.savepoint = wanted


def install() -> None:
    """Register the patches."""
    surround("django.core.mail.backends.locmem:EmailBackend.send_messages", _sending)
    surround("django.db.backends.base.base:BaseDatabaseWrapper.cursor", _using)
    surround("django.db.transaction:Atomic.__enter__", _entering)
