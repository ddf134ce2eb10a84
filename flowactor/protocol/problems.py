"""Describes the problems of a cluster, each with what to do about it.

This is the list that ``flowactor status`` and ``client.status().problems`` show.

These pure functions turn a ``ClusterView``, the status that the nodes have reported, into messages.
A ``Finding`` is a problem that a group has found among its own runs. ``Problem.kind`` is public, so
its values must stay the same.
"""

import shlex
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from typing import Final, Literal, assert_never

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.identity import BUILT_IN_TYPES, NodeId
from flowactor.limits import NANOSECONDS
from flowactor.machine.forks.decisions import doubtful_call
from flowactor.protocol.disk_space import FREE_SPACE, full_disks
from flowactor.protocol.findings import Cause, FailingRuns, Finding
from flowactor.protocol.group_health import (
    GroupHealth,
    expects_replicas,
    health_of_groups,
    is_silent,
    named,
)
from flowactor.protocol.key_views import KeysView, NodeKeys
from flowactor.protocol.views import ClusterView, NodeView
from flowactor.protocol.worker_views import Overload, ProcessWait, WorkersView

_OUTBOX_DELAY_MS_MAX: Final = 60_000
_RESOURCES: Final = {"cpu": "CPU time", "connections": "a database connection", "slots": "a slot"}
_OVERLOAD_ADVICE: Final = {
    "cpu": (
        "The steps take turns, and none is lost. If this lasts, move the work to other cores with"
        " @fa.step(process=True) or with workers, or limit it with a queue."
    ),
    "connections": (
        "The steps take turns, and none is lost. If this lasts, raise the database's connection"
        " limit or the size of Django's pool, or limit the work with a queue."
    ),
    "slots": (
        "Look for steps that hang or block their event loop. Otherwise raise --slots, move the work"
        " to workers, or limit it with a queue."
    ),
}


@frozen
class Problem:
    """Something in a cluster that needs attention. See ``client.status().problems``.

    Attributes:
        kind: what is wrong.
        name: the number of the group or node, or the name of the schedule, queue, actor type,
            workflow type, label, key, zone or outbox. A problem of a pool of processes has a name
            such as "node 1" or "worker mail". It is empty for parked runs, for full disks, for the
            clock, and for problems of whole key files.
        count: the number of parked, failing or waiting runs, waiting steps, failed messages or
            refused rows. Otherwise it is 1.
        summary: what is wrong, as a sentence.
        advice: what to do next.
    """

    kind: Literal[
        "group_stopped",
        "group_at_risk",
        "group_unchecked",
        "zone_at_risk",
        "parked_runs",
        "steps_failing",
        "schedule_failing",
        "queue_stalled",
        "failed_messages",
        "no_worker",
        "keys_differ",
        "key_missing",
        "key_file",
        "not_encrypting",
        "outbox_refused",
        "outbox_stalled",
        "node_overloaded",
        "disk_stalled",
        "process_missing",
        "schedule_skipping",
        "schedule_undeclared",
        "disk_low",
        "disk_full",
        "code_missing",
        "declaration_ignored",
        "clock_ahead",
        "process_setup",
        "processes_busy",
    ]
    name: str
    count: int
    summary: str
    advice: str


def problems_of(view: ClusterView) -> tuple[Problem, ...]:
    """All problems in a view. Problems with the groups themselves come first."""
    # ``remote_groups`` have no replica on the answering node, which makes no difference here.
    view = evolve(view, groups=(*view.groups, *view.remote_groups), remote_groups=())
    of_workers = () if view.workers is None else problems_of_workers(view.workers)
    of_keys = () if view.keys is None else problems_of_keys(view.keys)
    found = map(_problem, _combined(view))
    return (
        *_of_groups(view),
        *_unchecked(view),
        *_of_disks(view),
        *_of_processes(view),
        *_of_zones(view),
        *of_keys,
        *map(_of_failing, view.failing),
        *found,
        *of_workers,
        *_of_outboxes(view),
        *map(_of_overload, () if view.workers is None else view.workers.overloads),
        *map(_of_process_wait, () if view.workers is None else view.workers.process_waits),
    )


def problems_of_keys(view: KeysView) -> Iterator[Problem]:
    """Keys that are missing, unusable or not the same on all nodes that answered."""
    for key_id in sorted({key_id for each in view.nodes for key_id in each.missing}):
        nodes = named([each.node for each in view.nodes if key_id in each.missing])
        summary = f"stored values need the key {key_id}, which is missing on {nodes}"
        advice = (
            "Add it with `flowactor keys import`, and start every node with --keys. Parked runs"
            " then continue by themselves."
        )
        yield Problem("key_missing", key_id, 1, summary, advice)
    for each in view.nodes:
        if each.problem:
            advice = "Fix the file before the node restarts. It still uses the last good keys."
            yield Problem("key_file", "", 1, f"node {each.node}: {each.problem}", advice)
    # ``family`` is a fingerprint that all copies of a key file share. It is empty without a file.
    with_file = [each for each in view.nodes if each.family]
    if with_file and (without := [each.node for each in view.nodes if not each.family]):
        summary = f"{named(without)} {'has' if len(without) == 1 else 'have'} no key file"
        advice = "Copy the file with `flowactor keys import`, and restart with --keys."
        yield Problem("keys_differ", "", 1, summary, advice)
    yield from _differences(with_file)
    if unused := [each.node for each in with_file if not each.in_use]:
        summary = f"no key is in use on {named(unused)}"
        if len(unused) == len(with_file):
            summary += ", so new values are stored unencrypted"
        advice = "Once all nodes have the key file, run `flowactor keys use` on each of them."
        yield Problem("not_encrypting", "", 1, summary, advice)


def _differences(nodes: Sequence[NodeKeys]) -> Iterator[Problem]:
    """Compare the key files of nodes: their origin, each key's fingerprint, and the key in use."""
    if disagreement := _disagreement((each.family, each.node) for each in nodes):
        summary = f"the key files of the nodes were created separately ({disagreement})"
        advice = (
            "Choose one file, add the keys of the others with `flowactor keys import --foreign`,"
            " copy it to all nodes, and restart them."
        )
        yield Problem("keys_differ", "", 1, summary, advice)
    for key_id in sorted({key_id for each in nodes for key_id, _ in each.keys}):
        prints = [(dict(each.keys).get(key_id, ""), each.node) for each in nodes]
        if disagreement := _disagreement(prints):
            summary = f"the nodes have different keys with the id {key_id} ({disagreement})"
            advice = (
                "Do not use this key. If it has never been in use, remove it on all nodes, add it"
                " on one, and copy it to the others with `flowactor keys import`."
            )
            yield Problem("keys_differ", key_id, 1, summary, advice)
        if lacking := [node for each, node in prints if not each]:
            summary = f"the key {key_id} is missing on {named(lacking)}"
            advice = "Add it with `flowactor keys import` before any node uses it."
            yield Problem("keys_differ", key_id, 1, summary, advice)
    if disagreement := _disagreement((each.in_use, each.node) for each in nodes):
        summary = f"the nodes encrypt with different keys ({disagreement})"
        advice = "Finish the rotation with `flowactor keys use` on each node."
        yield Problem("keys_differ", "", 1, summary, advice)


def _disagreement(values: Iterable[tuple[str, NodeId]]) -> str:
    """Say which nodes have which value, unless all values that are not empty are equal."""
    nodes: dict[str, list[NodeId]] = {}
    for value, node in values:
        if value:
            nodes.setdefault(value, []).append(node)
    if len(nodes) < 2:
        return ""
    return "; ".join(f"{value} on {named(each)}" for value, each in nodes.items())


def problems_of_workers(view: WorkersView) -> Iterator[Problem]:
    """Steps that no connected worker can execute. Waiting for a busy worker is not a problem."""
    for label in view.labels:
        if count := label.unserved:
            summary = (
                f"{'1 step is' if count == 1 else f'{count} steps are'} waiting for a worker with"
                f" the label {label.label}, and no connected worker can execute"
                f" {', '.join(label.unserved_steps)}"
            )
            in_django = f"`python manage.py flowactor worker --label {label.label}`"
            advice = (
                f"Start one with `flowactor worker --app MODULE:APP --label {label.label}`, or in a"
                f" Django project with {in_django}."
            )
            if label.workers:
                advice = (
                    "See `flowactor workers`. A worker needs the step in its app, a connection to"
                    " every node, and the right to the run's workflow type."
                )
            if fields := [field for name, field in view.field_gaps if name == label.label]:
                advice = (
                    f"The workers' classes differ from the nodes' in {', '.join(fields)}. Deploy"
                    " the same code to both. If the workers may ignore a field, declare that in"
                    " their class with @fa.changed(removed=[...])."
                )
            yield Problem("no_worker", label.label, count, summary, advice)


def _of_failing(runs: FailingRuns) -> Problem:
    began = datetime.fromtimestamp(runs.since_ns // NANOSECONDS, UTC)
    error = runs.error_type.removeprefix("builtins.")
    first = runs.workflow_id if runs.task else f"the step {runs.step} of {runs.workflow_id}"
    summary = (
        f"{_runs(runs.count)} failing with {error} in {runs.task or runs.workflow_type} since"
        f" {began:%Y-%m-%d %H:%M:%S} UTC, first {first}"
        f"{f' (key {runs.key})' if runs.key else ''}: {runs.message}"
    )
    subject = f"task={runs.task}" if runs.task else f"type={runs.workflow_type}"
    terms = shlex.join([subject, f"@error_type={runs.error_type}"])
    advice = (
        f"See `flowactor list --failing {terms}`, and `flowactor show ID` for the traceback. The"
        " steps are retried, so the runs continue once you have fixed the cause."
    )
    return Problem("steps_failing", runs.workflow_type, runs.count, summary, advice)


def _of_overload(overload: Overload) -> Problem:
    resource = _RESOURCES.get(overload.resource, overload.resource)  # a newer node may know more
    advice = _OVERLOAD_ADVICE.get(overload.resource, "")
    steps = "1 step is" if overload.steps == 1 else f"{overload.steps} steps are"
    summary = f"node {overload.node} is overloaded: {steps} waiting for {resource}"
    return Problem("node_overloaded", str(overload.node), overload.steps, summary, advice)


def _of_process_wait(wait: ProcessWait) -> Problem:
    steps = "1 step or task is" if wait.steps == 1 else f"{wait.steps} steps or tasks are"
    summary = f"{steps} waiting for a process on {wait.host}, because"
    if not wait.error:
        advice = "Raise --processes, or keep the concurrency of the slow queues below it."
        summary = f"{summary} other queues occupy all processes"
        return Problem("processes_busy", wait.host, wait.steps, summary, advice)
    advice = (
        f"See the log of {wait.host}. New processes keep trying, so the work continues once you"
        " have fixed the cause. No attempt is used up."
    )
    summary = f"{summary} new ones cannot be set up: {wait.error}"
    return Problem("process_setup", wait.host, wait.steps, summary, advice)


def _of_outboxes(view: ClusterView) -> Iterator[Problem]:
    stopped = {x.name for group in view.groups for x in group.findings if x.cause.is_of_relay}
    for each in view.outboxes:
        name = each.name
        if each.trouble:
            summary = f"the outbox {name!r} needs attention: {each.trouble}"
            yield Problem("outbox_stalled", name, 1, summary, each.advice)
        if count := each.refused:
            rows = "1 row" if count == 1 else f"{count} rows"
            summary = f"the outbox {name!r} cannot deliver {rows}, for example to {each.example}"
            advice = (
                "The column `error` of flowactor's tables in your database has the reasons. Fix the"
                " cause and set a row's `due` to 0, or delete the row."
            )
            yield Problem("outbox_refused", name, count, summary, advice)
        elif each.waited_ms >= _OUTBOX_DELAY_MS_MAX and not each.trouble and name not in stopped:
            summary = (
                f"the outbox {name!r} is behind: its oldest row has waited"
                f" {each.waited_ms // 1000} s"
            )
            advice = f"See `flowactor schedules show {shlex.quote(name)}`, and the nodes' load."
            yield Problem("outbox_stalled", name, 1, summary, advice)


def _of_groups(view: ClusterView) -> Iterator[Problem]:
    """Yield a problem for each group that cannot commit, or that one more failure would stop.

    A cluster of a single machine is not meant to survive a failure, so its groups are not at risk.
    """
    for health in health_of_groups(view).values():
        name = str(health.group)
        if health.has_lost_majority:
            advice = _repair(health, view)
            if health.silent or health.removed:
                advice += " If a majority is permanently lost, see `flowactor restore`."
            yield Problem("group_stopped", name, 1, health.warning, advice)
        elif health.voters and not health.is_fault_tolerant and expects_replicas(view):
            yield Problem("group_at_risk", name, 1, health.warning, _repair(health, view))


def _of_zones(view: ClusterView) -> Iterator[Problem]:
    """Yield a problem for each zone that the cluster depends on, unless it has only one zone."""
    tolerance = view.tolerance
    if tolerance is None or len(tolerance.zones) < 2 or not tolerance.expects_replicas:
        return
    for zone in tolerance.needed_zones:
        summary = f"the cluster would not survive the loss of zone {zone}"
        advice = (
            "Run machines in at least 3 zones, and with failures=2 at least 2 machines in two of"
            " them. If you have, wait until the replicas have moved."
        )
        if not zone:
            nodes = [each.node for each in view.nodes if not each.zone and not each.machine]
            summary = (
                f"the zone of {named(nodes)} is unknown, so the cluster may depend on one zone"
            )
            advice = "Start every node with --zone."
        yield Problem("zone_at_risk", zone, 1, summary, advice)


def _unchecked(view: ClusterView) -> Iterator[Problem]:
    """The groups that seem to work, but whose problems the view does not have."""
    reported = {each.group for each in view.groups}
    for health in health_of_groups(view).values():
        if health.has_majority and health.group not in reported:
            summary = f"group {health.group} did not report, so its problems are unknown"
            advice = "Run `flowactor status` again, or connect to a node of that group."
            yield Problem("group_unchecked", str(health.group), 1, summary, advice)


def _of_disks(view: ClusterView) -> Iterator[Problem]:
    for each in view.nodes:
        if each.disk_trouble:
            summary = f"node {each.node} cannot write its log: its disk is {each.disk_trouble}"
            action = "Free some space" if each.disk_trouble == "full" else "Check the disk"
            advice = f"{action}. The node then continues by itself, and nothing is lost."
            yield Problem("disk_stalled", str(each.node), 1, summary, advice)
    low = {_machine(each): each.low_space for each in view.nodes if each.low_space}
    for node, space in sorted(low.items()):
        summary = (
            f"the disk of node {node} is running out of space: {space.free_bytes >> 20:,} of"
            f" {space.total_bytes >> 20:,} MiB are free, and it counts as full below"
            f" {space.reserve_bytes >> 20:,} MiB"
        )
        yield Problem("disk_low", str(node), 1, summary, FREE_SPACE)


def _of_processes(view: ClusterView) -> Iterator[Problem]:
    """The processes of ``--cores`` that do not serve, although their machine is running."""
    causes = {(_machine(x), number): cause for x in view.nodes for number, cause in x.missing}
    for (machine, number), cause in sorted(causes.items()):
        summary = f"process {number} of node {machine} is missing: {cause}"
        advice = f"See the lines with [{number}] in the log of node {machine}."
        yield Problem("process_missing", str(machine), 1, summary, advice)
    unexplained = _running_machines(view).difference(machine for machine, _ in causes)
    for each in filter(is_silent, view.nodes):
        if (machine := _machine(each)) in unexplained:
            summary = (
                f"a process of node {machine} is missing: it is node {each.node}, and cannot be"
                f" reached at {each.address}"
            )
            advice = (
                "Open the port of each process to all other nodes. If it is open, the process may"
                f" hang: see the log of node {machine}."
            )
            yield Problem("process_missing", str(machine), 1, summary, advice)


def _machine(node: NodeView) -> NodeId:
    """Identify a node's machine by its first process. With ``--cores``, each process is a node."""
    return node.machine or node.node


def _running_machines(view: ClusterView) -> set[NodeId]:
    """The machine that answers is running, even if the others cannot reach it."""
    return {_machine(x) for x in view.nodes if x.node == view.node or not is_silent(x)}


def _repair(health: GroupHealth, view: ClusterView) -> str:
    """Return the advice for a group that has lost its majority, or is close to losing it."""
    machines = {_machine(each) for each in view.nodes if each.node in health.silent}
    running = machines & _running_machines(view)
    steps = []
    if health.blocked:
        steps.append(f"Check the disk of {named(health.blocked)}.")
    if running:
        steps.append(f"Check that the others can reach every port of {named(sorted(running))}.")
    if down := sorted(machines - running):
        steps.append(f"Start or reconnect {named(down)}.")
    if health.stalled_seconds and health.spare >= 0:
        # A majority of the voters is available, and yet the group does not commit.
        steps.append("Check that the voters can reach each other, and are not overloaded.")
    if down and health.has_majority:
        steps.append(
            "To replace a lost node, use `flowactor members remove` and add a new one. Until then,"
            " do not stop another node."
        )
    fallback = "Add nodes with `flowactor node --join`, until the group has at least 3 voters."
    return " ".join(steps) or fallback


def _combined(view: ClusterView) -> list[Finding]:
    """Add up what several groups, or several shards of a queue, have found."""
    totals: dict[tuple[Cause, str], Finding] = {}
    for finding in (each for group in view.groups for each in group.findings):
        key = (finding.cause, finding.name)
        known = totals.get(key)
        if known is None:
            totals[key] = finding
        elif finding.cause is Cause.CLOCK_AHEAD:  # the count is a number of seconds
            totals[key] = evolve(known, count=max(known.count, finding.count))
        else:
            totals[key] = evolve(known, count=known.count + finding.count)
    return sorted(totals.values(), key=lambda each: (list(Cause).index(each.cause), each.name))


def _problem(found: Finding) -> Problem:
    """Describe a finding. ``detail`` depends on the cause. All queue cases share the last lines."""
    name = found.name
    count = found.count
    detail = found.detail
    word = shlex.quote(name)
    match found.cause:
        case Cause.PARKED:
            return _of_parked(count, detail)
        case Cause.CODE_MISSING:
            return _of_missing_code(found)
        case Cause.DISKS_FULL:
            return Problem("disk_full", name, 1, full_disks(detail), FREE_SPACE)
        case Cause.CLOCK_AHEAD:
            return _of_clock(count)
        case Cause.REFUSED | Cause.SKIPPING | Cause.UNDECLARED:
            return _of_schedule(found)
        case Cause.RELAY_PAUSED | Cause.RELAY_DELETED | Cause.RELAY_BLOCKED:
            return _of_relay(found)
        case Cause.IGNORED:
            summary = f"the settings that a node declares for {name} are ignored"
            return Problem("declaration_ignored", name, count, summary, ignored_advice(found))
        case Cause.FAILED_MESSAGES:
            noun = "message" if count == 1 else "messages"
            summary = f"actors of type {name} have {count} failed {noun}"
            # Lists leave out the built-in actors unless their type is given.
            selection = f"--failing --type {word}" if name in BUILT_IN_TYPES else "--failing"
            advice = (
                f"See `flowactor list {selection}`. Fix the cause, then use"
                " `flowactor redeliver ID` or `flowactor discard ID`."
            )
            return Problem("failed_messages", name, count, summary, advice)
        case Cause.QUEUE_PAUSED:
            why = f"it is paused ({detail})" if detail else "it is paused"
            advice = f"Resume it with `flowactor queues resume {word}`."
        case Cause.QUEUE_DEADLOCKED:
            why = f"{detail} holds a slot while it waits for a child that cannot get one"
            advice = (
                f"Raise the limit with `flowactor queues change {word}`, or cancel the parent. To"
                " prevent this, give the children a queue of their own."
            )
        case Cause.QUEUE_HELD_BY_PARKED:
            why = "its slots are held by parked runs"
            advice = "Resume or terminate them. See `flowactor list --status parked`."
        case Cause.QUEUE_IDLE:
            why = f"no run has started for {detail}"
            term = shlex.quote(f"queue={name}")
            advice = (
                f"Find the runs that hold its slots with `flowactor list {term}`. Cancel"
                f" those that hang, or raise the limit with `flowactor queues change {word}`."
            )
        case _:
            assert_never(found.cause)
    summary = f"queue {name} is stalled, and {_runs(count)} waiting: {why}"
    return Problem("queue_stalled", name, count, summary, advice)


def _of_missing_code(found: Finding) -> Problem:
    name = found.name
    count = found.count
    what = f"{count} waiting {'run' if count == 1 else 'runs'}"
    advice = (
        "Add this version to the app again, and keep it until `flowactor versions` shows no"
        " open runs. Until then, each run is parked when it wakes."
    )
    if found.detail:
        what = f"{count} idle {'actor' if count == 1 else 'actors'} with reminders"
        if found.detail == "up to":
            what = f"up to {what}"
        advice = (
            "Add this actor type to the app again, and delete its actors before you remove it."
            " Until then, each actor is parked when its reminder is due."
        )
    summary = f"{name} has {what}, but no live node has its code"
    return Problem("code_missing", name, count, summary, advice)


def _of_parked(count: int, detail: str) -> Problem:
    summary = f"{_runs(count)} parked{', for example' if count > 1 else ':'} {detail}"
    advice = (
        "See `flowactor list --status parked`, and `flowactor show ID` for the reason."
        " Deploy code that matches the runs, or add the encryption key that they need."
        " If they stay parked, use `flowactor resume`."
    )
    # A retried run is waiting for a decision: reuse an earlier result, or repeat the call.
    if doubtful_call(detail.rpartition(": ")[2]):
        advice = (
            "See `flowactor show ID` for both calls, and choose `flowactor reuse` or"
            " `flowactor rerun`."
        )
    return Problem("parked_runs", "", count, summary, advice)


def _of_clock(seconds: int) -> Problem:
    lead = timedelta(seconds=seconds)
    summary = (
        f"the cluster's clock is ahead of the machines' clocks by {lead}, so schedules run that"
        " much too early"
    )
    advice = (
        "If the machines' clocks are wrong now, correct them. Otherwise they were ahead earlier,"
        f" and the cluster's clock never goes back: stop all nodes for {lead}, so that the real"
        " time catches up. If that is too long, restore a backup from before the clocks were wrong."
    )
    return Problem("clock_ahead", "", 1, summary, advice)


def ignored_advice(found: Finding) -> str:
    """What to do about a finding with the cause ``IGNORED``."""
    return (
        "If two apps declare it, remove it from one of them. If the cluster is being upgraded,"
        f" finish the upgrade, or set `release` to {found.detail} and deploy."
    )


def _of_schedule(found: Finding) -> Problem:
    name = found.name
    word = shlex.quote(found.name)
    if found.cause is Cause.SKIPPING:
        summary = f"schedule {name} keeps skipping its times: {found.detail}"
        advice = (
            "See `flowactor show ID`, and terminate the run if it hangs. To prevent this, give the"
            " schedule's call a timeout, or run it less often."
        )
        return Problem("schedule_skipping", name, found.count, summary, advice)
    if found.cause is Cause.UNDECLARED:
        summary = f"schedule {name} still starts runs, although no node's app declares it any more"
        advice = (
            f"If it was renamed or removed, run `flowactor schedules delete {word}`. Otherwise add"
            " it to the app again."
        )
        return Problem("schedule_undeclared", name, found.count, summary, advice)
    summary = f"schedule {name} cannot start its runs: {found.detail}"
    advice = (
        f"See `flowactor schedules show {word}`. Deploy the workflow or fix the schedule,"
        " then use `flowactor schedules backfill` for the runs that it has missed."
    )
    return Problem("schedule_failing", name, found.count, summary, advice)


def _of_relay(found: Finding) -> Problem:
    why = "its schedule is paused"
    advice = f"Resume it with `flowactor schedules resume {shlex.quote(found.name)}`."
    if found.cause is Cause.RELAY_DELETED:
        why = "its schedule was deleted"
        advice = f"Bring it back with `flowactor schedules reset {shlex.quote(found.name)}`."
    elif found.cause is Cause.RELAY_BLOCKED:
        why = f"its run {found.detail} is paused"
        advice = f"Resume it with `flowactor resume {shlex.quote(found.detail)}`."
    summary = f"the outbox {found.name!r} delivers nothing, because its relay is stopped: {why}"
    return Problem("outbox_stalled", found.name, 1, summary, advice)


def _runs(count: int) -> str:
    return "1 run is" if count == 1 else f"{count} runs are"
