"""Deals with database sessions that block the relay or a ``once`` step.

The relay ends a session only if it is the transaction of another relay that has gone silent. Any
other session that blocks work is reported, together with the command that ends it.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, TypeVar

from flowactor.ext import server_sessions
from flowactor.ext.outbox import questions
from flowactor.ext.outbox.tables import Tables, Trouble, UseTables, error_codes

T = TypeVar("T")

_LOCK_TIMEOUTS: Final = ("55P03", 1205)
"""The codes of PostgreSQL and of MySQL for a lock that was not granted in time."""
_LOCK_WAITS: Final = server_sessions.IDLE_SECONDS // server_sessions.LOCK_WAIT_SECONDS + 1
"""Together, they outlast the transaction of a lost relay."""
_REPORT_SECONDS: Final = questions.PATIENCE_SECONDS + 3
"""By then, the attempt that has asked a question has tried to end the session itself."""
_SESSIONS_MAX: Final = 20
"""How many sessions one report names."""


class BlockedError(Exception):
    """Another session keeps the relay from writing."""

    def __init__(self, trouble: Trouble) -> None:
        super().__init__(f"{trouble.summary}. {trouble.advice}")
        self.trouble: Final = trouble


def outlasting_lost_relays(use_tables: UseTables) -> UseTables:
    """Repeat a transaction that waits for a lock, until a lost relay can no longer be the cause.
    The returned function then raises ``BlockedError``.
    """

    async def use(function: Callable[[Tables], T], /) -> T:
        for _ in range(_LOCK_WAITS):
            try:
                return await use_tables(function)
            except Exception as error:  # each library has its own errors
                if not any(code in _LOCK_TIMEOUTS for code in error_codes(error)):
                    raise
            with suppress(Exception):  # if the server denies it, the session is reported below
                await use_tables(lambda tables: tables.sessions.end_silent_transactions())
        raise BlockedError(await use_tables(_blocked_relay))

    return use


def _blocked_relay(tables: Tables) -> Trouble:
    if sessions := tables.sessions.blocking_the_lease():
        return Trouble(
            f"its lease is locked by {_named(sessions)}, so no rows are delivered",
            f"Finish that transaction. If its client is gone, run {_commands(tables, sessions)}.",
        )
    if tables.sessions.server.kind == "mysql":
        how = "`SELECT * FROM sys.innodb_lock_waits`, and end it with `KILL`"
    else:
        how = "`pg_blocking_pids`, and end it with `pg_terminate_backend`"
    return Trouble(
        "another database session has locked its tables, so no rows are delivered",
        f"Finish that transaction. If its client is gone, find the session with {how}.",
    )


def blocked_steps(tables: Tables) -> list[Trouble]:
    """Describe the sessions for which ``once`` steps are waiting, and which they cannot end."""
    troubles = []
    if lost := questions.unanswered(tables, _REPORT_SECONDS):
        sessions = sorted(each.session for each in lost)
        steps = lost[0].step if len(lost) == 1 else f"{lost[0].step} and {len(lost) - 1} more"
        troubles.append(
            Trouble(
                f"a lost process has left {_named(sessions)} open, which blocks {steps}",
                f"flowactor could not end it, so run {_commands(tables, sessions)} as the"
                " database's administrator. To avoid this, let all nodes and workers log in as the"
                " same database user.",
            )
        )
    if sessions := tables.sessions.blocking_without_mark(_REPORT_SECONDS):
        troubles.append(
            Trouble(
                f"a once step is waiting for an earlier attempt in {_named(sessions)}",
                "That attempt runs an older version of flowactor, which cannot say whether it is"
                f" alive. If its machine is lost, run {_commands(tables, sessions)}.",
            )
        )
    return troubles


def _named(sessions: Sequence[int]) -> str:
    numbers = ", ".join(map(str, sessions[:_SESSIONS_MAX]))
    return f"the database session{'s' if len(sessions) > 1 else ''} {numbers}"


def _commands(tables: Tables, sessions: Sequence[int]) -> str:
    return f"`{'; '.join(map(tables.sessions.command_to_end, sessions[:_SESSIONS_MAX]))}`"
