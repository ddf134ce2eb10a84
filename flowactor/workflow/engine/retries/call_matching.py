"""The rule by which a retry, or a script that is executed again, recognizes its earlier calls.

A payroll calls ``pay`` and then ``mail`` for Ann, Bob and Cid, who are its items. Paying Bob
fails, and the run raises that error at its end. The retry begins before ``pay("bob")``, with a list
of the earlier calls that the failed run made from there on:

    the retry calls    the earlier call    so the call
    pay("bob")         had failed          is repeated, which begins a repair
    mail("bob")        does not exist      runs, because it names the repaired item
    pay("cid")         had finished        gets the recorded result, which ends the repair
    mail("cid")        had finished        gets the recorded result

The rules are:

1. A call matches the equal earlier call, if there was only one. A repair cannot skip ahead to it.
2. Any other call runs if it has no rival, or if it belongs to the repair: all its values come from
   the failed call, and no rival has them too. ``invoice("bob", 502)`` does not, because the failed
   run may have given that number to Cid.
3. Everything else is a ``Doubt``, which a person must resolve.

These rules assume that items are independent. Three more cover the work that spans items:

4. A call that lists the repaired item beside finished ones is a doubt (``batch_calls``).
5. So is a closing call (``call_roles``), unless its step declares what to do. A call that a saga
   may have compensated counts as one, but its step can only declare that it is safe to repeat.
6. A retry must not complete unasked if it has left out an item's finished call (``left_out``).

**Why.** A repaired item makes calls that it never reached, so positions shift. Equal calls, such as
``next_number()``, then belong to other items. That can happen far from the failure, for example in
a second loop over the items that succeeded, so order alone never identifies a call. A call with
other values may be new, or a finished one with a new timestamp or total.

**Rejected.** A strict queue for each task never resynchronizes after a changed call. Refusing every
retry with later work would refuse the usual batch job. Checking before the retry begins is
impossible, because its calls depend on results that do not exist yet. Always rerunning closing
calls would rewind cursors. Accounting for every finished call would stop each job that has an
``if errors: alert()``.

``EarlierCall`` describes both earlier and new calls, and explains their fields.

**Names in this file.** ``new`` is the call that the retry is making, ``known`` is the ``Evidence``
about it, and ``cursor`` says how far its task has got among the earlier calls. ``following`` is the
earlier call that came next at that cursor, and ``failed`` is the failed call that is being
repaired. ``x.key[0]`` is the path of the task that made ``x``.

For each new call, the caller uses ``judge``, then ``resolve`` if there is a doubt, and finally
``note_call`` and ``take``. A change must err towards a doubt: a needless question costs time, but a
wrong match skips or repeats a payment.

**What a change must preserve.**

- ``take`` removes the matched call, so no result is reused twice.
- ``left`` and its indexes stay in the order of the numbers, on which the searches rely.
- A replay skips ``judge`` and ``resolve``, so it must get the same state without them.
- ``earlier_calls`` and ``script_journal.retries`` also write to cursors and to ``repeated``, for
  repairs that ``take`` does not see. ``is_repairing`` can be true while ``failed`` is None.

``tests/features/repair/test_retry_property.py`` checks that only cleanup happens twice.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import Final, Literal

import cbor2
from attrs import define

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.compact_form import comparable
from flowactor.machine.commands import Likeness
from flowactor.machine.events import CallDecided, CallRole, EarlierCall
from flowactor.workflow.engine.retries.batch_calls import (
    FinishedBatches,
    elements_of,
    regrouped_elements,
)
from flowactor.workflow.engine.retries.item_values import (
    ANY_TARGET,
    HIDDEN_DATA,
    Values,
    is_string,
    values_of,
    values_of_payload,
)

Path = tuple[int, ...]
AfterRepair = Literal["reuse", "rerun"]
"""What a step declares about its calls that finished after a repaired error."""


class HasRepairOption:
    """The base class of ``Step``, by which the engine recognizes steps without importing them."""

    name: str
    after_repair: AfterRepair | None

    @property
    def _may_give_up(self) -> bool:
        """True if its retry policy can pass an ordinary error on to the workflow."""
        raise NotImplementedError


@define
class TaskCursor:
    """How far a task has got among the earlier calls.

    Attributes:
        path: the earlier task whose calls it is making.
        number: the number of the last call that it has matched, or -1 before the first match.
        is_repairing: it is in a repair, or may be.
        failed: the call with which the repair began, if that is known.
        latest: its latest call that has values. It shows a person which item the task has reached.
    """

    path: Path = ()
    number: int = -1
    is_repairing: bool = False
    failed: EarlierCall | None = None
    latest: EarlierCall | None = None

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
        declared: the ``after_repair`` option of its step.
    """

    equal: Sequence[EarlierCall]
    is_in_loop: bool = False
    has_drawn: bool = False
    declared: AfterRepair | None = None


@frozen
class Doubt:
    """Why a call can be neither reused nor executed.

    Attributes:
        rival: the call that it may repeat.
        is_closing: it certainly repeats the rival, but that closing call may have to run again.
        is_batch: it lists items that are already finished.
    """

    why: str
    rival: EarlierCall | None
    is_closing: bool = False
    is_batch: bool = False


class Matching:
    """The earlier calls that have not been matched yet. They are numbered in their order.

    Attributes:
        left: the unmatched calls by number. ``take`` removes a call from it and from its indexes.
        for_remaining: the decisions that hold for all later calls of a step.
        repeated: the failed calls that the retry has repeated so far.
    """

    def __init__(self, calls: Sequence[EarlierCall]) -> None:
        self.left: Final = {call.number: call for call in calls}
        self.for_remaining: Final[dict[tuple[str, bool], CallDecided]] = {}
        self.repeated: Final[list[EarlierCall]] = []
        self._calls: Final = calls
        self._batches: Final = FinishedBatches(calls)
        # Calls that handled a list of items while the failed run was cleaning up.
        self._cleanup_batches: Final = [
            call for call in calls if call.role is CallRole.CLEANUP_BATCH and call.needs_decision
        ]
        # The kinds of calls that the retry has made, and how many of each were reruns.
        self._called: Final[set[tuple[str, bool]]] = set()
        self._reruns: Final = Counter[tuple[str, bool]]()
        # By kind, the finished items that were left over when a person matched two different
        # batches.
        self._displaced: Final = defaultdict[tuple[str, bool], set[str]](set)
        # How many earlier calls there are of each sort (see ``_sort_of``), matched or not.
        self._counts: Final = Counter(map(_sort_of, calls))
        # Three indexes of ``left``: by kind, by task, and by task including its branches.
        self._of_kind: Final = defaultdict[tuple[str, bool], dict[int, EarlierCall]](dict)
        self._of_task: Final = defaultdict[Path, dict[int, EarlierCall]](dict)
        self._below: Final = defaultdict[Path, dict[int, EarlierCall]](dict)
        for call in calls:
            for index in self._indexes(call):
                index[call.number] = call

    def _indexes(self, call: EarlierCall) -> Iterator[dict[int, EarlierCall]]:
        """Yield each index in which a call is listed while it is unmatched."""
        path = call.key[0]
        yield self._of_kind[call.kind]
        yield self._of_task[path]
        yield from (self._below[path[:size]] for size in range(len(path) + 1))

    @cached_property
    def _with_value(self) -> Mapping[str, set[int]]:
        """For each value, the numbers of all earlier calls that have it, matched or not."""
        numbers = defaultdict[str, set[int]](set)
        for call in self._calls:
            for value in values_of(call):
                numbers[value].add(call.number)
        return numbers

    @cached_property
    def _private(self) -> Values:
        """The values that only one task has used, and which may therefore name its items."""
        pairs = {(value, call.key[0]) for call in self._calls for value in values_of(call)}
        task_counts = Counter(value for value, _ in pairs)
        return frozenset(value for value, tasks in task_counts.items() if tasks == 1)

    def of_kind(self, kind: tuple[str, bool]) -> list[EarlierCall]:
        """The remaining calls of one step or message."""
        return list(self._of_kind[kind].values())

    def finished(self, kind: tuple[str, bool]) -> list[EarlierCall]:
        """The finished calls of one step or message, including those that have been matched."""
        calls = [call for call in self._calls if call.has_work] + self._cleanup_batches
        return [call for call in calls if call.kind == kind]

    def call_before(self, call: EarlierCall) -> EarlierCall | None:
        """The last call with values that preceded this one in its task, or in a task above it."""
        for other in reversed(self._calls):
            is_in_task = call.key[0][: len(other.key[0])] == other.key[0]
            if other.number < call.number and is_in_task and values_of(other):
                return other
        return None

    def note_call(
        self, cursor: TaskCursor, new: EarlierCall, chosen: EarlierCall | None, *, is_rerun: bool
    ) -> None:
        """Note a call of the retry, for later questions.

        Args:
            cursor: where its task is.
            new: the call.
            chosen: the call with other values whose result a person has given it, if any.
            is_rerun: it matches no earlier call, and runs because of a decision or a declaration.
        """
        self._called.add(new.kind)
        self._reruns[new.kind] += 1 if is_rerun else 0
        if chosen:  # the other items of that batch are finished, and may turn up in a later batch
            self._displaced[new.kind] |= elements_of(chosen) - elements_of(new)
        if values_of(new):
            cursor.latest = new

    def left_out(self) -> list[EarlierCall]:
        """The finished calls that a retry which ended now would not account for.

        Each rerun call stands for one finished call of its step. A closing call counts only if the
        retry has used its step, because it may be an alert that a successful run does not send.
        """
        used = self._called | {call.kind for call in self.repeated}
        calls = [
            call
            for call in self.left.values()
            if call.role is CallRole.OTHER_ITEM
            or (call.role is CallRole.CLOSING and call.kind in used)
        ]
        missing = Counter(call.kind for call in calls) - self._reruns
        return [call for call in calls if call.kind in missing]

    def has_calls_below(self, path: Path) -> bool:
        """True if this task or its branches have calls left, other than repeated cleanup."""
        return any(x.has_work or not x.is_handling for x in self._below[path].values())

    def has_value_of_another(self, new: EarlierCall, failed: EarlierCall) -> bool:
        """True if a value that the failed call lacks belongs to exactly one earlier call."""
        added = values_of(new) - values_of(failed)
        return any(len(self._with_value.get(value, ())) == 1 for value in added)

    def take(self, cursor: TaskCursor, call: EarlierCall | None) -> None:
        """Note that a task has matched this call, or made a new one."""
        if call is None:
            return
        del self.left[call.number]
        for index in self._indexes(call):
            del index[call.number]
        if not call.is_handling:  # cleanup does not move the cursor
            if call.outcome is None:
                self.repeated.append(call)
            cursor.path = call.key[0]
            cursor.number = call.number
            cursor.is_repairing = call.outcome is None
            cursor.failed = call if cursor.is_repairing else None

    def next_call(self, cursor: TaskCursor) -> EarlierCall | None:
        """The call that came next in the earlier task or its branches."""
        return next(self._ahead(cursor), None)

    def _ahead(self, cursor: TaskCursor) -> Iterator[EarlierCall]:
        """The remaining calls after the cursor in its task and branches, without cleanup."""
        calls = self._below[cursor.path].values()
        return (x for x in calls if x.number > cursor.number and not x.is_handling)

    def judge(
        self, cursor: TaskCursor, new: EarlierCall, known: Evidence
    ) -> EarlierCall | Doubt | None:
        """Apply the module's rules to a call of the retry.

        Return the earlier call that ``new`` repeats, a ``Doubt`` if that cannot be decided, or None
        if it is new work and must run. A failed call can be repeated with other values. The order
        matters: the doubts before ``_belongs`` apply even if the call names the repaired item.
        """
        if match := self._equal_call(cursor, known):
            is_outdated = known.declared == "rerun" and match.role is not CallRole.NONE
            must_ask = match.may_be_undone or (match.needs_decision and known.declared is None)
            if match.outcome and (is_outdated or must_ask):
                why = "it first ran without the work that this retry has repaired"
                if match.may_be_undone:
                    why = "it had finished, and a saga may or may not have compensated it"
                return Doubt(why, match, is_closing=True)
            return match
        following = self.next_call(cursor)
        if any(x.has_work for x in known.equal):
            why = "an equal call may have belonged to another item"
            return Doubt(why, self._likeliest(cursor, new, known))
        if known.has_drawn and cursor.failed is not None:
            why = "it may have a random value that a later call has used"
            return Doubt(why, self._likeliest(cursor, new, known))
        if doubt := self._batch_doubt(cursor, new, known):
            return doubt
        if cursor.failed and self._belongs(new, cursor.failed, cursor, following):
            return None
        if following and self._is_changed(cursor, new, following):
            return following
        if any(self._rivals(cursor, new)):
            why = "it may stand for a finished call whose values have changed"
            return Doubt(why, self._likeliest(cursor, new, known))
        return None

    def _batch_doubt(self, cursor: TaskCursor, new: EarlierCall, known: Evidence) -> Doubt | None:
        """Rule 4: a doubt if the call lists items that a finished call has handled."""
        why = "it lists items that a finished call has already handled"
        displaced = self._displaced[new.kind]
        if displaced and not displaced.isdisjoint(elements_of(new)):
            return Doubt(why, self._likeliest(cursor, new, known), is_batch=True)
        for cleanup in (call for call in self._cleanup_batches if call.kind == new.kind):
            if not elements_of(cleanup).isdisjoint(regrouped_elements(new, cleanup)):
                return Doubt(why, None, is_batch=True)
        if cursor.failed and (batch := self._batches.overlapping(new, cursor.failed, self.left)):
            return Doubt(why, batch, is_batch=True)
        return None

    def resolve(
        self,
        cursor: TaskCursor,
        new: EarlierCall,
        known: Evidence,
        doubt: Doubt,
        given: CallDecided | None,
    ) -> tuple[EarlierCall | None, Likeness] | None:
        """Apply the decision that was ``given`` for this call, one for the remaining calls of its
        step, or the step's declaration. Returns the earlier call that it then matches, or None if
        the doubt remains. A ``given`` decision for all remaining calls is also stored.
        """
        # In the result, ``EQUAL`` takes over the earlier call's work, ``CHOSEN`` does so despite
        # other values, and ``CHANGED`` runs in its place. Without a call, the new one simply runs.
        following = self.next_call(cursor)
        decision = given
        if given and given.is_for_remaining:
            self.for_remaining[new.kind] = given
        elif not given and not cursor.is_repairing:
            decision = self.for_remaining.get(new.kind)
        if decision is None and known.declared != "rerun":
            return None
        reuses = decision is not None and decision.reuses
        if doubt.is_closing:
            return doubt.rival, Likeness.EQUAL if reuses else Likeness.CHANGED
        if reuses:
            # A decision for all remaining calls only covers a rival that is next in order.
            is_rival_accepted = given or doubt.rival is following
            if doubt.rival is None or not is_rival_accepted:
                return None
            return doubt.rival, Likeness.EQUAL if doubt.rival in known.equal else Likeness.CHOSEN
        # From here on, the call runs. It remains to find an unfinished call that it replaces.
        if known.equal and known.equal[0].is_unique and not known.equal[0].has_work:
            return known.equal[0], Likeness.EQUAL
        # The call may still repeat the next one, but must not get the checkpoints of a later item.
        if following is None or following.is_reused or following.kind != new.kind:
            return None, Likeness.EQUAL
        if following in known.equal and (cursor.is_at_start or not following.has_work):
            return following, Likeness.EQUAL
        is_changed = cursor.is_at_start and not _shares_checkpoints(following, new)
        replaced = following if is_changed else None
        return replaced, Likeness.CHANGED

    def _equal_call(self, cursor: TaskCursor, known: Evidence) -> EarlierCall | None:
        """Rule 1: the equal earlier call, if it certainly belongs to the same item."""
        if not known.equal:
            return None
        first = known.equal[0]
        is_unique = len(known.equal) == 1 and first.is_unique
        if is_unique and (known.is_in_loop or not self._may_serve_any_item(first)):
            would_skip_ahead = cursor.is_repairing and not self._is_due(cursor, first)
            return None if would_skip_ahead else first
        following = self.next_call(cursor)
        # The values do not identify the call, so only its position can. If no equal call has a
        # result to reuse, accept the next call (unless a failed call is being repaired), or cleanup
        # that has done no work.
        if not any(x.is_reused for x in known.equal):
            if following in known.equal and cursor.failed is None:
                return following
            return first if first.is_handling and not first.has_work else None
        # A result is at stake. Position is only trusted inside the loop, and outside a repair.
        if not known.is_in_loop or cursor.is_repairing or following not in known.equal:
            return None
        assert following is not None
        # Equal calls in a row would be a loop of their own, to which the repair may add an item.
        return None if self.left.get(following.number + 1) in known.equal else following

    def _may_serve_any_item(self, call: EarlierCall) -> bool:
        """True if the only call of a step may be unique just because only one item got that far.

        For example, ``next_number()`` returned 7, which went into ``invoice("cid", 7)``. The number
        belongs to Cid although the call does not name him, so the repaired Bob must not get it. A
        call with hidden data is treated in the same way, because its item is unknown.
        """
        if call.outcome is None or self._counts[_sort_of(call)] > 1:
            return False
        if _has_hidden_data(call):
            return True
        result = frozenset(values_of_payload(call.outcome.result))
        numbers = {number for value in result for number in self._with_value.get(value, ())}
        consumers = (values_of(self.left[x]) for x in numbers if x > call.number and x in self.left)
        return any(each - result and each.isdisjoint(values_of(call)) for each in consumers)

    def _is_due(self, cursor: TaskCursor, call: EarlierCall) -> bool:
        """True if a repair can end with this call without skipping finished work."""
        next_with_work = next((x for x in self._ahead(cursor) if x.has_work), None)
        if call.is_handling or (next_with_work and next_with_work.number == call.number):
            return True
        # No finished call may be left before this one, in its task or in the tasks above it.
        path = call.key[0]
        for size in range(len(path) + 1):
            for each in self._of_task[path[:size]].values():
                if each.number >= call.number:
                    break
                if each.has_work and not each.is_handling:
                    return False
        # A call of another task, as in a pool of workers. Its values must be what identifies it.
        is_distinguished = self._counts[_sort_of(call)] > 1 or (
            cursor.failed is not None and cursor.failed.kind == call.kind
        )
        return is_distinguished or not call.has_work or cursor.failed is None

    def _belongs(
        self,
        new: EarlierCall,
        failed: EarlierCall,
        cursor: TaskCursor,
        following: EarlierCall | None,
    ) -> bool:
        """True if the call names the item of the failed call, and has no other values."""
        has_own_values = not values_of(new) <= values_of(failed)
        return not has_own_values and self._names_item(new, failed, cursor, following)

    def _names_item(
        self,
        new: EarlierCall,
        failed: EarlierCall,
        cursor: TaskCursor,
        following: EarlierCall | None,
    ) -> bool:
        """True if the call names the item of the failed call, and not the next item."""
        values = values_of(new)
        failed_values = values_of(failed)
        if not (shared := values & failed_values):
            return False
        added = values - failed_values
        # The shared values do not identify the item if a rival or the next call has them all too.
        # Such a call must have the rarest of them, so only calls with that value are searched.
        numbers = min((self._with_value.get(value, ()) for value in shared), key=len)
        others = (x for x in map(self.left.get, numbers) if x and x is not failed)
        if any(shared <= values_of(x) for x in others if x is following or _is_rival(x, new)):
            return False
        # In a pool of workers, the next item can be the one that another task took.
        next_of_other_tasks = (
            next(iter(calls.values()))
            for path, calls in self._of_task.items()
            if calls and path[: len(cursor.path)] != cursor.path
        )
        nearest = (
            values_of(x) for x in next_of_other_tasks if x.kind == new.kind and not x.is_handling
        )
        if following is None:
            # Only other tasks can have the next item. A shared string that their call lacks rules
            # it out. A number does not, because it may be a total that the failure has shifted.
            rivals = (x for x in nearest if not any(map(is_string, shared - x)))
            return all((added & x).isdisjoint(self._private) for x in rivals)
        has_next_item = any(x is not failed for x in self._of_kind[failed.kind].values())
        if following.has_work and following.kind == new.kind and not has_next_item:
            return False  # this may be a summary that now mentions the item
        # The next item may have failed too, and its call may have been rerun with other values.
        next_with_work = next((x for x in self._ahead(cursor) if x.has_work), following)
        ahead = following, next_with_work
        return all(added.isdisjoint(x) for x in (*map(values_of, ahead), *nearest))

    def _is_changed(self, cursor: TaskCursor, new: EarlierCall, failed: EarlierCall) -> bool:
        """True if the call repeats the next earlier call, which had failed, with other values.

        Here ``failed`` is that next call, not ``cursor.failed``. It may turn out to have completed.
        """
        if failed.outcome or failed.kind != new.kind or _shares_checkpoints(failed, new):
            return False
        if failed.has_work and not cursor.is_at_start:
            return False  # its partial work may belong to a later item
        if self._may_have_drawn(cursor, new, failed):
            return False
        added = values_of(new) - values_of(failed)
        calls = self._of_kind[new.kind].values()
        others = (x for x in calls if x.key[0] != failed.key[0] and _is_rival(x, new))
        if any(added & values_of(x) & self._private for x in others):
            return False  # in a pool of workers, it may be about the item of another task
        after = TaskCursor(path=failed.key[0], number=failed.number)
        if self._names_item(new, failed, after, self.next_call(after)):
            return True
        # The values prove nothing. Position is enough only at the start, and without other rivals.
        return cursor.is_at_start and all(x is failed for x in self._rivals(cursor, new))

    def _may_have_drawn(self, _cursor: TaskCursor, new: EarlierCall, failed: EarlierCall) -> bool:
        """True if the call may have the random value of another call. That is possible even at the
        start, because the origin may be a retry that was terminated in the middle of a repair.
        """
        return self.has_value_of_another(new, failed)

    def _rivals(self, cursor: TaskCursor, new: EarlierCall) -> Iterator[EarlierCall]:
        """The calls whose work would be done twice if the new call stood for them."""
        yield from (x for x in self._ahead(cursor) if x.has_work)
        yield from (x for x in self._of_kind[new.kind].values() if _is_rival(x, new))

    def _likeliest(
        self, cursor: TaskCursor, new: EarlierCall, known: Evidence
    ) -> EarlierCall | None:
        """Return the rival whose result a doubt offers for reuse, or None if there is none.

        Equal calls come first. Candidates are ranked by the strings that they share with ``new``,
        then by all shared values, and then by their position.
        """
        values = values_of(new)
        following = self.next_call(cursor)
        rivals = [x for x in known.equal if x.has_work] or [
            x
            for x in self._of_kind[new.kind].values()
            if _is_rival(x, new) and new.target in (x.target, ANY_TARGET)
        ]

        def rank(call: EarlierCall) -> tuple[int, ...]:
            shared = values & values_of(call)
            is_ahead = call.key[0] == cursor.path and call.number > cursor.number
            return sum(map(is_string, shared)), len(shared), call is following, is_ahead

        return max(rivals, key=rank, default=None)


def _has_hidden_data(call: EarlierCall) -> bool:
    """True for a ``compute`` whose function has captured an object that cannot be compared."""
    # The scheduler stores the digest of the captured data in the context, under the empty key.
    return bool(call.context) and cbor2.loads(call.context).get("", "").endswith(HIDDEN_DATA)


def _sort_of(call: EarlierCall) -> tuple[object, ...]:
    """Return the call's *sort*: its kind, and whether it has hidden data. If several calls are of
    one sort and not equal, their values tell them apart.
    """
    return call.kind, _has_hidden_data(call)


def _shares_checkpoints(failed: EarlierCall, new: EarlierCall) -> bool:
    """True if ``new`` could pick up the checkpoints of ``failed``. Checkpoints belong to a key and
    arguments, whatever the context is.
    """
    return failed.has_work and comparable(failed.arguments) == comparable(new.arguments)


def _is_rival(call: EarlierCall, new: EarlierCall) -> bool:
    """True if ``new`` might repeat the work of ``call``. Only cleanup can repeat cleanup."""
    return call.has_work and call.kind == new.kind and (new.is_handling or not call.is_handling)
