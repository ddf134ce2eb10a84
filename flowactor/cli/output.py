"""Prints the results of commands as JSON, as tables on a terminal, or as aligned text.

Control characters are escaped here, so a command can print ids and errors as they are.

Rich is not used for all output, because its tables wrap and truncate at the terminal's width.
Output to a pipe must have complete, aligned columns.
"""

import errno
import json
import select
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from math import isfinite, isnan
from typing import Any, TextIO

from attrs import field, frozen

from flowactor.codec.escaping import escaped, escaped_block, escaped_json, escaped_message
from flowactor.errors import FlowactorError, Unavailable

Row = Sequence[object]


@frozen
class Output:
    """With ``as_json``, prints one JSON object (or one line per event) and nothing else on
    stdout.
    """

    as_json: bool
    on_terminal: bool = field(factory=lambda: is_terminal(sys.stdout))

    def document(self, value: Mapping[str, Any]) -> None:
        """Print a JSON object, indented on a terminal. It is all that a command prints, so the
        command continues if nobody reads it.
        """
        with suppress(BrokenPipeError):
            print_line(to_json(value, indent=2 if self.on_terminal else None))

    def text(self, line: str) -> None:
        """Print one line of plain text. A newline in it is escaped."""
        print_line(escaped(line))

    def message(self, text: str) -> None:
        """Print a message that may have several lines, such as an error message."""
        print_line(escaped_message(text))

    def block(self, text: str, *, to_stderr: bool = False) -> None:
        """Print several lines. The caller has escaped or indented newlines in ids and errors."""
        print_line(text, to_stderr=to_stderr)

    def json_line(self, value: Mapping[str, Any]) -> None:
        """Print a JSON object on one line."""
        print_line(to_json(value))

    def table(self, title: str, columns: Sequence[str], rows: Iterable[Row]) -> None:
        """Print a table: with borders on a terminal that is wide enough, otherwise with aligned
        columns. Ids and addresses are never cut or broken, so that they can be copied.
        """
        title = escaped(title)
        cells = [[escaped(str(cell)) for cell in row] for row in rows]
        if self.on_terminal and _draw(title, columns, cells):
            return
        widths = [
            max(len(row[index]) for row in [list(columns), *cells]) for index in range(len(columns))
        ]
        if title:
            print_line(title)
        for row in [[column.upper() for column in columns], *cells]:
            print_line("  ".join(map(str.ljust, row, widths)).rstrip())

    def complain(self, text: str) -> None:
        """Print a message on stderr."""
        print_line(escaped_message(text), to_stderr=True)

    def error(self, error: FlowactorError) -> None:
        """Print an error as one line on stderr."""
        code = type(error).__name__
        if self.as_json:
            line = error_as_json(
                code,
                str(error),
                retry_is_safe=error.retry_is_safe,
                outcome_unknown=error.outcome_unknown,
            )
        else:
            line = f"error: {code}: {' '.join(str(error).split())}"
            if error.outcome_unknown:
                line += " (outcome unknown: it may have been applied)"
        print_line(line, to_stderr=True)


def is_terminal(stream: TextIO | None) -> bool:
    """True if a person sees the stream. Variables such as ``FORCE_COLOR`` are ignored, because
    a script that sets them may still parse the tables.
    """
    return stream is not None and not stream.closed and stream.isatty()


def is_read() -> bool:
    """False if stdout is a pipe whose reader has left, which otherwise only a write reveals."""
    try:
        watch = select.poll()
        watch.register(sys.stdout, 0)  # errors and hangups are reported even with an empty mask
        return not watch.poll(0)
    except (OSError, TypeError):  # it is not a file, or it is closed
        return True


def error_as_json(
    error: str, message: str, *, retry_is_safe: bool = False, outcome_unknown: bool = False
) -> str:
    """The JSON object of an error."""
    return to_json(
        {
            "error": error,
            "message": message,
            "retry_is_safe": retry_is_safe,
            "outcome_unknown": outcome_unknown,
        }
    )


def to_json(value: object, indent: int | None = None) -> str:
    """Valid JSON, on any terminal. JSON has no number for NaN and the infinities, so they become
    strings.
    """
    encoding = getattr(sys.stdout, "encoding", None) or "ascii"
    needs_ascii = not encoding.lower().startswith("utf")
    try:
        text = json.dumps(value, indent=indent, ensure_ascii=needs_ascii, allow_nan=False)
    except ValueError:
        text = json.dumps(_finite(value), indent=indent, ensure_ascii=needs_ascii, allow_nan=False)
    return escaped_json(text)


def _finite(value: Any) -> Any:
    """Replace NaN and the infinities with strings, at any depth."""
    if isinstance(value, float) and not isfinite(value):
        if isnan(value):
            return "NaN"
        return "Infinity" if value > 0 else "-Infinity"
    if isinstance(value, Mapping):
        return {key: _finite(inner) for key, inner in value.items()}
    return list(map(_finite, value)) if isinstance(value, (list, tuple)) else value


def _draw(title: str, columns: Sequence[str], cells: Sequence[Sequence[str]]) -> bool:
    """Draw a table with borders. False if the terminal is too narrow for it."""
    from rich.cells import cell_len
    from rich.console import Console
    from rich.table import Table

    console = Console(highlight=False, markup=False, emoji=False, force_terminal=True)
    table = Table(title=title or None, title_justify="left")
    needed = 1  # the right border; each column adds its left border and its padding
    for index, column in enumerate(columns):
        words = [column, *(word for row in cells for word in row[index].split(" "))]
        width = max(map(cell_len, words))
        table.add_column(column, min_width=width)
        needed += width + len("│  ")
    if needed > console.width:
        return False
    for row in cells:
        table.add_row(*row)
    with console.capture() as drawn:
        console.print(table)
    _print(drawn.get().rstrip("\n"), to_stderr=False)  # with the styles of the table
    return True


def print_line(line: str, *, to_stderr: bool = False) -> None:
    """Write a line and flush it, so that a reader of a pipe gets it at once. Control characters
    other than newlines and tabs are escaped.

    If stderr cannot be written to, the line is lost: the command's work and its exit code matter
    more.

    Raises:
        BrokenPipeError: nobody reads stdout any more.
        Unavailable: stdout cannot be written to. The command may have had its effect.
    """
    _print(escaped_block(line), to_stderr=to_stderr)


def _print(line: str, *, to_stderr: bool) -> None:
    stream = sys.stderr if to_stderr else sys.stdout
    try:
        _write(stream, line + "\n")
    except BrokenPipeError:
        if not to_stderr:
            raise
    except OSError as error:
        if not to_stderr:
            lost = Unavailable(f"cannot write to stdout: {error.strerror}")
            lost.outcome_unknown = True
            raise lost from error


def _write(stream: TextIO | None, text: str) -> None:
    if stream is None or stream.closed:
        raise OSError(errno.EBADF, "it is closed")
    try:
        stream.write(text)
    except UnicodeEncodeError:  # escape the characters that the stream's encoding lacks
        stream.write(text.encode(stream.encoding, "backslashreplace").decode(stream.encoding))
    stream.flush()
