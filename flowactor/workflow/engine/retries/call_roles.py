"""Sorts the calls that finished after an error into other items' work and closing calls.

Suppose that this code fails to load "eu", and is retried::

    for region in ("asia", "eu", "us"):
        try:
            await load(region)
        except ConnectionError as error:
            errors.append(error)
    await publish("sales")

``load("us")`` is the work of *another item*, and the retry can reuse it. ``publish("sales")`` is a
closing call: it ran without the rows of "eu", so it may have to run again. A call belongs to
another item if one of these is true for each earlier failure, and is a closing call otherwise:

- It names an item of the failed step, and not the item that has failed.
- It is in a later turn of the loop around the failed call.
- It is in another branch of the same ``gather`` or nursery.

All this is read from the history. A *site* is a step together with the line that calls it, and a
loop shows as a site that recurs. So a client can list the closing calls before a retry begins,
without the workflow's source. Where the history is too short to show a loop, a call counts as a
closing call, which costs a question but does no harm.

A change must err towards ``CLOSING``, because a retry reuses the result of an ``OTHER_ITEM``
without asking.
"""

from bisect import bisect_left
from collections import Counter, defaultdict, deque
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from attrs import define, field

from flowactor.machine.events import CallRole, EarlierCall
from flowactor.workflow.engine.retries.item_values import (
    is_string,
    values_in_order,
    values_of_payload,
)

_Path = tuple[int, ...]
# (the kind of a call, the line that makes it)
_Site = tuple[tuple[str, bool], str]


class MadeCall(NamedTuple):
    """A call in the history of the failed run.

    Attributes:
        line: the line of code that made it. Scripts do not record that.
        made_at: the position in the history at which it was made.
        failed_at: the position at which its error arrived, if the retry will repeat it.
    """

    call: EarlierCall
    line: str
    made_at: int
    failed_at: int | None

    @property
    def site(self) -> _Site:
        return self.call.kind, self.line

    @property
    def task(self) -> _Path:
        return self.call.key[0]


def roles_of(history: Sequence[MadeCall]) -> list[CallRole]:
    """The role of each call. ``history`` has all calls of the run, in the order they were made."""
    # (failed_at, index) for each failure outside cleanup, in the order in which the errors arrived.
    failures = deque(
        sorted(
            (made.failed_at, index)
            for index, made in enumerate(history)
            if made.failed_at is not None and not made.call.is_handling
        )
    )
    roles = [CallRole.NONE] * len(history)
    if not failures:
        return roles
    first_failed_at, _ = failures[0]
    items = _Items(history, {history[index].site for _, index in failures})
    flow = _ControlFlow(history)
    for index, made in enumerate(history):
        # Only the errors that had arrived before this call was made can have affected it.
        while failures and failures[0][0] <= made.made_at:
            _, failed_index = failures.popleft()
            items.note_failure(failed_index)
        if made.made_at < first_failed_at or made.call.is_handling or not made.call.outcome:
            continue  # calls before the first error, cleanup and unfinished calls have no role
        is_independent = all(
            flow.is_in_later_turn(index, failed) or flow.is_in_other_branch(index, failed)
            for failed in items.failures_concerning(index)
        )
        roles[index] = CallRole.OTHER_ITEM if is_independent else CallRole.CLOSING
    return roles


@define
class _ItemGroup:
    """The calls of one site that begin with the same values. Groups form a prefix tree.

    For ``load(region, row)``, the root has a subgroup for each region, and each region has one for
    each of its rows. So ``publish("us")`` names a group that a failure in "eu" is not part of.

    Attributes:
        latest_in_task: for each task, the index of the latest call in this group that has failed in
            that task or in one of its branches.
    """

    subgroups: dict[str, "_ItemGroup"] = field(factory=dict)
    latest_in_task: dict[_Path, int] = field(factory=dict)

    def named_by(self, values: set[str]) -> Iterator["_ItemGroup"]:
        """Yield the smallest groups that these values select. Without a match, that is this one."""
        waiting = [self]
        while waiting:
            group = waiting.pop()
            if len(group.subgroups) == 1:  # a value that all its calls share
                waiting.extend(group.subgroups.values())
            elif group.subgroups and (names := group.subgroups.keys() & values):
                waiting.extend(group.subgroups[name] for name in names)
            else:
                yield group


class _Items:
    """Knows the items of the sites that have failed, and which of these items each call names."""

    def __init__(self, history: Sequence[MadeCall], failed_sites: set[_Site]) -> None:
        self._history: Final = history
        self._values: Final = [values_in_order(made.call) for made in history]
        self._roots: Final = {site: _ItemGroup() for site in failed_sites}
        groups = {
            id(group): group
            for index, made in enumerate(history)
            if made.site in failed_sites
            for group in self._groups_of(index)
        }
        # A value names an item only if it tells sibling groups apart.
        choices = (group.subgroups for group in groups.values() if len(group.subgroups) > 1)
        self._named: Final = self._names_in_calls(set[str]().union(*choices))

    def _groups_of(self, index: int) -> Iterator[_ItemGroup]:
        """Yield the groups that contain a call, from the root down, and create the missing ones."""
        group = self._roots[self._history[index].site]
        yield group
        for value in self._values[index]:
            group = group.subgroups.setdefault(value, _ItemGroup())
            yield group

    def _names_in_calls(self, names: set[str]) -> list[set[str]]:
        """For each call, which of these names of items it has.

        ``archive(await issue("bob"))`` is about Bob too. So a call without a name takes the names
        of the calls whose results it receives. A common result, such as "ok", does not count.
        """
        outcomes = (made.call.outcome for made in self._history)
        results = [set(values_of_payload(each.result if each else b"")) for each in outcomes]
        counts = Counter(value for result in results for value in result)
        names_of_result: dict[str, set[str]] = {}
        names_by_call = []
        for values, result in zip(self._values, results, strict=True):
            named = names.intersection(values)
            if not named:
                named = named.union(*(names_of_result.get(value, ()) for value in values))
            names_by_call.append(named)
            for value in result.difference(values):
                if counts[value] == 1 and is_string(value):
                    names_of_result[value] = named
        return names_by_call

    def note_failure(self, index: int) -> None:
        """The error of this call has arrived."""
        for group in self._groups_of(index):
            for task in _with_ancestors(self._history[index].task):
                group.latest_in_task[task] = index

    def failures_concerning(self, index: int) -> Iterator[int]:
        """Yield the failed calls that a call may depend on, as far as its values tell.

        The latest failure in the call's task, and in each task above it, stands for the earlier
        ones. Comparing every call with every failure would take too long after a large outage.
        """
        tasks = _with_ancestors(self._history[index].task)
        for root in self._roots.values():
            for group in root.named_by(self._named[index]):
                yield from (group.latest_in_task[x] for x in tasks if x in group.latest_in_task)


class _ControlFlow:
    """The loops and branches that a history shows. Calls are given by their index in it."""

    def __init__(self, history: Sequence[MadeCall]) -> None:
        self._history: Final = history
        self._calls_at: Final = defaultdict[_Site, list[int]](list)
        self._calls_in_task: Final = defaultdict[tuple[_Path, _Site], list[int]](list)
        self._first_in_task: Final[dict[_Path, MadeCall]] = {}
        for index, made in enumerate(history):
            self._calls_at[made.site].append(index)
            self._calls_in_task[made.task, made.site].append(index)
            for task in _with_ancestors(made.task):
                self._first_in_task.setdefault(task, made)

    def is_in_later_turn(self, index: int, failed: int) -> bool:
        """True if the loop around the failed call has moved on to another turn."""
        # The sorted indexes of all calls from this call's site, and from the failed call's site.
        calls_here = self._calls_at[self._history[index].site]
        calls_at_failure = self._calls_at[self._history[failed].site]
        if calls_here[0] <= calls_at_failure[0]:
            # Each turn makes this call first, so it leads up to a later call of the failed site.
            return calls_at_failure[-1] >= index
        task = self._history[index].task
        if task == self._history[failed].task:  # parallel branches have loops of their own
            calls_here = self._calls_in_task[task, self._history[index].site]
            calls_at_failure = self._calls_in_task[task, self._history[failed].site]
        # The first such call after the failure may conclude the failed turn, as a page's
        # save_cursor() does. A new turn has begun once the failed site has been called again.
        concluding = calls_here[bisect_left(calls_here, failed)]
        next_turn = bisect_left(calls_at_failure, concluding)
        return next_turn < len(calls_at_failure) and calls_at_failure[next_turn] < index

    def is_in_other_branch(self, index: int, failed: int) -> bool:
        """True if the two calls are in branches that ran at once, or that run the same code."""
        made = self._history[index]
        failure = self._history[failed]
        ancestors = zip(_with_ancestors(made.task), _with_ancestors(failure.task), strict=False)
        for branch, failed_branch in ancestors:
            if branch != failed_branch:  # the sibling branches at which the two paths part
                assert failure.failed_at is not None, "the call has failed"
                first = self._first_in_task[branch]
                has_overlapped = first.made_at < failure.failed_at
                return has_overlapped or first.site == self._first_in_task[failed_branch].site
        return False


def _with_ancestors(task: _Path) -> list[_Path]:
    """The path of the main task, and of each branch down to this task."""
    return [task[:size] for size in range(len(task) + 1)]
