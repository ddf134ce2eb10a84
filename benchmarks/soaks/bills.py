"""The load and the checks for the tasks of ``soaks/billing.py``."""

import asyncio
import math
import time
from collections import Counter
from collections.abc import Iterator
from functools import partial

from sqlalchemy.exc import OperationalError

import flowactor as fa
from soaks import billing
from soaks.harness import NotYetError, Soak, insist
from soaks.ledger import Ledger, Spans, read_ledger, wrong_stages
from soaks.orders import BILL_NOTICE

_ROLLED_BACK_EVERY = 7


class Bills:
    """Acts as the web process of the service, and remembers what the cluster has accepted."""

    def __init__(self, soak: Soak) -> None:
        billing.metadata.create_all(billing.engine)
        self._soak = soak
        self._service = billing.Service(fa.App(databases=[billing.db]))
        self._committed: dict[int, float] = {}
        self._notices: dict[str, float] = {}

    async def keep_billing(self) -> None:
        number = 0
        while await self._soak.pause(2):
            number += 1
            with self._soak.checking(f"bill {number}"):
                commits = number % _ROLLED_BACK_EVERY != 0
                save = partial(self._service.save_bill, number, commits=commits)
                await insist(partial(asyncio.to_thread, save), OperationalError)
                if commits:
                    self._committed[number] = time.monotonic()
                await insist(self._notify)

    async def _notify(self) -> None:
        """Each call has its own id, because a call that fails may still have been accepted."""
        self._soak.counts["notices"] += 1
        notice_id = f"notice-{self._soak.counts['notices']}"
        await self._service.notify(notice_id)
        self._notices[notice_id] = time.monotonic()

    def check_drained(self) -> None:
        if count := sum(to == math.inf for _, to in self.waits()):
            raise NotYetError(f"{count} tasks of the billing service have had no effect")

    def wrong_effects(self, ledger: Ledger) -> Iterator[str]:
        booked = Counter(number for number, _ in billing.read_bookings())
        for number in sorted(booked.keys() | self._committed.keys()):
            if booked[number] != (wanted := int(number in self._committed)):
                yield f"bill {number} was booked {booked[number]} times instead of {wanted}"
        for notice_id in self._notices:
            yield from wrong_stages(ledger, notice_id, {BILL_NOTICE: None}, self._soak.outages)

    def waits(self) -> Spans:
        """For each accepted task, when it was accepted and when it had its effect."""
        booked, ledger = dict(billing.read_bookings()), read_ledger()
        waits = [(at, booked.get(number, math.inf)) for number, at in self._committed.items()]
        for notice_id, at in self._notices.items():
            ends = (each.ended for each in ledger.get((notice_id, BILL_NOTICE), []))
            waits.append((at, min(ends, default=math.inf)))
        return waits
