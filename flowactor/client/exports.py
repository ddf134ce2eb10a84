"""Writes the histories of runs to export files, and reads them back.

A file consists of lines of JSON. Each history is a block: a header, one line for each history row,
and a last line with a digest of all lines before it. Files can be concatenated. A row is written as
the array of its record (``flowactor.codec.records``), whose tags and field order never change.
Bytes are written as ``{"base64": "..."}``.

**Why.** Exports stay in repositories for years. Unlike CBOR, text can be diffed, searched and
concatenated. Payloads stay as bytes because replays compare them exactly. Named JSON keys would
require a second codec, whereas tags and field positions never change their meaning.

**Costs.** Payloads are a third larger than in CBOR, and are not human-readable. A manual edit
requires a new digest.
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2b
from typing import Any, Final
from urllib.parse import quote

from attrs import evolve, field

from flowactor._support.lazy_classes import frozen
from flowactor._support.text import decode_text
from flowactor.codec import records
from flowactor.codec.escaping import escaped_json
from flowactor.codec.record_layouts import record
from flowactor.errors import MalformedDataError
from flowactor.identity import NodeId, RunId
from flowactor.machine.forks.imported import RunDetails
from flowactor.machine.history import Closed, HistoryRecord, Opened
from flowactor.workflow import Activated, RunInfo, activations

HISTORY_SUFFIX: Final = ".history.jsonl"
"""The suffix of files with exported histories."""
FORMAT_VERSION: Final = 1
_FORMAT: Final = "flowactor_history"
_HEADER_START: Final = f'{{"{_FORMAT}":'.encode()
_END: Final = "digest"
_IMPORT: Final = "for_import"
_BYTES: Final = "base64"
_NAME_CHARACTERS_MAX: Final = 100
"""Maximum length of the workflow id in a file name. A digest after it distinguishes runs."""


@record(805)
@frozen
class _ForImport:
    """A part of the header, where older versions ignore it."""

    details: RunDetails
    stamps: tuple[tuple[int, NodeId], ...]


@frozen
class ExportedHistory:
    """Everything needed to replay or import a run elsewhere.

    Attributes:
        run_id: the id of the run.
        started_ns: when it started, in log time.
        rows: its history up to the export, oldest first.
        stamps, details: the log time and the owner of each row, and what the rows do not tell. Only
            closed runs have them, in clusters from level 5 on, so ``==`` ignores them.

    Raises:
        MalformedDataError: the rows do not begin with the start of a run.
    """

    run_id: RunId
    started_ns: int
    rows: tuple[HistoryRecord, ...] = field(repr=lambda rows: f"<{len(rows)} rows>")
    stamps: tuple[tuple[int, NodeId], ...] = field(default=(), repr=False, eq=False)
    details: RunDetails | None = field(default=None, repr=False, eq=False)

    def __attrs_post_init__(self) -> None:
        if not self.rows or not isinstance(self.rows[0], Opened):
            raise MalformedDataError(f"the history of run {self.run_id} has no beginning")

    @property
    def info(self) -> RunInfo:
        """The ids, type and version of the run, as its code sees them."""
        opened = self.rows[0]
        assert isinstance(opened, Opened), "checked when this was made"
        return RunInfo(
            opened.workflow_id, self.run_id, opened.workflow_type, opened.version, self.started_ns
        )

    @property
    def status(self) -> str:
        """The final status of the run, or ``open``."""
        last = self.rows[-1]
        return last.status.value if isinstance(last, Closed) else "open"

    @property
    def file_name(self) -> str:
        """A file name for this history alone. It is the same for every export of the run."""
        shown = quote(self.info.workflow_id, safe=" ")[:_NAME_CHARACTERS_MAX]
        unique = blake2b(self.run_id.encode(), digest_size=6).hexdigest()
        return f"{shown}-{unique}{HISTORY_SUFFIX}"

    def activations(self) -> tuple[Activated, ...]:
        """The events that the run's code received, and the commands that it issued.

        Raises:
            MalformedDataError: rows are missing or in the wrong order.
        """
        return tuple(activations(self.rows))

    def lines(self) -> Iterator[bytes]:
        """The lines of the file format, each with its line end."""
        from importlib.metadata import version  # slow to import, and rarely needed

        info = self.info
        header = {
            _FORMAT: FORMAT_VERSION,
            "written_by": version("flowactor"),
            "workflow_id": info.workflow_id,
            "run_id": info.run_id,
            "workflow_type": info.workflow_type,
            "version": info.version,
            "started_ns": info.started_ns,
            "status": self.status,
            "rows": len(self.rows),
        }
        if self.details is not None:
            header[_IMPORT] = records.to_plain(_ForImport(self.details, self.stamps))
        digest = blake2b(digest_size=16)
        for value in (header, *map(records.to_plain, self.rows)):
            line = _json(value)
            digest.update(line)
            yield line
        yield _json({_END: digest.hexdigest()})

    def to_bytes(self) -> bytes:
        """The history in the file format."""
        return b"".join(self.lines())

    @classmethod
    def from_bytes(cls, data: bytes) -> "ExportedHistory":
        """Read a file with a single history.

        Raises:
            MalformedDataError: ``data`` does not contain exactly one complete history.
        """
        found = list(read_histories(decode_text(data).encode().splitlines()))
        if len(found) != 1:
            raise MalformedDataError(f"expected one history, found {len(found)}")
        if isinstance(found[0], MalformedDataError):
            raise found[0]
        return found[0]


def read_histories(lines: Iterable[bytes]) -> Iterator[ExportedHistory | MalformedDataError]:
    """Read the histories of a file, in order. A damaged one yields an error with the reason; the
    histories after it are still read.
    """
    block: list[bytes] = []
    first = 1
    for number, line in enumerate(lines, 1):
        if line.startswith(_HEADER_START) and block:
            yield _read(first, block)
            block = []
        if not block:
            first = number
        if stripped := line.strip():
            # Normalize the line end, so that the digest still matches after a conversion to CRLF.
            block.append(stripped + b"\n")
    if block:
        yield _read(first, block)


def _read(first: int, block: Sequence[bytes]) -> ExportedHistory | MalformedDataError:
    """Parse the lines of one history. ``first`` is the number of its first line in the file."""
    try:
        return _history(block)
    except MalformedDataError as error:
        where = f"line {first}: " if first > 1 else ""
        return MalformedDataError(f"{where}{error}")


def _history(block: Sequence[bytes]) -> ExportedHistory:
    header = _header(block[0])
    rows = block[1:-1]
    end = _value(block[-1])
    if not isinstance(end, dict) or _END not in end:
        raise MalformedDataError(
            f"{_name(header)} is truncated or out of order: expected {header.get('rows')} rows and"
            f" an end marker, but {len(block) - 1} lines follow the header"
        )
    digest = blake2b(digest_size=16)
    for line in block[:-1]:
        digest.update(line)
    if end[_END] != digest.hexdigest():
        raise MalformedDataError(f"{_name(header)} was changed since it was exported")
    run_id, started_ns = header.get("run_id"), header.get("started_ns")
    if not isinstance(run_id, str) or type(started_ns) is not int:
        raise MalformedDataError(f"{_name(header)} does not name its run")
    history = ExportedHistory(RunId(run_id), started_ns, tuple(map(_row, rows)))
    if _IMPORT not in header:
        return history
    more = _record(header[_IMPORT])
    if not isinstance(more, _ForImport):
        raise MalformedDataError(f"{_name(header)} has a damaged header")
    return evolve(history, stamps=more.stamps, details=more.details)


def _header(line: bytes) -> dict[str, Any]:
    header = _value(line) if line.startswith(_HEADER_START) else None
    if not isinstance(header, dict):
        raise MalformedDataError("this is not an exported history")
    if header[_FORMAT] != FORMAT_VERSION:
        raise MalformedDataError(
            f"{_name(header)} has format {header[_FORMAT]!r:.20}, but this flowactor reads format "
            f"{FORMAT_VERSION}: use flowactor {header.get('written_by')!s:.20}, which wrote it"
        )
    return header


def _name(header: dict[str, Any]) -> str:
    return f"the history of {header.get('workflow_id')!r:.200}"


def _json(value: object) -> bytes:
    text = json.dumps(value, default=_bytes_form, ensure_ascii=False, separators=(",", ":"))
    return escaped_json(text).encode() + b"\n"


def _bytes_form(value: bytes) -> dict[str, str]:
    return {_BYTES: b64encode(value).decode()}


def _value(line: bytes) -> Any:
    """Parse a line of JSON; None if it is invalid."""
    try:
        return json.loads(line, object_hook=_bytes_of)
    except (ValueError, TypeError, RecursionError):
        return None


def _bytes_of(value: dict[str, Any]) -> Any:
    return b64decode(value[_BYTES], validate=True) if value.keys() == {_BYTES} else value


def _record(value: Any) -> object:
    try:
        return records.from_plain(_tuples(value))
    except RecursionError as error:
        raise MalformedDataError("a row is nested too deeply") from error


def _row(line: bytes) -> HistoryRecord:
    row = _record(_value(line))
    if not isinstance(row, HistoryRecord):
        raise MalformedDataError(f"a {type(row).__name__} is not a valid history row")
    return row


def _tuples(value: Any) -> Any:
    """Turn JSON arrays back into the tuples of which records consist."""
    return tuple(map(_tuples, value)) if type(value) is list else value
