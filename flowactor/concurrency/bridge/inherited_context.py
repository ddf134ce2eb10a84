"""Decides which of the program's context variables the steps of a node or a worker see."""

import inspect
from contextlib import suppress
from contextvars import Context, ContextVar, copy_context
from threading import current_thread, main_thread
from typing import Final

from flowactor._support.decimal_settings import current_settings, empty_context

_CREATOR: Final[ContextVar[None]] = ContextVar("flowactor creator")


class InheritedContext:
    """The context variables of the code that creates this object.

    A node is often created at module level and started by the first web request. It then serves
    all later requests, so it must not inherit the variables of the code that starts it.

    The creator itself may be serving a request, if it runs outside the main thread or was called
    by a WSGI or ASGI server. Its variables are then passed on only by ``for_block``.
    """

    def __init__(self) -> None:
        if _is_in_request():
            self._created = Context()
        elif current_thread() is main_thread():
            self._created = copy_context()
        else:  # some servers import the program in another thread
            self._created = empty_context(current_settings())
        # A token can be reset only in its own context, so ``for_block`` can recognize the creator.
        self._token = _CREATOR.set(None)

    def for_start(self) -> Context:
        """The variables for a node that outlives the call that starts it."""
        return self._created.copy()

    def for_block(self) -> Context:
        """The variables for a ``with`` block. If the creator itself enters it, that includes the
        variables that the creator has set in the meantime.
        """
        with suppress(ValueError):  # the token belongs to another thread's or task's context
            _CREATOR.reset(self._token)
            self._token = _CREATOR.set(None)
            return copy_context()
        return self.for_start()


def _is_in_request() -> bool:
    """True if the call stack has a WSGI or ASGI application that is serving a request. Such an
    application can be recognized only by the conventional names of its parameters.
    """
    frame = inspect.currentframe()
    while frame is not None:
        names = frame.f_code.co_varnames[: frame.f_code.co_argcount]
        if "start_response" in names:
            return True
        if {"scope", "receive", "send"}.issubset(names):
            scope = frame.f_locals.get("scope")
            return isinstance(scope, dict) and scope.get("type") != "lifespan"
        frame = frame.f_back
    return False
