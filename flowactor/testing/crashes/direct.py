"""Crashes the steps, tasks and other functions that a test calls without a node.

The call dies at its crash point and is made again at once, as a retry would be. The test gets the
outcome of the second attempt, and its transaction, patches and event loop stay the same.

A task that another task enqueues runs inside it in eager mode, but on a worker of its own in
production. So it has its own attempts, and enqueuing it is a crash point of the other task.

A change must preserve these rules (see ``tests/ext/crashes/test_crash_test.py``):

- ``trial.CallOutcome`` parses the outcomes "returns VALUE" and "raises TYPE: MESSAGE".
- Arguments are copied only if a crash is aimed at the attempt (``may_repeat``). The last attempt
  must get the originals, because the test may check what it has done to them.
- The ``Advice`` does more than word the report. Its identity tells steps from tasks, which are
  judged differently.
"""

import functools
import inspect
import sys
from collections.abc import Callable, Collection, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from contextvars import ContextVar
from random import Random
from types import FunctionType
from typing import Any, Final

from flowactor._support.lazy_annotations import read_signature
from flowactor.cluster.attempts.step_probe import PROBES
from flowactor.errors import InvalidInput
from flowactor.testing.crashes import mock_effects
from flowactor.testing.crashes.advice import (
    AT_MOST_ONCE,
    AT_MOST_ONCE_TASK,
    CELERY_TASK,
    DJANGO_TASK,
    EARLY_CELERY_TASK,
    FUNCTION,
    PERIODIC_CELERY_TASK,
    SINGLE_TASK,
    STEP,
    Advice,
)
from flowactor.testing.crashes.answers import duplicate, steady
from flowactor.testing.crashes.effects import (
    IS_COVERED,
    Effect,
    ObservedAttempt,
    await_all,
    current_attempt,
)
from flowactor.testing.crashes.observers.fakes import as_argument
from flowactor.testing.crashes.patching import (
    copy_of,
    redirect,
    replace,
    surround,
    when_imported,
)
from flowactor.testing.crashes.trial import Trial
from flowactor.testing.step_attempts import is_in_step_attempt, next_attempt, step_attempt
from flowactor.workflow.engine.context import ACTIVE
from flowactor.workflow.engine.signatures import looks_async
from flowactor.workflow.steps.calls import current_step
from flowactor.workflow.steps.definition import Step
from flowactor.workflow.steps.transactional import is_transactional

# The attempt that is enqueuing a task right now. None again inside the body of that task.
_ENQUEUED_BY: Final[ContextVar[ObservedAttempt | None]] = ContextVar(
    "enqueuing attempt", default=None
)


def _trial() -> Trial | None:
    """The current execution of the test, or None if this call must not be crashed by itself,
    because it is part of a step, a workflow or a simulation.
    """
    trial = PROBES.active
    # A wide fixture has a wider scope than the test, and so is not repeated with it.
    if not isinstance(trial, Trial) or trial.is_in_wide_fixture or current_attempt() is not None:
        return None
    if _ENQUEUED_BY.get():
        return trial  # an eager task has its own attempts
    is_in_step_of_node = current_step() is not None and not is_in_step_attempt()
    is_in_workflow = ACTIVE.scheduler is not None
    is_inside_observer = IS_COVERED.get()
    return None if is_in_step_of_node or is_in_workflow or is_inside_observer else trial


class _DirectCall:
    """The attempts of one call. The caller enters ``attempt`` in a loop until ``has_ended``.

    ``effects.begins_step`` recognizes the frames of the wrappers below by this class's name.

    Attributes:
        current: the attempt that was entered last.
        has_ended: an attempt has returned or raised without a simulated crash.
        result: the function's return value, which the caller stores here inside the block.
    """

    current: ObservedAttempt

    def __init__(self, trial: Trial, name: str, function: Any, advice: Advice) -> None:
        self.has_ended = False
        self.result: Any = None
        self._trial: Final = trial
        self._function: Final = function
        self._attempts: Final = trial.direct_attempts(name, function, advice)
        self._has_step_info: Final = advice in (
            STEP,
            AT_MOST_ONCE,
            DJANGO_TASK,
            AT_MOST_ONCE_TASK,
            SINGLE_TASK,
        )
        # The contexts that provide ``fa.step_info()``. They stay open until the call has ended.
        self._contexts: Final = ExitStack()

    @contextmanager
    def attempt(self, args: Any, kwargs: Any) -> Iterator[tuple[Any, Any]]:
        """Surround the next attempt, and yield the ``(args, kwargs)`` to call the function with.

        An attempt that may crash gets copies, so that its retry sees the arguments as they were at
        the start. The error of a dead attempt is swallowed, and the caller's loop continues with
        the retry.
        """
        __tracebackhide__ = True
        attempt = next(self._attempts)
        error = None
        self.current = attempt
        attempt.parent = _ENQUEUED_BY.get()
        # ``as_argument`` wraps any fakes among the arguments, so that their calls are observed.
        args = map(as_argument, args)
        kwargs = {x: as_argument(kwargs[x]) for x in kwargs}
        token = _ENQUEUED_BY.set(None)
        try:
            if attempt.may_repeat:
                self._prepare_retry()
            # ``living`` observes the block's effects, and stops its code after the crash.
            with self._trial.living(attempt, self._function):
                given = tuple(args), kwargs
                yield duplicate(given) if attempt.may_repeat else given
        except BaseException as raised:
            error = raised
            if not attempt.is_dead or isinstance(raised, KeyboardInterrupt):
                self._end(attempt, f"raises {type(raised).__name__}: {raised}".splitlines()[0])
                raise
        finally:
            _ENQUEUED_BY.reset(token)
        if error is None:
            # An attempt without any effect has its crash point here, so this may kill it.
            self._trial.reach_end(attempt, self._function)
        if not attempt.is_dead:
            self._end(attempt, f"returns {mock_effects.plain(self.result)!r:.200}")
        elif self._trial.has_timed_out:
            # The watchdog kills attempts that have no retry prepared, too. The next call of
            # ``attempt`` raises ``Crash``, and ``step_info`` must not leak into later tests.
            self._contexts.close()
        elif self._has_step_info:
            # ``_prepare_retry`` has created this for the attempt at which the crash was aimed.
            self._contexts.enter_context(self._retry)

    def _prepare_retry(self) -> None:
        """Give this attempt and its retry a ``step_info`` with the same idempotency key, as a node
        would. Without it, ``once`` would do nothing.
        """
        if self._has_step_info:
            if not is_in_step_attempt():
                key = f"{Random().getrandbits(128):032x}"
                self._contexts.enter_context(step_attempt(idempotency_key=key))
            # ``attempt`` enters this context after the crash, if there is one.
            self._retry = next_attempt()

    def _end(self, attempt: ObservedAttempt, outcome: str) -> None:
        """End the call, and store its outcome for comparison with other executions of the test."""
        self.has_ended = True
        self._contexts.close()
        # Attempt 0 stands for the whole call. ``steady`` masks generated ids and times.
        self._trial.outcomes[attempt.attempt_key._replace(attempt=0)] = steady(outcome)


def _is_repeatable(function: Any) -> bool:
    """Return True if the function's calls are already crash-tested.

    The marker refers to the function itself, because ``functools.wraps`` would copy a plain flag to
    other wrappers.
    """
    return getattr(function, "flowactor_repeatable", None) is function


def repeatable(function: Any, name: str, advice: Advice | Callable[[], Advice]) -> Any:
    """Wrap a function, so that the calls of a test are crash-tested."""
    get_advice = advice if callable(advice) else lambda: advice

    def plain(*args: Any, **kwargs: Any) -> Any:
        __tracebackhide__ = True
        if (trial := _trial()) is None:
            return function(*args, **kwargs)
        call = _DirectCall(trial, name, function, get_advice())
        while not call.has_ended:
            with call.attempt(args, kwargs) as (attempt_args, attempt_kwargs):
                call.result = function(*attempt_args, **attempt_kwargs)
        return call.result

    async def awaited(*args: Any, **kwargs: Any) -> Any:
        __tracebackhide__ = True
        if (trial := _trial()) is None:
            return await function(*args, **kwargs)
        call = _DirectCall(trial, name, function, get_advice())
        while not call.has_ended:
            with call.attempt(args, kwargs) as (attempt_args, attempt_kwargs):
                call.current.is_awaited = True
                # Observers use these two lists to flush and reset the test's async sessions.
                await await_all(call.current.before_body)
                call.result = await function(*attempt_args, **attempt_kwargs)
            if call.current.is_dead:
                await await_all(call.current.before_retry)
        return call.result

    is_step = advice in (STEP, AT_MOST_ONCE)
    is_async = looks_async(function) if is_step else inspect.iscoroutinefunction(function)
    wrapper: Any = functools.wraps(function)(awaited if is_async else plain)
    wrapper.flowactor_repeatable = wrapper
    wrapper.__signature__ = read_signature(function)  # ``getfullargspec`` does not unwrap
    return wrapper


# -- steps ----------------------------------------------------------------------------------------


def _observe_steps() -> None:
    """Patch ``Step.function`` so that a test's direct calls get a crash-tested wrapper. The engine
    still gets the plain function, because ``Trial.wrap`` observes its attempts.
    """
    original_property: Any = vars(Step)["function"]
    wrap = functools.cache(repeatable)

    def get(step: Any) -> Any:
        function, plan = original_property.fget(step), step._plan  # noqa: SLF001
        caller = str(sys._getframe(1).f_globals.get("__name__"))  # noqa: SLF001
        is_internal = caller.startswith("flowactor.") and caller != Step.__module__
        # False for a step of a library, and for a function that the test has patched in.
        # ``_declared`` begins with the function that the step was defined with.
        is_users = function is step._declared[0] and not _is_built_in(function)  # noqa: SLF001
        if is_internal or not is_users:
            return function
        if _is_repeatable(function):
            return function
        return wrap(
            function, step.name, STEP if plan.retry_of_new_calls.is_repeatable else AT_MOST_ONCE
        )

    def put(step: Any, function: Any) -> None:
        # A test that undoes its patch assigns the wrapper that ``get`` gave it.
        original_property.fset(step, function.__wrapped__ if _is_repeatable(function) else function)

    Step.function = property(get, put, doc=original_property.__doc__)  # type: ignore[method-assign, assignment]


def _is_built_in(function: Any) -> bool:
    return str(getattr(function, "__module__", "")).startswith(("flowactor.", "celery."))


# -- Celery, Django and other systems -------------------------------------------------------------


def _make_repeatable(function: Any, name: str, advice: Advice | Callable[[], Advice]) -> None:
    """Crash-test the calls of a function through any reference. It keeps its identity."""
    is_generator = inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)
    is_excluded = is_generator or _is_built_in(function) or _is_repeatable(function)
    if type(function) is FunctionType and not is_excluded:
        # ``redirect`` replaces the function's code, so the wrapper must call a copy of the
        # original.
        redirect(function, repeatable(copy_of(function), name, advice))
        vars(function)["flowactor_repeatable"] = function


def _celery_advice(app: Any, full_name: str, acks_late: object) -> Advice:
    """Choose the fixes that reports suggest for a Celery task, according to its settings."""
    if not acks_late:
        return EARLY_CELERY_TASK
    scheduled = (entry.get("task") for entry in (app.conf.beat_schedule or {}).values())
    return PERIODIC_CELERY_TASK if full_name in scheduled else CELERY_TASK


def _observe_celery(module: Any) -> None:
    """Wrap each Celery task when it is bound to its app.

    Several tasks may share a function, so each class gets wrappers with its own name and settings.
    ``__call__`` is wrapped too, because a worker calls it if a base class defines it.
    """
    bind = module.Task.bind.__func__

    def bound(cls: Any, app: Any) -> Any:
        result = bind(cls, app)  # it reads acks_late from the settings
        name = str(cls.name or cls.__name__).rpartition(".")[2]
        for attribute in ("run", "__call__"):
            value = inspect.getattr_static(cls, attribute)
            is_static = isinstance(value, staticmethod)
            function = value.__func__ if is_static else value
            if (is_static or inspect.isfunction(value)) and not _is_built_in(function):
                wrapper = repeatable(
                    function, name, lambda: _celery_advice(app, cls.name, cls.acks_late)
                )
                setattr(cls, attribute, staticmethod(wrapper) if is_static else wrapper)
        return result

    module.Task.bind = classmethod(bound)


def _declaring_celery_task(declare: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap Celery's task decorator so that it also patches the function in place. A project's own
    decorator or base class may keep a reference to the function, and call it directly.
    """

    def declared(*args: Any, **options: Any) -> Any:
        celery = sys.modules["celery"]
        app = args[0] if args and isinstance(args[0], celery.Celery) else celery.current_app

        def advice(function: Any) -> Advice:
            given = options.get("acks_late", getattr(options.get("base"), "acks_late", None))
            name = options.get("name") or app.gen_task_name(function.__name__, function.__module__)
            return _celery_advice(app, name, app.conf.task_acks_late if given is None else given)

        def noted(function: Any) -> Any:
            name = str(options.get("name") or getattr(function, "__name__", ""))
            _make_repeatable(function, name.rpartition(".")[2], lambda: advice(function))
            return function

        # A bare ``@app.task`` gets the function at once, whereas ``@app.task(...)`` returns a
        # decorator.
        if args and args[-1] is not app:
            return declare(*args[:-1], noted(args[-1]), **options)
        decorate = declare(*args, **options)
        return lambda function: decorate(noted(function))

    return declared


def _creating_django_task(check: Callable[[Any], None]) -> Callable[[Any], None]:
    """Wrap Django's ``Task.__post_init__``, so that each new task's function is crash-tested."""

    def created(task: Any) -> None:
        check(task)
        _make_repeatable(task.func, task.func.__name__, lambda: _django_advice(task))

    return created


def _django_advice(task: Any) -> Advice:
    """Choose the fixes that reports suggest for a Django task, according to its options."""
    if (conf := sys.modules.get("flowactor.ext.django.conf")) is None:
        return DJANGO_TASK
    tasks = conf.load().tasks
    queue = tasks.of(task.module_path, task.queue_name).queue or task.queue_name
    options = tasks.of(task.module_path, queue)
    if options.at_most_once:
        return AT_MOST_ONCE_TASK
    is_single = options.retry is not None and options.retry.rule().is_single
    return SINGLE_TASK if is_single and not is_transactional(task.func) else DJANGO_TASK


@contextmanager
def _enqueuing(attempt: ObservedAttempt, name: str) -> Iterator[None]:
    """Surround the eager execution of a task, which is one effect of the enqueuing attempt."""
    token = _ENQUEUED_BY.set(attempt)
    try:
        with attempt.happening(Effect(f"enqueuing {name.rpartition('.')[2]}")):
            yield
    finally:
        _ENQUEUED_BY.reset(token)


def _of_celery(
    attempt: ObservedAttempt, task: Any, *_: Any, **__: Any
) -> AbstractContextManager[None]:
    return _enqueuing(attempt, task.name)


def _of_django(attempt: ObservedAttempt, _: Any, result: Any) -> AbstractContextManager[None]:
    return _enqueuing(attempt, result.task.name)


def _observe_function(target: str, module: Any) -> None:
    """Crash-test the function that ``--crash-function MODULE:PATH`` names."""
    path = target.partition(":")[2]
    value = module
    for name in path.split("."):
        value = getattr(value, name, None)
    function = value.__func__ if inspect.ismethod(value) else value
    _make_repeatable(function, path, FUNCTION)
    if type(function) is not FunctionType:
        raise InvalidInput(
            f"--crash-function {target}: {module.__name__} has no function {path}. If a decorator"
            f" has replaced it with an object, name the attribute with the function, such as"
            f" {target}.fn"
        )


@functools.cache
def install(*, tasks: bool, functions: Collection[str]) -> None:
    """Observe direct calls of steps, of tasks if ``tasks`` is set, and of the named functions."""
    _observe_steps()
    for target in functions:
        when_imported(target.partition(":")[0], functools.partial(_observe_function, target))
    if tasks:
        when_imported("celery.app.task", _observe_celery)
        replace("celery.app.base:Celery.task", _declaring_celery_task)
        replace("celery.app:shared_task", _declaring_celery_task)
        surround("celery.app.task:Task.apply", _of_celery)
        for package in ("django.tasks", "django_tasks"):
            replace(f"{package}.base:Task.__post_init__", _creating_django_task)
            surround(f"{package}.backends.immediate:ImmediateBackend._execute_task", _of_django)
