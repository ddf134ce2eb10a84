"""The rule by which a retry, or a script that is executed again, recognizes its earlier calls.

The *values* of a call are the numbers and strings in its arguments, its context and its target. A
task is in a *repair* from a call that it repeats, because that call had failed, until it reuses the
next one. In between it makes the calls that the error had skipped.

1. A call matches the equal earlier call, if there was only one. A repair cannot skip ahead to it.
2. Any other call runs if no finished call is waiting that it could stand for, or if it belongs to
   the repair: it has a value of the failed call that the waiting calls of its step lack, and it has
   no value of the next earlier call that the failed call lacks.
3. Everything else is a ``Doubt``, which a person must resolve.

**Why.** A repaired item makes calls that it never reached, so positions shift. Equal calls, such as
``next_number()``, then belong to other items. That can happen far from the failure, for example in
a second loop over the items that succeeded, so order alone never identifies a call. A call with
other values may be new, or a finished one with a new timestamp or total.

**Rejected.** A strict queue for each task never resynchronizes after a changed call. Refusing every
retry with later work would refuse the usual batch job. Checking before the retry begins is
impossible, because its calls depend on results that do not exist yet.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any, Final

import cbor2
from attrs import define, frozen

from flowactor.codec.payloads.compact_form import comparable
from flowactor.codec.payloads.context_envelope import context_of, without_context
from flowactor.machine.commands import Likeness
from flowactor.machine.events import CallDecided, EarlierCall

Path = tuple[int, ...]
Values = frozenset[str]

ANY_TARGET: Final = "\0"
"""The target of a new child whose id is generated. It matches a child with any id."""
HIDDEN_DATA: Final = "?"
"""Follows the digest of a function that has also captured objects whose data is not known."""
_SHOWN_MAX: Final = 200
"""How many characters of a call's values a message shows."""


@define
class Place:
    """How far a task has got among the earlier calls.

    Attributes:
        path: the earlier task whose calls it is making.
        number: the last call that it has matched.
        is_repairing: it is in a repair, or may be.
        failed: the call with which the repair began, if that is known.
        made: how many calls it has made since that one.
    """

    path: Path = ()
    number: int = -1
    is_repairing: bool = False
    failed: EarlierCall | None = None
    made: int = 0

    @property
    def is_at_start(self) -> bool:
        """True until the task has matched a call."""
        return self.number < 0 and self.failed is None


@frozen
class Evidence:
    """What the caller knows about a new call, besides its values.

    Attributes:
        equal: the remaining earlier calls that are equal to it, in order.
        is_in_loop: it is made inside the innermost loop around each failed call so far. Its
            position then says which item it belongs to.
        has_drawn: the repair has drawn random values that an earlier call may have used.
    """

    equal: Sequence[EarlierCall]
    is_in_loop: bool = False
    has_drawn: bool = False


@frozen
class Doubt:
    """Why a call can be neither reused nor executed. ``rival`` is the call that it may repeat."""

    why: str
    rival: EarlierCall | None


class Matching:
    """The earlier calls that have not been matched yet. They are numbered in their order.

    Attributes:
        for_remaining: the decisions that hold for all later calls of a step.
    """

    def __init__(self, calls: Sequence[EarlierCall]) -> None:
        self.left: Final = {call.number: call for call in calls}
        self.for_remaining: Final[dict[tuple[str, bool], CallDecided]] = {}
        self._calls: Final = calls
        self._counts: Final = Counter(map(_sort_of, calls))
        self._of_kind: Final = defaultdict[tuple[str, bool], dict[int, EarlierCall]](dict)
        self._of_task: Final = defaultdict[Path, dict[int, EarlierCall]](dict)
        self._below: Final = defaultdict[Path, dict[int, EarlierCall]](dict)
        for call in calls:
            for index in self._indexes(call):
                index[call.number] = call

    def _indexes(self, call: EarlierCall) -> Iterator[dict[int, EarlierCall]]:
        path = call.key[0]
        yield self._of_kind[call.kind]
        yield self._of_task[path]
        yield from (self._below[path[:size]] for size in range(len(path) + 1))

    @cached_property
    def _with_value(self) -> Mapping[str, set[int]]:
        numbers = defaultdict[str, set[int]](set)
        for call in self._calls:
            for value in values_of(call):
                numbers[value].add(call.number)
        return numbers

    @cached_property
    def _private(self) -> Values:
        """The values that only one task has used, and which may therefore name its items."""
        pairs = {(value, call.key[0]) for call in self._calls for value in values_of(call)}
        return frozenset(x for x, tasks in Counter(x for x, _ in pairs).items() if tasks == 1)

    def of_kind(self, kind: tuple[str, bool]) -> list[EarlierCall]:
        """The remaining calls of one step or message."""
        return list(self._of_kind[kind].values())

    def has_calls_below(self, path: Path) -> bool:
        """True if this task or its branches have calls left, other than repeated cleanup."""
        return any(x.has_work or not x.is_handling for x in self._below[path].values())

    def has_value_of_another(self, new: EarlierCall, failed: EarlierCall) -> bool:
        """True if a value that the failed call lacks belongs to exactly one earlier call."""
        added = values_of(new) - values_of(failed)
        return any(len(self._with_value.get(value, ())) == 1 for value in added)

    def take(self, place: Place, call: EarlierCall | None) -> None:
        """Note that a task has matched this call, or made a new one."""
        place.made = place.made + 1 if call is None or call.outcome else 0
        if call is None:
            return
        del self.left[call.number]
        for index in self._indexes(call):
            del index[call.number]
        if not call.is_handling:
            place.path, place.number = call.key[0], call.number
            place.is_repairing = call.outcome is None
            place.failed = call if place.is_repairing else None

    def next_call(self, place: Place) -> EarlierCall | None:
        """The call that came next in the earlier task or its branches."""
        return next(self._ahead(place), None)

    def _ahead(self, place: Place) -> Iterator[EarlierCall]:
        calls = self._below[place.path].values()
        return (x for x in calls if x.number > place.number and not x.is_handling)

    def judge(self, place: Place, new: EarlierCall, known: Evidence) -> EarlierCall | Doubt | None:
        """The earlier call that ``new`` repeats, or None if it is a new call. A failed call can be
        repeated with other values.
        """
        if match := self._equal_call(place, known):
            return match
        following = self.next_call(place)
        if self._is_skipped_call(place, new, known, following):
            return None
        if any(x.has_work for x in known.equal):
            why = "an equal call may have belonged to another item"
            return Doubt(why, self._likeliest(place, new, known))
        if known.has_drawn and place.failed is not None:
            why = "it may have a random value that a later call has used"
            return Doubt(why, self._likeliest(place, new, known))
        if place.failed and self._belongs(new, place.failed, place, following):
            return None
        if following and self._is_changed(place, new, following):
            return following
        if any(self._rivals(place, new)):
            why = "it may stand for a finished call whose values have changed"
            return Doubt(why, self._likeliest(place, new, known))
        return None

    def resolve(
        self,
        place: Place,
        new: EarlierCall,
        known: Evidence,
        doubt: Doubt,
        given: CallDecided | None,
    ) -> tuple[EarlierCall | None, Likeness] | None:
        """Apply the decision that was ``given`` for this call, or one for the remaining calls of
        its step. Returns the earlier call that it then matches, or None if the doubt remains.
        """
        following, decision = self.next_call(place), given
        if given and given.is_for_remaining:
            self.for_remaining[new.kind] = given
        elif not given and not place.is_repairing:
            decision = self.for_remaining.get(new.kind)
        if decision is None:
            return None
        if decision.reuses:
            if doubt.rival is None or not (given or doubt.rival is following):
                return None
            return doubt.rival, Likeness.EQUAL if doubt.rival in known.equal else Likeness.CHOSEN
        if known.equal and known.equal[0].is_unique and not known.equal[0].has_work:
            return known.equal[0], Likeness.EQUAL
        # The call may still repeat the next one, but must not get the checkpoints of a later item.
        if following is None or following.is_reused or following.kind != new.kind:
            return None, Likeness.EQUAL
        if following in known.equal and (place.is_at_start or not following.has_work):
            return following, Likeness.EQUAL
        is_changed = place.is_at_start and not _shares_checkpoints(following, new)
        return following if is_changed else None, Likeness.CHANGED

    def _equal_call(self, place: Place, known: Evidence) -> EarlierCall | None:
        if not known.equal:
            return None
        first = known.equal[0]
        is_unique = len(known.equal) == 1 and first.is_unique
        if is_unique and (known.is_in_loop or not self._may_serve_any_item(first)):
            return first if not place.is_repairing or self._is_due(place, first) else None
        following = self.next_call(place)
        if not any(x.is_reused for x in known.equal):
            if following in known.equal and place.failed is None:
                return following
            return first if first.is_handling and not first.has_work else None
        if not known.is_in_loop or place.is_repairing or following not in known.equal:
            return None
        assert following is not None
        # Equal calls in a row would be a loop of their own, to which the repair may add an item.
        return None if self.left.get(following.number + 1) in known.equal else following

    def _may_serve_any_item(self, call: EarlierCall) -> bool:
        """True if this was the only call of its step, but perhaps only because one item got so far:
        its data is hidden, or its result went to a call about something that it does not name.
        """
        if call.outcome is None or self._counts[_sort_of(call)] > 1:
            return False
        if _has_hidden_data(call):
            return True
        result = frozenset(_values_of_payload(call.outcome.result))
        numbers = {number for value in result for number in self._with_value.get(value, ())}
        users = (values_of(self.left[x]) for x in numbers if x > call.number and x in self.left)
        return any(each - result and each.isdisjoint(values_of(call)) for each in users)

    def _is_due(self, place: Place, call: EarlierCall) -> bool:
        """True if a repair can end with this call without skipping finished work."""
        first = next((x for x in self._ahead(place) if x.has_work), None)
        if call.is_handling or (first and first.number == call.number):
            return True
        path = call.key[0]
        for size in range(len(path) + 1):
            for each in self._of_task[path[:size]].values():
                if each.number >= call.number:
                    break
                if each.has_work and not each.is_handling:
                    return False
        # A call of another task, as in a pool of workers. Its values must be what identifies it.
        is_told_apart = self._counts[_sort_of(call)] > 1 or (
            place.failed is not None and place.failed.kind == call.kind
        )
        return is_told_apart or not call.has_work or place.failed is None

    def _is_skipped_call(
        self, place: Place, new: EarlierCall, known: Evidence, following: EarlierCall | None
    ) -> bool:
        """True if the loop has yet to begin its next item, so the call belongs to the repair."""
        if not (known.is_in_loop and known.equal and place.failed and following):
            return False
        if known.equal[0].is_unique and not self._may_serve_any_item(known.equal[0]):
            return False
        failed = values_of(place.failed)
        own = values_of(following) - failed
        if following.kind == new.kind or not own or not own.isdisjoint(values_of(new)):
            return False
        # Another item has made the same call at the same distance from its call of the failed step.
        calls = self._of_kind[place.failed.kind].values()
        siblings = (x for x in calls if self.left.get(x.number + place.made + 1) in known.equal)
        return any(len(failed - values_of(x)) <= self._distance(place.failed) for x in siblings)

    def _distance(self, failed: EarlierCall) -> int:
        """How many values of a failed call its most similar call lacks."""
        own = values_of(failed)
        return min(len(own - values_of(each)) for each in self._of_kind[failed.kind].values())

    def _belongs(
        self, new: EarlierCall, failed: EarlierCall, place: Place, following: EarlierCall | None
    ) -> bool:
        """True if the call names the item of the failed call, and not the next item."""
        values, own = values_of(new), values_of(failed)
        if not (shared := values & own):
            return False
        numbers = min((self._with_value.get(value, ()) for value in shared), key=len)
        others = (x for x in map(self.left.get, numbers) if x and x is not failed)
        if any(shared <= values_of(x) for x in others if x is following or _is_rival(x, new)):
            return False
        # In a pool of workers, the next item can be the one that another task took.
        firsts = (
            next(iter(calls.values()))
            for path, calls in self._of_task.items()
            if calls and path[: len(place.path)] != place.path
        )
        nearest = (values_of(x) for x in firsts if x.kind == new.kind and not x.is_handling)
        if following is None:  # a shared number may be a total that the failure has shifted
            rivals = (x for x in nearest if not any(map(_is_string, shared - x)))
            return all(((values - own) & x).isdisjoint(self._private) for x in rivals)
        has_next_item = any(x is not failed for x in self._of_kind[failed.kind].values())
        if following.has_work and following.kind == new.kind and not has_next_item:
            return False  # this may be a summary that now mentions the item
        # The next item may have failed too, and its call may have been rerun with other values.
        ahead = following, next((x for x in self._ahead(place) if x.has_work), following)
        return all((values - own).isdisjoint(x) for x in (*map(values_of, ahead), *nearest))

    def _is_changed(self, place: Place, new: EarlierCall, failed: EarlierCall) -> bool:
        """True if the call repeats the next earlier call, which had failed, with other values."""
        if failed.outcome or failed.kind != new.kind or _shares_checkpoints(failed, new):
            return False
        if failed.has_work and not place.is_at_start:
            return False
        if not place.is_at_start and self.has_value_of_another(new, failed):
            return False  # it may have drawn the random value of another call
        added, calls = values_of(new) - values_of(failed), self._of_kind[new.kind].values()
        others = (x for x in calls if x.key[0] != failed.key[0] and _is_rival(x, new))
        if any(added & values_of(x) & self._private for x in others):
            return False  # in a pool of workers, it may be about the item of another task
        after = Place(failed.key[0], failed.number)
        if self._belongs(new, failed, after, self.next_call(after)):
            return True
        return place.is_at_start and all(x is failed for x in self._rivals(place, new))

    def _rivals(self, place: Place, new: EarlierCall) -> Iterator[EarlierCall]:
        """The calls whose work would be done twice if the new call stood for them."""
        yield from (x for x in self._ahead(place) if x.has_work)
        yield from (x for x in self._of_kind[new.kind].values() if _is_rival(x, new))

    def _likeliest(self, place: Place, new: EarlierCall, known: Evidence) -> EarlierCall | None:
        """The call whose result to offer."""
        values, following = values_of(new), self.next_call(place)
        rivals = [x for x in known.equal if x.has_work] or [
            x
            for x in self._of_kind[new.kind].values()
            if _is_rival(x, new) and new.target in (x.target, ANY_TARGET)
        ]

        def likeness(call: EarlierCall) -> tuple[int, ...]:
            shared = values & values_of(call)
            is_ahead = call.key[0] == place.path and call.number > place.number
            return sum(map(_is_string, shared)), len(shared), call is following, is_ahead

        return max(rivals, key=likeness, default=None)


def _is_string(value: str) -> bool:
    """A string is more likely to name an item than a number, which may be a total."""
    return value[0] in "'\""


def _has_hidden_data(call: EarlierCall) -> bool:
    return bool(call.context) and cbor2.loads(call.context).get("", "").endswith(HIDDEN_DATA)


def _sort_of(call: EarlierCall) -> tuple[object, ...]:
    """If several calls are of one sort and not equal, their values tell them apart."""
    return call.kind, _has_hidden_data(call)


def _shares_checkpoints(failed: EarlierCall, new: EarlierCall) -> bool:
    """Checkpoints belong to a key and arguments, whatever the context is."""
    return failed.has_work and comparable(failed.arguments) == comparable(new.arguments)


def _is_rival(call: EarlierCall, new: EarlierCall) -> bool:
    return call.has_work and call.kind == new.kind and (new.is_handling or not call.is_handling)


def values_of(call: EarlierCall) -> Values:
    """The values by which a call can name its item."""
    return frozenset(_values_in(call))


def shown_values(call: EarlierCall) -> str:
    """The values of a call, for a person who has to recognize it."""
    text = ", ".join(_values_in(call)) or "no values"
    return text if len(text) <= _SHOWN_MAX else f"{text[:_SHOWN_MAX]}..."


def _values_in(call: EarlierCall) -> list[str]:
    found = [repr(call.target)] if call.target not in ("", ANY_TARGET) else []
    found += _values_of_payload(without_context(call.arguments))
    context = cbor2.loads(call.context) if call.context else context_of(call.arguments)
    return [*found, *(repr(value) for name, value in context.items() if name)]


def _values_of_payload(data: bytes) -> list[str]:
    with suppress(cbor2.CBORError, ValueError, RecursionError):
        return list(_leaves(cbor2.loads(comparable(data))))
    return []


def _leaves(value: Any) -> Iterator[str]:
    if isinstance(value, cbor2.CBORTag):
        yield from _leaves(value.value)
    elif isinstance(value, Mapping | list | tuple | set | frozenset):
        for each in value.values() if isinstance(value, Mapping) else value:
            yield from _leaves(each)
    elif value not in (None, "") and not isinstance(value, bool):
        yield repr(value)
