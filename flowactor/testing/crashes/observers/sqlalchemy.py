"""SQLAlchemy closes a connection after a ``BaseException``, which would lose a database in memory,
or the transaction of a test. The driver's observer has already rolled back what the step did.
"""

from typing import Any

from flowactor.testing.crashes.effects import Crash
from flowactor.testing.crashes.patching import when_imported


def _keep_connection(context: Any) -> None:
    if isinstance(context.original_exception, Crash):
        context.is_disconnect = False


def install() -> None:
    """Register the patches."""
    when_imported(
        "sqlalchemy", lambda sql: sql.event.listen(sql.Engine, "handle_error", _keep_connection)
    )
