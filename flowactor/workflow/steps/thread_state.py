"""Gives each step its own copy of the thread-local state that libraries keep in context variables.

A step inherits the program's context variables, but a copy of a context shares their values. That
is intended for a connection pool or a list that the program has put there. It is wrong for the
decimal context and for asgiref's ``Local``, which are changed in place and belong to one thread.
"""

import decimal
from contextvars import Token, copy_context
from typing import Any


def own_thread_state() -> list[Token[Any]]:
    """Replace that state with copies in the current context. The tokens restore the originals."""
    decimal.getcontext()  # creates it, so that the next step in this context gets it unchanged
    return [
        variable.set(value.copy())
        for variable, value in copy_context().items()
        if type(value) is decimal.Context
        or (type(value) is dict and variable.name == "asgiref.local")
    ]
