"""A retry follows the same rules through every entrance, and lets no call run on a guess."""

from contextlib import suppress

import pytest
import trio
from attrs import evolve

import flowactor as fa
from flowactor.client.forks.planning import fork_request
from flowactor.identity import RunId
from flowactor.protocol.bulk import StartBulk
from tests.cluster.harness import cluster
from tests.features.repair.entrances import ENTRANCES
from tests.features.repair.retrying import settled

ONCE = fa.FAIL_ON_ERROR
DONE, KEYS, BROKEN = [], [], set()
each_entrance = pytest.mark.parametrize("enter", ENTRANCES.values(), ids=ENTRANCES)


def _act(name, *values):
    KEYS.append((name, fa.step_info().idempotency_key))
    if {name, *values} & BROKEN:
        raise TimeoutError(name) if name == "charge" else fa.NonRetryableError(name)
    DONE.append(" ".join(map(str, (name, *values))))


def _step(name, **options):
    async def body(item: str | int = "", number: int = 0) -> None:
        _act(name, *filter(None, (item, number)))

    return fa.step(name=name, retry=ONCE, **options)(body)


charge, ship, refund, bill = map(_step, ("charge", "ship", "refund", "bill"))
invoice, publish, create_payment = map(_step, ("invoice", "publish", "create_payment"))
alert = _step("alert", after_repair="rerun")


@fa.workflow
async def shipment() -> None:
    await ship("lamp")


@fa.workflow
async def order(shape: str) -> None:
    await fa.sleep(0.01)
    await (create_payment("customer-17") if "edited" in BROKEN else charge(450))
    try:
        match shape:
            case "child":
                await fa.execute_child(shipment, id="parcel")
            case "parallel":
                await fa.gather(ship("lamp"), publish())
            case _:
                await ship("lamp")
    except (fa.NonRetryableError, fa.WorkflowFailed, ExceptionGroup) as error:
        if shape != "later":
            await (alert() if shape == "declared" else refund(450))
            raise
        failure = error
    else:
        return
    await refund(450)
    raise failure


@fa.workflow
async def billing(shape: str) -> None:
    errors, number = [], 500
    for name in ("ann", "bob", "cid", "dan"):
        try:
            await (charge(name) if shape == "payslips" else bill(name))
        except (fa.NonRetryableError, TimeoutError) as error:
            errors.append(error)
            if shape == "refunds":
                await refund(450)
            continue
        number += 1
        await (invoice(name, number) if shape == "numbers" else invoice(name))
    if shape == "closing":
        await publish()
    if errors:
        raise ExceptionGroup("some have failed", errors)


@fa.workflow
async def tolerant() -> None:
    with suppress(fa.WorkflowFailed):
        await fa.execute_child(billing, "closing", id="inner")


@fa.workflow
async def parent() -> None:
    await fa.execute_child(billing, "closing", id="inner")


APP = fa.App([order, shipment, billing, tolerant, parent])


@pytest.fixture
def failed():
    """``await failed(client, ...)`` lets a run end while some steps are broken, and fixes them."""

    async def run(client, broken, workflow, *args):
        for each in (DONE, KEYS, BROKEN):
            each.clear()
        BROKEN.update(broken)
        handle = await client.start(workflow, *args, id="run")
        await handle.wait()
        BROKEN.clear()
        DONE.clear()
        return handle

    return run


async def question_of(client, workflow_id="run"):
    run = client.get_handle(workflow_id)
    assert await settled(run) is fa.RunStatus.PARKED
    return (await run.describe()).reason


@each_entrance
async def test_a_plain_retry_keeps_its_key_and_asks_nothing(
    enter, failed, tmp_path, autojump_clock
):
    """The bank recognizes the charge whose answer was lost."""
    async with cluster(tmp_path, APP, 1) as nodes:
        client = nodes.client(1)
        await failed(client, {"charge"}, order, "plain")
        await enter(client, "run")
        await client.get_handle("run").result()
    assert len({key for name, key in KEYS if name == "charge"}) == 1


@pytest.mark.long
@each_entrance
async def test_confirming_the_parent_answers_no_other_question(
    enter, failed, tmp_path, autojump_clock
):
    """The child is refused at first, and then still asks about its closing call."""
    async with cluster(tmp_path, APP, 1) as nodes:
        client = nodes.client(1)
        await failed(client, {"bob"}, tolerant)
        with pytest.raises(fa.InvalidInput, match="has completed without it"):
            await enter(client, "inner")
        await enter(client, "inner", despite_parent=True)
        assert "decision about publish" in await question_of(client, "inner")


@pytest.mark.long
@pytest.mark.parametrize("shape", ["plain", "parallel", "child", "later"])
async def test_a_refund_stops_the_retry_before_any_call(shape, failed, tmp_path, autojump_clock):
    """A second retry asks again, and a fork from before the charge pays anew."""
    async with cluster(tmp_path, APP, 1) as nodes:
        client = nodes.client(1)
        run = await failed(client, {"ship"}, order, shape)
        for _ in range(2):
            run = await run.fork()
            assert "has called refund" in await question_of(client)
            with pytest.raises(fa.InvalidInput, match="no call to rerun"):
                await run.decide("rerun")
            await trio.sleep(1)
            await run.terminate()
        assert DONE == []
        if shape != "child":
            await (await run.fork(before=charge)).result()
            assert DONE[0] == "charge 450"
            assert "ship lamp" in DONE


@pytest.mark.long
async def test_a_child_asks_about_the_refund_of_its_parent(failed, tmp_path, autojump_clock):
    """Retrying the shipment alone would ship the order unpaid."""
    async with cluster(tmp_path, APP, 1) as nodes:
        client = nodes.client(1)
        await failed(client, {"ship"}, order, "child")
        await client.get_handle("parcel").fork()
        assert "The parent 'run' has called refund" in await question_of(client, "parcel")
        assert DONE == []


@pytest.mark.long
async def test_a_declared_step_needs_no_answer(failed, tmp_path, autojump_clock):
    """The ``except`` block has only sent an alert."""
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await failed(nodes.client(1), {"ship"}, order, "declared")
        await (await run.fork()).result()
    assert DONE == ["ship lamp"]


@pytest.mark.long
@pytest.mark.parametrize(("start", "asking"), [((order, "plain"), "run"), ((parent,), "inner")])
async def test_the_handle_of_a_retry_raises_its_question(
    start, asking, failed, tmp_path, autojump_clock
):
    """So does a question of its child. Other handles wait, as this one does after the answer."""
    async with cluster(tmp_path, APP, 1) as nodes:
        client = nodes.client(1)
        retry = await (await failed(client, {"ship", "bob"}, *start)).fork()
        with trio.fail_after(1), pytest.raises(fa.DeterminismViolation, match="needs a decision"):
            await retry.result()
        with pytest.raises(fa.DeadlineExceeded):
            await client.get_handle("run").result(1)
        await client.get_handle(asking).decide("reuse")
        await retry.result()


@pytest.mark.long
async def test_an_unused_key_stops_a_call_that_is_new(failed, tmp_path, autojump_clock):
    """The fix has changed both the name of the step and its argument."""
    async with cluster(tmp_path, APP, 1) as nodes:
        client = nodes.client(1)
        run = await failed(client, {"charge"}, order, "plain")
        BROKEN.add("edited")
        await run.fork()
        assert "decision about create_payment" in await question_of(client)
        assert DONE == []


@pytest.mark.long
async def test_a_repaired_item_runs_its_calls_while_the_next_key_is_unused(
    failed, tmp_path, autojump_clock
):
    """Two payments of a payroll have timed out."""
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await failed(nodes.client(1), {"ann", "cid"}, billing, "payslips")
        await (await run.fork()).result()
    assert DONE == ["charge ann", "invoice ann", "charge cid", "invoice cid"]


@pytest.mark.long
async def test_a_retry_without_a_history_passes_on_finished_work(failed, tmp_path, autojump_clock):
    """The first call of the run has failed, and the first retry was terminated before it began."""
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await failed(nodes.client(1), {"ann"}, billing, "refunds")
        run = await run.fork()
        await question_of(nodes.client(1))
        await run.terminate()
        run = await run.fork()
        await question_of(nodes.client(1))
        await run.decide("reuse")
        await run.result()
    assert DONE == ["bill ann", "invoice ann"]


@pytest.mark.long
async def test_a_number_is_not_issued_twice(failed, tmp_path, autojump_clock):
    """The failed run has given Bob's number to Cid."""
    async with cluster(tmp_path, APP, 1) as nodes:
        client = nodes.client(1)
        await (await failed(client, {"bob"}, billing, "numbers")).fork()
        assert "'bob', 502" in await question_of(client)
    assert DONE == ["bill bob"]


@pytest.mark.long
async def test_a_bulk_retry_of_the_previous_release_keeps_its_rules(
    failed, tmp_path, autojump_clock
):
    """Its client sends no options. The keys are new, and the closing call is reused."""
    async with cluster(tmp_path, APP, 1) as nodes:
        client = nodes.client(1)
        await failed(client, {"bob"}, billing, "closing")
        criteria = client.select(status="failed")._criteria
        await client._sender.change(StartBulk(f"bulk-{'a' * 32}", "a" * 32, criteria, "fork"))
        await client.get_bulk(f"bulk-{'a' * 32}").wait()
        await client.get_handle("run").result()
    assert DONE == ["bill bob", "invoice bob"]
    assert len(set(KEYS)) == len(KEYS)


@pytest.mark.long
async def test_a_retry_of_the_previous_release_keeps_its_rules(failed, tmp_path, autojump_clock):
    """Its plan has no guards, so it runs a call that names the repaired item beside a number."""
    async with cluster(tmp_path, APP, 1) as nodes:
        client = nodes.client(1)
        run = await failed(client, {"bob"}, billing, "numbers")
        fork = fork_request(await run.export(), "", "run", RunId("b" * 32), 0).for_level(12)
        assert fork.plan.forked.guards is None
        await client._sender.change(evolve(fork, is_strict=False))
        assert "'cid', 503" in await question_of(client)


@pytest.mark.long
async def test_a_retry_with_cautions_needs_the_new_level(failed, tmp_path, autojump_clock):
    """Older nodes would not ask, so they must refuse it."""
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await failed(nodes.client(1), {"ship"}, order, "plain")
        fork = fork_request(await run.export(), "", "run", RunId("b" * 32), 0)
    assert fork.for_level(12).level == 13
