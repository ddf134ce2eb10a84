"""Replays exported histories with the current code, before it is deployed.

A change of workflow code is safe for open runs if all of their histories still replay: in each
activation the code must issue the same commands as before. ``docs/guides/changing_code.md``
explains how to export histories and where to keep them.
"""

import enum
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from os import PathLike
from pathlib import Path

from attrs import evolve, frozen

from flowactor._support.conversions import to_path
from flowactor._support.lazy_names import import_everything
from flowactor._support.text import open_text
from flowactor.client.exports import HISTORY_SUFFIX, ExportedHistory, read_histories
from flowactor.cluster.runs.trio_isolation import without_trio
from flowactor.codec.escaping import escaped, escaped_message
from flowactor.codec.sealing import Sealer
from flowactor.errors import DeterminismViolation, MalformedDataError, UnsealError
from flowactor.identity import describe_types
from flowactor.machine.commands import Command, FailRun
from flowactor.machine.values.sealed_records import opened
from flowactor.security.key_file import read_ring
from flowactor.security.keys import Keys
from flowactor.workflow import (
    App,
    Divergence,
    Interpreter,
    Mismatch,
    RunInfo,
    decode_failure,
    find_divergence,
)
from flowactor.workflow.engine.interpreter import UnhandledSignal, UnreadableValue
from flowactor.workflow.engine.python_versions import python_advice
from flowactor.workflow.engine.replay import unread_events
from flowactor.workflow.engine.retries.earlier_calls import UndecidedCall

__all__ = [
    "Replayed",
    "Report",
    "Source",
    "Verdict",
    "assert_replays",
    "histories_in",
    "replay_histories",
]

Source = ExportedHistory | str | PathLike[str]
"""A history, a file with any number of histories, or a folder that contains such files at any
depth.
"""

_HASH_SEED_HINT = (
    "Nodes run with PYTHONHASHSEED=0 and this process does not: code that iterates over a set may "
    "only disagree because of that."
)


class Verdict(enum.Enum):
    """The result for one history."""

    OK = "ok"
    MISMATCH = "mismatch"
    """The code asks for something else than was recorded."""
    ESCAPE = "escape"
    """The code uses a clock, randomness or a file of its process."""
    UNREGISTERED = "unregistered"
    """The app has no such type, or not in this version."""
    UNREADABLE = "unreadable"
    """The history is incomplete, has an unknown format, or needs a key that was not given."""


@frozen
class Replayed:
    """The result for one history, with details.

    Attributes:
        source: the file it was read from; empty for an ``ExportedHistory``.
        verdict: whether it agrees with the code, or why this is unknown.
        info: identifies the run; None if the history could not be read.
        status: how the run had ended when it was exported, or ``open``.
        activations: the number of recorded activations.
        position: the first activation that differs, counted from 0.
        mismatch: the recorded and the issued command, if they differ.
        problem: the explanation in one line, or in several if it shows both sides. With the
            verdict ``OK``, it is the question of a retry that waits for an answer.
    """

    source: str
    verdict: Verdict
    info: RunInfo | None = None
    status: str = ""
    activations: int = 0
    position: int | None = None
    mismatch: Mismatch | None = None
    problem: str = ""

    @property
    def name(self) -> str:
        """The workflow id if it is known, else the file."""
        return self.info.workflow_id if self.info else self.source

    def __str__(self) -> str:
        if self.info is None:
            return escaped_message(f"{escaped(self.source)}: {self.verdict.value}: {self.problem}")
        origin = f", {self.source}" if self.source else ""
        who = f"{self.info.workflow_id} ({self.info.workflow_type} v{self.info.version}{origin})"
        verdict = f"{self.verdict.value}: {self.problem}"
        if self.verdict is Verdict.OK:
            verdict = self.problem or "ok"
        return f"{escaped(who)}: {escaped_message(verdict)}"


@frozen
class Report:
    """The results of all histories, in the given order. ``str()`` describes everything that is
    wrong.
    """

    results: tuple[Replayed, ...]

    @property
    def failed(self) -> tuple[Replayed, ...]:
        """The histories that differ from the code or could not be compared."""
        return tuple(result for result in self.results if result.verdict is not Verdict.OK)

    @property
    def agrees(self) -> bool:
        """True if all histories agree with the code, and there is at least one."""
        return bool(self.results) and not self.failed

    @property
    def summary(self) -> str:
        """The numbers in one line."""
        counts = Counter(result.verdict.value for result in self.failed)
        wrong = ", ".join(f"{count} {verdict}" for verdict, count in counts.items())
        good = len(self.results) - len(self.failed)
        return f"{good} of {len(self.results)} histories agree with the code" + (
            f"; {wrong}" if wrong else ""
        )

    @property
    def hint(self) -> str:
        """A possible cause of mismatches other than the code; empty if there is none."""
        has_mismatch = any(result.verdict is Verdict.MISMATCH for result in self.results)
        return _HASH_SEED_HINT if has_mismatch and sys.flags.hash_randomization else ""

    def check(self) -> None:
        """Raise an error unless all histories agree with the code.

        Raises:
            DeterminismViolation: a history differs, or there is none. Describes each difference.
        """
        if not self.agrees:
            raise DeterminismViolation(str(self))

    def __str__(self) -> str:
        return "\n".join([*map(str, self.failed), *filter(None, (self.hint,)), self.summary])


def replay_histories(
    app: App,
    histories: Iterable[Source],
    *,
    strict: bool = True,
    keys: str | PathLike[str] | None = None,
) -> Report:
    """Replay each history with the code of its type and version.

    Has no side effects: steps are not executed, and workflow logs are not written.

    Args:
        app: the code.
        histories: exported histories, or files and folders with them.
        strict: also report any use of this process's clocks, random numbers and files, which differ
            between nodes.
        keys: the key file, if the histories come from nodes that encrypt values.

    Raises:
        OSError: a file or folder does not exist or cannot be read.
        ConfigurationError: the key file cannot be used.
    """
    return Report(tuple(_replayed(app, histories, sealer_of(keys), strict=strict)))


def sealer_of(keys: str | PathLike[str] | None) -> Sealer:
    """The sealer that opens the values of histories. Without a key file, it only decompresses
    them.
    """
    return Sealer(None if keys is None else Keys(read_ring(to_path(keys))))


def assert_replays(
    app: App, *histories: Source, strict: bool = True, keys: str | PathLike[str] | None = None
) -> None:
    """Assert that there is at least one history, and that all histories replay with this code.

    Args:
        app: the code.
        *histories: exported histories, or files and folders with them.
        strict: see ``replay_histories``.
        keys: the key file, if the histories come from nodes that encrypt values.

    Raises:
        AssertionError: a history does not match. The message describes each difference.
        OSError: a file or folder does not exist or cannot be read.
    """
    __tracebackhide__ = True
    report = replay_histories(app, histories, strict=strict, keys=keys)
    if not report.agrees:
        raise AssertionError(str(report))


def _replayed(
    app: App, histories: Iterable[Source], sealer: Sealer, *, strict: bool
) -> Iterator[Replayed]:
    for given in histories:
        if isinstance(given, ExportedHistory):
            yield _replay(app, "", given, sealer, strict=strict)
            continue
        for source, history in histories_in(Path(given)):
            if isinstance(history, ExportedHistory):
                yield _replay(app, source, history, sealer, strict=strict)
            else:
                yield Replayed(source, Verdict.UNREADABLE, problem=str(history))


def histories_in(path: Path) -> Iterator[tuple[str, ExportedHistory | MalformedDataError]]:
    """The histories in a file or folder, with their files. Never empty: without histories it yields
    an error, which would otherwise look like agreement.
    """
    files = sorted(path.rglob(f"*{HISTORY_SUFFIX}")) if path.is_dir() else [path]
    if not files:
        yield str(path), MalformedDataError(f"no file in this folder ends in {HISTORY_SUFFIX}")
    for file in files:
        is_empty = True
        # An invalid byte fails the checksum of its own history, and the others are still read.
        with file.open("rb") as binary, open_text(binary, "replace") as text:
            for history in read_histories(line.encode() for line in text):
                is_empty = False
                yield str(file), history
        if is_empty:
            yield str(file), MalformedDataError("this file holds no history")


def _replay(
    app: App, source: str, history: ExportedHistory, sealer: Sealer, *, strict: bool
) -> Replayed:
    """Decrypt one history, and replay it with the app's code for its type and version."""
    import_everything()  # a lazy import in workflow code would be reported as file access
    info = history.info
    result = Replayed(source, Verdict.OK, info, history.status)
    try:
        rows = opened(history.rows, sealer)
        past = evolve(history, rows=rows).activations()
    except (MalformedDataError, UnsealError) as error:
        return evolve(result, verdict=Verdict.UNREADABLE, problem=str(error))
    result = evolve(result, activations=len(past))
    definition = app.find(info.workflow_type, info.version)
    if definition is None:
        listed = describe_types(app.registered) or "nothing"
        problem = f"not in this app; it has: {listed}"
        return evolve(result, verdict=Verdict.UNREGISTERED, problem=problem)
    # As on a node, ``without_trio`` hides the caller's event loop from the workflow's code.
    interpreter = Interpreter(definition, info, without_trio, strict=strict)
    try:
        divergence = find_divergence(interpreter, past)
        if divergence is None and history.status == "open" and (unread := unread_events(rows)):
            # These events wait in the run's inbox. Check only that the code can accept them.
            now_ns = past[-1].now_ns if past else info.started_ns
            interpreter.activate(now_ns, unread)
    except (
        UndecidedCall
    ) as question:  # the code agrees with the history, but the retry cannot continue
        return evolve(result, problem=f"it waits for an answer: {question}")
    except (UnreadableValue, UnhandledSignal) as error:
        return evolve(result, verdict=Verdict.MISMATCH, problem=str(error))
    finally:
        interpreter.close()
    if divergence is None:
        return result
    verdict, problem = _judge(divergence)
    return evolve(
        result,
        verdict=verdict,
        position=divergence.position,
        mismatch=divergence.mismatch,
        problem=problem,
    )


def _judge(divergence: Divergence) -> tuple[Verdict, str]:
    """Return the verdict and its explanation for code that has departed from its history."""
    escape = _escape(divergence.mismatch.produced)
    if escape is not None:
        return Verdict.ESCAPE, str(escape)
    mismatch = divergence.mismatch
    lines = (
        "the code differs from the history:",
        mismatch.sides,
        python_advice(mismatch.python),
        *mismatch.fixes(),
    )
    return Verdict.MISMATCH, "\n".join(filter(None, lines))


def _escape(command: Command | None) -> DeterminismViolation | None:
    """The determinism violation that a strict interpreter raised in the code, if it ended the
    run.
    """
    return _violation(decode_failure(command.failure)) if isinstance(command, FailRun) else None


def _violation(error: BaseException | None) -> DeterminismViolation | None:
    """Find a ``DeterminismViolation`` in an error, its causes, or the members of a group."""
    if error is None or isinstance(error, DeterminismViolation):
        return error
    inner = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
    return next(filter(None, map(_violation, (*inner, error.__cause__))), None)
