"""The part of a transactional step that does not depend on the database library.

An integration runs the step's function in one transaction, in this order:

1. It inserts a row with ``OnceCall.key``. An overlapping attempt would wait at this insert, so
   ``lost_attempts`` first makes sure that it does not wait for a lost process.
2. If the key exists, it returns ``OnceCall.load`` of that row's result.
3. Otherwise it calls the function, writes ``OnceCall.dump`` of the result to the row, and commits.
   On PostgreSQL, this write is an upsert. An update would read the table, and at SERIALIZABLE that
   makes all concurrent steps conflict with each other.
4. It calls the callbacks that wait for the commit, and reports their errors with
   ``OnceCall.callback_error``.

The key is the hash of the step's ``original_key``, which survives a fork.

The stored result begins with a digest of the function's arguments and the number of the attempt. A
later attempt of the same run always gets the result. Any other caller with the same key, such as a
fork or a run that was restored from a backup, gets it only for the same arguments.

If the node has keys, all of that is encrypted (``codec.row_keys``). Only the existence of the row
decides whether the function is called, so a row that cannot be read never lets it run again.
"""

import hashlib
import inspect
import struct
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cached_property
from typing import Any, Final

from attrs import frozen

import flowactor as fa
from flowactor._support.lazy_annotations import read_signature, resolvable_hints
from flowactor.ext import system
from flowactor.extending import (
    RowKeys,
    advise_retry,
    decode_value,
    encode_value,
    result_key,
    step_or_call_info,
)

_USED: Final = weakref.WeakValueDictionary[tuple[int, str], fa.StepInfo]()
"""The attempts that have made their transactional call, by the ``id`` of their ``StepInfo`` and the
call's idempotency key. The tasks of a graph share the attempt, but have keys of their own.
"""
_HEADER: Final = struct.Struct(">32sQ")
"""The header of a stored result: the digest of the arguments, and the number of the attempt."""
_KEY_WAIT_SECONDS: Final = 5
"""The pause between attempts that wait for the key of their row."""


class Once:
    """A transactional function.

    Args:
        function: provides the name for error messages, and the type of the result.
    """

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function: Final = function

    @property
    def name(self) -> str:
        """The name of the function."""
        return self._function.__name__

    @cached_property
    def result_type(self) -> Any:
        """Resolved on first use, because it may name a class that is defined further down. The
        function has run by then, so a hint that cannot be resolved must not be an error.
        """
        hints, _ = resolvable_hints(self._function)
        return hints.get("return", Any)

    @cached_property
    def _signature(self) -> inspect.Signature:
        return read_signature(self._function)

    @contextmanager
    def call(self, args: Sequence[object], kwargs: Mapping[str, object]) -> Iterator["OnceCall"]:
        """Enter this around the transaction, with the arguments that the function was given.

        Raises:
            WorkflowMisuse: no step is running.
            NonRetryableError: the step has already made a transactional call. Both calls would have
                the same key, so the second would be skipped.
        """
        info, attempt = fa.step_info(), step_or_call_info()
        use = (id(attempt), info.idempotency_key)
        if use in _USED:
            raise fa.NonRetryableError(
                f"step {info.name} calls {self.name} after another function that is decorated with"
                " once. A step has only one such transaction: do all its writes in one function,"
                " or make each function a step"
            )
        given = self._signature.bind(*args, **kwargs).arguments
        _USED[use] = attempt
        key = hashlib.sha256(result_key().encode()).hexdigest()
        try:
            yield OnceCall(
                key, info.workflow_id, info.run_id, info.name, self, info, _digest(given)
            )
        except BaseException:
            del _USED[use]  # a wrapper may try again, for example after a deadlock
            raise


def _digest(arguments: Mapping[str, object]) -> bytes:
    """A hash of the arguments. A step may also pass objects that flowactor cannot store."""
    digest = hashlib.sha256()
    for value in arguments.values():
        try:
            digest.update(fa.encode_value(value))
        except fa.InvalidInput:
            digest.update(repr(value).encode(errors="replace"))
    return digest.digest()


@frozen
class OnceCall:
    """One call of a transactional function.

    Attributes:
        key: 64 characters that are the same in all attempts, and in forks that resume the step.
        workflow_id, run_id, step: stored with the key, so that pruning can tell whether it is still
            needed. A fork with another workflow id replaces both ids with its own.
    """

    key: str
    workflow_id: str
    run_id: str
    step: str
    _once: Once
    _info: fa.StepInfo
    # The digest of the arguments, not their encoding.
    _arguments: bytes

    @property
    def _keys(self) -> RowKeys:
        return self._info.row_keys or RowKeys()

    def dump(self, result: object) -> bytes:
        """Encode the function's result. If that fails, the transaction must be rolled back."""
        try:
            value = encode_value(result, self._once.result_type)
        except fa.InvalidInput as error:
            raise fa.NonRetryableError(
                f"the result of {self._once.name} cannot be stored, so its transaction is rolled"
                f" back: {error}"
            ) from error
        data = _HEADER.pack(self._arguments, self._info.attempt) + value
        return self._keys.seal(data, self.key, system.random_bytes)

    def callback_error(self, error: Exception) -> fa.NonRetryableError:
        """The error to raise if a callback has failed after the commit. A retry would return the
        stored result without calling the callback, so it would hide the failure.
        """
        return fa.NonRetryableError(
            f"step {self.step} has committed its transaction, but a callback that runs after the"
            f" commit then raised {error!r:.200}. A retry would skip the callbacks, so do their"
            " work by hand and fork the run. To have such work retried, move it to a step of its"
            " own"
        )

    def load(self, data: bytes | memoryview | None) -> Any:
        """Decode the result that an earlier attempt has committed.

        Raises:
            NonRetryableError: the result belongs to other arguments, in a fork or after a restore
                from a backup. A retry is the same call even if it passes, say, the current time.
                It is also raised if the row is damaged.
            KeyMissing: the node lacks the row's key. The step is retried until it has the key.
        """
        if data is None:
            raise fa.NonRetryableError(
                f"an earlier attempt of step {self.step} committed its connection before"
                f" {self._once.name} returned, so only some of its writes may exist. Check them,"
                f" delete the bookkeeping row with the key {self.key}, and fork the run"
            )
        info = self._info
        data = self._opened(bytes(data))
        (arguments, attempt) = _HEADER.unpack_from(data)
        # ``original_run_id`` is set in a fork that resumes the step.
        is_retry = not info.original_run_id and info.attempt > attempt
        if arguments != self._arguments and not is_retry:
            raise fa.NonRetryableError(
                f"step {self.step} has already committed {self._once.name} with other arguments,"
                " so it was not called again. To keep those writes, pass the original arguments."
                " To replace them, undo them and delete the bookkeeping row with the key"
                f" {self.key}. Then fork the run"
            )
        return decode_value(data[_HEADER.size :], self._once.result_type)

    def _opened(self, data: bytes) -> bytes:
        problem = (
            f"step {self.step} has already committed {self._once.name}, so it was not called again."
            f" But its result, in the bookkeeping row with the key {self.key}, cannot be read"
        )
        try:
            return self._keys.open(data, self.key)
        except fa.KeyMissing as cause:
            error = fa.KeyMissing(f"{problem}: {cause}", cause.key_id)
            advise_retry(error, is_counted=False, delay=_KEY_WAIT_SECONDS)
            raise error from None
        except fa.UnsealError as cause:
            raise fa.NonRetryableError(
                f"{problem}: {cause}. Restore the row from a backup of your database, and retry"
                " the run"
            ) from None
