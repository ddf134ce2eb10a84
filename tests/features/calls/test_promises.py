"""Promises on one node and on three."""

import pytest

import flowactor as fa
from flowactor.testing.replay import assert_replays
from tests.features.calls.cluster_sizes import ONE, SIZES
from tests.features.calls.together import together
from tests.features.calls.workflows import Decision, OverdrawnError, Purchase, app


async def purchase(client, *args, **options):
    run = await client.start(Purchase.run, *args, **options)
    return run, await run.query(Purchase.token)


@pytest.mark.long
@SIZES
async def test_the_first_answer_counts(simulated_cluster, size):
    """Of nine answers through all nodes one wins, with a token from before a restart."""
    run, token = await purchase(simulated_cluster.client, id="käufe/1 ?")
    assert token.replace("_", "").replace("-", "").isalnum()
    simulated_cluster.power_cut()
    await simulated_cluster.restart()
    via = [await simulated_cluster.client_of(node) for node in simulated_cluster.serving]
    first = await together(
        *(via[n % size].resolve(token, Decision(True, str(n))) for n in range(9))
    )
    assert sorted(first) == [False] * 8 + [True]
    assert await run.result() == f"approved by {first.index(True)}"
    assert not await via[0].resolve(token, Decision(False))
    assert not await via[0].reject(token, ValueError())
    assert_replays(app, await run.export())


@pytest.mark.long
async def test_an_answer_waits_for_the_run_and_survives_its_owner(simulated_cluster):
    """The answer comes during a failover, before the code waits for it."""
    run, token = await purchase(simulated_cluster.client, 5)
    simulated_cluster.crash(simulated_cluster.owner(run))
    assert await simulated_cluster.client.resolve_json(token, '{"approved": false, "by": "Ada"}')
    assert await run.result() == "refused by Ada"


@pytest.mark.long
@ONE
async def test_wrong_answers_leave_the_promise_open(simulated_cluster):
    """Each mistake has its own error, and a rejection is raised in the run."""
    client = simulated_cluster.client
    run, token = await purchase(client)
    for error, text, call in (
        (fa.InvalidInput, "value of the promise", lambda: client.resolve(token, 5)),
        (fa.InvalidInput, "approved", lambda: client.resolve_json(token, '{"approved": 7}')),
        (fa.InvalidInput, "not JSON", lambda: client.resolve_json(token, "yes")),
        (fa.InvalidInput, "takes an exception", lambda: client.reject(token, "no")),
        (fa.InvalidInput, "not the token", lambda: client.resolve(token[3:])),
        (fa.NotFound, "no promise with this token", lambda: client.resolve("0" * 32 + token[32:])),
    ):
        with pytest.raises(error, match=text):
            await call()
    assert await client.reject(token, OverdrawnError(4))
    assert await run.result() == "4 missing"


@ONE
async def test_an_answer_after_the_end_is_refused(simulated_cluster):
    """The caller learns that nobody will read it."""
    run, token = await purchase(simulated_cluster.client, 0, 1)
    assert await run.result() == "nobody answered"
    with pytest.raises(fa.AlreadyClosed):
        await simulated_cluster.client.resolve(token, Decision(True))
