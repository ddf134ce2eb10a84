"""What both the core and the integrations must know about users' drivers and pools."""

from typing import Any, Final

_ERRORS_OF_DATA: Final = ("22", "23", "40", "55P03")
"""How the SQLSTATE begins for invalid values, violated constraints, conflicts between transactions,
and locks that were not granted.
"""


def depends_on_data(driver_error: BaseException) -> bool:
    """True if a new connection would be just as likely to get this error of a driver."""
    code = getattr(driver_error, "sqlstate", None) or getattr(driver_error, "pgcode", None)
    classes = {each.__name__ for each in type(driver_error).__mro__}
    return bool(classes & {"DataError", "IntegrityError"}) or str(code).startswith(_ERRORS_OF_DATA)


def pool_capacity(pool: Any) -> int | None:
    """How many connections a pool of SQLAlchemy can lend at once, or None if it has no limit."""
    overflow = getattr(pool, "_max_overflow", -1)  # ``QueuePool`` has no public name for it
    return None if overflow < 0 else int(pool.size() + overflow)
