"""``client.schedules``: creates, inspects and changes schedules at run time.

Each schedule is a built-in keyed actor, whose key is the schedule's name. These methods call its
updates and queries by name. Its query ``view`` returns None if the schedule does not exist.
"""

from datetime import date
from typing import Any, cast

from flowactor.client.calls.built_in_actors import BuiltInActors
from flowactor.client.calls.checked import check_call
from flowactor.client.cluster import Cluster
from flowactor.client.connection.request_sender import RequestSender, expect
from flowactor.client.handle import WorkflowHandle
from flowactor.client.queues import Queues
from flowactor.client.views.starting import backfill_span
from flowactor.errors import InvalidInput, NotFound, Refused, UnknownWorkflowType
from flowactor.identity import SCHEDULE_TYPE
from flowactor.levels import FOLLOWED_DEPLOYS, STOPPED_BACKFILLS
from flowactor.protocol.run_views import SelectedRuns
from flowactor.protocol.selection import Criteria, SelectRuns
from flowactor.workflow import Schedule, ScheduleView
from flowactor.workflow.starting.schedules import check_new_schedule, schedule_name


class Schedules:
    """Manages the cluster's schedules. All methods except ``put`` and ``delete`` raise ``NotFound``
    for an unknown schedule.
    """

    def __init__(self, sender: RequestSender) -> None:
        self._sender = sender
        self._actors = BuiltInActors(sender, SCHEDULE_TYPE)

    async def put(self, schedule: Schedule, *, paused: bool = False) -> None:
        """Create a schedule, or replace the schedule with the same name. A replaced schedule keeps
        its paused state, counters and open runs. The change lasts until a deploy edits or removes
        the app's declaration of the schedule.

        Raises:
            UnknownWorkflowType, NotFound: no node has the workflow, or its queue.
            InvalidInput: the arguments do not fit the workflow, or there are too many expressions.
        """
        given: object = schedule
        if not isinstance(given, Schedule):
            raise InvalidInput(f"put takes a fa.Schedule, not {given!r:.80}")
        check_new_schedule(schedule)
        call = schedule.call
        # This search returns no runs, only the known versions of these types. Version 0 in the
        # answer belongs to an actor, whereas a call with version 0 accepts any version.
        body = SelectRuns(Criteria((call.name, SCHEDULE_TYPE)), 0, 0, versions=True)
        known = expect(await self._sender.read(body), SelectedRuns).versions
        if not any(each.version and call.version in (0, each.version) for each in known):
            version = f" v{call.version}" if call.version else ""
            raise UnknownWorkflowType(f"no node has registered a workflow {call.name!r}{version}")
        await check_call(self._sender, call)
        if call.place is not None:
            await Queues(self._sender).describe(call.place.queue)
        await self._actors.update(schedule.name, "put", schedule, paused)

    async def list(self, *, prefix: str = "") -> tuple[ScheduleView, ...]:
        """All schedules whose names begin with ``prefix``, sorted by name."""
        if not isinstance(given := cast("object", prefix), str):
            raise InvalidInput(f"prefix is {given!r:.80}, but it must be a string")
        views = [await self._actors.view(name) for name in await self._actors.names(prefix)]
        return tuple(filter(None, views))

    async def describe(self, schedule: Schedule | str) -> ScheduleView:
        """Return the schedule's next time and the outcomes of earlier times."""
        view: ScheduleView | None = await self._actors.view(name := schedule_name(schedule))
        if view is None:
            raise NotFound(f"there is no schedule {name!r}")
        return view

    async def pause(self, schedule: Schedule | str, note: str = "") -> bool:
        """Stop starting runs until the schedule is resumed. Returns False if already paused."""
        return bool(await self._update(schedule, "pause", True, note))

    async def resume(self, schedule: Schedule | str, note: str = "") -> bool:
        """Resume from the next scheduled time. Returns False if the schedule was not paused."""
        return bool(await self._update(schedule, "pause", False, note))

    async def trigger(self, schedule: Schedule | str) -> WorkflowHandle[Any]:
        """Start a run now, even if the schedule is paused or has an open run."""
        workflow_id, run_id = await self._update(schedule, "trigger")
        return WorkflowHandle(self._sender, workflow_id, run_id, Any)

    async def backfill(self, schedule: Schedule | str, start: date, end: date) -> int:
        """Start runs for the past scheduled times from ``start`` to ``end``, inclusive. Each is
        a ``datetime``, or a ``date`` for that whole day in the schedule's time zone.

        They run one after another, or concurrently with ``allow_all``. Times that already have a
        run are skipped, and so are times that ``since``, ``until`` or ``skip`` exclude. Returns the
        number of times, without waiting for the runs.
        """
        view = await self.describe(schedule)
        span = backfill_span(view.schedule, start, end)
        return int(await self._actors.update(view.name, "backfill", *span))

    async def backfill_left(self, schedule: Schedule | str) -> int:
        """Return how many times of the schedule's backfills have not been started yet."""
        await self._check_level(STOPPED_BACKFILLS, "inspecting a backfill")
        view = await self.describe(schedule)
        return int(await self._actors.query(view.name, "backfill_left"))

    async def stop_backfill(self, schedule: Schedule | str) -> int:
        """Drop the times of the schedule's backfills that have not been started yet, and return
        their number. Open runs continue.
        """
        await self._check_level(STOPPED_BACKFILLS, "stopping a backfill")
        return int(await self._update(schedule, "stop_backfill"))

    async def _check_level(self, level: int, action: str) -> None:
        if (await Cluster(self._sender).view()).level < level:
            raise Refused(f"{action} needs level {level}: upgrade all nodes of the cluster first")

    async def reset(self, schedule: Schedule | str) -> bool:
        """Return to the settings that the app declares, after a ``put`` or a ``delete``. Returns
        False if the schedule already has them.

        Raises:
            NotFound: no app declares the schedule.
        """
        await self._check_level(FOLLOWED_DEPLOYS, "resetting a schedule")
        name = schedule_name(schedule)
        if name not in await self._actors.names(name):  # an update would make an actor
            raise NotFound(f"no app declares a schedule {name!r}")
        return bool(await self._actors.update(name, "reset"))

    async def delete(self, schedule: Schedule | str) -> bool:
        """Delete the schedule. Its open runs continue. Returns False if there is no such
        schedule.
        """
        try:
            return bool(await self._update(schedule, "remove"))
        except NotFound:
            return False

    async def _update(self, schedule: Schedule | str, name: str, *args: object) -> Any:
        view = await self.describe(schedule)  # an update would make an actor for a wrong name
        return await self._actors.update(view.name, name, *args)
