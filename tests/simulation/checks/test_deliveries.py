"""The delivery checker (I43): which acknowledged signals a run must have handled."""

import pytest

import flowactor as fa
from flowactor.codec import encode_arguments
from flowactor.levels import SIGNALS_BEFORE_THE_END
from flowactor.machine import RunSummary
from flowactor.machine.events import CancelRequested, RunStarted, SignalReceived
from flowactor.machine.history import Arrived, Closed
from flowactor.machine.operations import Advance, InboxRef
from flowactor.machine.replies import RunStatus
from flowactor.simulation.checks.deliveries import check_run
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Cancel, Signal
from flowactor.workflow import Interpreter, RunInfo, definition_of

INFO = RunInfo("w", "r", "Basket", 1, 0)
OLD = SIGNALS_BEFORE_THE_END - 1


@fa.workflow
class Basket:
    """Collects items until it is closed, and returns them."""

    def __init__(self) -> None:
        self.items: list[int] = []
        self.closed = False

    async def run(self) -> list[int]:
        await fa.wait_condition(lambda: self.closed)
        return self.items

    @fa.signal
    def add(self, item: int) -> None:
        self.items.append(item)

    @fa.signal
    def close(self) -> None:
        self.closed = True


START = RunStarted(encode_arguments((), {}, "a test"))
CLOSE = SignalReceived("close", encode_arguments((), {}, "a test"))
PUT = Signal(0.0, "w", "add", (7,))
BASKET = definition_of(Basket)


def add(item):
    return SignalReceived("add", BASKET.signal_named("add").signature.encode((item,), {}))


def check(
    *activations,
    accepted,
    status=RunStatus.RUNNING,
    unread=(),
    listed=(),
    last_turn=None,
    level=SIGNALS_BEFORE_THE_END,
):
    """Check a run whose code consumed ``events``. Further signals arrived without being consumed,
    and the end of the history lists the ``unread`` ones.
    """
    interpreter, history, number = Interpreter(BASKET, INFO), [], 0
    for position, events in enumerate(activations):
        consumed = []
        for event in events:
            number += 1
            history.append(Arrived(number, event))
            consumed.append(InboxRef(number))
        turn = last_turn if position == len(activations) - 1 else None
        commands = interpreter.activate(0, events, turn).commands
        history.append(Advance("r", 1, position, 0, tuple(consumed), commands, turn))
    history += [Arrived(place, event) for place, event in enumerate(unread, number + 1)]
    interpreter.close()
    if not status.is_open:
        history.append(Closed(status, "", listed))
    run = RunSummary("w", "r", "Basket", 1, status, 1, 1, 0, 0, 0, "", b"", None, None)
    check_run(BASKET, run, accepted, history, level)


def test_what_was_handled_is_no_failure():
    """Open and completed runs that handled all accepted signals pass."""
    check([START], [add(7), add(8)], accepted=[PUT])
    check([START, add(7)], [CLOSE], accepted=[PUT], status=RunStatus.COMPLETED)


@pytest.mark.parametrize("status", RunStatus)
def test_a_signal_that_never_arrived_is_lost(status):
    """In every state and at every level, the history must contain each accepted signal as often as
    it was accepted.
    """
    for level in (OLD, SIGNALS_BEFORE_THE_END):
        with pytest.raises(CheckFailed, match=r"signal add\(7\) of 'w' .* does not contain"):
            check([START, add(7)], [CLOSE], accepted=[PUT, PUT], status=status, level=level)


def test_an_open_run_at_rest_has_read_its_inbox():
    """An open run must have consumed its inbox when the cluster is idle, at every level."""
    with pytest.raises(CheckFailed, match="run r is open, and it never consumed it"):
        check([START], accepted=[PUT], unread=[add(7)], level=OLD)


@pytest.mark.parametrize("status", [RunStatus.TERMINATED, RunStatus.TIMED_OUT])
def test_an_end_from_outside_leaves_signals_unread(status):
    """If a run was ended from outside, its history must list the unread signals."""
    left = [add(7), CancelRequested("")]
    story = {"accepted": [PUT, Cancel(0.0, "w")], "unread": left, "status": status}
    check([START], **story, listed=("add",))
    check([START], **story, level=OLD)
    with pytest.raises(CheckFailed, match="unread signals: add; its history lists: none"):
        check([START], **story)


@pytest.mark.parametrize("status", [RunStatus.COMPLETED, RunStatus.FAILED, RunStatus.CANCELLED])
def test_an_end_by_its_own_code_leaves_none_unread(status):
    """A run that ended by its own code must have handled all signals; below a certain level of the
    group they may be lost.
    """
    story = {"accepted": [PUT], "unread": [add(7)], "status": status}
    check([START], [CLOSE], **story, level=OLD)
    with pytest.raises(CheckFailed, match="it never consumed it"):
        check([START], [CLOSE], **story, listed=("add",))


def test_what_the_last_activation_consumed_too_late_was_not_handled():
    """Signals consumed by the last activation after the code had returned were not handled. In its
    last turn, the code receives all remaining signals.
    """
    story = {"accepted": [PUT], "status": RunStatus.COMPLETED}
    check([START], [add(7), CLOSE], **story)
    check([START], [CLOSE, add(7)], **story, last_turn=0)
    check([START], [CLOSE, add(7)], **story, level=OLD)
    with pytest.raises(CheckFailed, match="its code had ended before it received it"):
        check([START], [CLOSE, add(7)], **story)


def test_a_request_to_cancel_arrives_once():
    """Repeated cancellation requests count as one."""
    asked = [Cancel(0.0, "w"), Cancel(1.0, "w", 2)]
    check([START], [CancelRequested("")], accepted=asked, status=RunStatus.CANCELLED)
    with pytest.raises(CheckFailed, match="the cancellation of 'w' was acknowledged"):
        check([START], accepted=asked)


def test_a_request_to_cancel_may_come_too_late():
    """A run may end by its own code without handling an accepted cancellation."""
    asked = [Cancel(0.0, "w")]
    check(
        [START], [CLOSE], accepted=asked, unread=[CancelRequested("")], status=RunStatus.COMPLETED
    )
