"""The workflows in the fixtures of data format 5. Frozen, like those of format 1."""

import flowactor as fa
from tests.released.workflows_v4 import HOUR, ROWS, Listener, Parcel, Rounds, book


@fa.workflow
class Diary:
    """Has two history rows for each day."""

    async def run(self, days: int) -> int:
        today = await fa.variable("today", -1)
        for day in range(days):
            await today.set(day)
            ROWS.send(day)
            await fa.sleep(0.01)
        return days


APP = fa.App([Diary, Listener, Parcel, Rounds, book], retention=fa.Retention(failed=24 * HOUR))
