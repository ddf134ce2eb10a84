"""Times, durations and values as people read them: the filters of the templates."""

import json
import re
from collections.abc import Callable
from datetime import UTC, datetime
from itertools import pairwise
from typing import Any, Final, NamedTuple

from flowactor.client.search import term_of
from flowactor.client.views.json_shapes import payload
from flowactor.client.views.runs import failed_count, sequel
from flowactor.client.views.starting import activity
from flowactor.client.views.values import size, without_declared_types, without_outer_type
from flowactor.codec.escaping import escaped, escaped_block
from flowactor.codec.json.excerpts import Excerpt
from flowactor.identity import ACTOR_VERSION
from flowactor.limits import NANOSECONDS
from flowactor.machine.actors.lifecycle import DELETED
from flowactor.machine.failures import Failure
from flowactor.machine.replies import RunStatus
from flowactor.machine.retention.attributes import decode_attributes, text_of
from flowactor.protocol.group_health import node_state
from flowactor.protocol.run_views import RunView
from flowactor.web.agent_names import checkpoint_title
from flowactor.workflow import failure_lines, message_of

_UNITS: Final = ((86_400, "d"), (3_600, "h"), (60, "min"))
_SECOND: Final = float(NANOSECONDS)
_TEXT_MAX: Final = 100_000
"""Characters of a value in a page."""
_PREVIEW_MAX: Final = 90
"""Characters of a value in a row of the history."""
# A tag, or the opening tag of a textarea with its content. The group makes ``split`` keep them.
_MARKUP: Final = re.compile(r"(<textarea[^>]*>[^<]*|<[^>]*>)")


def duration(length_ns: float) -> str:
    """Rounded to two units at most: ``12 ms``, ``3.4 s``, ``5 min 12 s``, ``3 d 4 h``."""
    seconds = max(0.0, length_ns / _SECOND)
    # The limits lie just below round numbers, so that 0.9996 s is not shown as "1000 ms".
    if seconds < 0.9995:
        return f"{seconds * 1000:.0f} ms"
    if seconds < 59.95:
        return f"{seconds:.1f} s" if seconds < 9.95 else f"{seconds:.0f} s"
    sizes = [*_UNITS, (1, "s")]
    # Try (d, h), (h, min) and (min, s). Take the first pair whose large unit the duration reaches
    # after rounding, so that 59 min 59.7 s becomes "1 h" and not "60 min".
    for at, ((large, unit), (small, next_unit)) in enumerate(pairwise(sizes)):
        precision = sizes[min(at + 2, len(sizes) - 1)][0]  # of the next smaller pair of units
        if round(seconds / precision) * precision >= large:
            count, rest = divmod(round(seconds / small), large // small)
            return f"{count} {unit}" + (f" {rest} {next_unit}" if rest else "")
    raise AssertionError("shorter than a minute")


def stopwatch(length_ns: int) -> str:
    """To the millisecond: ``0:13.204``, ``26:05:13.204``."""
    minutes, milliseconds = divmod(max(0, length_ns) // 1_000_000, 60_000)
    head = f"{minutes // 60}:{minutes % 60:02}" if minutes >= 60 else minutes
    return f"{head}:{milliseconds / 1000:06.3f}"


def attributes(run: RunView) -> list[tuple[str, str, str]]:
    """Name, value and search term of each attribute. Only the term has fractions of a second."""
    # ``filing`` has the run's search attributes, as (name, encoded value).
    pairs = run.filing.attributes if run.filing else ()
    values = decode_attributes(pairs)
    found = []
    for name, encoded in pairs:
        value = values[name]
        text = text_of(encoded)
        shown = f"{value:%Y-%m-%d %H:%M:%S} UTC" if isinstance(value, datetime) else text
        found.append((name, shown, term_of(name, text)))
    return found


def ago(stamp_ns: int, now_ns: int) -> str:
    """``just now``, ``12 s ago``, ``3 min ago``, ``in 5 s``, ``in 2 d 12 h``. It is rounded."""
    seconds = round((now_ns - stamp_ns) / _SECOND)
    if -1 <= seconds <= 1:
        return "just now"
    length = abs(seconds)
    text = f"{length} s" if length < 60 else duration(round(length / 60) * 60 * _SECOND)
    return f"{text} ago" if seconds > 0 else f"in {text}"


def date_time(stamp_ns: int, form: str = "%Y-%m-%d %H:%M:%S") -> str:
    """In UTC. The script of the page adds the local time."""
    return f"{datetime.fromtimestamp(stamp_ns // NANOSECONDS, UTC):{form}}"


def iso(stamp_ns: int) -> str:
    """For the ``datetime`` of a ``time`` element."""
    stamp = datetime.fromtimestamp(stamp_ns / NANOSECONDS, UTC)
    return stamp.isoformat(timespec="milliseconds").replace("+00:00", "Z")


class Shown(NamedTuple):
    """A payload as indented JSON. ``caption`` names its type if no hint is known."""

    text: str
    caption: str


def shown(data: bytes, hint: Any = None, is_call: bool = False) -> Shown:
    """A payload for people, without the ``"$type"`` keys that repeat its type hint. A long
    one is cut off.

    Args:
        data: the payload.
        hint: its declared type, or None if that is unknown. For a call, a ``tuple[...]``.
        is_call: it holds arguments. A single one is shown without brackets, as commands take it.
    """
    excerpt = Excerpt(_TEXT_MAX)
    value, caption = _json(payload(data, excerpt), hint, is_call)
    if is_call and isinstance(value, list) and len(value) == 1 and not isinstance(value[0], list):
        value = value[0]
    text = json.dumps(value, ensure_ascii=False, indent=2)
    if not excerpt.is_whole:
        return Shown(f"{text[:_TEXT_MAX]}\n… the rest is not shown", caption)
    return Shown(cut(text), caption)


def _json(value: Any, hint: Any, is_call: bool) -> tuple[Any, str]:
    """Return the JSON of a payload without its declared types, and the caption for ``Shown``."""
    if hint is not None:
        return without_declared_types(value, hint), ""
    if not (is_call and isinstance(value, list)):
        return without_outer_type(value)
    pairs = [without_outer_type(each) for each in value]
    return [each for each, _ in pairs], ", ".join(caption for _, caption in pairs if caption)


def pretty(data: bytes, hint: Any = None) -> str:
    """A payload as indented JSON."""
    return shown(data, hint).text


def arguments(data: bytes, hint: Any = None) -> str:
    """The arguments of a call as indented JSON."""
    return shown(data, hint, is_call=True).text


def one_line(data: bytes, hint: Any = None) -> str:
    """A payload as JSON in one line."""
    return json.dumps(_json(payload(data), hint, is_call=True)[0], ensure_ascii=False)


def preview(data: bytes, hint: Any = None) -> str:
    """The beginning of ``one_line``."""
    value, _ = _json(payload(data, Excerpt(_PREVIEW_MAX)), hint, is_call=True)
    text = json.dumps(value, ensure_ascii=False)
    return text if len(text) <= _PREVIEW_MAX else f"{text[: _PREVIEW_MAX - 1]}…"


def words(name: str) -> str:
    """``timed_out`` as ``timed out``."""
    return name.replace("_", " ")


def cut(text: str) -> str:
    """The beginning of a long string."""
    more = len(text) - _TEXT_MAX
    return text if more <= 0 else f"{text[:_TEXT_MAX]}\n… {more:,} more characters"


def is_deleted(run: RunView) -> bool:
    """True for a deleted actor, whose status is still "running"."""
    return run.version == ACTOR_VERSION and run.reason == DELETED


def note(run: RunView) -> str:
    """A short note on a run in a list: why it failed, or which step is failing."""
    for step in run.steps:
        if step.last_failure is not None:
            attempt = f"attempt {step.attempt}: {summary(step.last_failure)}"
            # The run of a task has only one step, so the step's key would add nothing.
            return attempt if run.task else f"{step.key}, {attempt}"
    if run.failed_messages and run.status is RunStatus.RUNNING:
        return failed_count(run)
    return _error_line(run.error_type, run.reason)


def summary(failure: Failure) -> str:
    """A failure in one line."""
    return _error_line(failure.error_type, message_of(failure))


def _error_line(error_type: str, message: str) -> str:
    """``Class: message (module)``. The module comes last, because the line may be cut off."""
    module, _, name = error_type.removeprefix("builtins.").rpartition(".")
    line = ": ".join(filter(None, (name, " ".join(message.split()))))
    return f"{line} ({module})" if module else line


def with_visible_controls(page: str) -> str:
    """Escape the control characters in the text of a page, as the command line does. Some of them
    would reverse the text that follows. Attributes and form fields keep their exact values.
    """
    if escaped_block(page) == page:
        return page
    pieces = _MARKUP.split(page)  # text at the even indexes, and markup at the odd ones
    pieces[::2] = (escaped_block(text.replace("\r\n", "\n")) for text in pieces[::2])
    return "".join(pieces)


def traceback(failure: Failure) -> str:
    """A failure with its causes, as Python prints it."""
    return "\n".join(failure_lines(failure))


FILTERS: Final[dict[str, Callable[..., Any]]] = {
    "activity": activity,
    "ago": ago,
    "attributes": attributes,
    "arguments": arguments,
    "checkpoint_title": checkpoint_title,
    "cut": cut,
    "date_time": date_time,
    "duration": duration,
    "escaped": escaped,
    "is_deleted": is_deleted,
    "iso": iso,
    "note": note,
    "sequel": sequel,
    "node_state": node_state,
    "one_line": one_line,
    "pretty": pretty,
    "preview": preview,
    "shown": shown,
    "size": size,
    "stopwatch": stopwatch,
    "summary": summary,
    "traceback": traceback,
    "words": words,
}
