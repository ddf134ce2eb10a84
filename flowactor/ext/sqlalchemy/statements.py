"""Tells the SQL statements that only read from those that may write."""

import re
from typing import Final

# Leading comments and parentheses are skipped.
_READ: Final = re.compile(
    r"(\s|\(|/\*.*?\*/|--[^\n]*\n)*+(SELECT|SHOW|SET|SAVEPOINT|RELEASE|ROLLBACK"
    r"|WITH(?!.*\b(INSERT|(?<!FOR )UPDATE|DELETE|MERGE)\b))\b",
    re.IGNORECASE | re.DOTALL,
)


def may_write(statement: str) -> bool:
    """False for a query, and for a statement that only concerns settings or savepoints."""
    return not _READ.match(statement)
