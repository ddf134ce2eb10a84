"""Completes the entries of journals that version 0.9.0 or an earlier version has written."""

from collections.abc import Iterable, Iterator, Sequence

from flowactor.script_journal.entries import (
    CallBegun,
    CallClaimed,
    Entry,
    FinishedCall,
    OutcomesStored,
)


def missing_times(entries: Sequence[Entry], modified_ns: int) -> list[Entry]:
    """The entries to append for outcomes without a time. They are at least as old as the file."""
    timed = {run_id for x in entries if isinstance(x, OutcomesStored) for run_id in x.run_ids}
    stored = (each.ended.run_id for each in entries if isinstance(each, FinishedCall))
    untimed = tuple(run_id for run_id in stored if run_id not in timed)
    return [OutcomesStored(untimed, modified_ns)] if untimed else []


def with_claims(entries: Iterable[Entry], command: bytes) -> Iterator[Entry]:
    """The first journals have only outcomes. They count as the calls of an execution 0, which had
    the current command line and no context.
    """
    claimed = set()
    for number, entry in enumerate(entries, 1):
        if isinstance(entry, CallClaimed):
            claimed.add(entry.workflow_id)
        elif isinstance(entry, FinishedCall):
            if entry.workflow_id not in claimed:
                yield CallBegun(0, number, command, entry.name, entry.arguments)
                yield CallClaimed(0, number, entry.workflow_id)
            claimed.discard(entry.workflow_id)
        yield entry
