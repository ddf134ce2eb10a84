"""Checks new code against the contents of a live cluster, before the code is deployed.

Open runs are replayed. The stored values of keyed actors, schedules and variables are decoded with
the new classes. A run that the new code cannot continue would be parked.

A value can also decode and still be at risk, because its class has gained or lost a field.
``_Notes`` collects these findings.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from itertools import islice
from os import PathLike
from typing import Final, NamedTuple

from attrs import define, evolve, field, frozen

from flowactor.client import Client
from flowactor.client.connection.request_sender import expect
from flowactor.cluster.runs.trio_isolation import without_trio
from flowactor.codec import records
from flowactor.codec.changes.classes import (
    Doubt,
    collecting_doubts,
    with_alias_advice,
)
from flowactor.codec.changes.differences import Differences, noting_differences
from flowactor.codec.changes.envelope import only_value
from flowactor.codec.escaping import escaped
from flowactor.codec.payloads.context_envelope import without_context
from flowactor.codec.sealing import Sealer
from flowactor.errors import Forbidden, InvalidInput, NotFound, UnknownWorkflowType, UnsealError
from flowactor.identity import ACTOR_VERSION, RunId, describe_version
from flowactor.levels import FOLLOWED_DEPLOYS
from flowactor.limits import LEVEL
from flowactor.machine.actors.lifecycle import IDLE
from flowactor.machine.actors.rows import PAST_ALL, REMINDER, StatePage
from flowactor.machine.actors.state_rows import StateRows
from flowactor.machine.events import RunStarted
from flowactor.machine.replies import RunStatus
from flowactor.machine.values.sealed_records import opened
from flowactor.protocol.calls import ActorRowsPage, ReadActorRows
from flowactor.protocol.requests import EventView
from flowactor.protocol.run_views import RunView
from flowactor.steps.task_modules import load_project_in_own_process
from flowactor.testing.changed_values import (
    has_unstable_default,
    loss_at_continuation,
    unstable_default,
)
from flowactor.testing.replay import Replayed, Verdict, replay_histories, sealer_of
from flowactor.testing.stored_variables import VariableFindings, check_variables
from flowactor.workflow import App, Interpreter, RunInfo, WorkflowDefinition
from flowactor.workflow.engine.interpreter import UnreadableValue
from flowactor.workflow.keyed.definition import ActorDefinition
from flowactor.workflow.keyed.message import read_all
from flowactor.workflow.starting.schedules import ScheduleView

_OPEN: Final = tuple(status for status in RunStatus if status.is_open)
_MESSAGES: Final = ("signal_received", "update_received", "reminded")
_SHOWN: Final = 3
"""How many problems of one kind a report describes. The others are only counted."""
_CAUSES_SHOWN: Final = 20
"""How many causes of parked runs a report describes, beginning with the most common."""
_OWN_VALUES: Final = re.compile(r"\brun '[^']*'|\[[^]]*\]|\bgot .*")
"""The parts of a decoding error that vary between runs: ids, indexes, keys and the value."""


@frozen
class DeploymentReport:
    """The effects that deploying this code to all nodes would have. ``str()`` gives a readable
    summary.

    Attributes:
        checked: the number of open runs replayed, plus the number of actors whose state was read.
        would_park: runs that work now but that the new code cannot continue.
        stay_parked: parked runs that the new code cannot continue either, including retries
            that wait for an answer.
        could_resume: parked runs that are compatible with the new code.
        missing_actors: how many keyed actors exist of each type that the app lacks.
        stopped_schedules: the schedules that would keep requesting code that the app lacks, and the
            code that they need.
        unreadable: the problem of each variable and schedule whose values the new code cannot read.
        ambiguous: changes that would affect values or runs from earlier levels without parking
            the runs. Each names one such run, actor or variable.
        warnings: what could not be checked, and changes that may be harmless.
        unstable: new fields whose default factory would give a stored value another content in
            every replay. Each names one run or schedule that has such a value.
        removed_schedules: the declared schedules that the app lacks. The deploy would stop them.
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
    unstable: tuple[str, ...] = ()
    removed_schedules: tuple[str, ...] = ()

    @property
    def is_safe(self) -> bool:
        """True if the deployment would not break anything that works now."""
        values = self.unreadable or self.ambiguous or self.unstable
        return not (self.would_park or self.missing_actors or self.stopped_schedules or values)

    def __str__(self) -> str:
        return "\n".join(self._lines())

    def _lines(self) -> Iterator[str]:
        yield from _by_cause(self.would_park, "")
        yield from _by_cause(self.stay_parked, "already parked: ")
        for name, count in self.missing_actors.items():
            yield f"{name}: not in this app; {count:,} actors would park at their next message"
        for name, code in self.stopped_schedules.items():
            yield (
                f"schedule {escaped(name)} starts {escaped(code)}, which is not in this app:"
                " reset it, put it again, or delete it"
            )
        for name in self.removed_schedules:
            yield f"would remove the schedule {escaped(name)}, which this app does not declare"
        for name, problem in islice(self.unreadable.items(), _SHOWN):
            yield escaped(f"{name}: {problem}")
        if len(self.unreadable) > _SHOWN:
            yield f"and {len(self.unreadable) - _SHOWN:,} more that this code cannot read"
        yield from (escaped(f"would lose a stored value: {text}") for text in self.ambiguous)
        yield from (escaped(f"would differ between replays: {text}") for text in self.unstable)
        yield from (escaped(f"warning: {text}") for text in self.warnings)
        if self.stay_parked or self.could_resume:
            parked = len(self.stay_parked) + len(self.could_resume)
            yield f"{len(self.could_resume):,} of {parked:,} parked runs agree with this code"
        yield f"this code would park {len(self.would_park):,} of {self.checked:,} open runs"


def _by_cause(results: Iterable[Replayed], prefix: str) -> Iterator[str]:
    """Yield a paragraph for each cause. It describes one run, and counts the others."""
    groups: dict[tuple[str, object], list[Replayed]] = {}
    for result in results:
        assert result.info is not None
        version = describe_version(result.info.version)
        state = "waiting for an answer" if result.verdict is Verdict.OK else result.verdict.value
        kind = f"{result.info.workflow_type} {version}: {state}"
        cause = result.mismatch.cause if result.mismatch else _OWN_VALUES.sub("", result.problem)
        groups.setdefault((kind, cause), []).append(result)
    ordered = sorted(groups.items(), key=lambda item: -len(item[1]))
    for (kind, _), (first, *others) in ordered[:_CAUSES_SHOWN]:
        yield f"{prefix}{first}"
        if others:
            names = _first_few([each.name for each in others])
            yield escaped(f"and {len(others):,} more of {kind}, with the same cause: {names}")
        needed = [x.mismatch.finding.declaration for x in (first, *others) if x.mismatch]
        if further := [f"`{x}`" for x in dict.fromkeys(needed) if x and x != needed[0]]:
            yield escaped(f"Some of them need another declaration: {_first_few(further)}")
        yield ""
    if count := sum(len(group) for _, group in ordered[_CAUSES_SHOWN:]):
        yield f"{prefix}and {count:,} more with other causes"


def _first_few(texts: Sequence[str]) -> str:
    return ", ".join(texts[:_SHOWN]) + (", ..." if len(texts) > _SHOWN else "")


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
    load_project_in_own_process(app.around)  # as a node does; it may declare tasks and schedules
    sealer = sealer_of(keys)
    # A page of 0 runs still has the counts of all matching runs.
    counts = (await client.select(type=types or None, status=_OPEN).page(0)).counts
    open_counts = Counter[str]()
    missing = {}
    for name, _, count in counts:
        open_counts[name] += count
    # The actors of a type that the app lacks are only counted. One run shows if it is an actor
    # type.
    for name in list(open_counts):
        newest = (await client.select(type=name, status=_OPEN).page(1)).runs
        if newest and newest[0].version == ACTOR_VERSION and not app.find(name, ACTOR_VERSION):
            missing[name] = open_counts.pop(name)
    checked = 0
    # The runs that the new code cannot continue, and all runs that are parked already.
    notable = []
    notes = _Notes()
    for name in open_counts:
        async for run in client.select(type=name, status=_OPEN):
            if result := await _check(app, client, run, sealer, strict, notes):
                checked += 1
                if result.verdict is not Verdict.OK or run.status is RunStatus.PARKED:
                    notable.append(evolve(result, status=run.status.value))
            if progress is not None:
                progress(checked, max(checked, open_counts.total()))
    parked = [result for result in notable if result.status == RunStatus.PARKED.value]
    schedules, removed, maybe_removed = await _schedules(app, client, types)
    variables = VariableFindings() if types else await check_variables(client)
    unreadable = _unreadable_schedules(app, schedules, notes)
    unreadable |= {f"variable {name}": text for name, text in variables.unreadable.items()}
    doubts = variables.doubts | notes.doubts
    suspected = {f"{where}: {doubt.text}": doubt for doubt, where in doubts.items()}
    losses = tuple(text for text, doubt in suspected.items() if doubt.is_unsafe)
    unstable, warnings = notes.judged()
    return DeploymentReport(
        checked=checked,
        would_park=tuple(result for result in notable if result.status != RunStatus.PARKED.value),
        stay_parked=tuple(result for result in parked if result.problem),
        could_resume=tuple(result for result in parked if not result.problem),
        missing_actors=missing,
        stopped_schedules=_stopped_schedules(app, schedules),
        unreadable=unreadable,
        ambiguous=losses,
        warnings=(
            *(x for x in suspected if x not in losses),
            *warnings,
            *variables.warnings,
            *maybe_removed,
        ),
        unstable=tuple(unstable),
        removed_schedules=removed,
    )


@define
class _Notes:
    """The findings that do not make a value unreadable, each with the first location that has it.

    Attributes:
        doubts: values that decode, but may have changed their meaning.
        replayed: the new (class, field) pairs that the stored values of runs lack. Each replay
            fills in their defaults again.
        filled: the fields that actors and schedules lack. They are filled in until they are
            written, or once for each run of the schedule.
        losses: messages about stored fields that the new classes no longer have.
        unnamed: by function, the warning about arguments that were stored without their names.
    """

    doubts: dict[Doubt, str] = field(factory=dict)
    replayed: dict[tuple[type, str], str] = field(factory=dict)
    filled: dict[tuple[type, str], str] = field(factory=dict)
    losses: dict[str, str] = field(factory=dict)
    unnamed: dict[str, str] = field(factory=dict)

    @contextmanager
    def reading(self, where: str, *, is_replayed: bool = True) -> Iterator[Differences]:
        """Note the findings about the values that the block reads."""
        with collecting_doubts() as doubts, noting_differences() as found:
            yield found
        # This is an alias, so ``|=`` below changes the attribute.
        filled = self.replayed if is_replayed else self.filled
        self.doubts |= {doubt: where for doubt in doubts if doubt not in self.doubts}
        filled |= {each: where for each in found.filled if each not in filled}
        for arguments, names in found.unnamed.items():
            self.unnamed.setdefault(
                arguments,
                f"{where}: the {arguments} were stored without their names, so they are passed by"
                f" position to ({', '.join(names)}). Make sure that these are still the first"
                " parameters, in their original order",
            )

    def note_losses(self, found: Differences, where: str) -> None:
        """Note the stored fields of the run or actor ``where`` that the new classes lack."""
        for kept in found.kept.by_class.values():
            self.losses.setdefault(kept.loss, where)

    def judged(self) -> tuple[list[str], list[str]]:
        """The unstable defaults that would make replays differ, and all warnings."""
        unstable = list[str]()
        warnings = list[str]()
        for (cls, name), where in (self.filled | self.replayed).items():
            is_unstable = has_unstable_default(cls, name)  # None if that is not known
            if is_unstable is False:
                continue
            text = f"{where}: {unstable_default(cls, name, is_certain=bool(is_unstable))}"
            if is_unstable and (cls, name) in self.replayed:
                unstable.append(text)
            else:
                warnings.append(text)
        for text, where in self.losses.items():
            warnings.append(f"{where} would be parked if it stored a copy: {text}")
        return unstable, [*warnings, *self.unnamed.values()]


async def _check(
    app: App, client: Client, run: RunView, sealer: Sealer, strict: bool, notes: _Notes
) -> Replayed | None:
    """Check one run or actor against the new code. Return None if the run has ended meanwhile."""
    if run.version == ACTOR_VERSION:
        rows = await rows_of(client, run)
        # An idle actor has no messages left to handle.
        waiting = () if run.reason == IDLE else await _inbox_of(client, run)
        with notes.reading(run.workflow_id, is_replayed=False) as differences:
            checked = check_actor(app, run, rows, waiting)
        if checked.verdict is Verdict.OK:
            notes.note_losses(differences, run.workflow_id)
        return checked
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
        # The empty string means that the history does not come from a file.
        return Replayed("", Verdict.UNREADABLE, history.info, problem=str(error))
    with notes.reading(run.workflow_id) as differences:
        result = replay_histories(app, [history], strict=strict).results[0]
    # The history has fields that the new classes lack, which continue-as-new might lose.
    if differences.kept.by_class and result.verdict is Verdict.OK:
        if problem := loss_at_continuation(app.get(run.workflow_type, run.version), differences):
            return evolve(result, verdict=Verdict.MISMATCH, problem=problem)
        notes.note_losses(differences, run.workflow_id)
    return result


class _Schedules(NamedTuple):
    """What a deploy would do to the cluster's schedules.

    Attributes:
        staying: those that it might neither replace nor remove.
        removed: the names of those that it would remove.
        warnings: about those that it may remove. An older cluster does not say which are declared.
    """

    staying: Sequence[ScheduleView] = ()
    removed: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


async def _schedules(app: App, client: Client, types: tuple[str, ...]) -> _Schedules:
    try:
        views = await client.schedules.list()
    except Forbidden:  # the account is limited to types
        return _Schedules()
    views = tuple(view for view in views if not types or view.schedule.call.name in types)
    names = {schedule.name for schedule in app.schedules}
    # An operator's change stays if the deploy leaves the declaration as it is.
    changed = [view for view in views if view.name in names and view.changed and view.declared]
    lacking = [view for view in views if view.name not in names]
    if lacking and (await client.cluster.view()).level < FOLLOWED_DEPLOYS:
        text = (
            "this app lacks the schedule {}. If the running app declares it, the deploy may stop it"
        )
        return _Schedules(lacking, warnings=tuple(text.format(view.name) for view in lacking))
    removed = tuple(view.name for view in lacking if view.declared and not app.is_blank)
    return _Schedules([*changed, *(view for view in lacking if view.name not in removed)], removed)


def _stopped_schedules(app: App, views: Iterable[ScheduleView]) -> dict[str, str]:
    """Map each active schedule whose workflow the app lacks to the name of that workflow."""
    # Version 0 asks for the newest version, so any version of the type will do.
    startable = {*app.registered, *((name, 0) for name, _ in app.registered)}
    stopped = {}
    for view in views:
        call = view.schedule.call
        if not view.paused and (call.name, call.version) not in startable:
            stopped[view.name] = f"{call.name} v{call.version}" if call.version else call.name
    return stopped


def _unreadable_schedules(app: App, views: Iterable[ScheduleView], notes: _Notes) -> dict[str, str]:
    """Map each schedule whose stored arguments the new code cannot decode to the error."""
    unreadable = {}
    for view in views:
        call = view.schedule.call
        name = f"schedule {view.name}"
        try:
            with notes.reading(name, is_replayed=False), suppress(UnknownWorkflowType):
                definition = app.get(call.name, call.version)
                definition.run.decode(call.arguments)
                if definition.is_task:
                    _try_input(definition, call.arguments)
        except UnreadableValue as error:
            unreadable[name] = str(error)
        except InvalidInput as error:
            if _is_visible(call.arguments):
                unreadable[name] = str(error)
    return unreadable


def _try_input(definition: WorkflowDefinition, arguments: bytes) -> None:
    """Raises ``UnreadableValue`` if a new run with this input would be parked at once."""
    info = RunInfo("check", RunId("0"), definition.name, definition.version, started_ns=0)
    with closing(Interpreter(definition, info, without_trio)) as interpreter:
        interpreter.activate(0, [RunStarted(arguments, level=LEVEL)])


# -- keyed actors ----------------------------------------------------------------------------------


def check_actor(
    app: App, run: RunView, rows: Sequence[tuple[bytes, bytes]], waiting: Iterable[EventView] = ()
) -> Replayed:
    """Read all attributes, entries and reminders of an actor, and the messages that are ``waiting``
    in its inbox, with the types of ``app``.
    """
    definition = app.get(run.workflow_type, run.version)
    assert isinstance(definition, ActorDefinition)
    info = RunInfo(run.workflow_id, run.run_id, run.workflow_type, run.version, run.started_ns)
    # An actor reads its state page by page. Here a single page has all rows.
    whole = StatePage(tuple(rows))
    handlers = {**definition.updates, **definition.signals}
    reminders = [records.decode(row) for key, row in rows if key.startswith(REMINDER)]
    calls = [(each.name, each.arguments) for each in reminders]
    # The first word of an event's detail is the name of its handler.
    calls += [(each.detail.partition(" ")[0], each.payload) for each in waiting]
    try:
        with noting_differences() as differences:
            read_all(definition, info, StateRows(read=lambda _: whole, first=whole))
            for name, arguments in calls:
                if handler := handlers.get(name):
                    handler.signature.decode(arguments)
    except InvalidInput as error:
        return Replayed("", Verdict.MISMATCH, info, problem=with_alias_advice(str(error)))
    # ``kept`` has the stored fields that the new classes lack. Storing a copy of such an object is
    # refused, and a frozen object can only be changed by copying. Other classes get a warning.
    problem = next(iter(differences.kept.losses(frozen=True).values()), "")
    return Replayed("", Verdict.MISMATCH if problem else Verdict.OK, info, problem=problem)


async def _inbox_of(client: Client, run: RunView) -> list[EventView]:
    """The messages that an actor has not handled yet. It handles them in order, so they are the
    newest ones. Those whose values are hidden are left out.
    """
    handle = client.get_handle(run.workflow_id, run.run_id)
    try:
        count = (await handle.describe()).inbox  # a list of runs does not have it
        events = await handle.history() if count else ()
    except NotFound:
        return []
    waiting = [event for event in events if event.kind in _MESSAGES][-count:]
    return [each for each in waiting if _is_visible(each.payload)]


def _is_visible(payload: bytes) -> bool:
    """True if a payload has class descriptions. Otherwise it is treated as hidden from this client.

    Both functions below strip the context, and ``only_value`` also strips the descriptions.
    """
    return only_value(payload) != without_context(payload)


async def rows_of(client: Client, run: RunView) -> Sequence[tuple[bytes, bytes]]:
    """Read the stored state of an active or idle actor."""
    rows = list[tuple[bytes, bytes]]()
    start = b""
    while start < PAST_ALL:  # the last page ends there, above all keys
        body = ReadActorRows(run.workflow_id, run.run_id, start)
        page = expect(await client._sender.read(body), ActorRowsPage)  # noqa: SLF001  # no public API
        rows += page.rows
        start = page.end
    return rows
