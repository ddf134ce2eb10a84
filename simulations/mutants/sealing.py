"""Mutants that each remove the encryption at one place. The checker ``secrecy`` catches them."""

from functools import partial
from typing import Any, Final

from attrs import evolve

from flowactor.cluster.api import direct
from flowactor.cluster.attempts.step_reports import StepReports
from flowactor.cluster.runs.sealed_schedules import SealedSchedules
from flowactor.cluster.service.context import RequestContext
from flowactor.cluster.user_code import hosted_run
from flowactor.cluster.user_code.hosted_run import HostedRun
from flowactor.codec.records import encode
from flowactor.identity import ACTOR_VERSION
from flowactor.machine.actors.rows import REMINDER
from flowactor.machine.commands import MarkUndo
from flowactor.machine.entries import encode_kept
from flowactor.machine.requests.fork import ForkRun
from flowactor.machine.values import sealed_records
from flowactor.simulation.scenario import Depth
from flowactor.simulation.sealing import Sealing
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload
from simulations.secrecy import only_secrecy

SECRECY: Final = Workload(lambda seed: only_secrecy(Sealing(compress=True), seed=seed))
SECRECY_NODES: Final = Workload(SECRECY.draw, Depth.NODE)
"""Only whole nodes have the fast path for variables, and fork through their request handlers."""
_leak: Final = partial(mutant, rule="values_are_sealed", workload=SECRECY, seeds=1)


@_leak(RequestContext.seal)
async def request_is_plain(original: Original, context: RequestContext, body: Any) -> Any:
    """The values in a client's request enter the log as they are."""
    return body


@_leak(RequestContext.seal, workload=SECRECY_NODES)
async def fork_is_plain(original: Original, context: RequestContext, body: Any) -> Any:
    """The history that a fork keeps is decrypted for the client, and not encrypted again."""
    return body if isinstance(body, ForkRun) else await original(context, body)


@_leak(direct.sealed_change, workload=SECRECY_NODES)
def direct_write_is_plain(original: Original, context: RequestContext, body: Any) -> Any:
    """The fast path for variables does not encrypt."""
    return body


@_leak(SealedSchedules._stored)
def declared_schedule_is_plain(original: Original, schedules: Any, arguments: bytes) -> bytes:
    """A node reports the schedules of its app as they are."""
    return arguments


def _as_is(advance: Any) -> tuple[Any, bytes]:
    return advance, encode_kept(advance)


@_leak(HostedRun.recorded)
def activation_of_a_run_is_plain(
    original: Original, run: HostedRun, advance: Any, level: int
) -> Any:
    """Only the activations of keyed actors are encrypted."""
    is_actor = run._source.info.version == ACTOR_VERSION
    return original(run, advance, level) if is_actor else _as_is(advance)


@_leak(HostedRun.recorded)
def activation_of_an_actor_is_plain(
    original: Original, run: HostedRun, advance: Any, level: int
) -> Any:
    """The activations of keyed actors are not encrypted."""
    is_actor = run._source.info.version == ACTOR_VERSION
    return _as_is(advance) if is_actor else original(run, advance, level)


@_leak(HostedRun.recorded)
def step_result_is_plain(original: Original, run: HostedRun, advance: Any, level: int) -> Any:
    """The commands of an activation are encrypted, but not the step results that it consumed."""
    stored, encoded = original(run, advance, level)
    return _as_is(evolve(stored, consumed=advance.consumed)) if encoded else (stored, encoded)


@_leak(HostedRun.recorded)
def error_of_a_saga_is_plain(original: Original, run: HostedRun, advance: Any, level: int) -> Any:
    """The mark of a saga keeps the message of the error that started its compensations."""
    stored, encoded = original(run, advance, level)
    pairs = zip(advance.commands, stored.commands, strict=True)
    commands = tuple(a if isinstance(a, MarkUndo) else b for a, b in pairs)
    return _as_is(evolve(stored, commands=commands)) if encoded else (stored, encoded)


def _record_plain(kind: str, original: Original, reports: Any, key: Any, operation: Any) -> None:
    if type(operation).__name__ == kind:
        reports._proposals.add(key, encode(operation))
    else:
        original(reports, key, operation)


@_leak(StepReports.record)
def report_is_plain(original: Original, reports: StepReports, key: Any, operation: Any) -> None:
    """Heartbeats, checkpoints and the values that a step streams are not encrypted."""
    _record_plain("ReportProgress", original, reports, key, operation)


@_leak(StepReports.record)
def failed_attempt_is_plain(
    original: Original, reports: StepReports, key: Any, operation: Any
) -> None:
    """The error of a failed attempt is not encrypted."""
    _record_plain("FailAttempt", original, reports, key, operation)


@_leak(StepReports.record)
def kept_result_is_plain(
    original: Original, reports: StepReports, key: Any, operation: Any
) -> None:
    """The result of a step that ends while its run is paused is not encrypted."""
    _record_plain("KeepResult", original, reports, key, operation)


@_leak(sealed_records._sealing)
def actor_row_is_plain(original: Original, sealer: Any, plain_rows: Any) -> Any:
    """The state of every actor stays plain, like a queue's state."""
    return evolve(original(sealer, plain_rows), skips_row=lambda key: not key.startswith(REMINDER))


@_leak(sealed_records._sealing)
def reminder_is_plain(original: Original, sealer: Any, plain_rows: Any) -> Any:
    """The row of a reminder is skipped, because the state machine reads it."""
    return original(sealer, (*plain_rows, REMINDER))


@_leak(sealed_records._sealing)
def error_is_plain(original: Original, sealer: Any, plain_rows: Any) -> Any:
    """Payloads are encrypted, but errors are not."""
    return evolve(original(sealer, plain_rows), failure=lambda failure: failure)


@_leak(sealed_records._sealing)
def log_of_an_attempt_is_plain(original: Original, sealer: Any, plain_rows: Any) -> Any:
    """The log lines of a failed attempt stay outside its encrypted error."""
    sealing = original(sealer, plain_rows)
    return evolve(sealing, failure=lambda plain: evolve(sealing.failure(plain), log=plain.log))


@_leak(sealed_records._sealing)
def start_input_is_plain(original: Original, sealer: Any, plain_rows: Any) -> Any:
    """The input of a start stays plain, as it does with compression alone."""
    return evolve(original(sealer, plain_rows), start_input=lambda data: data)


@_leak(sealed_records._sealing)
def value_is_only_compressed(original: Original, sealer: Any, plain_rows: Any) -> Any:
    """A payload is unreadable to the eye, but needs no key."""
    compress = partial(sealer._compressed_only, is_start=False)
    return evolve(original(sealer, plain_rows), payload=compress)


@_leak(
    hosted_run.without_values,
    test="tests/simulation/test_sealing.py::test_the_reason_for_parking_has_no_values",
)
def reason_for_parking_is_plain(original: Original, problem: object) -> str:
    """The stored reason of a parked run shows the values of both commands."""
    return str(problem)
