"""Which starts a restored outbox holds back, because they may repeat a single attempt."""

from types import SimpleNamespace

import pytest

import flowactor as fa
from flowactor.workflow.at_most_once_work import AtMostOnceWork
from flowactor.workflow.steps.transactional import mark_transactional

SINGLE = fa.RetryPolicy(maximum_attempts=1)
CASES = pytest.mark.parametrize(
    ("retry", "has_once", "is_held"),
    [
        (SINGLE, False, True),
        (SINGLE, True, False),
        (fa.FAIL_ON_ERROR, False, False),
        (fa.RetryPolicy(maximum_attempts=2), False, False),
        (None, False, False),
    ],
)


def payment(*, has_once):
    def pay() -> None: ...

    if has_once:
        mark_transactional(pay)
    return pay


@CASES
def test_a_step_is_held_back_if_an_interruption_would_not_repeat_it(retry, has_once, is_held):
    """The same goes for a workflow that calls it, and for a row that cannot be read."""
    pay = fa.step(retry=retry)(payment(has_once=has_once))

    @fa.workflow
    async def order() -> None:
        await pay()

    work = AtMostOnceWork(fa.App([pay, order]))
    calls = [fa.call(pay.run), fa.call(order), None]
    assert list(map(work.may_include, calls)) == [is_held] * 3


@CASES
def test_a_task_is_held_back_if_an_interruption_would_not_repeat_it(retry, has_once, is_held):
    """The same goes for a workflow that calls it, and for a row that cannot be read."""

    @fa.workflow
    async def order() -> None:
        await pay()

    app = fa.App([order])
    pay = app.task(retry=retry)(payment(has_once=has_once))
    calls = [fa.call(pay), fa.call(order), None]
    assert list(map(AtMostOnceWork(app).may_include, calls)) == [is_held] * 3


@fa.step
def charge() -> None: ...


@fa.workflow
async def named_policy() -> None:
    await charge.options(retry=SINGLE)()


@fa.workflow
async def written_policy() -> None:
    await charge.options(retry=fa.RetryPolicy(maximum_attempts=1))()


@fa.workflow
async def unknown_limit(limit: int = 1) -> None:
    await charge.options(retry=fa.RetryPolicy(maximum_attempts=limit))()


@fa.workflow
async def repeatable_policies() -> None:
    await charge.options(retry=fa.FAIL_ON_ERROR)()
    await charge.options(retry=None, start_to_close=fa.random().randint(1, 5))()
    await charge.options(retry=fa.RetryPolicy(initial_interval=1))()
    await charge.options(retry=fa.RetryPolicy(maximum_attempts=3))()
    await charge.options(retry=fa.RetryPolicy(maximum_attempts=1, repeats_interrupted=True))()


def test_a_workflow_may_set_the_single_attempt_where_it_calls_the_step():
    """A limit that only the run can tell counts as a single attempt."""
    workflows = [named_policy, written_policy, unknown_limit, repeatable_policies]
    work = AtMostOnceWork(fa.App(workflows))
    assert [work.may_include(fa.call(each)) for each in workflows] == [True, True, True, False]


@fa.step(retry=SINGLE)
def payout() -> None: ...


class Bank:
    def __init__(self, step) -> None:
        self.send = step


BANK, SHOP = Bank(payout), Bank(charge)
SETTINGS = SimpleNamespace(charge=charge.options(retry=SINGLE))


async def with_policy(policy) -> None:
    await charge.options(retry=policy)()


async def with_default(step=payout) -> None:
    await step()


@pytest.mark.parametrize(
    ("call", "is_held"),
    [
        (lambda _: BANK.send(), True),
        (lambda _: SETTINGS.charge(), True),
        (lambda _: with_default(), True),
        (lambda _: fa.execute_child("payout"), True),
        (with_policy, True),
        (lambda _: SHOP.send(), False),
    ],
    ids=["attribute", "namespace", "default", "by name", "argument", "harmless attribute"],
)
def test_a_single_attempt_may_be_reached_indirectly(call, is_held):
    """A policy that only the run can tell counts as a single attempt."""

    @fa.workflow
    async def order(policy: fa.RetryPolicy) -> None:
        await call(policy)

    work = AtMostOnceWork(fa.App([order, payout]))
    assert ("order" in work.types) == is_held


def test_a_class_may_raise_any_error_for_a_missing_attribute():
    """The search reaches the objects of any class, and must not fail the relay."""

    class FromEnvironment(type):
        def __getattr__(cls, name):
            raise KeyError(name)

    settings = SimpleNamespace(inner=FromEnvironment("Settings", (), {})())

    @fa.workflow
    async def pay() -> str:
        return str(settings)

    assert not AtMostOnceWork(fa.App([pay])).types
