"""Times, durations and values as people read them: the filters of the templates."""

import json
from collections.abc import Callable
from datetime import UTC, datetime
from itertools import pairwise
from typing import Any, Final

from flowactor.client.search import term_of
from flowactor.client.views.json_shapes import payload
from flowactor.client.views.runs import failed_count
from flowactor.cluster.protocol.group_health import node_state
from flowactor.cluster.protocol.run_views import RunView
from flowactor.limits import NANOSECONDS
from flowactor.machine.failures import Failure
from flowactor.machine.replies import RunStatus
from flowactor.machine.retention.attributes import text_of
from flowactor.workflow import failure_lines, summary

_UNITS: Final = ((86_400, "d"), (3_600, "h"), (60, "min"))
_SECOND: Final = float(NANOSECONDS)
_TEXT_MAX: Final = 100_000
"""Characters of a value in a page."""


def duration(length_ns: float) -> str:
    """Two units at most: ``12 ms``, ``3.4 s``, ``5 min 12 s``, ``3 d 4 h``."""
    seconds = max(0.0, length_ns / _SECOND)
    if seconds < 0.9995:
        return f"{seconds * 1000:.0f} ms"
    if seconds < 59.95:
        return f"{seconds:.1f} s" if seconds < 9.95 else f"{seconds:.0f} s"
    whole = round(seconds)
    sizes = [*_UNITS, (1, "s")]
    for (size, unit), (next_size, next_unit) in pairwise(sizes):
        if whole >= size:
            rest = whole % size // next_size
            return f"{whole // size} {unit}" + (f" {rest} {next_unit}" if rest else "")
    raise AssertionError("shorter than a minute")


def stopwatch(length_ns: int) -> str:
    """To the millisecond: ``0:13.204``, ``26:05:13.204``."""
    minutes, milliseconds = divmod(max(0, length_ns) // 1_000_000, 60_000)
    head = f"{minutes // 60}:{minutes % 60:02}" if minutes >= 60 else minutes
    return f"{head}:{milliseconds / 1000:06.3f}"


def attributes(run: RunView) -> list[tuple[str, str, str]]:
    """Name, value and search term of each attribute."""
    pairs = run.filing.attributes if run.filing else ()
    return [(name, text_of(value), term_of(name, text_of(value))) for name, value in pairs]


def ago(stamp_ns: int, now_ns: int) -> str:
    """``just now``, ``12 s ago``, ``3 min ago``, ``in 5 s``."""
    seconds = round((now_ns - stamp_ns) / _SECOND)
    if -1 <= seconds <= 1:
        return "just now"
    size, unit = next(((size, unit) for size, unit in _UNITS if abs(seconds) >= size), (1, "s"))
    text = f"{abs(seconds) // size} {unit}"
    return f"{text} ago" if seconds > 0 else f"in {text}"


def date_time(stamp_ns: int, form: str = "%Y-%m-%d %H:%M:%S") -> str:
    """In UTC. The script of the page adds the local time."""
    return f"{datetime.fromtimestamp(stamp_ns // NANOSECONDS, UTC):{form}}"


def iso(stamp_ns: int) -> str:
    """For the ``datetime`` of a ``time`` element."""
    stamp = datetime.fromtimestamp(stamp_ns / NANOSECONDS, UTC)
    return stamp.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def pretty(data: bytes) -> str:
    """A payload as indented JSON."""
    return json.dumps(payload(data), ensure_ascii=False, indent=2)


def arguments(data: bytes) -> str:
    """The arguments of a call as indented JSON: one alone without brackets, as commands take it."""
    values = payload(data)
    is_one = isinstance(values, list) and len(values) == 1 and not isinstance(values[0], list)
    return json.dumps(values[0] if is_one else values, ensure_ascii=False, indent=2)


def one_line(data: bytes) -> str:
    """A payload as JSON in one line."""
    return json.dumps(payload(data), ensure_ascii=False)


def size(count: int) -> str:
    """Bytes in the largest unit that fits: ``3.4 GB``."""
    power = min(4, (len(str(count)) - 1) // 3)
    number = count / 1000**power
    return f"{number:.{1 if power and number < 10 else 0}f} {('B', 'kB', 'MB', 'GB', 'TB')[power]}"


def words(name: str) -> str:
    """``timed_out`` as ``timed out``."""
    return name.replace("_", " ")


def cut(text: str) -> str:
    """The beginning of a long text."""
    more = len(text) - _TEXT_MAX
    return text if more <= 0 else f"{text[:_TEXT_MAX]}\n… {more:,} more characters"


def note(run: RunView) -> str:
    """What is worth knowing of a run in a list: why it failed, or which step does."""
    for step in run.steps:
        if step.last_failure is not None:
            return f"{step.key}, attempt {step.attempt}: {summary(step.last_failure)}"
    if run.failed_messages and run.status is RunStatus.RUNNING:
        return failed_count(run)
    return " ".join(run.reason.split())


def traceback(failure: Failure) -> str:
    """A failure with its causes, as Python prints it."""
    return "\n".join(failure_lines(failure))


FILTERS: Final[dict[str, Callable[..., Any]]] = {
    "ago": ago,
    "attributes": attributes,
    "arguments": arguments,
    "cut": cut,
    "date_time": date_time,
    "duration": duration,
    "iso": iso,
    "note": note,
    "node_state": node_state,
    "one_line": one_line,
    "pretty": pretty,
    "size": size,
    "stopwatch": stopwatch,
    "summary": summary,
    "traceback": traceback,
    "words": words,
}
