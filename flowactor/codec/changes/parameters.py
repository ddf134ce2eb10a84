"""Keeps the argument names of waiting runs, signals, updates and reminders.

Suppose that a signal ``ship(order, address)`` waits in an inbox during a deploy. If the handler is
now ``ship(address, order)``, each argument still reaches the parameter with its name. If it is
``ship(order, destination)``, then ``destination`` has taken the place of ``address``, and gets its
value. If it is ``ship(order)``, an argument would be lost, so the call cannot be read.

Arguments are stored by position, and their description lists the parameters that the function had.
An argument then follows its name. A name that is gone counts as renamed only if new parameters
have taken exactly its place; otherwise the author has to declare what happened.

The arguments of steps need no names, because a replay computes them again.
"""

import functools
import inspect
import logging
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final

from flowactor.codec.changes.classes import Match, Names, UndeclaredChange, match_names, names_of
from flowactor.codec.changes.descriptions import stored_types, tail_with_parameters
from flowactor.codec.changes.envelope import HEAD, split_description
from flowactor.codec.payloads.types import TypeMismatch

_TAILS_MAX: Final = 64
_LOGGER: Final = logging.getLogger("flowactor")


class Parameters:
    """The current parameters of a function.

    Attributes:
        function: the function without its decorators.
        optional: the parameters that have a default.
        is_input: they are the input of a run, which is parked if it cannot read them.
        tail_with: a cached ``new_tail_with``. Do not pass a client's tail, which could fill the
            cache with large entries.
    """

    def __init__(
        self,
        function: Callable[..., Any],
        names: Sequence[str],
        optional: Collection[str],
        *,
        is_input: bool,
    ) -> None:
        self.function: Final = inspect.unwrap(function)
        self._current: Final = tuple(names)
        self.optional: Final = optional
        self.is_input: Final = is_input
        self.tail_with: Final = functools.lru_cache(_TAILS_MAX)(self.new_tail_with)

    @functools.cached_property
    def names(self) -> Names:
        """The parameters with their declared renames. This is computed lazily, because
        ``@fa.changed`` may be the outer decorator, which has not run yet when this object is
        created.
        """
        return names_of(self.function, self._current)

    def new_tail_with(self, tail: bytes) -> bytes:
        """Add the names of these parameters to the description of their types."""
        return tail_with_parameters(tail, self.names)

    def current_names(self, stored: Names, given: Collection[str]) -> dict[str, str]:
        """Map each of the ``given`` stored parameters to its current name. Those that were declared
        as removed are left out.

        Raises:
            TypeMismatch: an argument would be lost, or could belong to several parameters.
        """
        # ``renamed`` and ``removed`` of a match are declared changes. ``gone`` and ``new`` are the
        # remaining names that only the stored or only the current function has.
        match = match_names(stored, self.names)
        renamed = {**match.renamed, **self._replaced(stored, match)}
        if lost := [name for name in match.gone if name in given and name not in renamed]:
            new = next((name for name in match.new if name not in renamed.values()), "new_name")
            raise UndeclaredChange(
                f"the call was made for the parameters ({', '.join(stored.current)}), but they are"
                f" ({', '.join(self._current)}) now. If {lost[0]} was renamed, decorate the"
                f' function with @fa.changed(renamed={{"{lost[0]}": "{new}"}}). To drop the'
                f' argument, use @fa.changed(removed=["{lost[0]}"])'
            )
        return {name: renamed.get(name, name) for name in given if name not in match.removed}

    def _replaced(self, stored: Names, match: Match) -> dict[str, str]:
        """Pair the parameters that are gone with the new ones in their place. If there are more new
        ones, the parameters without a default must be the renamed ones.

        A parameter's position is the nearest unchanged parameter before it. From
        ``(order, address)`` to ``(order, destination, note="")``, the other three all follow
        ``order``. As ``note`` has a default, the result is ``{"address": "destination"}``.
        """
        old = [match.renamed.get(name, name) for name in stored.current]
        unchanged = set(old).intersection(self._current)
        new_by_predecessor = _by_predecessor(self._current, unchanged, match.new)
        new_names = dict[str, str]()
        for predecessor, gone in _by_predecessor(old, unchanged, match.gone).items():
            new = new_by_predecessor.get(predecessor, [])
            if len(new) > len(gone):
                new = [name for name in new if name not in self.optional]
            if len(new) == len(gone):
                new_names.update(zip(gone, new, strict=True))
        return new_names

    def fits_by_position(self, theirs: Names, where: str) -> bool:
        """True if the arguments of a caller with other names can be taken as they are. That caller
        may have its own copy of the function, with any names.
        """
        if theirs.current == self._current:
            return True
        in_order = dict(zip(theirs.current, self._current, strict=False))
        try:
            return self.current_names(theirs, theirs.current) == in_order
        except TypeMismatch:
            # Some names cannot be paired. Positions are still usable if no known name has moved.
            match = match_names(theirs, self.names)
            others = [name for name in theirs.current if name not in match.gone]
            if any(in_order.get(name) != match.renamed.get(name, name) for name in others):
                return False
        if match.new:
            _warn_once(where, ", ".join(theirs.current)[:200], ", ".join(self._current))
        return True


def without_parameters(data: bytes) -> bytes:
    """Return arguments without the names of their parameters, and other bytes unchanged."""
    value, tail = split_description(data)
    try:
        types = stored_types(tail).types_tail if tail else b""
    except TypeMismatch:
        return data
    return HEAD + value + types if types else value


def _by_predecessor(
    names: Sequence[str], kept: Collection[str], wanted: Collection[str]
) -> dict[str, list[str]]:
    """Group the ``wanted`` names by the nearest of the ``kept`` names before them."""
    groups = dict[str, list[str]]()
    predecessor = ""
    wanted = set(wanted)
    for name in names:
        if name in kept:
            predecessor = name
        elif name in wanted:
            groups.setdefault(predecessor, []).append(name)
    return groups


@functools.lru_cache(256)
def _warn_once(where: str, theirs: str, ours: str) -> None:
    _LOGGER.warning(
        "%s: a caller has the parameters (%s), and this node has (%s). The arguments are taken by"
        " position. If that is wrong, declare the change with @fa.changed",
        *(where, theirs, ours),
    )
