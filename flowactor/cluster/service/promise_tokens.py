"""Keeps the tokens of promises from readers, because a token lets its holder answer the promise.

Workflow code passes a token on as an ordinary string, so it can be anywhere: in a step's argument,
a URL, a log line, an error, or the input of another run. The client's node therefore searches each
whole answer. Strings appear unbroken in its encoded form, even inside payloads, and a mask of the
same length keeps that form valid.

A token is a key of 32 hexadecimal digits, an underscore, and the workflow id in Base64. A user's
own string, such as a file name, may look similar. It stays unchanged unless its end names a run.

An exported history must be exact, or it could not be replayed. So a reader cannot export a
history with a promise or a token.
"""

import base64
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, Final

import attrs

from flowactor.cluster.service.revealing import Reveal
from flowactor.codec import records
from flowactor.errors import Forbidden, NotFound
from flowactor.limits import NAME_BYTES_MAX
from flowactor.machine.commands import CreatePromise
from flowactor.machine.events import PromiseSettled
from flowactor.machine.interaction.promises import SECRET_DIGITS, token_of
from flowactor.machine.replies import Rejected
from flowactor.protocol.requests import Answer, DescribeRun, HistoryPart, Request
from flowactor.protocol.validation import Serve

# The search is fast because the pattern begins with a literal. The second group may run past the
# end of the token, since encoded data continues with bytes that look like letters.
_TOKEN: Final = re.compile(rb"_(?<=([0-9a-f]{32})_)(?=([\w-]{2,%d}))" % (2 * NAME_BYTES_MAX))
_LOOKUPS_MAX: Final = 16
"""How many runs are looked up for one answer. Beyond that, all that may be a token is masked."""


async def without_promise_tokens(answer: Answer, request: Request, serve: Serve) -> Answer:
    """Return a reader's answer with the key of each token masked. ``serve`` looks up runs."""
    if isinstance(answer, HistoryPart):  # see ``check_exportable``
        return answer
    data = records.encode(answer)
    tokens = list(_TOKEN.finditer(data))
    if not tokens:
        return answer
    named = {getattr(each, "workflow_id", "") for each in _records_in((request.body, answer))}
    runs = _Runs(named - {""}, request, serve)
    masked = bytearray(data)
    for token in tokens:
        if await runs.has_one_named(token[2]):
            masked[token.start() - SECRET_DIGITS : token.start()] = b"*" * SECRET_DIGITS
    shown: Answer = records.decode(bytes(masked))
    return shown


def check_exportable(row: bytes, reveal: Reveal) -> None:
    """Raise ``Forbidden`` if a stored row of a history would tell a reader a promise's token."""
    record = reveal.answer(records.decode(row))
    tokens = _TOKEN.finditer(records.encode(record))
    has_promise = any(isinstance(x, CreatePromise | PromiseSettled) for x in _records_in(record))
    if has_promise or any(any(_workflow_ids(token[2])) for token in tokens):
        raise Forbidden(
            "exporting or replaying this run needs the role operator, because its history contains"
            " the token of a promise"
        )


class _Runs:
    """Finds out whether the end of a possible token names a run, for one answer.

    Args:
        named: the workflow ids that the answer is about.
    """

    def __init__(self, named: Iterable[str], request: Request, serve: Serve) -> None:
        # The start of such an id is enough, because a message may quote a token without its end.
        self._starts: Final = tuple({_encoded(workflow_id)[:4] for workflow_id in named})
        self._timeout_ms: Final = request.timeout_ms
        self._serve: Final = serve
        self._may_exist: Final[dict[str, bool]] = {}

    async def has_one_named(self, ending: bytes) -> bool:
        """False only if ``ending`` certainly does not begin with an encoded workflow id."""
        if ending.startswith(self._starts):
            return True
        for workflow_id in _workflow_ids(ending):
            if workflow_id not in self._may_exist:
                if len(self._may_exist) >= _LOOKUPS_MAX:
                    return True
                self._may_exist[workflow_id] = await self._look_up(workflow_id)
            if self._may_exist[workflow_id]:
                return True
        return False

    async def _look_up(self, workflow_id: str) -> bool:
        request = Request.without_session(DescribeRun(workflow_id, ""), timeout_ms=self._timeout_ms)
        answer = await self._serve(attrs.evolve(request, hides_values=True))
        return not (isinstance(answer, Rejected) and answer.code == NotFound.__name__)


def _encoded(workflow_id: str) -> bytes:
    """The end of the tokens of a run."""
    return token_of(workflow_id, "").removeprefix("_").encode()


def _workflow_ids(ending: bytes) -> Iterator[str]:
    """Yield each workflow id whose encoded form is a prefix of ``ending``, longest first."""
    for length in range(len(ending), 1, -1):
        with suppress(ValueError):  # it is not Base64, or not UTF-8
            workflow_id = base64.urlsafe_b64decode(ending[:length] + b"==").decode()
            if _encoded(workflow_id) == ending[:length]:
                yield workflow_id


def _records_in(value: Any) -> Iterator[object]:
    """Yield a record and all records inside it, at any depth."""
    if attrs.has(type(value)):
        yield value
        value = attrs.astuple(value, recurse=False)
    if isinstance(value, tuple):
        for item in value:
            yield from _records_in(item)
