"""Observes the calls of a step to flowactor itself: heartbeats, checkpoints, stream values and
requests.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from flowactor.machine.requests import SignalRun, StartRun, UpdateRun
from flowactor.protocol.requests import Mutation
from flowactor.testing.crashes.effects import Effect, ObservedAttempt
from flowactor.testing.crashes.patching import Surround, observe, surround


def _reporting(what: str) -> Surround:
    """Return a context manager that records a step's report as an effect named ``what``.

    The crash test never holds an attempt here to let another one overtake it, because the engine
    ignores the reports of an overtaken attempt.
    """

    @contextmanager
    def manager(attempt: ObservedAttempt, /, *args: Any) -> Iterator[None]:
        if args[1:] == (b"",):  # a heartbeat without details changes nothing
            attempt.check()
            yield
            return
        with attempt.happening(Effect(what)):
            yield

    return manager


def _request(_sender: Any, *args: Any, **_: Any) -> Effect | None:
    """Describe a client's request as an effect, or return None if it changes nothing."""
    match next((each for each in args if isinstance(each, Mutation)), None):
        case None:
            return None
        case StartRun() as body:
            return Effect(
                f"the start of {body.workflow_type}", is_message=True, key=body.workflow_id
            )
        case SignalRun() | UpdateRun() as body:
            kind = "signal" if isinstance(body, SignalRun) else "update"
            return Effect(f"the {kind} {body.name}", is_message=True, key=body.id or None)
        case _:
            return Effect("a request to flowactor")


def install() -> None:
    """Register the patches."""
    for reports in ("steps.reports:AttemptReports", "testing.step_attempts:_Reports"):
        surround(f"flowactor.{reports}.heartbeat", _reporting("a heartbeat"))
        surround(f"flowactor.{reports}.send", _reporting("a stream value"))
        surround(f"flowactor.{reports}.save_checkpoint", _reporting("a checkpoint"))
    observe("flowactor.client.connection.request_sender:RequestSender.change", _request)
    observe("flowactor.client.connection.request_sender:RequestSender.run", _request)
    observe("flowactor.sync.request_sender:BlockingSender.run", _request)
    for name in ("crash_point", "async_crash_point"):
        target = f"flowactor.simulation.real_steps.crash_points:{name}"
        observe(target, lambda *_, **__: Effect("crash_point()"))
