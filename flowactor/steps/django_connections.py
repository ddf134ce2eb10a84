"""Keeps plain steps from reusing a dead connection of Django's ORM.

Django keeps a connection for each thread, and checks it only before and after a request. Threads of
steps are reused, so without the same check every retry could get the same dead connection. This
covers any app; ``flowactor.ext.django`` does more. Nothing here imports Django.
"""

import sys
from contextlib import suppress

from flowactor.workflow import StepCall


def invoke_like_a_request(call: StepCall) -> bytes:
    """Call a plain step. If the program uses Django, check its connections before and after."""
    _close_old_connections()
    try:
        return call.invoke_plainly()
    finally:
        _close_old_connections()


def _close_old_connections() -> None:
    db = sys.modules.get("django.db")
    if db is not None and hasattr(db, "close_old_connections"):  # it may be importing right now
        settings = sys.modules["django.conf"].settings
        if settings.configured:
            with suppress(db.Error):  # Django has dropped the connection anyway
                db.close_old_connections()
