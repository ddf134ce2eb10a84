"""The arguments of the tasks in a list of runs.

A list does not contain the inputs of its runs, so each task's history is read. The list refreshes
itself every few seconds, so the strings are cached. As in ``histories``, each account has its own
entries, because accounts may see different values.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

import anyio

from flowactor.client import Client
from flowactor.client.views.json_shapes import payload
from flowactor.client.views.values import brief, size
from flowactor.errors import FlowactorError
from flowactor.protocol.run_views import RunView
from flowactor.security import Account

_READ_SECONDS_MAX: Final = 2
"""How long a list waits for arguments. It then shows the arguments that have arrived."""
_DECODED_BYTES_MAX: Final = 64 * 1024
"""For larger arguments, a list shows only their size."""
_ARGUMENT_LENGTH_MAX: Final = 40
_CALL_LENGTH_MAX: Final = 400
_TOOLTIP_LENGTH_MAX: Final = 2000
_RUNS_MAX: Final = 2000


class ShownArguments(NamedTuple):
    """A task's arguments as in a call: for the row, where each is cut, and for its tooltip."""

    short: str
    long: str


class TaskCalls:
    """The arguments of the tasks that visitors have seen most recently."""

    def __init__(self) -> None:
        self._texts: Final[dict[tuple[Account, str], ShownArguments]] = {}

    async def read(
        self, account: Account, client: Client, runs: Sequence[RunView]
    ) -> dict[str, ShownArguments]:
        """Return the arguments of the tasks among ``runs``, by run id. Arguments are left out if
        the account may not read them, or if they do not arrive in time.
        """
        texts: dict[str, ShownArguments] = {}

        async def read_one(run: RunView) -> None:
            key = account, run.run_id
            if (text := self._texts.get(key)) is None:
                with suppress(FlowactorError):  # for example, the run has just been deleted
                    text = _arguments_in(await _input_of(client, run))
            if text is not None:
                texts[run.run_id] = text
                # Until a run has begun, a debounce may replace its input.
                if run.position or run.closed_ns:
                    self._texts[key] = text

        with anyio.move_on_after(_READ_SECONDS_MAX):
            async with anyio.create_task_group() as reads:
                for run in runs:
                    if run.task:
                        reads.start_soon(read_one, run)
        for key in list(self._texts)[:-_RUNS_MAX]:
            self._texts.pop(key, None)
        return texts


async def _input_of(client: Client, run: RunView) -> bytes:
    """Return the last input that a run has received before its step."""
    data = b""
    async for event in client.get_handle(run.workflow_id, run.run_id).events(follow=False):
        if event.kind == "input":
            data = event.payload
        elif event.kind == "step_scheduled":
            break
    return data


def _arguments_in(data: bytes) -> ShownArguments | None:
    """Write a task's arguments as in a call. None if the input is not a task's, or is encrypted."""
    if len(data) > _DECODED_BYTES_MAX:
        text = f"{size(len(data))} of arguments"
        return ShownArguments(text, text)
    match payload(data):
        case [{"args": list(args), "kwargs": dict(kwargs)}]:
            short = _call(args, kwargs, _ARGUMENT_LENGTH_MAX)
            long = _call(args, kwargs, _TOOLTIP_LENGTH_MAX // max(1, len(args) + len(kwargs)))
            return ShownArguments(
                _shortened(short, _CALL_LENGTH_MAX), _shortened(long, _TOOLTIP_LENGTH_MAX)
            )
        case _:
            return None


def _call(args: list[Any], kwargs: dict[str, Any], length_max: int) -> str:
    """Each argument is cut separately, so that a long one does not hide the others."""

    def shown(value: Any) -> str:
        return _shortened(brief(value), max(length_max, _ARGUMENT_LENGTH_MAX))

    return ", ".join([*map(shown, args), *(f"{name}={shown(x)}" for name, x in kwargs.items())])


def _shortened(text: str, length_max: int) -> str:
    return text if len(text) <= length_max else f"{text[: length_max - 1]}…"
