"""Django's connections, and its other per-thread state, inside steps.

Django keeps database connections, cache clients and the prefix of its links for each thread or
context. It sets them up and cleans them up around each request, and this package does the same
around each attempt of a step:

1. ``surroundings`` gives the attempt the prefix of links, and the cache clients of an earlier one.
2. ``budget`` makes it wait before it connects to a database that has no room.
3. ``spares`` hands it the PostgreSQL session of an earlier attempt, after a reset.
4. ``helper_threads`` keeps track of the connections that it opens in other threads.
5. ``cleanup`` gives up its database connections when it ends.

This works for the steps of any app, so nothing here imports Django before the program has done so.
For an app from ``make_app``, the hook in ``ext.django.hook`` also gives async steps their
``surroundings``.
"""

from typing import Final

from flowactor.orms.django.budget import close_spare_connections, connection_waits
from flowactor.orms.django.cleanup import (
    has_own_django_connections,
    invoke_like_a_request,
    leave_django_connections,
    with_own_connections,
)
from flowactor.orms.django.surroundings import django_surroundings
from flowactor.orms.interface import Orm

__all__ = [
    "DJANGO",
    "django_surroundings",
    "has_own_django_connections",
    "leave_django_connections",
]

DJANGO: Final = Orm(
    "django",
    connection_waits,
    invoke_plain=invoke_like_a_request,
    wrap_async=with_own_connections,
    close_idle=close_spare_connections,
)
