"""Mutants of idempotency keys, and of the answer to ``execute``."""

from typing import Any, Final

from attrs import evolve

from flowactor.cluster.service import runs
from flowactor.machine.interaction import id_spans
from flowactor.machine.interaction.signal_ids import SignalIds
from flowactor.machine.interaction.updates import Updates
from flowactor.machine.replies import RunStatus
from flowactor.machine.requests import SignalRun
from flowactor.machine.values import fingerprints
from flowactor.simulation.scenario import Depth, Scenario
from flowactor.workflow import Call
from simulations import swarm
from simulations.execute_requests import with_execute_requests
from simulations.idempotency_keys import with_idempotency_keys
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload
from simulations.reused_ids import with_reused_ids


def _draw(seed: int, depth: Depth) -> Scenario:
    return with_idempotency_keys(evolve(swarm.draw(seed), acts=(), old=(), invariants=()), depth)


IDEMPOTENCY_KEYS: Final = Workload(lambda seed: _draw(seed, Depth.CORE))
MOVING_IDEMPOTENCY_KEYS: Final = Workload(lambda seed: _draw(seed, Depth.NODE), Depth.NODE)
REUSED_IDS: Final = Workload(
    lambda seed: with_reused_ids(evolve(swarm.draw(seed), acts=(), old=(), invariants=()))
)
EXECUTE_REQUESTS: Final = Workload(
    lambda seed: with_execute_requests(evolve(swarm.draw(seed), acts=(), old=(), invariants=())),
    Depth.NODE,
)


@mutant(runs._early_result, rule="execute_reports_the_end", workload=EXECUTE_REQUESTS)
async def start_is_answered_with_a_guess(
    original: Original, context: Any, started: Any, seconds: float
) -> Any:
    """A node takes a run that has not ended in time for terminated."""
    ended = await original(context, started, seconds)
    run = context.group.machine.find(started.workflow_id, started.run_id)
    return ended or (run and evolve(runs._ended(run), status=RunStatus.TERMINATED))


@mutant(SignalIds.find_start, rule="key_names_one_request", workload=IDEMPOTENCY_KEYS)
def start_keys_are_forgotten(
    original: Original, ids: SignalIds, workflow_id: str, key: str, now_ns: int
) -> None:
    """A repeated start replaces the run that it has started."""


@mutant(SignalIds.find_cancellation, rule="key_names_one_request", workload=IDEMPOTENCY_KEYS)
def cancellation_keys_are_forgotten(
    original: Original, ids: SignalIds, workflow_id: str, key: str, now_ns: int
) -> None:
    """A repeated cancellation ends a later run of the workflow id."""


@mutant(SignalRun._repeated, rule="key_names_one_request", workload=IDEMPOTENCY_KEYS)
def outbox_signal_reaches_a_later_run(original: Original, signal: SignalRun, live: Any) -> Any:
    """The id of an outbox's signal counts only for the run that has accepted it."""
    earlier, run = original(signal, live), live.find(signal.workflow_id, "")
    return earlier if earlier and run and earlier.run_id == run.run_id else None


@mutant(SignalIds.add, rule="key_names_one_request", workload=IDEMPOTENCY_KEYS)
def signal_forgets_its_fingerprint(
    original: Original,
    ids: SignalIds,
    run: Any,
    key: str,
    name: str,
    now_ns: int,
    fingerprint: bytes,
    uses: int,
) -> None:
    """A signal with a known key and other arguments is acknowledged, and never delivered."""
    original(ids, run, key, name, now_ns, b"", uses)


@mutant(Updates.answer_of, rule="key_names_one_request", workload=IDEMPOTENCY_KEYS)
def answer_forgets_its_fingerprint(
    original: Original, updates: Updates, run_id: str, key: str
) -> Any:
    """An update with a known key and other arguments gets the answer to the first update."""
    answer = original(updates, run_id, key)
    return answer and evolve(answer, fingerprint=b"")


@mutant(id_spans.id_span_ns, rule="ids_outlast_webhooks", workload=REUSED_IDS)
def ids_last_one_day(original: Original, level: int, workflow_type: str = "") -> int:
    """A webhook that is repeated on its third day counts twice."""
    return id_spans.DAY_NS


@mutant(fingerprints.arguments_part, rule="update_id_names_one_call", workload=REUSED_IDS)
def update_arguments_are_not_compared(original: Original, arguments: bytes) -> bytes:
    """A second payment under the same id gets the first one's answer, and is lost."""
    return b""


@mutant(Call.task, rule="debounce_keeps_tasks_apart", workload=REUSED_IDS)
def tasks_share_a_debounce(original: Original, call: Call) -> str:
    """A debounced task replaces another task with the same id."""
    return ""
