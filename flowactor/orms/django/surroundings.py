"""Gives a step the links and the cache clients that a management command would have.

``django.setup()`` applies ``FORCE_SCRIPT_NAME`` only to the thread that calls it, so each step
applies it again.

Each step has a new context, in which Django would create new cache backends. Each Redis backend has
its own connections, which stay open until the garbage collector finds them. So a step passes its
backends on to a later step. Steps never share a backend, because some are not thread-safe.
"""

import sys
from collections import defaultdict, deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, NamedTuple

from flowactor._support.fork_safety import after_fork

_SPARE_CACHES_MAX: Final = 100
"""For each alias. There are never more spares than steps that have run at once."""


class _SpareCache(NamedTuple):
    """An idle backend, and the entry of ``CACHES`` from which it was created."""

    backend: Any
    settings: object


_SPARES: Final = defaultdict[str, deque[_SpareCache]](lambda: deque(maxlen=_SPARE_CACHES_MAX))
after_fork(_SPARES.clear)


@contextmanager
def django_surroundings() -> Iterator[None]:
    """Around the body of a step: if the program uses Django, apply ``FORCE_SCRIPT_NAME``, and reuse
    the cache backends of earlier steps. A backend that the caller already has is left alone.
    """
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    if settings is None or not settings.configured:
        yield
        return
    _set_script_prefix(settings.FORCE_SCRIPT_NAME)
    foreign = _caches_in_use()
    _take_spare_caches(foreign)
    try:
        yield
    finally:
        for alias in _caches_in_use() - foreign:
            _pass_on_cache(alias)


def forget_spare_caches() -> None:
    """Drop the idle cache backends, when a node or a worker stops."""
    _SPARES.clear()


def _set_script_prefix(prefix: str | None) -> None:
    setter = getattr(sys.modules.get("django.urls"), "set_script_prefix", None)
    if prefix is not None and setter is not None:
        setter(prefix)


def _cache_handler() -> Any:
    """``django.core.cache.caches``, or None if it has not been imported."""
    return getattr(sys.modules.get("django.core.cache"), "caches", None)


def _caches_in_use() -> set[str]:
    """The aliases that have a backend in this context. Django has no public way to list them."""
    caches = _cache_handler()
    if (backends := getattr(caches, "_connections", None)) is None:
        return set()
    return {alias for alias in caches if hasattr(backends, alias)}


def _take_spare_caches(foreign: set[str]) -> None:
    """Give this context idle backends, except for the ``foreign`` aliases that it already has."""
    caches = _cache_handler()
    for alias in set(_SPARES) - foreign:
        with suppress(IndexError):  # other steps have them all
            spare = _SPARES[alias].pop()
            if spare.settings is caches.settings.get(alias):  # a test may have overridden them
                caches[alias] = spare.backend


def _pass_on_cache(alias: str) -> None:
    """Close this context's backend, and keep it for a later step.

    That is safe: Django also calls ``close`` after each request, and then uses the backend again.
    """
    caches = _cache_handler()
    backend = caches[alias]
    del caches[alias]
    with suppress(Exception):  # the step has ended, and a broken backend is simply not reused
        backend.close()
        _SPARES[alias].append(_SpareCache(backend, caches.settings[alias]))
