"""Narrows a ``Selection`` in ways that only the dashboard and the command line need."""

from typing import Any

from attrs import evolve

from flowactor.client.selection import Selection

# ruff: noqa: SLF001  # these functions are not methods, because they are not public


def narrowed(selection: Selection, **criteria: Any) -> Selection:
    """The selection with these fields of its ``Criteria`` replaced."""
    return Selection(selection._sender, evolve(selection._criteria, **criteria))


async def started_so_far(selection: Selection) -> Selection:
    """Leave out the runs that start after the newest run that matches now."""
    if selection._criteria.started_before_ns:
        return selection
    # Without a prefix, the newest run comes first.
    newest = await narrowed(selection, id_prefix="").page(1, count_max=0)
    started_ns = max((run.started_ns for run in newest.runs), default=0)
    return narrowed(selection, started_before_ns=started_ns + 1)
