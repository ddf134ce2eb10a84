"""The little that the core knows about the outboxes in an application's own databases.

The integrations in ``ext`` belong to a higher layer. Each outbox has a relay among the app's steps,
so they attach what the core needs to the relay's function. That works however the relay got into
the app.
"""

import inspect
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress
from typing import Any, Final, Protocol, runtime_checkable

from attrs import frozen

from flowactor.errors import ConfigurationError, InvalidInput
from flowactor.workflow.starting.calls import Call
from flowactor.workflow.starting.schedules import Schedule
from flowactor.workflow.steps.definition import Step
from flowactor.workflow.steps.hooks import Hook

_FOUNDING_CHECK: Final = "__flowactor_founding_check__"
_DATABASE: Final = "__flowactor_database__"


@runtime_checkable
class AppDatabase(Protocol):
    """The part of ``flowactor.ext.sqlalchemy.Database`` that an app uses."""

    @property
    def relay(self) -> Step[..., None]: ...

    @property
    def schedule(self) -> Schedule: ...

    @property
    def hooks(self) -> tuple[Hook, ...]: ...


@frozen
class HeldOutbox:
    """An outbox that belongs to a stopped cluster.

    Attributes:
        description: names the outbox and that cluster.
        code: confirms a takeover from this cluster, and from no later one.
    """

    description: str
    code: str


FoundingCheck = Callable[[str, Collection[str]], Awaitable[HeldOutbox | None]]
"""Takes the id of a new cluster and the operator's codes. Returns None if it may be founded."""


def checked_databases(given: object) -> tuple[AppDatabase, ...]:
    """Validate ``App(databases=)``. Errors show no values, which may be URLs with credentials."""
    example = "write databases=[Database(engine, Base.metadata)], from flowactor.ext.sqlalchemy"
    if isinstance(given, str) or not isinstance(given, Iterable):
        raise ConfigurationError(f"App: databases must be a list: {example}")
    databases = tuple(given)
    for each in databases:
        if not isinstance(each, AppDatabase):
            raise ConfigurationError(
                f"App: databases contains an object of the type {type(each).__name__}: {example}"
            )
    names = [each.relay.name for each in databases]
    if len(set(names)) < len(names):
        raise ConfigurationError("App: each Database in databases needs its own name=")
    return databases


def set_founding_check(relay: Step[..., None], check: FoundingCheck) -> None:
    """Make every node with this relay call ``check`` before it founds a cluster."""
    vars(relay.function)[_FOUNDING_CHECK] = check


def founding_checks(steps: Iterable[Step[..., Any]]) -> list[FoundingCheck]:
    """The checks of the relays among an app's steps."""
    return _attached(steps, _FOUNDING_CHECK)


def set_database(relay: Step[..., None], database: AppDatabase) -> None:
    """Let ``start_in_session`` use the method ``start`` of this database."""
    vars(relay.function)[_DATABASE] = database


def start_in_session(
    steps: Iterable[Step[..., Any]], session: object, call: Call, **options: Any
) -> None:
    """Write a start to the outbox of the first database that the session reaches.

    Args:
        steps: the steps of the app.
        session: a sync session or connection of SQLAlchemy.
        call: the run to start.
        options: as for ``Database.start``.

    Raises:
        ConfigurationError: the app has no database.
        InvalidInput: the session is async, or belongs to none of the app's databases.
    """

    def start(database: Any) -> None:
        if inspect.iscoroutine(waiting := database.start(session, call, **options)):
            waiting.close()
            raise InvalidInput("the session is async: write `await ....aenqueue(...)` instead")

    *others, last = _databases(steps)
    for database in others:
        with suppress(InvalidInput):  # nothing has been written
            return start(database)
    return start(last)


async def astart_in_session(
    steps: Iterable[Step[..., Any]], session: object, call: Call, **options: Any
) -> None:
    """Like ``start_in_session``, for both kinds of session. A sync session is used in the calling
    thread, to which it may be bound.
    """

    async def start(database: Any) -> None:
        if (waiting := database.start(session, call, **options)) is not None:
            await waiting

    *others, last = _databases(steps)
    for database in others:
        with suppress(InvalidInput):
            return await start(database)
    return await start(last)


def call_after_commit(
    steps: Iterable[Step[..., Any]],
    session: object,
    function: Callable[[], None],
    async_function: Callable[[], Awaitable[None]],
) -> None:
    """Call ``function`` once the session has committed, or ``async_function`` if it is async.

    Raises:
        ConfigurationError: the app has no database.
        InvalidInput: ``session`` is not a session.
    """
    _databases(steps)[0]._call_after_commit(session, function, async_function)  # noqa: SLF001


def fallback_of(steps: Iterable[Step[..., Any]]) -> Callable[..., None] | None:
    """A function that starts a run, or else keeps it in the outbox of the app's first database.
    None if the app has no database.
    """
    databases = _attached(steps, _DATABASE)
    return databases[0]._start_or_keep if databases else None  # noqa: SLF001  # hidden from users


def _databases(steps: Iterable[Step[..., Any]]) -> list[Any]:
    if databases := _attached(steps, _DATABASE):
        return databases
    raise ConfigurationError(
        "a task can commit with a session only if its app names the database: write"
        " fa.App(databases=[Database(engine, Base.metadata)]), with Database from"
        " flowactor.ext.sqlalchemy"
    )


def _attached(steps: Iterable[Step[..., Any]], name: str) -> list[Any]:
    found = (getattr(step.function, "__dict__", {}).get(name) for step in steps)
    return list(dict.fromkeys(each for each in found if each is not None))
