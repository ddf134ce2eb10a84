"""Run actors in trouble: delays, exits, crashes, full mailboxes and lost proposals."""

import sys
from collections import Counter

import pytest
import trio

import flowactor as fa
from flowactor.cluster.attempts.steps import StepRunner
from flowactor.cluster.group.actor import GroupActor
from flowactor.cluster.runs import run_actor as instance
from flowactor.cluster.runs.code_session import QueryRequest
from flowactor.cluster.runs.run_actor import RunActor
from flowactor.cluster.runs.run_scheduler import RunScheduler
from flowactor.codec.records import encode
from flowactor.concurrency import Promise
from flowactor.identity import slot_of
from flowactor.limits import RESEND_SECONDS
from flowactor.machine.notices import RunParked
from flowactor.machine.operations import DrainNode
from flowactor.machine.replies import RunStatus
from flowactor.observability.events import ActorFailed, LeaderChanged, RunDiverged
from flowactor.placement.operations import MoveSlots
from tests.cluster.group.compaction import EAGER
from tests.cluster.harness import OUTSIDE, cluster
from tests.cluster.moving import topology, two_groups
from tests.cluster.workflows import gated


@fa.step(retry=fa.RetryPolicy(maximum_attempts=3))
async def exits() -> None:
    OUTSIDE.bump("exits")
    await trio.lowlevel.checkpoint()
    sys.exit(3)


@fa.step(start_to_close=1, retry=fa.FAIL_ON_ERROR)
async def fails_when_cancelled() -> None:
    async def bad_clean_up() -> None:
        try:
            await trio.sleep_forever()
        finally:
            raise ValueError("clean-up failed")

    OUTSIDE.bump("nursery")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(bad_clean_up)
        nursery.start_soon(trio.sleep_forever)


@fa.workflow(version=1)
class Listens:
    """Two gated steps around a wait for a note."""

    def __init__(self) -> None:
        self.notes = []

    async def run(self) -> str:
        first = await gated("first")
        await fa.wait_condition(lambda: self.notes)
        return first + self.notes[0] + await gated("last")

    @fa.signal
    def note(self, text: str) -> None:
        self.notes.append(text)

    @fa.query
    def count(self) -> int:
        return len(self.notes)


@fa.step
async def resists() -> int:
    with trio.CancelScope(shield=True):
        OUTSIDE.bump("resists")
        await OUTSIDE.gate("resists")
    return OUTSIDE.count("resists")


@fa.workflow(version=1)
class Resists:
    async def run(self) -> int:
        return await resists()

    @fa.signal
    def poke(self) -> None: ...

    @fa.query
    def look(self) -> int:
        return 1


@fa.workflow(version=1)
class StepExits:
    async def run(self, how: str) -> str:
        try:
            await (exits() if how == "exits" else fails_when_cancelled())
        except (fa.NonRetryableError, ExceptionGroup) as error:
            return repr(error)
        return "nothing happened"


@fa.step(retry=fa.RetryPolicy(initial_interval=0.5, backoff_coefficient=1))
async def never_works() -> None:
    raise ValueError


@fa.workflow(version=1)
class ExitsBeside:
    """Exits while a step is tried again and again."""

    async def run(self) -> None:
        async with fa.open_nursery() as nursery:
            nursery.start_soon(never_works)
            await fa.sleep(1.2)
            sys.exit(5)


@fa.workflow(version=1)
class Exits:
    """Code that ends the process at the requested place."""

    def __init__(self) -> None:
        self.go = False

    async def run(self, where: str) -> None:
        async with fa.open_nursery() as nursery:
            nursery.start_soon(fa.sleep_forever)
            await fa.wait_condition(lambda: sys.exit(1) if where == "condition" else self.go)
            sys.exit(3)

    @fa.signal
    def proceed(self, now: bool) -> None:
        if now:
            sys.exit(2)
        self.go = True

    @fa.query
    def leave(self) -> None:
        sys.exit(4)


APP = fa.App([ExitsBeside, Exits, Listens, Resists, StepExits])


def roles(c) -> tuple[int, int, int]:
    """The leader, the future owner, and the standby."""
    leader = c.leader()
    owner, standby = (number for number in c.running if number != leader)
    return leader, owner, standby


# -- actors that come late ------------------------------------------------------------------------


@pytest.mark.long
async def test_new_owner_catches_up_first(tmp_path, autojump_clock, monkeypatch):
    """The first turn of an actor comes after its run has started, advanced, received a signal and
    been assigned to this node. The run continues at its current position, not at its beginning.
    """
    async with cluster(tmp_path, APP) as c:
        leader, owner, standby = roles(c)
        OUTSIDE.open("first")
        add, held = RunScheduler.add, []

        def late(turns: RunScheduler, actor: RunActor, on_end: object) -> None:
            if actor._node == standby:
                held.append((turns, actor, on_end))
            else:
                add(turns, actor, on_end)

        await c.client(leader).start(Listens.run, id="ballast")
        await c.until(lambda: OUTSIDE.count("first") == 1)
        monkeypatch.setattr(RunScheduler, "add", late)
        run = await c.client(owner).start(Listens.run)
        again = c.client(leader).get_handle(run.id)
        machine = c.node(leader).group.machine
        await c.until(lambda: machine.runs[run.run_id].position == 2, "the first step is recorded")
        c.kill(owner)
        await again.signal(Listens.note, "-")
        await c.until(lambda: c.owner(run) == standby, "the standby owns the run")
        await c.converge()
        ((turns, actor, on_end),) = held
        add(turns, actor, on_end)
        actor.on_mail()
        OUTSIDE.open("last")
        assert await again.result() == "first-last"
        assert not c.seen(RunDiverged)


@pytest.mark.long
async def test_late_body_is_dropped(tmp_path, autojump_clock, monkeypatch):
    """A step body whose run has advanced before the body starts is not executed, and not counted as
    the attempt that meanwhile began elsewhere.
    """
    async with cluster(tmp_path, APP) as c:
        turn, execute, late = trio.Event(), RunActor._execute, []

        async def delayed(actor: RunActor, *what: object) -> None:
            late.append(actor._node)
            await turn.wait()
            await execute(actor, *what)

        monkeypatch.setattr(StepRunner, "take_at_once", lambda *_: None)  # each body gets a task
        monkeypatch.setattr(RunActor, "_execute", delayed)
        leader, owner, _ = roles(c)
        run = await c.client(owner).start(Listens.run)
        await c.until(lambda: late == [owner], "a body is about to begin")
        group = c.node(leader).group
        incarnation = group.machine.nodes[owner].incarnation
        group.propose(encode(DrainNode(owner, incarnation, draining=True)))
        await c.until(lambda: len(late) == 2, "the next attempt is about to begin")
        await c.converge()
        turn.set()
        OUTSIDE.open("first")
        await run.signal(Listens.note, "-")
        OUTSIDE.open("last")
        assert await run.result() == "first-last"
        assert OUTSIDE.attempts("first") == [2]


@pytest.mark.long
async def test_body_of_a_terminated_run_does_not_start(tmp_path, autojump_clock, monkeypatch):
    """The node has applied the termination of a run, but the run's actor has not seen it yet. A
    body that starts in between does nothing.
    """
    async with cluster(tmp_path, APP) as c:
        body, look = trio.Event(), trio.Event()
        turn, execute, late = RunActor.turn, RunActor._execute, []

        async def delayed(actor: RunActor, *what: object) -> None:
            late.append(actor)
            await body.wait()
            await execute(actor, *what)

        def blind(actor: RunActor, messages: object, tasks: trio.Nursery) -> bool:
            return not look.is_set() if actor in late else turn(actor, messages, tasks)

        monkeypatch.setattr(StepRunner, "take_at_once", lambda *_: None)  # each body gets a task
        monkeypatch.setattr(RunActor, "_execute", delayed)
        monkeypatch.setattr(RunActor, "turn", blind)
        run = await c.client(1).start(Listens.run)
        await c.until(lambda: late, "a body is about to begin")
        await run.terminate("enough")
        await c.converge()
        body.set()
        await trio.testing.wait_all_tasks_blocked()
        look.set()
        assert OUTSIDE.attempts("first") == []


# -- code that exits ------------------------------------------------------------------------------


@pytest.mark.long
async def test_step_that_exits_fails(tmp_path, autojump_clock):
    """``sys.exit()`` in a step body fails the step without a retry, and does not stop the node."""
    async with cluster(tmp_path, APP) as c:
        text = await c.client(1).execute(StepExits.run, "exits")
        assert text == "NonRetryableError('step exits raised SystemExit: 3')"
        assert OUTSIDE.attempts("exits") == [1]
        assert c.running == [1, 2, 3]


@pytest.mark.long
async def test_step_error_during_a_timeout(tmp_path, autojump_clock):
    """An error that a body raises from its nursery at the timeout is the failure of the step, not a
    crash of the run's actor.
    """
    async with cluster(tmp_path, APP) as c:
        assert "clean-up failed" in await c.client(1).execute(StepExits.run, "times out")
        assert not c.seen(ActorFailed)


@pytest.mark.long
async def test_step_error_during_cancellation(tmp_path, autojump_clock):
    """The same holds for an error while the run is terminated."""
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start(StepExits.run, "is cancelled")
        await c.until(lambda: OUTSIDE.count("nursery") == 1)
        await run.terminate("enough")
        await c.converge()
        await trio.sleep(1)
        assert not c.seen(ActorFailed)


@pytest.mark.long
@pytest.mark.parametrize("where", ["condition", "handler", "nursery"])
async def test_workflow_that_exits_fails(tmp_path, autojump_clock, where):
    """``sys.exit()`` in workflow code fails the run on all nodes, and stops none of them."""
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start(Exits.run, where)
        if where != "condition":
            await run.signal(Exits.proceed, where == "handler")
        with pytest.raises(fa.WorkflowFailed, match="SystemExit"):
            await run.result()
        await c.converge()
        assert c.running == [1, 2, 3]
        assert not c.seen(RunDiverged)


async def test_query_that_exits_fails(tmp_path, autojump_clock):
    """``sys.exit()`` in a query is an error for its caller. The run and the nodes continue."""
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start(Exits.run, "nursery")
        with pytest.raises(fa.QueryFailed, match="SystemExit: 4"):
            await run.query(Exits.leave)
        assert (await run.describe()).status is RunStatus.RUNNING
        assert c.running == [1, 2, 3]


@pytest.mark.long
async def test_query_is_not_answered_by_a_run_that_has_left(tmp_path, autojump_clock, monkeypatch):
    """The interpreter that stays behind has not seen the signal before the query."""
    async with cluster(tmp_path, APP) as c:
        await two_groups(c)
        name = next(name for name in "abcdefgh" if topology(c).slots[slot_of(name)] == 1)
        run = await c.client(1).start(Listens.run, id=name)
        await c.until(lambda: OUTSIDE.count("first") == 1)
        counts = []

        async def ask():
            counts.append(await run.query(Listens.count))

        async with trio.open_nursery() as nursery:
            with monkeypatch.context() as patch:
                patch.setattr(RunActor, "_activate", lambda *_: None)
                await run.signal(Listens.note, "before the query")
                nursery.start_soon(ask)
                await trio.sleep(0.5)
                await c.client(1).manage(MoveSlots((slot_of(name),), 2))
                await c.until(lambda: topology(c).slots[slot_of(name)] == 2)
                await trio.sleep(0.5)
            OUTSIDE.open("first")
        assert counts == [1]


@pytest.mark.long
async def test_query_is_not_answered_by_a_run_that_a_snapshot_closed(
    tmp_path, autojump_clock, monkeypatch
):
    """The standby's interpreter never sees the signal before the query."""
    async with cluster(tmp_path, APP, compaction=EAGER) as c:
        leader = c.client(c.leader())
        run = await leader.start(Listens.run, id="w")
        await c.until(lambda: OUTSIDE.count("first") == 1)
        behind = next(number for number in c.running if number not in (c.leader(), c.owner(run)))
        before = c.node(behind).group.machine
        counts = []

        async def ask():
            counts.append(await c.client(behind).get_handle("w").query(Listens.count))

        async with trio.open_nursery() as nursery:
            with monkeypatch.context() as patch:
                patch.setattr(RunActor, "_activate", lambda *_: None)
                await run.signal(Listens.note, "before the query")
                nursery.start_soon(ask)
                await trio.sleep(0.5)
                c.isolate(behind, silent=False)
            OUTSIDE.open("first")
            OUTSIDE.open("last")
            await run.result()
            for number in range(150):
                await leader.variable("filler", int).set(number)
            await trio.sleep(2)
            c.heal()
        assert c.node(behind).group.machine is not before, "it has a snapshot"
        assert counts == [1]


# -- actors that crash ----------------------------------------------------------------------------


class Faults:
    """Crashes an actor each time it tries to catch up, as often as ``left`` says for its node."""

    def __init__(self) -> None:
        self.left: Counter[int] = Counter()

    def strike(self, node: int) -> None:
        if self.left[node] > 0:
            self.left[node] -= 1
            raise ValueError("a fault in the interpreter")


@pytest.fixture
def faults(monkeypatch):
    made, catch_up = Faults(), RunActor._catch_up

    def faulty(actor: RunActor, run: object) -> None:
        made.strike(actor._node)
        catch_up(actor, run)

    monkeypatch.setattr(RunActor, "_catch_up", faulty)
    return made


@pytest.mark.long
async def test_crashed_actor_refuses_queries(tmp_path, autojump_clock, faults):
    """While a step body delays the end of a crashed actor, no query is left waiting."""
    async with cluster(tmp_path, APP) as c:
        _, owner, _ = roles(c)
        run = await c.client(owner).start(Resists.run)
        await c.until(lambda: OUTSIDE.count("resists") == 1)
        faults.left[owner] = 1
        await run.signal(Resists.poke)
        await c.until(lambda: not faults.left[owner], "it has crashed")
        with trio.fail_after(1), pytest.raises(fa.Unavailable):
            await c.node(owner).instances.query(run.run_id, "look", b"\x80")
        OUTSIDE.open("resists")
        assert await run.result() == 2, "the attempt of the crashed actor was not recorded"


@pytest.mark.long
@pytest.mark.parametrize("role", [1, 2])
async def test_crashed_actor_is_restarted(tmp_path, autojump_clock, faults, role):
    """Events during the restart of an actor, on the owner or a standby, are not lost, and no node
    is harmed. A query meanwhile is refused as temporarily unavailable.
    """
    async with cluster(tmp_path, APP) as c:
        crashing = roles(c)[role]
        run = await c.client(roles(c)[1]).start(Listens.run)
        await c.until(lambda: OUTSIDE.count("first") == 1)
        faults.left[crashing] = 2
        OUTSIDE.open("first")
        for number in range(10):
            await c.client(roles(c)[0]).get_handle(run.id).signal(Listens.note, f"-{number}-")
        await c.until(lambda: not faults.left[crashing], "it has crashed twice")
        with pytest.raises(fa.Unavailable, match="being restarted"):
            await c.node(crashing).instances.query(run.run_id, "count", b"\x80")
        assert len(c.seen(ActorFailed, crashing)) == 2
        assert c.running == [1, 2, 3]
        OUTSIDE.open("last")
        assert await c.client(crashing).get_handle(run.id).result() == "first-0-last"


@pytest.mark.long
async def test_actor_of_a_closed_run_is_not_restarted(tmp_path, autojump_clock, faults):
    """A run ends while its crashed actor waits for its restart."""
    async with cluster(tmp_path, APP) as c:
        _, owner, standby = roles(c)
        run = await c.client(owner).start(Listens.run)
        await c.converge()
        faults.left[standby] = 3
        await run.signal(Listens.note, "-")
        await c.until(
            lambda: not faults.left[standby],
            "it has crashed three times, so the next start is a while away",
        )
        faults.left[standby] = 1
        # Asked through the standby, which therefore hears of it at once.
        await c.client(standby).get_handle(run.id).terminate("enough")
        await trio.sleep(5)
        assert faults.left[standby] == 1
        assert not len(c.node(standby).instances)


@pytest.mark.long
async def test_new_owner_retries_after_giving_up(tmp_path, autojump_clock, faults):
    """A standby that could not follow a run gives up on that run only. When it becomes the owner it
    starts again, and the run ends.
    """
    async with cluster(tmp_path, APP) as c:
        leader, owner, standby = roles(c)
        faults.left[standby] = 1000
        run = await c.client(owner).start(Listens.run)
        await c.client(leader).start(Listens.run, id="ballast")
        await c.until(lambda: c.node(standby).instances.diverged(run.run_id), "it gave up")
        assert (await c.client(standby).get_handle(run.id).query(Listens.count)) == 0
        faults.left.clear()
        c.kill(owner)
        await c.until(lambda: c.owner(run) == standby, "the standby owns the run")
        OUTSIDE.open("first")
        OUTSIDE.open("last")
        again = c.client(leader).get_handle(run.id)
        await again.signal(Listens.note, "-")
        assert await again.result() == "first-last"


@pytest.mark.long
async def test_abandoned_run_is_dropped_at_its_end(tmp_path, autojump_clock, faults):
    """A node that gave up on a run still notices when the run ends elsewhere."""
    async with cluster(tmp_path, APP) as c:
        _, owner, standby = roles(c)
        faults.left[standby] = 1000
        run = await c.client(owner).start(Listens.run)
        await c.until(lambda: c.node(standby).instances.diverged(run.run_id), "it gave up")
        await run.terminate("enough")
        await c.converge()
        assert not c.node(standby).instances.diverged(run.run_id)
        await trio.sleep(2 * RESEND_SECONDS)
        assert c.running == [1, 2, 3]


@pytest.mark.long
async def test_owner_parks_an_abandoned_run(tmp_path, autojump_clock, faults):
    """This works even if there was no leader when the owner gave up. Once the cause is fixed and
    the run resumed, it ends.
    """
    async with cluster(tmp_path, APP) as c:
        leader, owner, _ = roles(c)
        run = await c.client(owner).start(Listens.run)
        await c.until(lambda: OUTSIDE.count("first") == 1)
        faults.left[owner] = 1000
        c.isolate(owner, silent=False)
        OUTSIDE.open("first")
        await c.until(lambda: c.node(owner).instances.diverged(run.run_id), "it gave up")
        assert not c.seen(RunParked)
        c.heal()
        again = c.client(leader).get_handle(run.id)
        await c.until(lambda: len(c.seen(RunParked)) == 3, "all know that the run is parked")
        assert "a fault in the interpreter" in (await again.describe()).reason
        faults.left.clear()
        await again.resume()
        OUTSIDE.open("last")
        await again.signal(Listens.note, "-")
        assert await again.result() == "first-last"


# -- what gets lost -------------------------------------------------------------------------------


@pytest.mark.long
async def test_full_mailbox_loses_no_result(tmp_path, autojump_clock, monkeypatch):
    """Queries fill the mailbox of an owner whose activation was lost, and are refused. The step
    result in that activation is still recorded, without executing the step again.
    """
    monkeypatch.setattr(instance, "INSTANCE_MESSAGES_MAX", 50)
    async with cluster(tmp_path, APP, lease_seconds=8) as c:
        leader, owner, _ = roles(c)
        run = await c.client(owner).start(Listens.run)
        await c.until(lambda: OUTSIDE.count("first") == 1)
        c.isolate(leader)
        OUTSIDE.open("first")
        await trio.sleep(0.1)
        actor = c.node(owner).instances._actors[run.run_id]
        promises = [Promise[bytes]() for _ in range(60)]
        for promise in promises:
            actor.tell(QueryRequest("count", b"\x80", 0, promise))
        with pytest.raises(fa.Overloaded):
            await promises[-1].wait()
        await promises[0].wait()
        OUTSIDE.open("last")
        again = c.client(owner).get_handle(run.id)
        await again.signal(Listens.note, "-")
        assert await again.result() == "first-last"
        assert OUTSIDE.count("first") == 1
        c.heal()


@pytest.mark.long
async def test_standby_recovers_from_lost_notices(tmp_path, autojump_clock, monkeypatch):
    """A standby with a full mailbox reads the missing activations from the history."""
    monkeypatch.setattr(instance, "INSTANCE_MESSAGES_MAX", 1)
    async with cluster(tmp_path, APP) as c:
        leader, owner, standby = roles(c)
        run = await c.client(owner).start(Listens.run)
        await c.until(lambda: OUTSIDE.count("first") == 1)
        c.isolate(standby, silent=False)
        OUTSIDE.open("first")
        await c.client(leader).get_handle(run.id).signal(Listens.note, "-")
        await c.until(lambda: OUTSIDE.count("last") == 1)
        c.heal()
        await c.converge()
        c.isolate(owner)
        assert await c.client(standby).get_handle(run.id).query(Listens.count) == 1
        c.heal()
        assert not c.seen(RunDiverged)


@pytest.mark.long
async def test_activation_is_repeated_for_a_new_leader(tmp_path, autojump_clock):
    """An activation that was lost with the old leader is proposed again at once, not after the
    usual delay.
    """
    async with cluster(tmp_path, APP) as c:
        leader, owner, _ = roles(c)
        run = await c.client(owner).start(Listens.run)
        await c.until(lambda: OUTSIDE.count("first") == 1)
        known: list[float] = []

        def note(number: int, event: object) -> None:
            if number == owner and isinstance(event, LeaderChanged) and event.leader:
                known.append(trio.current_time())

        c.hooks.append(note)
        c.isolate(leader)
        await trio.sleep(0.35)
        OUTSIDE.open("first")
        machine = c.node(owner).group.machine
        await c.until(lambda: known and machine.runs[run.run_id].position == 2)
        assert trio.current_time() - known[0] < RESEND_SECONDS / 10
        c.heal()


@pytest.mark.long
async def test_ended_code_begins_no_step(tmp_path, autojump_clock, monkeypatch):
    """A step is due again while the end of its run is on the way to the log."""
    propose, lost = GroupActor.propose, []

    def lose_first(group: GroupActor, operation: bytes) -> None:
        if b"SystemExit" in operation and not lost:
            lost.append(operation)
        else:
            propose(group, operation)

    monkeypatch.setattr(GroupActor, "propose", lose_first)
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start(ExitsBeside.run)
        with pytest.raises(fa.WorkflowFailed, match="SystemExit"):
            await run.result()
        assert lost
        assert not c.seen(ActorFailed)


# -- what is told ---------------------------------------------------------------------------------


def made(result: str) -> type:
    @fa.workflow(name="Differs", version=1)
    class Differs:
        async def run(self) -> str:
            return result

    return Differs


@pytest.mark.long
async def test_divergence_names_its_workflow(tmp_path, autojump_clock):
    """A node that disagrees with the last activation of a run still reports the workflow id."""
    apps = {number: fa.App([made("right" if number < 3 else "wrong")]) for number in (1, 2, 3)}
    async with cluster(tmp_path, apps) as c:
        run = await c.client(1).start("Differs", id="order-7")
        await run.result()
        await c.converge()
        await trio.sleep(0.1)
        (event,) = c.seen(RunDiverged)
        assert event.workflow_id == "order-7"
