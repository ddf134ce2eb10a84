"""Markdown tables, which the scripts print and ``publish.py`` reads."""

from collections.abc import Iterable, Sequence
from itertools import groupby
from typing import NamedTuple


def format_row(cells: Iterable[object]) -> str:
    return f"| {' | '.join(map(str, cells))} |"


def format_table(headings: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    return "\n".join(map(format_row, (headings, ["---"] * len(headings), *rows)))


def print_table(title: str, headings: Sequence[str], rows: Iterable[Sequence[object]] = ()) -> None:
    """A slow benchmark passes no rows, and calls ``print_row`` as soon as it has each result."""
    print(f"\n{title}\n\n{format_table(headings, rows)}", flush=True)


def print_row(*cells: object) -> None:
    print(format_row(cells), flush=True)


class Table(NamedTuple):
    """``title`` is the last line of text before the table."""

    title: str
    headings: list[str]
    rows: list[list[str]]

    def column(self, heading: str, *key: str) -> list[str]:
        """The cells of a column, in the rows whose first cells begin as in ``key``."""
        index = self.headings.index(heading)
        cells = [row[index] for row in self.rows if all(map(str.startswith, row, key))]
        if not cells:
            raise LookupError(f"the table {self.title!r} has no row that begins with {key}")
        return cells

    def cell(self, heading: str, *key: str) -> str:
        return self.column(heading, *key)[0]

    def number(self, heading: str, *key: str) -> float:
        return number_in(self.cell(heading, *key))


def number_in(cell: str) -> float:
    """The number at the start of a cell such as ``1,220 (1,100-1,300)``."""
    return float(cell.split(maxsplit=1)[0].replace(",", ""))


def tables_in(text: str) -> list[Table]:
    tables, title = [], ""
    for is_table, group in groupby(text.splitlines(), lambda line: line.startswith("|")):
        if is_table:
            headings, _, *rows = ([x.strip() for x in line.split("|")[1:-1]] for line in group)
            tables.append(Table(title, headings, rows))
        else:
            title = "\n".join(group).strip().rpartition("\n")[2]
    return tables
