"""Workflows and background tasks in a Django project. Add this package to ``INSTALLED_APPS``."""

from flowactor.ext.extras import require

require("django", "django")

from typing import TYPE_CHECKING, Any

from flowactor.ext.django.assembly import make_app
from flowactor.ext.django.clients import get_client
from flowactor.ext.django.starts import asend, astart, send, start
from flowactor.ext.django.transactions import once

if TYPE_CHECKING:
    from flowactor.ext.django.backend import Backend as Backend  # a re-export
else:

    def __getattr__(name: str) -> Any:
        """Import the backend on first use, because Django 5.2 may lack the tasks framework."""
        if name != "Backend":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from flowactor.ext.django.backend import Backend

        return Backend


__all__ = ["asend", "astart", "get_client", "make_app", "once", "send", "start"]
