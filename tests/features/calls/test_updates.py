"""Updates on one node and on three, with the pytest plugin and all checkers of the simulator."""

from itertools import product

import pytest

import flowactor as fa
from flowactor.testing.replay import assert_replays
from tests.features.calls.cluster_sizes import ONE, SIZES, handles
from tests.features.calls.together import after, together
from tests.features.calls.workflows import LIMIT, Account, OverdrawnError, Purchase, app


@pytest.mark.long
@SIZES
async def test_concurrent_updates_get_their_own_results(simulated_cluster, size):
    """100 callers see 100 different totals."""
    run = await simulated_cluster.client.start(Account.run)
    via = await handles(simulated_cluster, run.id)
    totals = await together(*(via[n % size].update(Account.deposit, 5) for n in range(100)))
    assert sorted(totals) == list(range(5, 505, 5))
    await run.signal(Account.close)
    assert await run.result() == 500


@pytest.mark.long
@SIZES
async def test_a_refusal_leaves_no_trace(simulated_cluster, size, monkeypatch):
    """A stricter validator does not change the past."""
    run = await simulated_cluster.client.start(Account.run)
    assert await run.update(Account.deposit, 900) == 900
    before = await run.history()
    via = await handles(simulated_cluster, run.id)
    for node in range(size):
        with pytest.raises(fa.UpdateFailed, match="withdraw was refused") as raised:
            await via[node].update(Account.withdraw, 907, id="again")
        assert raised.value.refused
        assert raised.value.__cause__.missing == 7
    assert await run.history() == before
    monkeypatch.setitem(LIMIT, "deposit", 10)
    simulated_cluster.power_cut()
    await simulated_cluster.restart()
    assert await run.update(Account.deposit, 7) == 907
    assert await run.update(Account.withdraw, 907, id="again") == 0
    assert_replays(app, await run.export())


@pytest.mark.long
async def test_concurrent_updates_cannot_slip_past_the_validator(simulated_cluster):
    """All pass the first validation. The second one sees the effects of those before."""
    run = await simulated_cluster.client.start(Account.run, 3)
    outcomes = await together(*(run.update(Account.withdraw, 1) for _ in range(10)))
    assert sorted(each for each in outcomes if isinstance(each, int)) == [0, 1, 2]
    assert sum(isinstance(each, fa.UpdateFailed) and each.refused for each in outcomes) == 7
    assert "update_refused" in [event.kind for event in await run.history()]
    assert_replays(app, await run.export())


@pytest.mark.long
@SIZES
async def test_an_id_takes_effect_once(simulated_cluster, size):
    """After the first call, the validator would refuse each of the others."""
    run = await simulated_cluster.client.start(Account.run, 7)
    via = await handles(simulated_cluster, run.id)
    calls = (after(n / 500, via[n % size].update(Account.withdraw, 5, id="a")) for n in range(10))
    assert await together(*calls) == [2] * 10
    simulated_cluster.crash(simulated_cluster.leader)
    await simulated_cluster.restart()
    assert await run.update(Account.withdraw, 5, id="a") == 2
    with pytest.raises(fa.AlreadyExists, match="belongs to update withdraw"):
        await run.update(Account.deposit, 5, id="a")
    await run.signal(Account.close)
    assert await run.result() == 2
    assert await run.update(Account.withdraw, 5, id="a") == 2
    with pytest.raises(fa.AlreadyClosed):
        await run.update(Account.deposit)


@pytest.mark.long
@SIZES
async def test_the_answer_survives_the_owner(simulated_cluster, size):
    """The owner dies during the handler's step."""
    run = await simulated_cluster.client.start(Account.run)

    async def crash():
        simulated_cluster.crash(simulated_cluster.owner(run))
        if size == 1:
            await simulated_cluster.restart()

    assert await together(run.update(Account.cheque, 8, 2, id="a"), after(1, crash())) == [8, None]
    assert await run.update_result("a", int) == 8
    assert "attempt_started" in [event.kind for event in await run.history()]


@pytest.mark.long
@SIZES
async def test_handlers_at_the_end_of_the_run(simulated_cluster, size):
    """A handler finishes its step, is awaited, is woken by the end of ``run``, or is cancelled."""
    assert len(simulated_cluster.serving) == size
    run = await simulated_cluster.client.start(Account.run, 1)
    finished, awaited, woken, cancelled, _ = await together(
        run.update(Account.cheque, 8, 3),
        run.update(Account.transfer, 4, 2),
        run.update(Account.statement),
        run.update(Account.long_poll),
        after(1, run.signal(Account.close)),
    )
    assert isinstance(cancelled.__cause__, fa.AlreadyClosed)
    assert not cancelled.refused
    assert not cancelled.outcome_unknown
    assert (finished, awaited, woken, await run.result()) == (13, 5, 1, 1)


@ONE
async def test_runs_that_are_ended_from_outside_fail_their_updates(simulated_cluster):
    """Callers get an error and do not hang. Only a cancelled handler cleans up."""
    for end, cause in (("cancel", fa.WorkflowCancelled), ("terminate", fa.AlreadyClosed)):
        run = await simulated_cluster.client.start(Account.run)
        error, _ = await together(
            run.update(Account.transfer, 1, 60), after(1, getattr(run, end)())
        )
        assert isinstance(error.__cause__, cause)
        assert await run.query(Account.has_cleaned_up) == (end == "cancel")


@pytest.mark.long
@ONE
@pytest.mark.filterwarnings("ignore:coroutine 'step clear' was never awaited")
async def test_errors_go_to_the_caller_and_the_run_goes_on(simulated_cluster):
    """Each mistake of a handler or a caller has its own error."""
    run = await simulated_cluster.client.start(Account.run)
    causes = {"raises": OverdrawnError, "forgets": fa.WorkflowMisuse, "returns": fa.InvalidInput}
    for how, cause in causes.items():
        with pytest.raises(fa.UpdateFailed, match="botch failed") as raised:
            await run.update(Account.botch, how)
        assert isinstance(raised.value.__cause__, cause)
    with pytest.raises(fa.NotFound, match="it has: botch, cheque"):
        await run.update("steal")
    with pytest.raises(fa.InvalidInput, match="cents"):
        await run.update("deposit", "all")
    with pytest.raises(fa.InvalidInput, match=r"decorate it with @fa\.update"):
        await run.update(Account.close)
    with pytest.raises(fa.NotFound, match="no update with the id 'b'"):
        await run.update_result("b", int)
    with pytest.raises(fa.DeadlineExceeded, match="repeat the call with the id 'b'"):
        await run.update(Account.cheque, 1, 3, id="b", timeout=1)
    assert await run.update_result("b", int) == 1
    assert await run.update_json("deposit", "[]") == 2


@pytest.mark.long
@ONE
async def test_large_answers_take_several_activations(simulated_cluster):
    """Together they are larger than a log entry."""
    run = await simulated_cluster.client.start(Account.run)
    answers = await together(*(run.update(Account.large, 3_000_000) for _ in range(8)))
    assert [len(answer) for answer in answers] == [3_000_000] * 8


@pytest.mark.long
@SIZES
async def test_concurrent_callers_start_one_run(simulated_cluster, size):
    """Updates and signals bring the start along."""
    client, via = simulated_cluster.client, await handles(simulated_cluster, "a")
    start = fa.call(Account.run, 100)
    await together(
        *(via[n % size].update(Account.deposit, start=start) for n in range(25)),
        *(via[n % size].signal(Account.gift, 1, start=start) for n in range(25)),
    )
    assert await via[0].update(Account.deposit, start=fa.call(Account.run, 5)) == 151
    assert (await client.list()).total == 1
    with pytest.raises(fa.AlreadyExists, match="another type"):
        await via[0].update(Account.deposit, start=fa.call(Purchase.run))
    with pytest.raises(fa.InvalidInput, match=r"start=fa\.call"):
        await via[0].update(Account.deposit, start=Account.run)


@pytest.mark.long
async def test_no_answer_waits_for_a_heartbeat_of_the_leader(simulated_cluster):
    """Caller, owner and leader may be three nodes. The time is virtual."""
    clients = [await simulated_cluster.client_of(node) for node in (1, 2, 3)]
    slowest = {}
    for owner, caller in product(range(3), repeat=2):
        run = clients[caller].get_handle((await clients[owner].start(Account.run)).id)
        for _ in range(3):
            begun = simulated_cluster.now
            await run.update(Account.large, 1)
            slowest[owner, caller] = simulated_cluster.now - begun
    assert max(slowest.values()) < 0.04, slowest
