"""Lets the crash test observe Django's emails, its in-memory cache and its test transactions.

- Sending an email is an effect, which a retry after a crash may repeat.
- ``cache.add`` is often used as a lock, which a crashed attempt leaves behind.
- A ``TestCase`` wraps the whole test in a transaction, so steps never really commit. What would
  commit in production counts as a commit there: a write outside ``atomic``, and the end of the
  step's outermost ``atomic`` block.

``install`` puts the context managers below around Django's methods. Each gets the current attempt
and then the method's arguments, and the method runs at its ``yield``.
"""

import inspect
import sys
import threading
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial, wraps
from importlib import import_module
from typing import Any, Final

from flowactor.testing.crashes.answers import StandInCall, steady
from flowactor.testing.crashes.effects import Crash, Effect, ObservedAttempt
from flowactor.testing.crashes.observers import sql
from flowactor.testing.crashes.observers.smtp import EMAIL, an_email
from flowactor.testing.crashes.patching import surround, surrounded, when_imported

_CACHES: Final = "django.core.cache.backends.locmem"


@contextmanager
def _sending(attempt: ObservedAttempt, _backend: Any, *args: Any, **kwargs: Any) -> Iterator[None]:
    """Record the emails that a backend sends as effects. If the backend causes effects that are
    observed anyway, such as SMTP traffic or a row in a queue, only those count.
    """
    attempt.check()
    # This call object only serves to detect the effects that happen inside the backend.
    call = StandInCall(attempt, identity=None, source="service")
    with call.opened():
        yield
    if call.has_effects:
        return
    for effect in _emails(*args, *kwargs.values()):
        # ``record`` returns True if this effect is the chosen crash point.
        if attempt.recorder.record(attempt, effect, attempt.here()):
            attempt.die()


@contextmanager
def _keeping(attempt: ObservedAttempt, _backend: Any, *args: Any, **kwargs: Any) -> Iterator[None]:
    """For the backends that only keep or print email. An email that may be repeated reaches the
    outbox only once, so the test can count it.
    """
    with ExitStack() as stack:
        attempt.before_write(EMAIL)
        calls = []
        for effect in _emails(*args, *kwargs.values()):
            # This only pairs the email with the crashed attempt's email, ignoring ids and times.
            # The source "service" means that no answer is replayed.
            calls.append(StandInCall(attempt, steady(repr(effect.content)), "service"))
            stack.enter_context(attempt.happening(effect))
        outbox = getattr(import_module("django.core.mail"), "outbox", [])
        before = len(outbox)
        yield
        if attempt.recorder.is_harmless(EMAIL):
            # ``call.earlier`` is set if the crashed attempt has already sent the same email.
            sent = zip(outbox[before:], calls, strict=False)
            outbox[before:] = [email for email, call in sent if call.earlier is None]


def _emails(messages: Any, *_: Any) -> list[Effect]:
    if not isinstance(messages, Collection):  # reading an iterator would use it up
        return [Effect(EMAIL, is_message=True)]
    return [an_email(", ".join(map(str, each.to)), each.subject, each.body) for each in messages]


def _observe_backends(module: Any) -> None:
    """Patch the direct subclasses of Django's base backend, and all that are defined later."""

    def observe(cls: Any) -> None:
        if inspect.isfunction(send := vars(cls).get("send_messages")):
            name = cls.__module__.removeprefix("django.core.mail.backends.")
            manager = _keeping if name in ("locmem", "dummy", "console") else _sending
            cls.send_messages = wraps(send)(surrounded(send, manager))

    module.BaseEmailBackend.__init_subclass__ = classmethod(observe)
    for cls in module.BaseEmailBackend.__subclasses__():
        observe(cls)


def _is_in_test_case(connection: Any) -> bool:
    return any(getattr(block, "_from_testcase", False) for block in connection.atomic_blocks)


@contextmanager
def _using(attempt: ObservedAttempt, connection: Any) -> Iterator[None]:
    """Tell the SQL observer if this connection is inside the transaction of a ``TestCase``."""
    driver_id = id(connection.connection)
    if driver_id not in sql.IN_TEST_CASE and _is_in_test_case(connection):
        sql.IN_TEST_CASE.add(driver_id)
        attempt.at_end.append(partial(sql.IN_TEST_CASE.discard, driver_id))
    yield


@contextmanager
def _entering(attempt: ObservedAttempt, block: Any) -> Iterator[None]:
    """Make an ``atomic`` block in a ``TestCase`` use a savepoint, without which it could neither be
    seen nor be rolled back. Also arrange for the block to be closed after a crash.
    """
    original_savepoint = block.savepoint
    connection = import_module("django.db.transaction").get_connection(block.using)
    block.savepoint |= _is_in_test_case(connection)
    leave = partial(_leave, block, connection, [*connection.atomic_blocks], _depth(connection))
    try:
        yield
    finally:
        block.savepoint = original_savepoint
    # Django's connections belong to one thread, and ``after_death`` runs in the body's thread.
    if attempt.may_repeat and attempt.thread == threading.get_ident():
        attempt.after_death.append(leave)


def _depth(connection: Any) -> int:
    """Return the number of open ``atomic`` blocks on the connection."""
    return len(connection.savepoint_ids) + bool(connection.in_atomic_block)


def _leave(block: Any, connection: Any, outer: list[Any], depth: int) -> None:
    """Roll back an ``atomic`` block that a dead attempt has left open, wherever it has stopped.

    ``outer`` and ``depth`` are the connection's blocks and its ``_depth`` from before that block.
    """
    while _depth(connection) > depth:
        # ``__exit__`` pops this list, but the crash may have interrupted it after it did so.
        connection.atomic_blocks[:] = [*outer, block]
        block.__exit__(Crash, Crash(), None)
        connection.atomic_blocks[:] = outer


@contextmanager
def _adding(
    attempt: ObservedAttempt, cache: Any, key: Any, *args: Any, **kwargs: Any
) -> Iterator[None]:
    """A key that is added only if it does not exist counts as a lock."""
    # The signature is ``add(key, value, timeout, version)``.
    version = kwargs.get("version", args[2] if args[2:] else None)

    def release(only_expiring: bool) -> bool:
        """Delete the lock. With ``only_expiring``, keep a permanent one and return False."""
        # Django stores None as the expiry time of a key without a timeout.
        if only_expiring and cache._expire_info.get(cache.make_key(key, version), 0) is None:  # noqa: SLF001
            return False
        cache.delete(key, version)
        return True

    if attempt.may_repeat and not cache.has_key(key, version):
        attempt.locks.append(release)
    yield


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
    when_imported("django.core.mail.backends.base", _observe_backends)
    surround(f"{_CACHES}:LocMemCache.add", _adding)
    surround("django.db.backends.base.base:BaseDatabaseWrapper.cursor", _using)
    surround("django.db.transaction:Atomic.__enter__", _entering)
