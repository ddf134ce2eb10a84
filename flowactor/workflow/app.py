"""The registry of workflow types and versions that a node can run."""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import cached_property
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final, Protocol, runtime_checkable

from flowactor._support.lazy_names import FIRST_USE, import_everything
from flowactor.codec.old_wording import worded
from flowactor.codec.payloads.declared_classes import declare
from flowactor.errors import ConfigurationError, InvalidInput, UnknownWorkflowType
from flowactor.identity import (
    ACTOR_VERSION,
    ALERT_QUEUE,
    BACKUP_TYPE,
    BUILT_IN_TYPES,
    describe_types,
    describe_version,
)
from flowactor.limits import ALERTS_CONCURRENCY, ALERTS_PER_SECOND, ENDLESS_NS
from flowactor.machine.alerts.handlers import Handler
from flowactor.workflow.attributes import Retention, encode_retention
from flowactor.workflow.definition import WorkflowDefinition, definition_of
from flowactor.workflow.failed_runs import FailedRun
from flowactor.workflow.functions import WorkflowType
from flowactor.workflow.guards.set_order import order_sets
from flowactor.workflow.names import checked_label
from flowactor.workflow.namesakes import wrong_workflow
from flowactor.workflow.outboxes import AppDatabase, checked_databases
from flowactor.workflow.scopes import Span, span_ns
from flowactor.workflow.searchable import checked_searchable
from flowactor.workflow.starting.calls import Call
from flowactor.workflow.starting.declared import declarations_of, listed
from flowactor.workflow.starting.queues import Queue, Rate
from flowactor.workflow.starting.schedules import Schedule
from flowactor.workflow.steps.calls import LoopKind
from flowactor.workflow.steps.definition import Step, checked_loop
from flowactor.workflow.steps.hooks import Hook, checked_hooks
from flowactor.workflow.steps.lifespans import Lifespan

if TYPE_CHECKING:
    from concurrent.futures import Executor

_BUILT_IN: Final[dict[tuple[str, int], WorkflowDefinition]] = {}


class _OmittedWorkflows(tuple[Any, ...]):
    """A default that can be told apart from an empty list given by the caller."""

    __slots__ = ()


class _OmittedLoop(str):
    """A default that can be told apart from the same loop given by the caller."""

    __slots__ = ()


_NO_WORKFLOWS: Final = _OmittedWorkflows()
_DEFAULT_LOOP: Final[Any] = _OmittedLoop("trio")


def built_in(cls: type) -> None:
    """Let every app find a workflow or actor of flowactor's own."""
    definition = definition_of(cls)
    assert BUILT_IN_TYPES[definition.name] == definition.version, "the machine must know it"
    definition.resolve()
    _BUILT_IN[definition.name, definition.version] = definition


def _import_built_in(key: tuple[str, int]) -> WorkflowDefinition | None:
    """Import and return the built-in type with this (name, version), or None if there is none.

    A built-in type registers itself when its module is imported. The actors that clients call are
    tried first, so that a client need not import the whole engine.
    """
    name, version = key
    if BUILT_IN_TYPES.get(name) != version:
        return None
    with FIRST_USE:
        for module in ("queues", "schedules", "debounce"):
            import_module(f"flowactor.library.{module}")
    if key not in _BUILT_IN:
        import_everything()
    return _BUILT_IN.get(key)


def _declared_values(values: object) -> tuple[type, ...]:
    is_list = isinstance(values, Iterable) and not isinstance(values, type)
    # ``[None]`` makes anything other than a list fail the check below.
    classes: list[Any] = list(values) if is_list else [None]  # type: ignore[call-overload]
    if not all(isinstance(cls, type) for cls in classes):
        raise ConfigurationError(
            f"App: values is {values!r:.80}, but it must be a list of classes: write values=[Order]"
        )
    for cls in classes:
        declare(cls)
    return tuple(classes)


@runtime_checkable
class ScheduledBackups(Protocol):
    """The part of ``Backups`` that an app uses. ``Backups`` belongs to a higher layer."""

    @property
    def workflow(self) -> WorkflowType: ...

    @property
    def schedule(self) -> Schedule: ...


def _checked_lifespan(lifespan: Lifespan | None) -> Lifespan | None:
    opens: object = lifespan  # if it was called by mistake, the result may be callable too
    if opens is not None and (not callable(opens) or hasattr(opens, "__aenter__")):
        raise ConfigurationError(
            f"App: lifespan is {lifespan!r}, but it must be a function that returns an async"
            " context manager: decorate it with @contextlib.asynccontextmanager, and do not"
            " call it"
        )
    return lifespan


def _checked_backups(backups: object) -> ScheduledBackups:
    if not isinstance(backups, ScheduledBackups):
        # The value is not shown, because it may be a URL with credentials.
        raise InvalidInput(
            f"backups is a {type(backups).__name__}: write backups=fa.Backups(url, cron=...)"
        )
    return backups


def _checked_executors(executors: object) -> "dict[str, Callable[[], Executor]]":
    example = 'executors={"pool": lambda: ThreadPoolExecutor(4)}'
    if not isinstance(executors, Mapping):
        raise ConfigurationError(
            f"App: executors is {executors!r:.80}, but it must be a dict, such as {example}"
        )
    for label, create in executors.items():
        checked_label("App: a key of executors", label)
        if not callable(create):
            raise ConfigurationError(
                f'App: executors["{label}"] is {create!r:.80}, but it must be a function that'
                f" creates an executor, so that a broken one can be replaced: write {example}"
            )
    return dict(executors)


def _checked_span_ns(after: Span) -> int:
    """Convert ``alert_after`` to nanoseconds. The result is at least 1, because 0 means "off"."""
    with suppress(TypeError, ValueError, OverflowError):
        if not isinstance(after, bool) and 0 <= (after_ns := span_ns(after)) < ENDLESS_NS:
            return max(1, after_ns)
    raise InvalidInput(
        f"alert_after is {after!r:.80}, but it must be a finite number of seconds or a timedelta,"
        " and not negative"
    )


def _checked_handler(on_failure: Any, searchable: tuple[str, ...], failing_ns: int) -> Handler:
    """Check that ``on_failure`` takes one ``FailedRun``, and describe it for the state machine."""
    try:
        definition = definition_of(on_failure.run if isinstance(on_failure, Step) else on_failure)
    except InvalidInput as error:
        raise InvalidInput(f"on_failure: {error}") from None
    is_workflow = definition.version != ACTOR_VERSION
    hints = list(definition.run.hints.values()) if is_workflow else []
    if hints not in ([FailedRun], [Any]) or definition.run.keyword_only:
        raise InvalidInput(
            f"on_failure is {definition.name}, but it must be a workflow or a step with one"
            " parameter, a fa.FailedRun"
        )
    return Handler(definition.version, definition.name, searchable, failing_ns)


class App:
    """The tasks, workflows, queues and schedules that a service runs.

    If one of the ``executors`` cannot be created or loses a step, the attempt fails with
    ``WorkerLost`` and is retried. The attempt also starts again if the node restarts. Its
    ``start_to_close`` includes the time in the executor's queue. A cancellation or a timeout
    cancels the future, but a body that has started usually keeps running.

    A step that must not be repeated is submitted to a ``ThreadPoolExecutor`` or a
    ``ProcessPoolExecutor`` only when the pool has room, so it survives a crash while it waits.
    Later steps wait behind it, and that wait does not count toward their ``start_to_close``. Any
    other executor might repeat such a step by itself, so the step fails with
    ``ConfigurationError`` instead of being submitted.

    Args:
        workflows: functions and classes decorated with ``@workflow``; may contain several versions
            of a type. A step in the list can be started as a run by itself (``Step.run``).
            Tasks are not listed here: declare them with ``@app.task``.
        name: the app's name. If nodes of one cluster run different apps, give each its own name.
        loop: the async library that the app's steps are written for, ``"trio"`` or ``"asyncio"``.
            Individual steps can override it.
        lifespan: a function that returns an async context manager, which opens and closes resources
            that steps share, such as a connection pool. It is entered in the async steps' event
            loop when a node starts. Steps call ``resources`` to get the value it yields.
        retention: how long finished runs are kept. It applies to runs started from now on. By
            default, runs are kept forever, except for tasks.
        queues: the queues in which runs can be started.
        schedules: the app's schedules. They become active when the app's first node is up. Like the
            queues, they follow each deploy and rollback.
        release: an optional release number. The queues and schedules of a higher release apply as
            soon as one node runs it, rather than at the end of a rolling deploy.
        values: additional classes that callers may pass even though no type hint mentions them. A
            node never runs the constructor or validators of any other class on behalf of a caller.
        backups: a ``Backups`` object, to back up the cluster on a schedule.
        databases: ``Database`` objects of ``flowactor.ext.sqlalchemy``. Nodes relay their outboxes,
            so that a task or a start can commit together with a session.
        around: hooks that surround every step attempt, run, signal handler and update handler. A
            hook takes an ``Invocation`` and returns a context manager. The first hook is the
            outermost.
        executors: maps labels to functions that return a ``concurrent.futures.Executor``. Nodes and
            workers with this app submit the steps with such a label (``@step(on=)``) to it. They
            call the function on first use and after the executor has broken, and shut the executor
            down when they stop.
        on_failure: a workflow or a step that takes a ``FailedRun``. It is started once whenever a
            run fails, times out or is parked. Its runs wait in the queue ``flowactor.alerts``,
            which admits 10 per second and 100 at once unless ``queues`` has a queue of that name.
        alert_after: also start ``on_failure`` once for each step that has been failing for this
            long, and is still being retried.
        searchable: the context keys that become search attributes of every new run and of actors.
            Unlike the context, attributes are not encrypted.

    Raises:
        ConfigurationError: ``workflows`` is not a list, a class is not a workflow, a (type,
            version) pair occurs twice, or a type hint cannot be resolved.
    """

    def __init__(
        self,
        workflows: Iterable[WorkflowType | Step[..., Any]] = _NO_WORKFLOWS,
        *,
        name: str = "app",
        loop: LoopKind = _DEFAULT_LOOP,
        lifespan: Lifespan | None = None,
        retention: Retention | None = None,
        queues: Iterable[Queue] = (),
        schedules: Iterable[Schedule] = (),
        release: int = 0,
        values: Iterable[type] = (),
        backups: ScheduledBackups | None = None,
        databases: Iterable[AppDatabase] = (),
        around: Iterable[Hook] = (),
        executors: "Mapping[str, Callable[[], Executor]] | None" = None,
        on_failure: WorkflowType | Step[..., Any] | None = None,
        alert_after: Span | None = None,
        searchable: Iterable[str] = (),
    ) -> None:
        given: object = workflows
        if isinstance(given, type) or not isinstance(given, Iterable):
            shown = getattr(given, "__name__", "MyWorkflow")
            raise ConfigurationError(
                f"App takes a list of workflow classes, not {given!r}: write fa.App([{shown}])"
            )
        self.name = name
        self.loop: LoopKind = checked_loop("App", loop)
        self.lifespan = _checked_lifespan(lifespan)
        self._uses_trio = self.loop == "trio" and (loop is not _DEFAULT_LOOP or bool(lifespan))
        self.release = release
        databases = checked_databases(databases)
        self.around = (*(x for each in databases for x in each.hooks), *checked_hooks(around))
        self.executors = _checked_executors({} if executors is None else executors)
        try:
            self.keep = encode_retention(retention)
            self.queues, self.schedules = listed(queues, Queue), listed(schedules, Schedule)
            workflows = [*workflows, *(each.relay for each in databases)]
            self.schedules = listed([*self.schedules, *(x.schedule for x in databases)], Schedule)
            if backups is not None:
                workflows = [*workflows, _checked_backups(backups).workflow]
                self.schedules = listed([*self.schedules, backups.schedule], Schedule)
            self.searchable = checked_searchable(searchable)
            workflows = self._with_handler(list(workflows), on_failure, alert_after)
            self.declarations = tuple(declarations_of(self.queues, self.schedules, release))
        except InvalidInput as error:
            raise ConfigurationError(f"App: {error}") from None
        self._values = _declared_values(values)
        self.steps: tuple[Step[..., Any], ...] = ()
        self._definitions: dict[tuple[str, int], WorkflowDefinition] = {}
        self._add_workflows(workflows)
        for schedule in self.schedules:
            if problem := wrong_start(self, schedule.call):
                raise ConfigurationError(f"App: schedule {schedule.name}: {problem}")
        if given is _NO_WORKFLOWS:
            self._without_workflows()

    def _without_workflows(self) -> None:
        """Called if ``workflows`` was omitted. ``flowactor.tasks.app`` then prepares for tasks."""

    def _is_at_most_once_task(self, call: Call | None) -> bool:  # noqa: ARG002  # it has no tasks
        """True if the call may be a task that must not run twice. None is an unknown call."""
        return False

    def _is_at_most_once_framework_task(self, item: object) -> bool:  # noqa: ARG002  # as above
        """True if the object is a task of a framework, such as Django, and must not run twice."""
        return False

    def _stand_in(self, workflow_type: str, version: int) -> WorkflowDefinition | None:  # noqa: ARG002
        """The definition that validates the start of a type which no live node has, if any."""
        return None

    def _redeclare(self, queues: Iterable[Queue], schedules: Iterable[Schedule]) -> None:
        """Replace the app's queues and schedules. Raises ``InvalidInput``."""
        queues, schedules = listed(queues, Queue), listed(schedules, Schedule)
        self.declarations = tuple(declarations_of(queues, schedules, self.release))
        self.queues, self.schedules = queues, schedules

    def _add_workflows(self, workflows: list[Any]) -> None:
        definitions = dict(self._definitions)
        self.steps += tuple(each for each in workflows if isinstance(each, Step))
        for cls in workflows:
            try:
                definition = definition_of(cls.run if isinstance(cls, Step) else cls)
            except InvalidInput as error:
                raise ConfigurationError(str(error)) from None
            key = (definition.name, definition.version)
            if key in definitions:
                raise ConfigurationError(
                    f"{definition.name} {describe_version(definition.version)} is registered"
                    " twice: "
                    f"{definitions[key].cls.__qualname__} and {definition.cls.__qualname__}; change"
                    " a version"
                )
            self.steps += definition.steps
            definition.resolve()
            order_sets(definition.cls)  # recompiles its code, so that sets iterate in a fixed order
            definitions[key] = definition.in_app(self.around, definitions)
        self._definitions = dict(sorted(definitions.items()))

    def _with_handler(
        self, workflows: list[Any], on_failure: object, after: Span | None
    ) -> list[Any]:
        """Return ``workflows`` including the failure handler.

        This also sets ``self.handler``, and adds the alert queue to ``self.queues`` if it is
        missing. So it must run before the queues are turned into declarations.
        """
        self.handler: Handler | None = None
        if on_failure is None:
            if after is not None:
                raise InvalidInput("alert_after needs a failure handler: pass on_failure too")
            return workflows
        failing_ns = 0 if after is None else _checked_span_ns(after)
        self.handler = _checked_handler(on_failure, self.searchable, failing_ns)
        if all(queue.name != ALERT_QUEUE for queue in self.queues):
            rate = Rate(ALERTS_PER_SECOND, per=1)
            self.queues += (Queue(ALERT_QUEUE, concurrency=ALERTS_CONCURRENCY, rate=rate),)
        return workflows if on_failure in workflows else [*workflows, on_failure]

    @property
    def registered(self) -> tuple[tuple[str, int], ...]:
        """All (type, version) pairs, sorted."""
        return tuple(self._definitions)

    @property
    def is_blank(self) -> bool:
        """True if it was given nothing to run. Its nodes change no queue and remove no schedule."""
        return not (self._definitions or self.declarations)

    @cached_property
    def housekeeping_types(self) -> frozenset[str]:
        """The workflow types that flowactor itself schedules in this app, such as the relay of an
        outbox. Lists and statistics leave out their runs, unless you ask for them.
        """
        polled = {schedule.call.name for schedule in self.schedules if schedule.is_polling}
        built_in_steps = (
            step.name
            for step in self.steps
            if str(getattr(step.function, "__module__", "")).startswith("flowactor.")
        )
        return frozenset(polled.intersection(built_in_steps) | {BACKUP_TYPE})

    @property
    def definitions(self) -> tuple[WorkflowDefinition, ...]:
        """All definitions, sorted by type and version."""
        return tuple(self._definitions.values())

    def find(self, workflow_type: str, version: int) -> WorkflowDefinition | None:
        """Return the definition, or None if it is not registered."""
        key = (workflow_type, version)
        return self._definitions.get(key) or _BUILT_IN.get(key) or _import_built_in(key)

    def get(self, workflow_type: str, version: int = 0) -> WorkflowDefinition:
        """Return the definition. Version 0 selects the highest registered version.

        Raises:
            UnknownWorkflowType: it is not registered. The message lists the registered types.
        """
        if version == 0:
            versions = [number for name, number in self._definitions if name == workflow_type]
            version = max(versions, default=0)
        definition = self.find(workflow_type, version)
        if definition is None:
            known = describe_types(self._definitions) or "nothing"
            asked = f"{workflow_type!r} version {version}" if version else repr(workflow_type)
            # Replays compare error messages, so ``worded`` gives older runs their original wording.
            raise UnknownWorkflowType(
                f"{asked} is not registered; {worded('the registered types are')}: {known}"
            )
        return definition


def wrong_start(app: App, call: Call) -> str:
    """Explain that the app would run another function than the call means; otherwise empty."""
    return call.module and wrong_workflow(app.find(call.name, call.version), call.meant.definition)
