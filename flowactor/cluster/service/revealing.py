"""Turns the stored values in an answer into what its caller may see.

The client's node sets ``Request.hides_values`` for an account with the role ``reader``, and the
flag travels with a relayed request. Views then have ``{"$sealed": "k1"}`` in place of each
encrypted value, and errors keep only their type. Requests that ask for nothing but values get
``Forbidden``. A reader may still wait for a run: ``Ended.withheld`` then tells the client why it
has no result.
"""

from functools import lru_cache
from typing import Final, TypeVar

from attrs import evolve

from flowactor.codec.records import encode_plain
from flowactor.codec.sealing import Sealer, key_id_of
from flowactor.errors import FlowactorError, Forbidden, UnsealError
from flowactor.machine.failures import Failure
from flowactor.machine.replies import Rejected
from flowactor.machine.values.record_values import Conversion, converted
from flowactor.machine.values.sealed_failures import is_sealed_failure, open_failure
from flowactor.machine.values.sealed_records import opened
from flowactor.protocol.calls import ActorRowsPage, AnswersPage, StreamPage, UpdateState
from flowactor.protocol.requests import Answer, Ended, PayloadAnswer, VariableView
from flowactor.protocol.run_views import RunView

T = TypeVar("T")

_VALUES: Final = (ActorRowsPage, AnswersPage, PayloadAnswer, StreamPage, UpdateState, VariableView)
"""Programs decode the values in these answers, so they must never get a placeholder."""
_SEALERS_MAX: Final = 64
"""Only tests and simulations have more than one node in a process."""
_HIDDEN_MISMATCH: Final = "the details may contain values, so only operators can see them"


def placeholder(key_id: str) -> bytes:
    """The payload that a view shows in place of an encrypted value."""
    return encode_plain({"$sealed": key_id})


class Reveal:
    """Opens values for one kind of caller.

    A view shows a placeholder for each value that the caller may not see, or that this node cannot
    open. An operator can therefore still inspect a run whose key is missing.

    Args:
        hides: the caller must not see encrypted values.
    """

    def __init__(self, sealer: Sealer, *, hides: bool) -> None:
        self._sealer: Final = sealer
        self._hides: Final = hides
        # The three functions convert payloads, the inputs of runs, and errors.
        self._in_views: Final = Conversion(self._payload, self._payload, self.failure)

    def answer(self, answer: Answer) -> Answer:
        """Return the answer for the caller.

        Raises:
            UnsealError: the caller has asked for a value that this node cannot open.
        """
        if isinstance(answer, Ended):
            return self._ended(answer)
        if isinstance(answer, _VALUES):  # ``check_reader`` has refused those who may not see them
            return opened(answer, self._sealer)
        return converted(answer, self._in_views)

    def _ended(self, ended: Ended) -> Ended:
        """Anybody may wait for a run and learn its status, even without getting its result."""
        # Find a key that encrypts the result, the error or one of its causes. Empty means none.
        key_id = key_id_of(ended.result)
        failure = ended.failure
        while failure is not None and not key_id:
            key_id = key_id_of(failure.details) if is_sealed_failure(failure) else ""
            failure = failure.cause
        error: FlowactorError = Forbidden(
            "reading the result of a run needs the role operator, because this cluster encrypts"
            " values"
        )
        is_forbidden = self._hides and key_id != ""
        if not is_forbidden:
            try:
                return opened(ended, self._sealer)
            except UnsealError as unreadable:
                error = unreadable
        withheld = Rejected(type(error).__name__, str(error))
        return evolve(converted(ended, self._in_views), withheld=withheld)

    def run_view(self, view: RunView) -> RunView:
        """Remove the text of a mismatch for a caller who may not see the values in it."""
        if view.diverged and self._hides and self._sealer.keys is not None:
            return evolve(view, diverged=_HIDDEN_MISMATCH)
        return view

    def failure(self, failure: Failure) -> Failure:
        """Return an error for a view. If it stays encrypted, its message names the key."""
        if not is_sealed_failure(failure):
            cause = failure.cause and self.failure(failure.cause)
            return failure if cause is failure.cause else evolve(failure, cause=cause)
        if not self._hides:
            try:
                return open_failure(failure, self._sealer)
            except UnsealError:
                pass
        return Failure(failure.error_type, failure.message, retryable=failure.retryable)

    def failures_in(self, record: T) -> T:
        """Apply ``failure`` to all errors in a record. Its payloads stay as they are."""
        return converted(record, Conversion(_unchanged, _unchanged, self.failure))

    def _payload(self, data: bytes) -> bytes:
        if self._hides and (key_id := key_id_of(data)):
            return placeholder(key_id)
        try:
            return self._sealer.open(data)
        except UnsealError as error:
            return placeholder(error.key_id)


@lru_cache(_SEALERS_MAX)
def reveal_for(sealer: Sealer, *, hides: bool) -> Reveal:
    """Return a ``Reveal`` that all such requests share."""
    return Reveal(sealer, hides=hides)


def _unchanged(data: bytes) -> bytes:
    return data
