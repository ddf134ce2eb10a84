"""Django's test backend for email, and the transaction of a ``TestCase``.

In that transaction, steps never really commit. A write outside ``atomic`` counts as a commit there,
and so does the end of the step's outermost ``atomic`` block.
"""

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib import import_module
from typing import Any, Final

from flowactor.testing.crashes.answers import Call, steady
from flowactor.testing.crashes.effects import Attempt
from flowactor.testing.crashes.observers import sql
from flowactor.testing.crashes.observers.smtp import EMAIL, an_email
from flowactor.testing.crashes.patching import surround

_CACHES: Final = "django.core.cache.backends.locmem"


@contextmanager
def _sending(attempt: Attempt, _backend: Any, messages: Any) -> Iterator[None]:
    """An email that may be repeated reaches the outbox only once, so the test can count it."""
    with ExitStack() as stack:
        attempt.before_write(EMAIL)
        calls = []
        for each in messages:
            effect = an_email(", ".join(map(str, each.to)), each.subject, each.body)
            calls.append(Call(attempt, steady(repr(effect.content)), "service"))
            stack.enter_context(attempt.happening(effect))
        yield
        if calls and attempt.recorder.is_harmless(EMAIL):
            outbox = import_module("django.core.mail").outbox
            sent = zip(outbox[-len(calls) :], calls, strict=False)
            outbox[-len(calls) :] = [email for email, call in sent if call.earlier is None]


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


def cached_keys() -> set[tuple[str, str]]:
    """The keys of the caches in memory, which tests do not reset."""
    return {(name, key) for name, cache in _caches().items() for key in list(cache)}


def forget_keys(kept: set[tuple[str, str]]) -> None:
    """Remove what a dead attempt has left in those caches, such as a lock."""
    for name, key in cached_keys() - kept:
        _caches()[name].pop(key, None)
        sys.modules[_CACHES]._expire_info[name].pop(key, None)  # noqa: SLF001


def _caches() -> dict[str, Any]:
    return dict(getattr(sys.modules.get(_CACHES), "_caches", {}))


def install() -> None:
    """Register the patches."""
    surround("django.core.mail.backends.locmem:EmailBackend.send_messages", _sending)
    surround("django.db.backends.base.base:BaseDatabaseWrapper.cursor", _using)
    surround("django.db.transaction:Atomic.__enter__", _entering)
