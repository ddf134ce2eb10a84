"""Checkpoints: ``fa.compute`` in the body of a step. Later attempts reuse the recorded results.

A call's key consists of its name, the number of earlier calls with that name, and the key of the
enclosing call: ``plan``, ``plan#1``, ``plan#1/search``.
"""

import inspect
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from typing import Any, Final, Protocol, cast

from attrs import evolve

from flowactor.codec import payloads
from flowactor.errors import NonRetryableError, WorkflowMisuse
from flowactor.limits import CHECKPOINT_OVERHEAD_BYTES, CHECKPOINTS_BYTES_MAX
from flowactor.workflow.engine.signatures import signature_of
from flowactor.workflow.names import checked_name
from flowactor.workflow.step_calls import StepInfo, current_step, described_by, outside_a_step

_ESCAPES: Final = str.maketrans({"%": "%25", "/": "%2F", "#": "%23"})


class CheckpointStore(Protocol):
    """The further methods of a ``Reporter`` whose step has ``StepInfo.checkpoints``. The body
    awaits them in its own event loop.
    """

    async def load_checkpoints(self) -> dict[str, bytes]:
        """Return the payloads that earlier attempts have recorded, by key."""

    async def save_checkpoint(self, key: str, value: bytes) -> None:
        """Record a payload, and return once it is committed. Saving a key twice is harmless."""


def checkpoint_bytes(key: str, value: bytes) -> int:
    """How much a checkpoint counts towards ``CHECKPOINTS_BYTES_MAX``."""
    return len(key) + len(value) + CHECKPOINT_OVERHEAD_BYTES


class _Results:
    """The results that all attempts of a step have recorded so far."""

    def __init__(self, store: CheckpointStore, values: dict[str, bytes]) -> None:
        self.values: Final = values
        self.uncommitted: Final[set[str]] = set()
        self._store: Final = store
        self._size = sum(checkpoint_bytes(*item) for item in values.items())

    def add(self, key: str, value: bytes) -> None:
        size = self._size + checkpoint_bytes(key, value)
        if size > CHECKPOINTS_BYTES_MAX:
            raise NonRetryableError(
                f"compute {key}: the results of fa.compute in one step may have"
                f" {CHECKPOINTS_BYTES_MAX >> 20} MiB in total, and this result does not fit. Split"
                " the step, or store large results with fa.Blobs and return the reference"
            )
        self._size, self.values[key] = size, value
        self.uncommitted.add(key)

    async def commit(self, key: str) -> None:
        await self._store.save_checkpoint(key, self.values[key])
        self.uncommitted.discard(key)


class _Name:
    """The calls with one name in one scope.

    Attributes:
        count: how many of them have returned a result.
        failed: the inputs of the last call, if it failed or was cancelled.
    """

    __slots__ = ("count", "failed", "is_running")

    def __init__(self) -> None:
        self.count = 0
        self.failed: tuple[Any, ...] | None = None
        self.is_running = False


class Checkpoints:
    """Numbers the calls of ``fa.compute`` in one attempt of a step, or inside one such call."""

    __slots__ = ("_names", "_prefix", "_results")

    def __init__(self, prefix: str = "", results: _Results | None = None) -> None:
        self._prefix: Final = prefix
        self._results = results
        self._names: Final[dict[str, _Name]] = {}

    async def compute(
        self,
        info: StepInfo,
        name: str,
        function: Callable[..., Any],
        args: tuple[Any, ...],
        returns: Any,
    ) -> Any:
        """Return the recorded result of this call, or call the function and record its result.

        ``info`` describes the caller, and ``returns`` is the type hint of the result.
        """
        calls = self._begin(name, function, args)
        key = self._prefix + name.translate(_ESCAPES) + (f"#{calls.count}" if calls.count else "")
        where = f"result of compute {key}"
        try:
            results = self._results or await self._load(cast("CheckpointStore", info.reporter))
            if key not in results.values:
                inner = Checkpoints(f"{key}/", results)
                own_key = _idempotency_key(info.idempotency_key, key)
                with described_by(evolve(info, idempotency_key=own_key, checkpoints=inner)):
                    value = function(*args)
                    if inspect.isawaitable(value):
                        value = await value
                results.add(key, payloads.encode_payload(value, returns, where))
            if key in results.uncommitted:
                await results.commit(key)
            calls.count, calls.failed = calls.count + 1, None
        except BaseException:
            calls.failed = _inputs(function, args)
            raise
        finally:
            calls.is_running = False
        return payloads.decode_payload(results.values[key], returns, where)

    def _begin(self, name: str, function: object, args: tuple[Any, ...]) -> _Name:
        """Refuse a call that a later attempt could mistake for another one."""
        calls = self._names.get(name) or self._names.setdefault(name, _Name())
        if calls.is_running:
            raise WorkflowMisuse(
                f"two calls of fa.compute({name!r}, ...) run at the same time, so a later attempt"
                " could swap their results. Give each call its own name, such as"
                f' f"{name} {{item.id}}"'
            )
        if calls.failed is not None and _differ(calls.failed, _inputs(function, args)):
            raise WorkflowMisuse(
                f"fa.compute({name!r}, ...) has failed, and is now called with other arguments."
                " Errors are not recorded, so a later attempt would mix up the two calls. Give"
                " each call its own name, or catch the error inside the function and return it as"
                " a value"
            )
        calls.is_running = True
        return calls

    async def _load(self, store: CheckpointStore) -> _Results:
        values = await store.load_checkpoints()
        if self._results is None:  # a concurrent call may have been faster
            self._results = _Results(store, values)
        return self._results


async def compute_in_step(name: str, function: object, args: tuple[Any, ...], retry: object) -> Any:
    """``fa.compute`` for a caller that is not workflow code."""
    info, where = current_step(), f"compute {checked_name(name, 'compute')}"
    if info is None:
        raise outside_a_step(f"{where} works only inside a workflow's run and handlers, or")
    if info.checkpoints is None:
        advice = (
            "only async steps have checkpoints: write 'async def'"
            if info.is_plain
            else "the process that executes it cannot record checkpoints"
        )
        raise WorkflowMisuse(f"{where} does not work in step {info.name}, because {advice}")
    if retry is not None:
        raise WorkflowMisuse(
            f"{where} takes no retry= inside a step. An error fails the attempt, so set the retry"
            " policy on the step"
        )
    if not callable(function):
        if inspect.iscoroutine(function):
            function.close()
        raise WorkflowMisuse(
            f"{where} needs a function and then its arguments, not {function!r:.80}"
        )
    signature = signature_of(function, f"arguments of {where}", len(args))
    returns = signature and signature.returns
    return await info.checkpoints.compute(info, name, function, args, returns)


def _idempotency_key(outer: str, key: str) -> str:
    """The step's key with a digest, because APIs limit the length of idempotency keys. The key of
    a step ends with ``#`` and a number, so the two kinds never collide.
    """
    step, _, rest = outer.rpartition("#")
    digest = blake2b(key.encode(), digest_size=12).hexdigest()
    return f"{step}#{rest.partition(':')[0]}:{digest}"


def _inputs(function: object, args: tuple[Any, ...]) -> tuple[Any, ...]:
    """The arguments of a call, including those that a partial, a method or a lambda has bound."""
    if isinstance(function, partial):
        return _inputs(function.func, (*function.args, *args, *function.keywords.values()))
    if inspect.ismethod(function):
        return (*args, function.__self__)
    if not inspect.isfunction(function):
        return args
    bound = list(function.__defaults__ or ())
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # the variable has no value yet
            bound.append(cell.cell_contents)
    return (*args, *bound)


def _differ(before: tuple[Any, ...], now: tuple[Any, ...]) -> bool:
    """True if two calls have different values as arguments. Objects that are compared by identity,
    such as connections, do not count.
    """
    for one, other in zip(before, now, strict=False):
        equality: object = type(one).__eq__
        if one is not other and equality is not object.__eq__:
            with suppress(TypeError, ValueError):  # arrays have no truth value
                if one != other:
                    return True
    return False
