"""A retry that keeps its keys asks before it may repeat a call whose outcome is unknown."""

import html
from random import Random

import pytest
import trio

import flowactor as fa
from flowactor.machine.forks.decisions import is_about_start
from flowactor.testing import check_deployment
from tests.cli.conftest import Commands
from tests.cluster.harness import cluster
from tests.codec.sealers import RING
from tests.features.repair.bank_orders import APP, BANK, Program, purchase
from tests.features.repair.retrying import settled, wait_for_question
from tests.web.conftest import Visitor

PARKED, COMPLETED = fa.RunStatus.PARKED, fa.RunStatus.COMPLETED

QUESTIONS = {
    "voided": (Program("except"), "", "rerun"),
    "voided beside a branch": (Program("except", is_parallel=True), "", "rerun"),
    "voided by the parent": (Program("except", "child"), "", "rerun"),
    "voided by the actor": (Program("none", "voiding actor"), "", "rerun"),
    "voided by a saga": (Program("on_failure"), "", "rerun"),
    "lock released": (Program("finally"), "", "reuse"),
    "lock released beside a branch": (Program("finally", is_parallel=True), "", "reuse"),
    "lock released by the parent": (Program("finally", "child"), "", "reuse"),
    "refund never registered": (Program("receipt"), "", "reuse"),
    "in an actor": (Program("none", "actor"), "", "reuse"),
    "renamed": (Program(), "renamed", "reuse"),
    "moved": (Program(), "moved into a branch", "reuse"),
}
"""A program, the edit that is deployed after it has failed, and the right answer."""


@pytest.fixture(autouse=True)
def answers_are_lost():
    BANK.reset(Random(0))
    BANK.fault = "lost"


async def failed_purchase(client, program, edit="", name="order"):
    run = await client.start(purchase, name, program, id=name)
    assert await settled(run) is fa.RunStatus.FAILED
    BANK.fault, BANK.edit = "", edit
    return run


async def asking(client):
    await trio.sleep(3)
    runs = [each async for each in client.select(status="parked")]
    (run,) = [each for each in runs if not is_about_start(each.reason)]
    return client.get_handle(run.workflow_id)


@pytest.mark.long
@pytest.mark.parametrize("name", QUESTIONS)
async def test_the_right_answer_pays_once(tmp_path, autojump_clock, name):
    """The question survives a restart, and so does its answer."""
    program, edit, choice = QUESTIONS[name]
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await failed_purchase(nodes.client(1), program, edit)
        await run.fork(keys="keep")
        await asking(nodes.client(1))
        await nodes.stop(1)
        await nodes.start(1)
        assert (len(BANK.charges), BANK.shipped) == (1, set())
        assert await (await asking(nodes.client(1))).decide(choice)
        await trio.sleep(0.02)
        await nodes.stop(1)
        await nodes.start(1)
        run = nodes.client(1).get_handle("order")
        if await settled(run) is PARKED:  # the failure has cancelled the other branch
            # Or the parent of the run that has asked has a question about its own cleanup.
            call = "its start" if program.payer == "child" else "reserve"
            assert await run.decide("reuse", call=call)
        assert await settled(run) is COMPLETED
    assert (BANK.paid("order.0"), BANK.shipped) == (1, {"order.0"})


@pytest.mark.long
@pytest.mark.parametrize(
    ("program", "edit"),
    [
        (Program(), ""),
        (Program(is_parallel=True, orders=3), ""),
        (Program(payer="child"), ""),
        (Program("undo"), ""),
        (Program("mixed"), ""),
    ],
)
async def test_retries_that_need_no_question(tmp_path, autojump_clock, program, edit):
    """Each call gets its key again, or its own ``undo=`` has undone it."""
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await failed_purchase(nodes.client(1), program, edit)
        assert await settled(await run.fork(keys="keep", matching="strict")) is COMPLETED
    assert BANK.paid("order.0") == BANK.most_paid["order.0"] == 1


@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 6, 8])
async def test_the_cancelled_branch_of_another_order_needs_no_question(
    tmp_path, autojump_clock, seed
):
    """The first order ships while the key of a later order's reservation is still unused."""
    BANK.rng = Random(seed)
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await failed_purchase(nodes.client(1), Program(is_parallel=True, orders=3))
        assert await settled(await run.fork()) is COMPLETED
    assert BANK.most_paid == dict.fromkeys(BANK.shipped, 1)
    assert len(BANK.shipped) == 3


@pytest.mark.long
@pytest.mark.parametrize("name", ["voided", "refund never registered", "in an actor", "renamed"])
async def test_later_retries_remember_questions_and_answers(tmp_path, autojump_clock, name):
    """The first retry is terminated at its question, and the second one loses its answers too."""
    program, edit, choice = QUESTIONS[name]
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await failed_purchase(nodes.client(1), program, edit)
        run = await run.fork(keys="keep")
        assert await settled(run) is PARKED
        await run.terminate()
        for fault in ("lost", ""):
            BANK.fault = fault
            run = await run.fork(keys="keep")
            is_plain = name == "renamed" and not fault
            assert (await settled(run) is PARKED) != is_plain
            if not is_plain:
                await run.decide(choice)
            await run.wait()
        assert await settled(run) is COMPLETED
    assert BANK.paid("order.0") == BANK.most_paid["order.0"] == 1


async def test_one_answer_covers_the_remaining_calls_of_a_bulk_retry(tmp_path, autojump_clock):
    """Each of three payments was followed by cleanup."""
    async with cluster(tmp_path, APP, 1) as nodes:
        client = nodes.client(1)
        await failed_purchase(client, Program("finally", orders=3))
        assert await client.select(status="failed").fork(keys="keep") == 1
        await asking(client)
        report = await check_deployment(APP, client)
        assert (report.is_safe, len(report.stay_parked), report.could_resume) == (True, 1, ())
        assert "it waits for an answer: the retry needs a decision about charge" in str(report)
        assert await client.select(status="parked").decide("reuse", remaining=True) == 1
        assert await settled(client.get_handle("order")) is COMPLETED
    assert (len(BANK.charges), len(BANK.shipped)) == (3, 3)


@pytest.mark.long
@pytest.mark.parametrize("edit", ["renamed with a new parameter", "moved into a child"])
async def test_a_key_is_not_offered_for_another_call(tmp_path, autojump_clock, caplog, edit):
    """The run that completes without the key says so."""
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await (await failed_purchase(nodes.client(1), Program(), edit)).fork(keys="keep")
        assert await settled(run) is PARKED
        with pytest.raises(fa.InvalidInput, match="cannot keep the earlier key"):
            await run.decide("reuse")
        while await settled(run) is PARKED:  # ``ship`` is new too, and has the same argument
            await run.decide("rerun")
    assert "has not used the idempotency keys of charge" in caplog.text


@pytest.mark.long
@pytest.mark.parametrize("name", ["voided", "refund never registered", "in an actor", "renamed"])
async def test_matching_by_arguments_refuses(tmp_path, autojump_clock, name):
    """With new keys, the same retry needs no question."""
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await failed_purchase(nodes.client(1), *QUESTIONS[name][:2])
        with pytest.raises(fa.InvalidInput, match="never asks which idempotency key"):
            await run.fork(keys="keep", matching="arguments")
        await (await run.fork(matching="arguments", keys="new")).result()


@pytest.mark.long
@pytest.mark.parametrize(("guard", "before"), [("receipt", None), ("none", "prepare")])
async def test_a_child_does_not_start_again_with_new_keys(tmp_path, autojump_clock, guard, before):
    """A saga's block or ``before=`` would start it from the beginning."""
    async with cluster(tmp_path, APP, 1) as nodes:
        run = await failed_purchase(nodes.client(1), Program(guard, "child"))
        with pytest.raises(fa.InvalidInput, match="Check for that effect and undo it"):
            await run.fork(before, keys="keep")


@pytest.mark.long
async def test_the_arguments_of_unknown_calls_are_encrypted(tmp_path, autojump_clock):
    """Neither the fork nor its question reveals them on disk."""
    async with cluster(tmp_path, APP, 1, ring=RING) as nodes:
        run = await nodes.client(1).start(purchase, "a secret name", Program("except"))
        await run.wait()
        assert await settled(await run.fork(keys="keep")) is PARKED
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert not any(b"a secret name" in path.read_bytes() for path in files)


@pytest.mark.long
def test_the_dashboard_and_the_command_line_answer(tmp_path):
    """The dialog names the call beforehand, and the buttons say what they do to the key."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True, web="127.0.0.1:0")
    with fa.sync.Node(APP, config) as node:
        runs = [
            node.client.start(purchase, name, Program(guard), id=name)
            for name, guard in (("web", "except"), ("cli", "finally"))
        ]
        for run in runs:
            run.wait(30)
        BANK.fault = ""
        command = Commands(node.address)
        command.json("retry", "cli", "--keys", "keep")
        wait_for_question(node.client.get_handle("cli"))
        assert command.json("reuse", "cli")["changed"]
        with Visitor(base_url=f"http://{node.web_address}", timeout=30) as visitor:
            assert 'id="retry-doubtful"' in visitor.get("/run?id=web").text
            visitor.send_form("/run?id=web", action="fork", keys="keep")
            wait_for_question(node.client.get_handle("web"))
            page = html.unescape(visitor.get("/run?id=web").text)
            assert all(x in page for x in ("Keep the key", "Use a new key", "void ran after it"))
            visitor.send_form("/run?id=web", action="rerun", call="charge#0")
        for name in ("web", "cli"):
            node.client.get_handle(name).result(30)
            assert BANK.paid(f"{name}.0") == 1
