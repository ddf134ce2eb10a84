"""What the runners of steps need from the support for one ORM."""

from collections.abc import Callable
from typing import NamedTuple

from flowactor.orms.connection_users import ConnectionUser
from flowactor.workflow import StepCall


class Orm(NamedTuple):
    """The functions that support one ORM. Those that it does not need are None.

    All but ``prepare`` are called even if the program has not imported the ORM, since a step may
    import it at any time.

    Attributes:
        package: the name under which programs import the ORM.
        waits: returns, for each step that waits for a connection, how many seconds it has waited.
            Any thread may call it.
        prepare: called before each attempt, once the program has imported the ORM.
        invoke_plain: surrounds a plain step in its thread. It gets a function that runs the body,
            and must call it and return its result.
        wrap_async: returns the call of an async step, with the hooks that must surround it.
        close_idle: closes the connections that are being kept for later steps.
    """

    package: str
    waits: Callable[[], list[float]]
    prepare: Callable[[ConnectionUser], None] | None = None
    invoke_plain: Callable[[Callable[[], bytes]], bytes] | None = None
    wrap_async: Callable[[StepCall], StepCall] | None = None
    close_idle: Callable[[], None] | None = None
