"""``RequestSender``: one deadline per call, one (session, sequence) per change, and a definite
end.
"""

from contextlib import nullcontext

import pytest
import trio

from flowactor.client.connection.request_sender import (
    SESSION_IDLE_SECONDS_MAX,
    RequestSender,
    expect,
)
from flowactor.client.connection.session import ClientSession
from flowactor.client.connection.system import SystemEntropy
from flowactor.errors import (
    AlreadyExists,
    DeadlineExceeded,
    MalformedDataError,
    Overloaded,
    SessionExpired,
    Unavailable,
)
from flowactor.machine.replies import Done, Rejected, Written
from flowactor.machine.requests import CancelRun
from flowactor.placement.operations import RemoveNode
from flowactor.protocol.requests import ReadVariable, VariableView, WatchVariable

CHANGE = CancelRun("w", "", "")
READ = ReadVariable("v")
VALUE = VariableView("v", b"\x01", 3)


async def fall_silent(request) -> None:
    """Behave like a channel whose node does not answer."""
    await trio.sleep(request.timeout_ms / 1000)
    raise DeadlineExceeded("silence")


def lost(*, unknown: bool) -> Unavailable:
    error = Unavailable("lost")
    error.outcome_unknown = unknown
    return error


async def test_session_is_opened_once_before_the_first_change(make_sender):
    """Reads need no session. The first change opens one, and later changes use it."""
    sender, channel = make_sender(Done())
    await sender.read(READ)
    assert channel.opened == []
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(sender.change, CHANGE)
    assert len(channel.opened) == 1
    assert sorted(r.sequence for r in channel.requests[1:]) == [1, 2, 3]
    assert {r.session for r in channel.requests[1:]} == set(channel.opened)
    assert channel.requests[0].session == ""


async def test_changes_that_wait_for_the_session_keep_their_deadlines(autojump_clock):
    """If no session can be opened, each call ends in time, with the reason that the node gave."""

    class Silent:
        async def request(self, request):
            await fall_silent(request)

    sender, seconds = RequestSender(Silent(), SystemEntropy(), 30), []

    async def change(at):
        await trio.sleep(at)
        with pytest.raises(DeadlineExceeded, match="silence") as caught:
            await sender.change(CHANGE)
        assert not caught.value.outcome_unknown
        seconds.append(trio.current_time() - at)

    async with trio.open_nursery() as nursery:
        for at in (0, 0, 0, 1, 2, 25):
            nursery.start_soon(change, at)
    assert seconds == [pytest.approx(30, abs=1)] * 6


async def test_a_change_of_the_cluster_needs_no_session_of_a_group(make_sender):
    """They use a separate session, which the management group opens at the first use, because other
    groups may have no majority.
    """
    sender, channel = make_sender(Done())
    await sender.change(RemoveNode(1))
    await sender.change(RemoveNode(2))
    assert channel.opened == []
    await sender.change(CHANGE)
    first, second, other = channel.requests
    assert first.session == second.session != other.session
    assert (first.sequence, second.sequence, second.acknowledged) == (1, 2, 2)


async def test_change_is_sent_again_with_the_same_session_and_sequence(make_sender, autojump_clock):
    """After any error, a change is sent again with the same session and sequence."""
    sender, channel = make_sender(
        lost(unknown=True), Rejected("Unavailable", "no leader"), DeadlineExceeded("late"), Done()
    )
    assert await sender.change(CHANGE) == Done()
    assert len(channel.requests) == 4
    assert len({(r.session, r.sequence, r.body) for r in channel.requests}) == 1


async def test_acknowledged_is_the_lowest_outstanding_sequence(make_sender):
    """A sequence is acknowledged only after all lower ones were answered."""
    first_may_answer = trio.Event()

    async def answer(request):
        if request.sequence == 1:
            await first_may_answer.wait()
        return Done()

    sender, channel = make_sender(answer)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(sender.change, CHANGE)
        await trio.testing.wait_all_tasks_blocked()
        await sender.change(CHANGE)
        await sender.change(CHANGE)
        first_may_answer.set()
        await trio.testing.wait_all_tasks_blocked()
        await sender.change(CHANGE)
    by_sequence = {r.sequence: r.acknowledged for r in channel.requests}
    assert by_sequence == {1: 1, 2: 1, 3: 1, 4: 4}


async def test_refusal_is_raised_at_once(make_sender):
    """A typed rejection is raised as its class, and nothing is sent again."""
    for code, cls in [("AlreadyExists", AlreadyExists), ("Overloaded", Overloaded)]:
        sender, channel = make_sender(Rejected(code, "no"))
        with pytest.raises(cls, match="no") as caught:
            await sender.change(CHANGE)
        assert not caught.value.outcome_unknown
        assert len(channel.requests) == 1


async def test_change_that_was_never_sent_is_not_unknown(make_sender, autojump_clock):
    """If no attempt reached a node, the outcome is known: nothing happened."""
    sender, _ = make_sender(lost(unknown=False))
    with pytest.raises(Unavailable) as caught:
        await sender.change(CHANGE)
    assert not caught.value.outcome_unknown


async def test_change_that_may_have_been_sent_is_unknown(make_sender, autojump_clock):
    """If one attempt may have arrived, the outcome is unknown, whatever the last error says."""
    sender, _ = make_sender(lost(unknown=True), lost(unknown=False))
    with pytest.raises(Unavailable) as caught:
        await sender.change(CHANGE)
    assert caught.value.outcome_unknown


async def test_read_is_never_unknown(make_sender, autojump_clock):
    """A read changes nothing, so its outcome is never unknown."""
    sender, _ = make_sender(Rejected("DeadlineExceeded", "late"))
    with pytest.raises(DeadlineExceeded) as caught:
        await sender.read(READ)
    assert not caught.value.outcome_unknown


async def test_call_ends_at_its_deadline(make_sender, autojump_clock):
    """A call ends at its deadline, whether the channel fails early or late."""
    for item in [lost(unknown=False), fall_silent]:
        sender, _ = make_sender(item, timeout=9.0)
        began = trio.current_time()
        with pytest.raises((Unavailable, DeadlineExceeded)):
            await sender.read(READ)
        assert trio.current_time() - began <= 9.01


async def test_attempt_leaves_time_for_another_node(make_sender, autojump_clock):
    """A node gets a fraction of the deadline; the waiting time of a long poll is added."""
    sender, channel = make_sender(Rejected("Unavailable", "no"), VALUE, timeout=30.0)
    await sender.read(READ)
    await sender.read(READ, wait_seconds=10.0)
    assert [r.timeout_ms for r in channel.requests] == [10_000, 10_000, 20_000]


async def test_session_expired_at_the_first_attempt_is_replaced(make_sender):
    """A change that was refused at its first attempt was not applied, so it is sent in a new
    session.
    """
    sender, channel = make_sender(Done(), Rejected("SessionExpired", "who?"), Done())
    await sender.change(CHANGE)
    assert await sender.change(CHANGE) == Done()
    _, refused, again = channel.requests
    assert refused.session != again.session
    assert (refused.sequence, again.sequence) == (2, 1)
    assert len(channel.opened) == 2


async def test_session_expired_at_a_later_attempt_is_unknown(make_sender, autojump_clock):
    """An earlier attempt may have been applied, so the outcome is unknown. The next call uses a new
    session.
    """
    sender, channel = make_sender(
        lost(unknown=True),
        Rejected("SessionExpired", "who?"),
        Rejected("SessionExpired", "?", True),
    )
    for _ in range(2):
        with pytest.raises(SessionExpired) as caught:
            await sender.change(CHANGE)
        assert caught.value.outcome_unknown
    first, second, third = channel.requests
    assert first.session == second.session != third.session


async def test_sessions_that_expire_for_ever_end_with_the_deadline(make_sender, autojump_clock):
    """If the cluster refuses every session, the call still ends at its deadline."""

    async def forget(_) -> Rejected:
        await trio.sleep(1)
        return Rejected("SessionExpired", "who?")

    sender, channel = make_sender(forget, timeout=9.0)
    with pytest.raises(SessionExpired) as caught:
        await sender.change(CHANGE)
    assert not caught.value.outcome_unknown
    assert len(channel.requests) == 9


async def test_refusal_says_whether_the_outcome_is_known(make_sender, autojump_clock):
    """The error carries the node's statement whether anything was proposed."""
    for unknown in (False, True):
        sender, _ = make_sender(Rejected("Unavailable", "no leader", unknown))
        with pytest.raises(Unavailable) as caught:
            await sender.change(CHANGE)
        assert caught.value.outcome_unknown is unknown


async def test_idle_session_is_replaced_before_it_expires(make_sender, autojump_clock):
    """A change after a long idle time does not fail with an expired session."""
    sender, channel = make_sender(Done())
    await sender.change(CHANGE)
    await trio.sleep(SESSION_IDLE_SECONDS_MAX + 1)
    await sender.change(CHANGE)
    assert len(channel.opened) == 2


async def test_session_window_is_bounded():
    """If the cluster cannot keep more replies, further changes wait until the oldest is settled."""
    session = ClientSession("s", 0.0, window=2)
    begun = []

    async def change(settled: trio.Event) -> None:
        sequence = await session.begin()
        begun.append((sequence, session.acknowledged))
        await settled.wait()
        session.end(sequence)

    events = [trio.Event() for _ in range(4)]
    async with trio.open_nursery() as nursery:
        for event in events:
            nursery.start_soon(change, event)
            await trio.testing.wait_all_tasks_blocked()
        assert [sequence for sequence, _ in begun] == [1, 2]
        events[1].set()
        await trio.testing.wait_all_tasks_blocked()
        assert [sequence for sequence, _ in begun] == [1, 2]
        events[0].set()
        await trio.testing.wait_all_tasks_blocked()
        assert begun[2:] == [(3, 3), (4, 3)]
        for event in events:
            event.set()


async def test_cancelled_change_settles_its_sequence(make_sender):
    """A cancelled call leaves no outstanding sequence, so the window cannot fill up."""

    async def answer(request):
        if request.sequence == 1:
            await trio.sleep_forever()
        return Done()

    sender, channel = make_sender(answer)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(sender.change, CHANGE)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    await sender.change(CHANGE)
    assert channel.requests[-1].acknowledged == 2


def test_answer_of_another_kind_is_malformed():
    """An answer of the wrong type raises ``MalformedDataError``."""
    assert expect(VALUE, VariableView) is VALUE
    with pytest.raises(MalformedDataError, match="Written instead of VariableView"):
        expect(Written(1), VariableView)


@pytest.mark.parametrize(("standstills", "is_answered"), [(1, True), (3, True), (9, False)])
async def test_a_standstill_does_not_use_up_the_timeout(autojump_clock, standstills, is_answered):
    """A process that stands still in every attempt does learn that there is no answer."""
    waits = []

    class Suspended:
        async def request(self, request):
            waits.append(request.body.wait_ms)
            if len(waits) > standstills:
                return VALUE
            await trio.sleep(600)
            raise DeadlineExceeded("silence")

    sender = RequestSender(Suspended(), SystemEntropy(), 30)
    with nullcontext() if is_answered else pytest.raises(DeadlineExceeded):
        assert await sender.read(WatchVariable("v", 1, 10_000), wait_seconds=10) == VALUE
    assert waits[:2] == [10_000, 0]
