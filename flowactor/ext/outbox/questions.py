"""The rows through which an attempt of ``once`` asks whether an earlier attempt is still alive.

``ext.lost_attempts`` explains their use. Each question is a note in the journal (see
``journal.add_note``), so it needs no table of its own. Its key is the session mark of the step,
``number`` is the session that has this mark, ``created`` is the server's time of asking, and
``data`` names the step. The attempt that is asked answers by deleting the row.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from flowactor.ext import databases
from flowactor.ext.outbox import journal
from flowactor.ext.outbox.tables import Tables

PATIENCE_SECONDS: Final = 15
"""An attempt that has not answered after this long counts as lost."""

_ORIGIN: Final = "question"
_ROWS_MAX: Final = 100
"""How many questions the relay looks at in one round."""


class Unanswered(NamedTuple):
    """A session that belongs to a lost attempt, and the description of its step."""

    session: int
    step: str


def ask(tables: Tables, mark: str, step: str) -> int | None:
    """Ask the attempt that has this mark, unless it has been asked already. Return its session if
    it has failed to answer in time.
    """
    holder = tables.sessions.holder_of(mark)
    now = _server_time(tables)
    asked = tables.select("journal", ["number", "created"], ("key", "exact", mark))
    if asked and asked[0][0] == holder:
        return holder if now - asked[0][1] >= PATIENCE_SECONDS else None
    if asked:  # the question was for an earlier transaction
        tables.delete("journal", [mark], ("number", "exact", asked[0][0]))
    if holder is not None:
        journal.add_note(tables, mark, _ORIGIN, now, number=holder, text=step)
    return None


def answer(tables: Tables, marks: Sequence[str]) -> None:
    """Show that the attempts with these marks are alive."""
    tables.delete("journal", marks)


def unanswered(tables: Tables, seconds: float) -> list[Unanswered]:
    """Return the sessions that still have their marks, although they were asked this long ago. This
    also deletes the old questions to transactions that have ended.
    """
    columns = ["key", "number", "created", "data"]
    asked = tables.select(
        "journal", columns, ("origin", "exact", _ORIGIN), order=["created"], limit=_ROWS_MAX
    )
    now = _server_time(tables) if asked else 0
    found = []
    for mark, session, created, step in asked:
        if now - created < seconds:
            break
        if tables.sessions.holder_of(mark) == session:
            found.append(Unanswered(session, bytes(step).decode()))
        else:
            tables.delete("journal", [mark], ("number", "exact", session))
    return found


def _server_time(tables: Tables) -> float:
    ((now,),) = tables.sessions.query(f"SELECT {databases.CLOCKS[tables.sessions.server.kind]}")
    return float(now)
