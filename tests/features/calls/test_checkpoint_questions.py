"""A call of ``fa.compute`` that does not fit its checkpoint parks the run until it is decided."""

import random
from contextlib import suppress

import pytest
import trio

import flowactor as fa

LISTS = []  # the customers that each attempt sees; the last list is used from then on
PAID = []
KEYS = {}
MAY_DIFFER = []
SLOW = []
LOST = []  # the customers whose first answer is lost


def pay(customer: str, token: str) -> str:
    PAID.append(customer)
    KEYS.setdefault(fa.step_info().idempotency_key, customer)
    if customer in LOST:
        LOST.remove(customer)
        raise TimeoutError("the answer did not arrive")
    return f"receipt of {customer}"


@fa.step(retry=fa.RetryPolicy(initial_interval=0.1, maximum_attempts=2))
async def pay_all(has_token: bool, reads_heartbeat: bool) -> list[str]:
    info, receipts = fa.step_info(), []
    if reads_heartbeat:
        fa.last_heartbeat(int)
    token = f"a long and secret token {info.attempt}" if has_token else ""
    for customer in LISTS[min(info.attempt, len(LISTS)) - 1]:
        with suppress(Exception):
            receipts.append(await fa.compute("pay", pay, customer, token, may_differ=MAY_DIFFER))
        fa.heartbeat(len(receipts))
    if info.attempt == 1:
        await trio.sleep(5)  # so that the heartbeat is recorded
        raise ConnectionError("the bank is down")
    return receipts


@fa.step
async def slow() -> None:
    SLOW.append(fa.step_info().attempt)
    await trio.sleep(20)


@fa.workflow
class Payroll:
    async def run(self, has_token: bool = False, reads_heartbeat: bool = False) -> list[str]:
        receipts, _ = await fa.gather(pay_all(has_token, reads_heartbeat), slow())
        return receipts

    @fa.query
    def name(self) -> str:
        return "payroll"


@pytest.fixture
def flowactor_app():
    for each in (LISTS, PAID, KEYS, MAY_DIFFER, SLOW, LOST):
        each.clear()
    return fa.App([Payroll])


async def question_of(run):
    """Wait until the run has ended or is parked, and return the reason."""
    while (view := await run.describe()).status is fa.RunStatus.RUNNING:  # noqa: ASYNC110
        await trio.sleep(1)
    return view.reason


def receipts(customers):
    return [f"receipt of {each}" for each in customers]


async def test_a_shorter_list_parks_the_run_and_one_answer_finishes_it(simulated_cluster):
    """The step beside it is not repeated, queries work, and the stop uses up no attempt."""
    LISTS[:] = ["ab", "cde"]
    run = await simulated_cluster.client.start(Payroll.run)
    reason = await question_of(run)
    assert "customer is now 'c'. The checkpoint 'pay' has the result 'receipt of a'" in reason
    assert (PAID, await run.query(Payroll.name)) == (["a", "b"], "payroll")
    assert await run.resume()
    assert await question_of(run) == reason
    assert await run.decide("rerun")
    assert await run.result() == receipts("cde")
    assert (PAID, list(KEYS.values()), SLOW) == (list("abcde"), list("abcde"), [1])


async def test_an_interrupted_call_keeps_its_key_from_another_item(simulated_cluster):
    """The bank would take the other item for a repetition. The interrupted item comes later."""
    LISTS[:] = ["ab", "acb"]
    LOST.append("b")
    run = await simulated_cluster.client.start(Payroll.run)
    reason = await question_of(run)
    assert "customer is now 'c'" in reason
    assert "interrupted" in reason
    await run.decide("rerun")
    assert "has skipped" in await question_of(run)
    await run.decide("reuse")
    assert await run.result() == receipts("acb")
    assert (PAID, list(KEYS.values())) == (list("abcb"), list("abc"))


async def test_an_interrupted_call_keeps_its_key_with_a_new_token(simulated_cluster):
    """The user says that it is the same work."""
    LISTS[:] = ["a"]
    LOST.append("a")
    run = await simulated_cluster.client.start(Payroll.run, True)
    assert "token has changed" in await question_of(run)
    await run.decide("reuse")
    assert (await run.result(), PAID, len(KEYS)) == (receipts("a"), ["a", "a"], 1)


@pytest.mark.long
@pytest.mark.parametrize("way", ["each", "remaining", "may_differ"])
async def test_a_new_token_is_accepted_or_declared(simulated_cluster, way):
    """The question does not reveal it."""
    LISTS[:] = ["ab", "abc"]
    run = await simulated_cluster.client.start(Payroll.run, True)
    for _ in range(2 if way == "each" else 1):
        reason = await question_of(run)
        assert "token has changed" in reason
        assert "secret" not in reason
        if way == "may_differ":
            MAY_DIFFER.append("token")
            await run.resume()
        else:
            await run.decide("reuse", remaining=way == "remaining")
    assert (await run.result(), PAID) == (receipts("abc"), list("abc"))


@pytest.mark.long
async def test_a_step_that_starts_over_after_its_heartbeat_is_asked_about(simulated_cluster):
    """One answer covers its remaining calls."""
    LISTS[:] = ["abc", "abcd"]
    run = await simulated_cluster.client.start(Payroll.run, False, True)
    assert "same arguments as a call that this attempt has skipped" in await question_of(run)
    await run.decide("reuse", remaining=True)
    assert (await run.result(), PAID) == (receipts("abcd"), list("abcd"))


@pytest.mark.long
@pytest.mark.parametrize("seed", range(10))
async def test_true_answers_pay_everybody_once(simulated_cluster, seed):
    """The list is shuffled, loses items and gains others."""
    rng = random.Random(seed)
    LISTS[:] = [rng.sample("abcdef", rng.randint(1, 5)) for _ in range(2)]
    run = await simulated_cluster.client.start(Payroll.run)
    for _ in range(6):
        if reason := await question_of(run):
            is_paid = "A later call had its arguments" in reason or "has skipped" in reason
            await run.decide("reuse" if is_paid else "rerun")
    assert await run.result() == receipts(LISTS[1])
    assert sorted(PAID) == sorted(KEYS.values()) == sorted({*LISTS[0], *LISTS[1]})
