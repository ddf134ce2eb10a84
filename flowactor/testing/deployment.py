"""Replays the open runs of a cluster with new code, before that is deployed."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import islice
from os import PathLike
from typing import Final

from attrs import evolve, field, frozen

from flowactor.client import Client
from flowactor.client.connection.request_sender import expect
from flowactor.codec import records
from flowactor.codec.changes.classes import ADVICE, collecting_doubts
from flowactor.codec.changes.envelope import only_value
from flowactor.codec.escaping import escaped
from flowactor.codec.payloads.context_envelope import without_context
from flowactor.codec.sealing import Sealer
from flowactor.errors import Forbidden, InvalidInput, NotFound, UnknownWorkflowType, UnsealError
from flowactor.identity import ACTOR_VERSION, SCHEDULE_TYPE, describe_version
from flowactor.machine.actors.rows import PAST_ALL, REMINDER, StatePage
from flowactor.machine.replies import RunStatus
from flowactor.machine.sealed_records import opened
from flowactor.protocol.calls import ActorRowsPage, ReadActorRows
from flowactor.protocol.run_views import RunView
from flowactor.testing.replay import Replayed, Verdict, replay_histories, sealer_of
from flowactor.testing.stored_variables import VariableFindings, check_variables
from flowactor.workflow import App, RunInfo
from flowactor.workflow.keyed.definition import ActorDefinition
from flowactor.workflow.keyed.message import read_all
from flowactor.workflow.keyed.rows import StateRows
from flowactor.workflow.starting.schedules import ScheduleView

_OPEN: Final = tuple(status for status in RunStatus if status.is_open)
_SHOWN: Final = 3
"""Runs of one version and verdict that the text describes."""


@frozen
class DeploymentReport:
    """The effects that deploying this code to all nodes would have. ``str()`` gives a readable
    summary.

    Attributes:
        checked: the number of open runs replayed, plus the number of actors whose state was read.
        would_park: runs that work now but that the new code cannot continue.
        stay_parked: parked runs that the new code cannot continue either.
        could_resume: parked runs that are compatible with the new code.
        missing_actors: how many keyed actors exist of each type that the app lacks.
        stopped_schedules: the schedules that would keep requesting code that the app lacks, and the
            code that they need.
        unreadable: the problem of each variable and schedule whose values the new code cannot read.
        ambiguous: changes of classes that would affect values from before level 7 without parking
            their runs. Each names one such run, actor or variable.
        warnings: what could not be checked, and changes that may be harmless.
    """

    checked: int
    would_park: tuple[Replayed, ...]
    stay_parked: tuple[Replayed, ...]
    could_resume: tuple[Replayed, ...]
    missing_actors: Mapping[str, int]
    stopped_schedules: Mapping[str, str]
    unreadable: Mapping[str, str] = field(factory=dict)
    ambiguous: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()

    @property
    def is_safe(self) -> bool:
        """True if the deployment would not break anything that works now."""
        values = self.unreadable or self.ambiguous
        return not (self.would_park or self.missing_actors or self.stopped_schedules or values)

    def __str__(self) -> str:
        return "\n".join(self._lines())

    def _lines(self) -> Iterator[str]:
        alike = Counter[str]()
        for result in self.would_park:
            assert result.info is not None
            version = describe_version(result.info.version)
            kind = f"{result.info.workflow_type} {version}: {result.verdict.value}"
            alike[kind] += 1
            if alike[kind] <= _SHOWN:
                yield str(result)
        yield from (f"and {n - _SHOWN:,} more of {kind}" for kind, n in alike.items() if n > _SHOWN)
        for name, count in self.missing_actors.items():
            yield f"{name}: not in this app; {count:,} actors would park at their next message"
        for name, code in self.stopped_schedules.items():
            yield (
                f"schedule {escaped(name)} starts {escaped(code)}, which is not in this app:"
                " declare it with a higher release, put it again, or delete it"
            )
        for name, problem in islice(self.unreadable.items(), _SHOWN):
            yield escaped(f"{name}: {problem}")
        if len(self.unreadable) > _SHOWN:
            yield f"and {len(self.unreadable) - _SHOWN:,} more that this code cannot read"
        yield from (escaped(f"would lose a stored value: {text}") for text in self.ambiguous)
        yield from (escaped(f"warning: {text}") for text in self.warnings)
        if self.stay_parked or self.could_resume:
            parked = len(self.stay_parked) + len(self.could_resume)
            yield f"{len(self.could_resume):,} of {parked:,} parked runs agree with this code"
        yield f"this code would park {len(self.would_park):,} of {self.checked:,} open runs"


async def check_deployment(
    app: App,
    client: Client,
    *,
    types: tuple[str, ...] = (),
    strict: bool = False,
    progress: Callable[[int, int], object] | None = None,
    keys: str | PathLike[str] | None = None,
) -> DeploymentReport:
    """Check new code by replaying every open run in this process, and by reading what actors,
    schedules and variables have stored. This executes no steps and changes nothing.

    Args:
        app: the new code.
        client: a client with at least the reader role.
        types: the workflow types to check. By default, all are checked, and so are variables.
        strict: also report code that uses its process's clocks, random numbers or files.
        progress: called after each run with the number of runs checked so far and the total.
        keys: the key file, if the nodes encrypt values. Checking encrypted actors also needs the
            operator role.

    Raises:
        KeyMissing: a run that is not parked needs a key that was not given.
    """
    sealer = sealer_of(keys)
    counts = (await client.select(type=types or None, status=_OPEN).page(0)).counts
    sizes, missing = Counter[str](), {}
    for name, _, count in counts:
        sizes[name] += count
    for name in list(sizes):
        newest = (await client.select(type=name, status=_OPEN).page(1)).runs
        if newest and newest[0].version == ACTOR_VERSION and not app.find(name, ACTOR_VERSION):
            missing[name] = sizes.pop(name)
    checked, found, doubts = 0, [], dict[str, str]()
    for name in sizes:
        async for run in client.select(type=name, status=_OPEN):
            if result := await _check(app, client, run, sealer, strict, doubts):
                checked += 1
                if result.verdict is not Verdict.OK or run.status is RunStatus.PARKED:
                    found.append(evolve(result, status=run.status.value))
            if progress is not None:
                progress(checked, max(checked, sizes.total()))
    parked = [result for result in found if result.status == RunStatus.PARKED.value]
    schedules = await _schedules(client, types)
    variables = VariableFindings() if types else await check_variables(client)
    unreadable = _unreadable_schedules(app, schedules, doubts)
    unreadable |= {f"variable {name}": text for name, text in variables.unreadable.items()}
    suspected = [f"{where}: {text}" for text, where in (variables.doubts | doubts).items()]
    return DeploymentReport(
        checked,
        tuple(result for result in found if result.status != RunStatus.PARKED.value),
        tuple(result for result in parked if result.verdict is not Verdict.OK),
        tuple(result for result in parked if result.verdict is Verdict.OK),
        missing,
        _stopped_schedules(app, schedules),
        unreadable,
        tuple(text for text in suspected if ADVICE in text),
        (*(text for text in suspected if ADVICE not in text), *variables.warnings),
    )


async def _check(
    app: App, client: Client, run: RunView, sealer: Sealer, strict: bool, doubts: dict[str, str]
) -> Replayed | None:
    """None if the run has ended meanwhile."""
    if run.version == ACTOR_VERSION:
        rows = await rows_of(client, run)
        with _noting(doubts, run.workflow_id):
            return check_actor(app, run, rows)
    try:
        history = await client.get_handle(run.workflow_id, run.run_id).export()
    except NotFound:  # it was deleted, too
        return None
    if history.status != "open":
        return None
    try:
        history = evolve(history, rows=opened(history.rows, sealer))
    except UnsealError as error:
        if run.status is not RunStatus.PARKED:
            raise  # the new code is not at fault
        return Replayed("", Verdict.UNREADABLE, history.info, problem=str(error))
    with _noting(doubts, run.workflow_id):
        return replay_histories(app, [history], strict=strict).results[0]


@contextmanager
def _noting(doubts: dict[str, str], where: str) -> Iterator[None]:
    """Note ``where`` for each new doubt about a value that the block reads."""
    with collecting_doubts() as found:
        yield
    doubts.update({text: where for text in found if text not in doubts})


async def _schedules(client: Client, types: tuple[str, ...]) -> list[ScheduleView]:
    try:
        views = await client.schedules.list()
    except Forbidden:  # the account is limited to types
        return []
    return [view for view in views if not types or view.schedule.call.name in types]


def _staying(app: App, views: Iterable[ScheduleView]) -> Iterator[ScheduleView]:
    """The schedules that the app would not replace."""
    releases = {each.actor: each.release for each in app.declarations}
    return (x for x in views if releases.get(f"{SCHEDULE_TYPE}/{x.name}", -1) <= x.release)


def _stopped_schedules(app: App, views: Iterable[ScheduleView]) -> dict[str, str]:
    startable = {*app.registered, *((name, 0) for name, _ in app.registered)}
    stopped = {}
    for view in _staying(app, views):
        call = view.schedule.call
        if not view.paused and (call.name, call.version) not in startable:
            stopped[view.name] = f"{call.name} v{call.version}" if call.version else call.name
    return stopped


def _unreadable_schedules(
    app: App, views: Iterable[ScheduleView], doubts: dict[str, str]
) -> dict[str, str]:
    unreadable = {}
    for view in _staying(app, views):
        call, name = view.schedule.call, f"schedule {view.name}"
        try:
            with _noting(doubts, name), suppress(UnknownWorkflowType):
                app.get(call.name, call.version).run.decode(call.arguments)
        except InvalidInput as error:
            if only_value(call.arguments) != without_context(call.arguments):  # it is not hidden
                unreadable[name] = str(error)
    return unreadable


# -- keyed actors ----------------------------------------------------------------------------------


def check_actor(app: App, run: RunView, rows: Sequence[tuple[bytes, bytes]]) -> Replayed:
    """Read all attributes, entries and reminders of an actor with the types of ``app``."""
    definition = app.get(run.workflow_type, run.version)
    assert isinstance(definition, ActorDefinition)
    info = RunInfo(run.workflow_id, run.run_id, run.workflow_type, run.version, run.started_ns)
    whole = StatePage(tuple(rows))
    try:
        read_all(definition, info, StateRows(lambda _: whole, whole))
        for reminder in (records.decode(row) for key, row in rows if key.startswith(REMINDER)):
            if handler := definition.signals.get(reminder.name):
                handler.signature.decode(reminder.arguments)
    except InvalidInput as error:
        return Replayed("", Verdict.MISMATCH, info, problem=str(error))
    return Replayed("", Verdict.OK, info)


async def rows_of(client: Client, run: RunView) -> Sequence[tuple[bytes, bytes]]:
    """Read the stored state of an active or idle actor."""
    rows, start = list[tuple[bytes, bytes]](), b""
    while start < PAST_ALL:
        body = ReadActorRows(run.workflow_id, run.run_id, start)
        page = expect(await client._sender.read(body), ActorRowsPage)  # noqa: SLF001  # no public API
        rows += page.rows
        start = page.end
    return rows
