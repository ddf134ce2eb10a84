"""Recognizes a loop in a script that polls, by seeing the same calls twice in a row.

A restarted script normally gets the stored outcomes of its earlier ``fa.run`` calls. A loop that
polls needs fresh outcomes instead. Suppose that one line of a script makes the calls A, B, A, B:

1. At the second A, the *period* becomes 2, the distance to the previous equal call.
2. When the second B finishes, a whole round has been repeated. All four runs are marked as polling,
   so a restarted script would ask whether to run them again.
3. If the script then moves on to C, they no longer count as polling. The loop was only a list with
   equal rows, or a wait that has ended, so its outcomes are valid again.
"""

import hashlib
from collections.abc import Container
from typing import Final

from flowactor.codec.payloads.context_envelope import context_of
from flowactor.identity import RunId
from flowactor.script_journal.entries import CallsPolling, CallsReusable, Entry
from flowactor.workflow import Call, Signature
from flowactor.workflow.starting.same_input import is_same_input


class Loop:
    """The calls that this execution has made from one call site. The methods return the entries to
    add to the journal.

    Attributes:
        period: the number of calls since the same call as the latest one, or 0 if that one is new.
    """

    def __init__(self) -> None:
        self.period = 0
        self._repeated = 0  # how many calls in a row were equal to the call one period earlier
        # Calls are numbered in order. ``_keys`` has a digest of each call's input, ``_runs`` the
        # run of each call with an outcome, and ``_indexes`` the latest call for each digest.
        self._keys: Final[list[bytes]] = []
        self._runs: Final[dict[int, RunId]] = {}
        self._indexes: Final[dict[bytes, int]] = {}
        self._latest: tuple[bytes, bytes] | None = None  # the latest call's arguments and digest
        # The runs that are currently marked as polling.
        self._polls: list[RunId] = []

    def begin(self, call: Call, signature: Signature, failed: Container[RunId]) -> list[Entry]:
        """Note a call. ``failed`` has the runs that did not complete."""
        key = self._key(call, signature)
        index = len(self._keys)
        entries: list[Entry] = []
        previous_equal = self._indexes.get(key)
        if previous_equal in self._runs and self._runs[previous_equal] in failed:
            # The script retries the call, and only the next outcome counts.
            entries.append(CallsReusable((self._runs.pop(previous_equal),), are_reusable=False))
            previous_equal = None
        if previous_equal is not None and self.period and self._keys[index - self.period] == key:
            self._repeated += 1
        else:
            entries += self.leave()
            self._polls = []
            if previous_equal is None:
                self.period = self._repeated = 0
            else:  # this may be the first call of a second round
                self.period = index - previous_equal
                self._repeated = 1
        self._keys.append(key)
        self._indexes[key] = index
        return entries

    def reused(self, run_id: RunId) -> None:
        """The latest call has got a stored outcome."""
        self._runs[len(self._keys) - 1] = run_id

    def finished(self, run_id: RunId) -> list[Entry]:
        """The latest call has got a new outcome."""
        self.reused(run_id)
        has_repeated_a_round = 0 < self.period <= self._repeated
        if not has_repeated_a_round:
            return []
        # When polling is first recognized, also mark the calls that led up to it.
        count = 1 if self._polls else self._repeated + self.period
        indexes = range(len(self._keys) - count, len(self._keys))
        polls = tuple(self._runs[index] for index in indexes if index in self._runs)
        self._polls += polls
        return [CallsPolling(polls, are_polling=True)]

    def leave(self) -> list[Entry]:
        """The script has moved on to other calls."""
        if not self._polls:
            return []
        polls = tuple(self._polls)
        self._polls = []
        return [CallsPolling(polls, are_polling=False)]

    def restart(self) -> list[Entry]:
        """Like ``leave``, and the calls that follow are not counted with the earlier ones."""
        entries = self.leave()
        self.period = self._repeated = 0
        self._polls = []
        self._indexes.clear()
        return entries

    def _key(self, call: Call, signature: Signature) -> bytes:
        """Identifies the input and the context. Defaults may give the same input other bytes."""
        given = call.arguments
        key = hashlib.sha256(call.arguments).digest()
        if self._latest is not None:
            latest, its_key = self._latest
            if context_of(latest) == context_of(given) and is_same_input(signature, latest, given):
                key = its_key
        self._latest = given, key
        return key
