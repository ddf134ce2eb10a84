"""``outbox.Tables`` on ``sqlite3``. SQLAlchemy would take most of the model's time."""

from flowactor.ext.outbox.keys import LINE_LENGTH
from flowactor.ext.outbox.tables import LINE, PAYLOADS, SIZE, SMALL_BYTES, SMALL_PAYLOAD, Subquery
from flowactor.ext.server_sessions import NO_SESSIONS

SIGNS = {"exact": "=", "gt": ">", "lt": "<", "lte": "<=", "like": "LIKE"}
DEFAULTS = {"starts": {"due": 0}, "messages": {"due": 0}}


def clause(where, values):
    """Return a WHERE clause, and append its parameters to ``values``."""
    parts = ["1"]
    for name, how, given in where:
        if isinstance(given, Subquery):
            inner = clause(given.where, values)
            operand = f"SELECT {given.column} FROM flowactor_{given.table} {inner}"
        else:
            values += (listed := [given] if how in SIGNS else given)
            operand = ",".join("?" * len(listed))
        column = f"substr(key, 1, {LINE_LENGTH})" if name == LINE else name
        parts.append(f"{column} {SIGNS.get(how, how)} ({operand})")
    return f"WHERE {' AND '.join(parts)}"


class PlainTables:
    sessions = NO_SESSIONS
    can_write_after_reading = True

    def __init__(self, connection):
        self.execute = connection.execute

    def begin_searching(self):
        pass

    def has(self, table):
        return True

    def select(self, table, columns, *where, order=(), limit=None):
        payload = PAYLOADS.get(table)
        size = f"length({payload})"
        computed = {SIZE: size, SMALL_PAYLOAD: f"iif({size} <= {SMALL_BYTES}, {payload}, NULL)"}
        chosen = ",".join(computed.get(x, x) for x in columns)
        keys, values = ",".join(f"{x[1:]} DESC" if x[0] == "-" else x for x in order), []
        end = f"{clause(where, values)} {keys and f'ORDER BY {keys}'} LIMIT {limit or -1}"
        return self.execute(f"SELECT {chosen} FROM flowactor_{table} {end}", values).fetchall()

    def count(self, table, *where):
        return self.select(table, ["count(*)"], *where)[0][0]

    def insert(self, table, rows):
        for row in (DEFAULTS.get(table, {}) | each for each in rows):
            names, marks = ",".join(row), ",".join("?" * len(row))
            self.execute(
                f"INSERT INTO flowactor_{table} ({names}) VALUES ({marks})", [*row.values()]
            )

    def copy(self, source, target, columns, *where, **given):
        names, values = ",".join([*columns, *given]), [*given.values()]
        chosen = ",".join([*columns.values(), *"?" * len(given)])
        query = f"SELECT {chosen} FROM flowactor_{source} {clause(where, values)}"
        return self.execute(f"INSERT INTO flowactor_{target} ({names}) {query}", values).rowcount

    def update(self, table, *where, **new):
        changes, values = ",".join(f"{name} = ?" for name in new), [*new.values()]
        statement = f"UPDATE flowactor_{table} SET {changes} {clause(where, values)}"
        return self.execute(statement, values).rowcount

    def delete(self, table, keys, *where):
        values = []
        condition = clause([("key", "in", keys), *where], values)
        self.execute(f"DELETE FROM flowactor_{table} {condition}", values)
