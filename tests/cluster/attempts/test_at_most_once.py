"""At-most-once steps: whatever happens to the run, a body never starts twice."""

import pytest
import trio

import flowactor as fa
from flowactor import flows
from flowactor.codec.records import encode
from flowactor.levels import AT_MOST_ONCE
from flowactor.machine.operations import ParkRun
from flowactor.observability.events import ActorFailed
from tests.cluster.harness import OUTSIDE, cluster
from tests.released.recordings import recording

PROGRESS = fa.Stream("progress", str)


@fa.step(at_most_once=True)
async def wire(how: str) -> str:
    OUTSIDE.bump("wire")
    if how == "refused":
        raise ConnectionError("the bank is down")
    if how == "reporting":
        fa.heartbeat("sent")
        PROGRESS.send("sent")
    await OUTSIDE.gate("bank")
    return "wired"


@fa.step(at_most_once=True, start_to_close=1)
async def wire_in_time() -> None:
    OUTSIDE.bump("wire")
    await trio.sleep_forever()


@fa.step(at_most_once=True, heartbeat=1)
async def wire_with_heartbeats() -> None:
    OUTSIDE.bump("wire")
    await trio.sleep_forever()


@fa.step(slots=10**6)
async def occupy() -> None:
    if OUTSIDE.bump("occupy") == 1:
        await trio.sleep_forever()


@fa.step
async def note(how: str) -> None:
    OUTSIDE.bump(f"note {how}")


@fa.step
async def fail_once() -> None:
    if OUTSIDE.bump("fail") == 1:
        raise fa.NonRetryableError("a bug")


async def outcome_of(call) -> str:
    try:
        return await call
    except fa.StepOutcomeUnknown as error:
        return "unknown" if error.__cause__ is None else f"unknown after {error.__cause__.kind}"
    except ConnectionError:
        return "refused"


@fa.workflow
class Transfer:
    async def run(self, how: str = "slow") -> str:
        match how:
            case "start_to_close":
                return await outcome_of(wire_in_time())
            case "heartbeat":
                return await outcome_of(wire_with_heartbeats())
            case "behind another step":
                return (await fa.gather(occupy(), self.later()))[1]
            case "beside another step":
                return (await fa.gather(wire("slow"), self.notes()))[0]
            case "then a failure":
                wired = await wire("slow")
                await fail_once()
                return wired
            case "in a saga":
                async with fa.saga() as saga:
                    await saga.step(note, "reserved", undo=lambda _: note("released"))
                    return await wire("refused")
            case "retried":
                return await outcome_of(flows.retry(wire, flows.linear(1), attempts=3)("refused"))
            case "retried on request":
                again = flows.retry(wire, flows.linear(1), attempts=3, when=lambda _: True)
                return await outcome_of(again("refused"))
            case _:
                return await outcome_of(wire(how))

    async def notes(self) -> None:
        await note("first")
        await note("second")

    async def later(self) -> str:
        await fa.sleep(0.1)
        return await outcome_of(wire("slow"))


@fa.workflow
class Refund:
    async def run(self, how: str) -> str:
        return await outcome_of(self.fail(how))

    async def fail(self, how: str) -> None:
        async with fa.saga() as saga:
            saga.on_failure(note, "undone")
            saga.on_failure(lambda: wire(how))
            raise ValueError("out of stock")


@fa.actor
class Account:
    def __init__(self, name: str) -> None:
        self.name = name

    @fa.update
    async def pay(self) -> str:
        return await outcome_of(wire("slow"))


APP = fa.App([Transfer, Refund, Account, wire])


async def started(nodes, workflow=Transfer.run, *args):
    """Start a run, and wait until the body of its step has started."""
    run = await nodes.client(1).start(workflow, *args, id="run")
    await nodes.until(lambda: OUTSIDE.count("wire"))
    return run


async def result(nodes, number=None):
    return await nodes.client(number or nodes.running[0]).get_handle("run").result(timeout=100)


async def restart(nodes):
    nodes.kill(1)
    await nodes.dead(1)
    await nodes.start(1)


@pytest.mark.parametrize(("how", "outcome"), [("slow", "wired"), ("refused", "refused")])
async def test_the_workflow_gets_the_result_or_the_error(tmp_path, autojump_clock, how, outcome):
    """An error of the body is not retried, not even by ``retry_now``."""
    async with cluster(tmp_path, APP, 1) as nodes:
        OUTSIDE.open("bank")
        await started(nodes, Transfer.run, how)
        assert await result(nodes) == outcome
    assert OUTSIDE.attempts("wire") == [1]


async def test_the_body_can_report_progress(tmp_path, autojump_clock):
    """Its reports follow the record of its start."""
    async with cluster(tmp_path, APP, 1) as nodes:
        OUTSIDE.open("bank")
        run = await started(nodes, Transfer.run, "reporting")
        assert await result(nodes) == "wired"
        assert [value async for value in run.stream(PROGRESS)] == ["sent"]


@pytest.mark.long
@pytest.mark.parametrize("is_paused", [False, True])
async def test_a_crash_makes_the_outcome_unknown(tmp_path, autojump_clock, is_paused):
    """The restarted node does not run the body again, even if the run was paused meanwhile."""
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await started(nodes)
        if is_paused:
            await run.pause()
        await restart(nodes)
        if is_paused:
            await trio.sleep(3)
            await nodes.client(1).get_handle("run").resume()
        assert await result(nodes) == "unknown"
    assert OUTSIDE.attempts("wire") == [1]


@pytest.mark.parametrize("fault", ["stop", "isolate"])
@pytest.mark.long
async def test_a_new_owner_does_not_run_the_body(tmp_path, autojump_clock, fault):
    """The former owner has shut down, or is cut off from the others."""
    async with cluster(tmp_path, APP) as nodes:
        owner = nodes.owner(await started(nodes))
        if fault == "stop":
            await nodes.stop(owner)
        else:
            nodes.isolate(owner)
        assert await result(nodes, owner % 3 + 1) == "unknown"
        nodes.heal()
    assert OUTSIDE.attempts("wire") == [1]


async def test_parking_interrupts_the_body(tmp_path, autojump_clock):
    """The run that is resumed does not start it again."""
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await started(nodes)
        group = nodes.node(1).group
        group.propose(encode(ParkRun(run.run_id, group.machine.runs[run.run_id].epoch, "a test")))
        await nodes.until(lambda: not nodes.owner(run))
        await run.resume()
        assert await result(nodes) == "unknown"
    assert OUTSIDE.attempts("wire") == [1]


async def test_the_fallback_of_a_graph_gets_the_error(tmp_path, autojump_clock):
    """A step in a graph is the same step."""

    async def explain(_how: str, error: Exception) -> str:
        return type(error).__name__

    graph = fa.Graph("Pay", str)
    pay = graph.returns(graph.step(wire, graph.input, fallback=explain))
    async with cluster(tmp_path, fa.App([pay]), 1) as nodes:
        await started(nodes, pay.run, "slow")
        await restart(nodes)
        assert await result(nodes) == "StepOutcomeUnknown"
    assert OUTSIDE.attempts("wire") == [1]


async def test_a_pause_does_not_interrupt_the_body(tmp_path, autojump_clock):
    """The result arrives after the run is resumed."""
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await started(nodes)
        await run.pause()
        await run.resume()
        await run.retry_now()
        OUTSIDE.open("bank")
        assert await result(nodes) == "wired"
    assert OUTSIDE.attempts("wire") == [1]


@pytest.mark.long
async def test_a_step_that_waited_for_a_slot_runs_after_a_crash(tmp_path, autojump_clock):
    """Its body had not started, so nothing is unknown."""
    async with cluster(tmp_path, APP, 1) as nodes:
        await nodes.client(1).start(Transfer.run, "behind another step", id="run")
        await nodes.until(lambda: nodes.node(1).steps.slots.waiting)
        OUTSIDE.open("bank")
        await restart(nodes)
        assert await result(nodes) == "wired"
    assert OUTSIDE.attempts("wire") == [1]


async def test_a_restarted_actor_of_the_run_does_not_run_the_body(tmp_path, autojump_clock):
    """The engine's actor of the run crashes and restarts without a change of the owner."""
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await started(nodes)
        actor = nodes.node(1).instances._actors[run.run_id]
        actor.after_turn = lambda _: 1 / 0
        actor.wake()
        assert await result(nodes) == "unknown"
        assert nodes.seen(ActorFailed)
    assert OUTSIDE.attempts("wire") == [1]


@pytest.mark.parametrize("kind", ["start_to_close", "heartbeat"])
async def test_a_timeout_makes_the_outcome_unknown(tmp_path, autojump_clock, kind):
    """The timeout is the cause of the error."""
    async with cluster(tmp_path, APP, 1) as nodes:
        await started(nodes, Transfer.run, kind)
        assert await result(nodes) == f"unknown after {kind}"
    assert OUTSIDE.attempts("wire") == [1]


async def test_a_step_that_is_started_as_a_run_fails(tmp_path, autojump_clock):
    """The client sees that the outcome is unknown."""
    async with cluster(tmp_path, APP, 1) as nodes:
        await started(nodes, wire.run, "slow")
        await restart(nodes)
        with pytest.raises(fa.WorkflowFailed, match="outcome of step wire is unknown") as caught:
            await result(nodes)
    assert caught.value.__cause__.outcome_unknown
    assert OUTSIDE.attempts("wire") == [1]


@pytest.mark.long
async def test_a_handler_of_an_actor_gets_the_error(tmp_path, autojump_clock):
    """The handler is replayed after the crash, and the step is not run again."""
    async with cluster(tmp_path, APP, 1) as nodes:
        with trio.move_on_after(2):
            await nodes.client(1).get_actor(Account, "ann").update(Account.pay, id="once")
        await restart(nodes)
        account = nodes.client(1).get_actor(Account, "ann")
        assert await account.update(Account.pay, id="once") == "unknown"
    assert OUTSIDE.attempts("wire") == [1]


@pytest.mark.long
@pytest.mark.parametrize(("how", "outcome"), [("slow", "unknown"), ("refused", "refused")])
async def test_a_saga_does_not_repeat_the_compensation(tmp_path, autojump_clock, how, outcome):
    """It runs the other compensations, and then raises the error."""
    async with cluster(tmp_path, APP, 1) as nodes:
        await started(nodes, Refund.run, how)
        await trio.sleep(0.5)
        await restart(nodes)
        assert await result(nodes) == outcome
    assert (OUTSIDE.count("wire"), OUTSIDE.count("note undone")) == (1, 1)


@pytest.mark.parametrize(("how", "calls"), [("retried", 1), ("retried on request", 3)])
async def test_retry_calls_it_again_only_on_request(tmp_path, autojump_clock, how, calls):
    """``flows.retry`` needs a ``when`` that accepts the error."""
    async with cluster(tmp_path, APP, 1) as nodes:
        await started(nodes, Transfer.run, how)
        assert await result(nodes) == "refused"
    assert OUTSIDE.count("wire") == calls


async def test_a_deploy_can_make_a_running_step_at_most_once(tmp_path, autojump_clock):
    """The call was recorded as an ordinary step, and the new code does not start it again."""
    ordinary = fa.step(wire.function)
    async with cluster(tmp_path, fa.App([ordinary]), 1) as nodes:
        await started(nodes, ordinary.run, "slow")
        await nodes.stop()
        await nodes.start(app=APP)
        with pytest.raises(fa.WorkflowFailed, match="is unknown"):
            await result(nodes)
    assert OUTSIDE.attempts("wire") == [1]


@recording(APP, level=AT_MOST_ONCE - 1)
async def transfer_before_its_level(nodes):
    OUTSIDE.open("bank")
    run = await nodes.client(1).start(Transfer.run, id="run")
    await trio.sleep(3)
    assert f"needs level {AT_MOST_ONCE}" in (await run.describe()).reason
    assert not OUTSIDE.done


@pytest.mark.long
async def test_the_run_waits_until_the_cluster_is_upgraded(tmp_path, autojump_clock):
    """A run that was parked because its group had no at-most-once steps executes the body once."""
    OUTSIDE.open("bank")
    async with transfer_before_its_level.upgraded(tmp_path) as nodes:
        assert await result(nodes) == "wired"
    assert OUTSIDE.attempts("wire") == [1]


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"at_most_once": True, "retry": fa.RetryPolicy()}, "is never retried"),
        ({"at_most_once": True, "retry": fa.RetryPolicy(maximum_attempts=2)}, "is never retried"),
        ({"at_most_once": "no"}, "must be True or False"),
    ],
)
def test_contradictory_settings_are_refused(settings, message):
    """A retry policy would be ignored."""
    with pytest.raises(fa.ConfigurationError, match=message):
        fa.step(**settings)(wire.function)


@pytest.mark.long
async def test_a_fork_repeats_the_step_only_on_request(tmp_path, autojump_clock):
    """The default fork of a failed run would start the body again, so it is refused."""
    async with cluster(tmp_path, APP, 1) as nodes:
        await started(nodes, wire.run, "slow")
        await restart(nodes)
        with pytest.raises(fa.WorkflowFailed):
            await result(nodes)
        run = nodes.client(1).get_handle("run")
        with pytest.raises(fa.InvalidInput, match="would run the at-most-once step wire again"):
            await run.fork()
        assert OUTSIDE.count("wire") == 1
        OUTSIDE.open("bank")
        assert await (await run.fork(before=wire)).result() == "wired"


async def test_a_fork_keeps_the_result_of_the_step(tmp_path, autojump_clock):
    """A failure after the step can be repaired like any other."""
    async with cluster(tmp_path, APP, 1) as nodes:
        OUTSIDE.open("bank")
        run = await started(nodes, Transfer.run, "then a failure")
        with pytest.raises(fa.WorkflowFailed):
            await run.result()
        assert await (await run.fork()).result() == "wired"
    assert OUTSIDE.count("wire") == 1


async def test_a_fork_does_not_repeat_the_step_of_another_branch(tmp_path, autojump_clock):
    """``before`` names a different step, and the at-most-once step is still running."""
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await started(nodes, Transfer.run, "beside another step")
        await trio.sleep(2)
        with pytest.raises(fa.InvalidInput, match="would run the at-most-once step"):
            await run.fork(before=note, id="copy")


async def test_the_refusal_of_a_fork_names_its_point(tmp_path, autojump_clock):
    """After a saga has compensated, that point lies before the at-most-once step."""
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await started(nodes, Transfer.run, "in a saga")
        with pytest.raises(fa.WorkflowFailed):
            await run.result()
        with pytest.raises(fa.InvalidInput, match="fork with before='note#0'"):
            await run.fork()
