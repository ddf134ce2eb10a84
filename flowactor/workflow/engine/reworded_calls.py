"""Notices when ``may_change`` hides a call that was added, removed or moved.

Suppose that a run has sent the mails "Welcome" and "Voucher", and a deploy inserts "Terms" between
them. If the text may change, "Terms" takes the record of "Voucher", and the voucher is then sent
again. So a run is parked if a call equals a record that another call has taken with other values.

A call that equals its own record is never suspected, and neither is a call that equals a record
which was taken unchanged. Loops repeat such calls all the time, also across a deploy and its
rollback. An insertion together with a rewording of the later call cannot be noticed.
"""

from typing import Final

from flowactor.codec.changes.parameters import without_parameters
from flowactor.codec.payloads.compact_form import comparable
from flowactor.machine.execution.call_identities import digest_of
from flowactor.workflow.engine import call_sites


class RewordedCalls:
    """The calls of one run that have taken a record with other values. Most runs have none.

    Each method takes ``what``, which names the step or the message and its receiver.

    Attributes:
        problem: why the run must be parked; empty if there is no reason.
    """

    def __init__(self) -> None:
        self._records: Final[set[bytes]] = set()
        self._calls: Final[set[bytes]] = set()
        self.problem = ""

    def add(self, what: str, recorded: bytes, produced: bytes, site: str) -> None:
        """Note that a replayed call takes a record with other bytes."""
        record, call = _digest(what, recorded), _digest(what, produced)
        if record == call:
            return  # only their encodings differ
        if call in self._records or record in self._calls:
            self._report(what, site)
        self._records.add(record)
        self._calls.add(call)

    def check(self, what: str, produced: bytes, site: str) -> None:
        """Check a call that the run makes for the first time."""
        if _digest(what, produced) in self._records:
            self._report(what, site)

    def _report(self, what: str, site: str) -> None:
        location = call_sites.described(site)
        self.problem = self.problem or (
            f"the calls of {what} have probably shifted{f' at {location}' if location else ''}: one"
            " of them equals a recorded call that may_change has matched with another call. This"
            " happens if such a call was added, removed or moved, and the run would then repeat one"
            " call and skip another"
        )


def _digest(what: str, arguments: bytes) -> bytes:
    return digest_of(what, comparable(without_parameters(arguments)))
