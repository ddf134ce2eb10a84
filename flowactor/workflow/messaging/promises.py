"""Lets workflow code wait for a value from the outside world, through a promise.

A promise's key is part of its token and of the history. It is first derived from the run's id and
random numbers, which anybody can repeat who may view the run and has its code. A replay must derive
the same value, so neither formula in ``_derived_key`` may change.

In runs that start at level 13, all but the first digits are then replaced with a keyed hash of that
value. The hash key is a secret of the cluster, which only activations on the owner use. Replays
take the key from the history, so they also work on a client and in another cluster. They still
compare the first digits, and so notice if the code now creates a different promise in this place.

**Rejected alternatives.**

- *A random key.* A restored cluster would repeat a step with another token, and therefore with
  another idempotency key. The links that were already sent would stop working too.
- *A secret in each run's start event.* A run that starts again after a restore would get another
  one, and every run would pay for it, whether it has promises or not.
"""

from collections.abc import Generator
from hashlib import blake2b
from typing import Any, Final, Generic, Self, TypeVar, overload

from flowactor.errors import WorkflowMisuse
from flowactor.levels import SECRET_PROMISES, STABLE_KEYS
from flowactor.machine.commands import CreatePromise
from flowactor.machine.events import PromiseSettled
from flowactor.machine.execution.call_identities import digest_of
from flowactor.machine.forks.failed_calls import promise_call
from flowactor.machine.interaction.promises import SECRET_DIGITS, token_of
from flowactor.workflow.engine import call_sites
from flowactor.workflow.engine.context import current
from flowactor.workflow.engine.readings import (
    recorded_error,
    recorded_result,
)
from flowactor.workflow.engine.scheduler import Scheduler
from flowactor.workflow.engine.tasks import Task, Wait, suspend
from flowactor.workflow.guards.awaits import must_await

T = TypeVar("T")


class Promise(Generic[T]):
    """A value that is supplied from outside the workflow. Create one with ``fa.promise``.

    Attributes:
        token: the token to pass to ``client.resolve``. It is unguessable and URL-safe.
        type: the type of the promised value.
    """

    def __init__(self, token: str, value_type: Any) -> None:
        self.token: Final = token
        self.type: Final = value_type
        self._answer: PromiseSettled | None = None
        self._waiting: Final[dict[Task, None]] = {}

    @property
    def done(self) -> bool:
        """True if it was resolved or rejected."""
        return self._answer is not None

    @must_await
    async def wait(self) -> T:
        """Return the value passed to ``client.resolve``, or raise the error passed to
        ``client.reject``. Any number of branches may wait, before or after the promise is answered.
        """
        scheduler = current("Promise.wait")
        task = await scheduler.blocking_task("Promise.wait")
        if self._answer is None:
            self._waiting[task] = None
            await suspend(_PromiseWait(self._waiting, task))
        else:
            await scheduler.count_turn()  # lets the scheduler detect an endless loop of such waits
        assert self._answer is not None, "only the answer wakes the task"
        if self._answer.failure is not None:
            _failed_call = promise_call(self._answer.key)  # ``error_sources`` reads this local
            raise recorded_error(self._answer.failure)
        value: T = recorded_result(
            self._answer.value,
            self.type,
            "value of the promise",
            keeps_type=True,
            is_returned=False,  # a caller has sent the value, rather than a function returning it
        )
        return value

    def __await__(self) -> Generator[Any, None, T]:
        return self.wait().__await__()

    def _settle(self, scheduler: Scheduler, answer: PromiseSettled) -> None:
        self._answer = answer
        for task in self._waiting:
            scheduler.wake(task)
        self._waiting.clear()

    def __deepcopy__(self, memo: object) -> Self:
        return self  # queries share it, as they cannot change it


class _PromiseWait(Wait):
    __slots__ = ("_task", "_waiting")

    def __init__(self, waiting: dict[Task, None], task: Task) -> None:
        self._waiting = waiting
        self._task = task

    def abort(self) -> bool:
        del self._waiting[self._task]
        return True


@overload
def promise(type: type[T]) -> Promise[T]: ...
@overload
def promise(type: object) -> Promise[Any]: ...
def promise(type: Any) -> Promise[Any]:  # noqa: A002 - the name in the public API
    """Create a promise for a value of the given type. Give its ``token`` to whoever will supply the
    value.

    Raises:
        WorkflowMisuse: the caller is not workflow code, or ``type`` is not a type.
    """
    scheduler = current("fa.promise")
    scheduler.check_writable("fa.promise")
    scheduler.check_not_actor("fa.promise", "let a child wait for it, with on_end=")
    expects = check_type("fa.promise", type)
    key = _derived_key(scheduler)
    if scheduler.level >= SECRET_PROMISES:
        key = _recorded_key(scheduler, key) or secret_key(key, scheduler.promise_secret)
    task = scheduler.task
    token = token_of(scheduler.info.workflow_id, key)
    created = scheduler.promises[key] = Promise[Any](token, type)
    scheduler.emit(CreatePromise(key, expects, call_sites.here(task.site if task else "")))
    return created


def _derived_key(scheduler: Scheduler) -> str:
    """Return a key that tells the next promise apart from all others, but is not secret."""
    task = scheduler.task
    info = scheduler.info
    # ``__init__`` and plain handlers have no task, so they use the number of open promises.
    ordinal = len(scheduler.promises) if task is None else task.next_key("", "promise ")
    drawn = scheduler.random.getrandbits(128)
    if scheduler.level >= STABLE_KEYS:  # the token is the same in a restored cluster
        call_identity = (
            scheduler.identity_of(task, ordinal) if task and isinstance(ordinal, tuple) else b""
        )
        return digest_of(
            scheduler.identity or info.run_id, f"{drawn:x}", call_identity or ordinal
        ).hex()
    seed = (info.run_id, info.started_ns, ordinal, drawn)
    return blake2b(repr(seed).encode(), digest_size=16).hexdigest()


def _recorded_key(scheduler: Scheduler, derived: str) -> str | None:
    """In a replay, return the key that the history has for this promise."""
    recorded = scheduler.replay.records.next
    if type(recorded) is CreatePromise and recorded.key.startswith(derived[:-SECRET_DIGITS]):
        return recorded.key
    return None


def secret_key(derived: str, secret: str) -> str:
    """Replace the end of a derived key with digits that cannot be computed without the secret."""
    digest = blake2b(derived.encode(), key=secret.encode(), digest_size=SECRET_DIGITS // 2)
    return derived[:-SECRET_DIGITS] + digest.hexdigest()


def check_type(what: str, hint: object) -> str:
    """The name of a type, for people.

    Raises:
        WorkflowMisuse: it is a value.
    """
    if isinstance(hint, str | bytes | int | float | list | dict | tuple):
        raise WorkflowMisuse(f"{what} takes the type of its values, such as str, not {hint!r:.80}")
    return hint.__name__ if isinstance(hint, type) else f"{hint!r:.200}"


def settle_promise(scheduler: Scheduler, answer: PromiseSettled) -> None:
    """Give a promise its answer, if the code still has it."""
    if waiting := scheduler.promises.pop(answer.key, None):
        waiting._settle(scheduler, answer)  # noqa: SLF001  # one module, one owner
