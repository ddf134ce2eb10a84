"""Recognizes calls that handle several items at once, so that a retry repeats none of the items.

Suppose that ``check("cid")`` failed, and the run then finished ``pay_all(["ann", "bob"])``. Its
retry reaches ``pay_all(["ann", "bob", "cid"])``. That call names the repaired item, so it looks
like new work, but it would pay Ann and Bob twice.

A batch of items is a list, a set or the keys of a dict in the arguments of a call.

The *repaired item* is the item of the call that had failed: Cid, in the example. Its *companions*
are the other elements of its batch: Ann and Bob. Elements are compared by their *names*, which are
the strings and numbers inside them.

A change must err towards reporting an overlap, which only makes the retry ask.
``tests/features/repair/test_batch_property.py`` tests retries of batches.
"""

from collections.abc import Container, Iterator, Sequence
from typing import Any, Final, NamedTuple

from flowactor.machine.events import EarlierCall
from flowactor.workflow.engine.retries.item_values import (
    Values,
    arguments_in,
    context_in,
    leaves,
    values_of,
)

_Path = tuple[object, ...]
"""The position of an argument, followed by the keys that lead to a value inside it."""


class _FinishedCall(NamedTuple):
    """A call with its values, and the names of the elements in its batches."""

    call: EarlierCall
    values: Values
    listed: set[str]


class FinishedBatches:
    """The finished calls of the run that is retried. A step's calls are decoded on first use."""

    def __init__(self, calls: Sequence[EarlierCall]) -> None:
        self._calls: Final = calls
        self._of_kind: Final[dict[tuple[str, bool], list[_FinishedCall]]] = {}

    def overlapping(
        self, new: EarlierCall, failed: EarlierCall, unmatched: Container[int]
    ) -> EarlierCall | None:
        """Return a finished call whose work ``new`` would partly repeat, or None.

        Args:
            new: the call that the retry is about to make.
            failed: the failed call, which names the repaired item.
            unmatched: the numbers of the earlier calls to consider.
        """
        companions = _companions(new, failed)
        values = values_of(new)
        added = values - values_of(failed)
        if not (companions or added):
            return None
        for finished in self._finished(new.kind):
            # The items may also be listed in another way, as in pay_all(*people).
            # The new call then has all values of the finished call, including one that the failed
            # call lacks.
            has_grown = finished.values < values and not added.isdisjoint(finished.values)
            overlaps = has_grown or not companions.isdisjoint(finished.listed)
            if overlaps and finished.call.number in unmatched:
                return finished.call
        return None

    def _finished(self, kind: tuple[str, bool]) -> list[_FinishedCall]:
        if kind not in self._of_kind:
            self._of_kind[kind] = [
                _FinishedCall(call, values_of(call), _listed_in(call))
                for call in self._calls
                if call.kind == kind and call.has_work
            ]
        return self._of_kind[kind]


def _listed_in(call: EarlierCall) -> set[str]:
    """Return the names of all elements in the batches of a call."""
    elements = (element for _, batch in _batches_in(call) for element in batch)
    return {name for element in elements for name in _names_in(element)}


def _companions(new: EarlierCall, failed: EarlierCall) -> set[str]:
    """The names of the other elements in those batches of ``new`` that have the repaired item."""
    repaired = _names_in([arguments_in(failed), context_in(failed)])
    repaired |= {str(batch) for _, batch in _batches_in(failed)}  # the item may be a pair
    companions: set[str] = set()
    for _, batch in _batches_in(new):
        elements = [_names_in(element) for element in batch]
        # A value that all elements have, such as a currency, does not identify any of them.
        names = set.union(*elements) - set.intersection(*elements)
        matches = names & repaired
        if matches:
            companions |= names - repaired
        # After charge(2, amount=3) has failed, both 2 and 3 in the batch [1, 2, 3] look like the
        # repaired item. Only one of them is, so all count as companions.
        if len(matches) > 1 and isinstance(batch[0], int) and str(batch) not in repaired:
            companions |= names
    return companions


def elements_of(call: EarlierCall) -> set[str]:
    """The elements of all batches of a call, each as its ``repr``."""
    return {repr(element) for _, batch in _batches_in(call) for element in batch}


def regrouped_elements(new: EarlierCall, earlier: EarlierCall) -> list[str]:
    """The elements of the batches of ``new`` that differ from the same argument of ``earlier``."""
    before = dict(_batches_in(earlier))
    changed = (batch for path, batch in _batches_in(new) if batch != before.get(path))
    return [repr(element) for batch in changed for element in batch]


def _names_in(element: Any) -> set[str]:
    """Return the element and each value inside it as strings.

    Numbers are converted too, because JSON turns them into strings when they are keys of a dict.
    """
    return {str(element), *map(str, leaves(element))}


def _batches_in(call: EarlierCall) -> Iterator[tuple[_Path, list[Any]]]:
    for position, argument in enumerate(arguments_in(call)):
        yield from _batches_below((position,), argument)


def _batches_below(path: _Path, value: Any) -> Iterator[tuple[_Path, list[Any]]]:
    """Yield each batch in a value with its path. A list counts if its elements have one type."""
    if isinstance(value, dict) and value:
        yield path, list(value)
        for key, inner in value.items():
            yield from _batches_below((*path, key), inner)
    elif isinstance(value, list):
        if len(set(map(type, value))) == 1:
            yield path, value
        else:  # a row such as ("bob", 100) describes one item, but may contain a batch
            for index, inner in enumerate(value):
                yield from _batches_below((*path, index), inner)
