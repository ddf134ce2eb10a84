"""Checks that the indexes of dormant runs match their rows, and that none has work to do (I104).

Other checkers use ``open_runs``. With ``machine.runs`` they would not see dormant runs,
and would pass without having checked anything.
"""

from collections import Counter
from collections.abc import Iterator

from flowactor.identity import RunId
from flowactor.machine import Machine, RunState, StepState
from flowactor.machine.dormancy.index import FailingWith, Label, OfTask, OfVersion, WithPromises
from flowactor.simulation.failure import CheckFailed


def open_runs(machine: Machine) -> Iterator[RunState]:
    """Yield the loaded and the dormant runs in the order of their ids.

    A dormant run is readable only until the next run is yielded, so make lookups such as
    ``machine.hold_of`` inside the loop.
    """
    for run_id in sorted((*machine.runs, *machine.dormant)):
        with machine.inspect(run_id, values=True) as run:
            if run is None:
                raise CheckFailed("I104", f"run {run_id} is listed as dormant, but has no record")
            yield run


def check_dormant_runs(machine: Machine) -> None:
    """Count the dormant runs from their rows, and compare the result with the stored totals."""
    totals = Counter[Label]()
    due_times = []
    for run in open_runs(machine) if machine.dormant.totals else ():
        dormant = machine.dormant.get(run.run_id)
        if dormant is None:
            continue
        if problem := _problem_of(machine, run, dormant.due_ns):
            raise CheckFailed("I104", f"run {run.run_id} is dormant, but {problem}", [run.run_id])
        due_times.append(dormant.due_ns)
        has_begun = bool(run.position)
        totals[OfVersion(run.workflow_type, run.version, has_begun, dormant.is_reindexed)] += 1
        totals.update(each.label for each in dormant.listings if isinstance(each.label, OfTask))
        totals[WithPromises()] += len(machine.promises.open(run.run_id))
        for error_type in machine.failing.first_by_error(run):
            totals[FailingWith(run.workflow_type, error_type, machine.retention.task_of(run))] += 1

    stored = {label: sum(by_slot.values()) for label, by_slot in machine.dormant.totals.items()}
    # The unary plus drops the labels whose count is 0.
    if +totals != stored:
        raise CheckFailed("I104", f"the totals of dormant runs are {stored}, not {dict(+totals)}")
    if machine.dormant.wake_times.next_ns != min(filter(None, due_times), default=None):
        raise CheckFailed("I104", "the index of wake-up times does not match the dormant runs")


def _problem_of(machine: Machine, run: RunState, wakes_ns: int) -> str:
    """Say why the run must not be dormant until ``wakes_ns`` (0: indefinitely), or return ""."""
    # A held run may have unread events.
    hold = machine.hold_of(run.run_id)
    if run.owner or run.run_id in machine.runs or not run.status.is_open:
        return "it is also owned, loaded or closed"
    if (run.inbox and not hold) or any(x.state is StepState.RUNNING for x in run.steps.values()):
        return "it has work to do"
    times = [run.deadline_ns, *run.timers.values()]
    if hold is not None:
        times.append(hold.until_ns)
    # A held run need not wake for the retries of its steps, unless it has given its queue slot back
    # (``is_aside``) and must rejoin the queue then.
    if hold is None or hold.is_aside:
        times += [step.due_ns for step in run.steps.values()]
    if any(due_ns and not 0 < wakes_ns <= due_ns for due_ns in times):
        return "it would wake too late"
    return ""


def contents_of(machine: Machine, run_id: RunId) -> object:
    """What a dormant run waits for. It must not change until the run wakes, even in a move."""
    with machine.inspect(run_id, values=True) as run:
        if run is None:
            return None
        return sorted(run.inbox), run.steps, run.timers, machine.records.digestible(run_id)
