"""Matches a fork's calls with the calls of its origin by their arguments alone.

If the origin finished ``pay("ann")``, the fork's first ``pay("ann")`` gets that result.

This is the rule of level 8, and of ``matching="arguments"``. It can give a result to another item's
call, so other retries use ``earlier_calls``.

Two calls match if they have the same step or target, and their arguments have the same meaning, as
in a replay. Each earlier call matches once. The command then names the earlier call, and the state
machine supplies its outcome, so the fork's history looks like any other.

**Why.** Keys cannot match calls, because they count the calls of a task, and a call that now
succeeds changes those that follow. Only the interpreter has the classes to compare arguments.
"""

import copy
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final

from flowactor.codec.changes.compared_values import NewFields, unset_fields
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.compact_form import comparable
from flowactor.codec.payloads.context_envelope import without_context
from flowactor.identity import StepKey, describe_key
from flowactor.machine.events import EarlierCall
from flowactor.workflow.engine.signatures import Signature

_Name = tuple[str, bool]
"""The name in a call's key, and whether the call is a message."""


class CallsByArguments:
    """The earlier calls that a fork has not made yet.

    Args:
        calls: from the fork's first events.
        level: the level of the run.
        warn: writes to the run's log. Each step is mentioned at most three times.
    """

    def __init__(self, calls: Iterable[EarlierCall], level: int, warn: Callable[..., Any]) -> None:
        self._level: Final = level
        self._warn: Final = warn
        # Each of three warnings is logged once for a name. These sets have the names that are done.
        self._warned: Final[set[_Name]] = set()  # a call has matched nothing
        self._reused: Final[set[_Name]] = set()  # a call has been given an earlier result
        self._repeated: Final[set[_Name]] = set()  # an unmatched call has a finished call's key
        self._finished: Final[set[StepKey]] = set()  # the keys of unclaimed, reusable calls
        # Arguments can only be decoded once a new call supplies their signature. The calls of that
        # name then move from ``_unread`` to ``_by_meaning`` (see ``meaning_of``).
        self._unread: Final[dict[_Name, list[EarlierCall]]] = {}
        self._by_meaning: Final[dict[_Name, dict[bytes, deque[EarlierCall]]]] = {}
        # Calls that have completed or have a child run (``is_reused``) come first, so that
        # ``claim`` prefers them to an equal call that had failed.
        for call in sorted(calls, key=lambda each: not each.is_reused):
            self._unread.setdefault((call.key[1], bool(call.target)), []).append(call)
            if call.is_reused:
                self._finished.add(call.key)

    def claim(
        self, key: StepKey, target: str | None, arguments: bytes, signature: Signature | None
    ) -> EarlierCall | None:
        """Remove and return the earlier call that matches. A call whose work is reused comes first.

        Args:
            key: the key of the new call.
            target: empty for a step, and None for a child whose id is generated.
            arguments: the encoded arguments.
            signature: their types, if they are known.
        """
        # A key is (task path, name, occurrence).
        name = (key[1], target != "")
        for call in self._unread.pop(name, ()):
            meaning = meaning_of(call.arguments, signature, self._level)
            self._by_meaning.setdefault(name, {}).setdefault(meaning, deque()).append(call)
        if not (calls := self._by_meaning.get(name)):
            return None
        equal = calls.get(meaning_of(arguments, signature, self._level), deque())
        for call in equal:
            if target in (None, call.target):
                equal.remove(call)
                self._finished.discard(call.key)
                if call.outcome is not None and name not in self._reused:
                    self._reused.add(name)
                    self._warn(
                        "the retry does not run %s, which had finished with the same arguments",
                        describe_key(key),
                    )
                return call
        # Nothing matches, so the call will run. Warn if it may repeat finished work.
        if key in self._finished and name not in self._repeated:  # the likeliest repetition
            self._repeated.add(name)
            self._warn_about(key, key)
        elif name not in self._warned:
            self._warned.add(name)
            unclaimed = (call.key for each in calls.values() for call in each if call.is_reused)
            if finished := next(unclaimed, None):
                self._warn_about(key, finished)
        return None

    def _warn_about(self, key: StepKey, finished: StepKey) -> None:
        self._warn(
            "the retry runs %s as a new call, because its arguments or its target differ from"
            " those of %s, which had finished. If only a value such as the current time"
            " differs, that work is done twice",
            describe_key(key),
            describe_key(finished),
        )


def meaning_of(
    arguments: bytes, signature: Signature | None, level: int, new_fields: NewFields | None = None
) -> bytes:
    """Bytes that are equal for arguments that the current classes decode to the same values.

    Unless ``new_fields`` is None, passing a parameter's default means the same as omitting it, and
    those fields of models count as not set. ``CallsByArguments`` cannot use that rule, because its
    replays repeat the matching, and must get the result that earlier versions got.
    """
    arguments = without_context(arguments)
    with suppress(Exception):  # user code may raise anything; the bytes then count as they are
        if signature is not None and new_fields is not None:
            call = signature.decode(arguments)
            if new_fields:
                call = copy.deepcopy(call)
                unset_fields(call, new_fields)
            arguments = signature.encode((), signature.completed(*call), level=level)
        elif signature is not None:
            arguments = signature.encode(*signature.decode(arguments), level=level)
        elif arguments:
            value = payloads.decode_payload(arguments, None, "arguments", keeps_type=True)
            arguments = payloads.encode_exact(value, None, "arguments", level=level)
    # This removes differences in the form of the encoding, and in the order of dicts.
    return comparable(arguments)
