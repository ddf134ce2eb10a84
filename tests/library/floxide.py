"""Workflows of the examples and tests of floxide, with graphs and flows. Their steps also run in
real processes.
"""

import operator
import random
from typing import Annotated, Any, Literal, TypedDict

from attrs import frozen

import flowactor as fa
from flowactor.flows import (
    Hold,
    Next,
    NextAll,
    edge,
    fallback,
    flow,
    linear,
    retry,
    split,
    task,
)

once = fa.FAIL_ON_ERROR
eager = fa.RetryPolicy(initial_interval=0.01, backoff_coefficient=1)


# -- two branches with one counter --------------------------------------------------------------


class Counted(TypedDict):
    counter: Annotated[int, operator.add]
    logs: Annotated[list[str], operator.add]
    fails: bool


def is_a(branch: str) -> bool:
    return branch == "a"


def is_b(branch: str) -> bool:
    return branch == "b"


async def initial(context: Counted, value: int) -> Next[int]:
    return Next(value, {"counter": 1, "logs": ["InitialNode: starting workflow"]})


async def two_branches(context: Counted, value: int) -> NextAll[str]:
    return NextAll(["a", "b"], {"counter": 1, "logs": ["SplitNode: spawning two branches"]})


@fa.step(retry=once)
async def branch_a(context: Counted, value: str) -> Next[str]:
    return Next("branch_a_success", {"counter": 10, "logs": ["BranchA executed"]})


@fa.step(retry=once)
async def branch_b(context: Counted, value: str) -> Next[str]:
    if context["fails"] and "BranchB failed" not in context["logs"]:
        raise RuntimeError("branch_b_failed")
    return Next("branch_b_success", {"counter": 15, "logs": ["BranchB executed"]})


async def note_failure(context: Counted, failed: tuple[str, Exception]) -> Next[str]:
    return Next(failed[0], {"logs": ["BranchB failed"]})


COUNTED = Counted(counter=0, logs=[], fails=False)
BRANCHES = (
    edge(initial, two_branches),
    edge(two_branches, branch_a, when=is_a),
    edge(two_branches, branch_b, when=is_b),
)
Branches = flow("Branches", initial, *BRANCHES, context=COUNTED)
Failing = flow("Failing", initial, *BRANCHES, context=COUNTED | {"fails": True})
Retrying = flow(
    "Retrying",
    initial,
    *BRANCHES,
    fallback(branch_b, note_failure),
    edge(note_failure, branch_b, back=True),
    context=COUNTED | {"fails": True},
)


# -- lists --------------------------------------------------------------------------------------


async def up_to(count: int) -> list[int]:
    return list(range(count))


@fa.step(retry=eager)
async def ten_times(number: int) -> int:
    """Fails in three of ten attempts."""
    info = fa.step_info()
    if random.Random(f"{info.idempotency_key} {info.attempt}").random() < 0.3:
        raise ConnectionError("bad luck")
    return 10 * number


g = fa.Graph("Merge", int)
Merge = g.returns(g.map(ten_times, g.step(up_to, g.input), limit=3))


@fa.step
async def double(number: int) -> int:
    return 2 * number


def is_large_sum(numbers: list[int]) -> bool:
    return sum(numbers) > 20


async def large(numbers: list[int]) -> tuple[str, int]:
    return "Large", sum(numbers)


async def small(numbers: list[int]) -> tuple[str, int]:
    return "Small", sum(numbers)


g = fa.Graph("Batch", list[int])
doubled = g.map(double, g.input, limit=2)
Batch = g.returns(doubled, g.choose(is_large_sum, doubled, then=large, otherwise=small))


def is_big(number: int) -> bool:
    return number > 10


async def big_node(number: int) -> str:
    return f"BigNode: {2 * number}"


async def small_node(number: int) -> str:
    return f"SmallNode: {number} <= 10"


g = fa.Graph("Branching", int)
Branching = g.returns(g.choose(is_big, g.input, then=big_node, otherwise=small_node))


# -- a loop that fails once ---------------------------------------------------------------------


@fa.step(retry=eager)
async def increase(context: dict[str, Any], count: int) -> Next[int]:
    if count == 2 and fa.step_info().attempt == 1:
        raise ConnectionError("fails once at 2")
    return Next(count + 1)


@fa.step(retry=eager)
async def finish(context: dict[str, Any], count: int) -> Next[int]:
    return Next(count)


def is_done(count: int) -> bool:
    return count == 5


def goes_on(count: int) -> bool:
    return not is_done(count)


Loop = flow(
    "Loop",
    increase,
    edge(increase, increase, when=goes_on, back=True),
    edge(increase, finish, when=is_done),
    context={},
)


# -- an order -----------------------------------------------------------------------------------


@frozen
class Order:
    product: str
    quantity: int
    fails: Literal["", "payment", "stock"] = ""


class Shop(TypedDict):
    notified: Annotated[list[str], operator.add]


@fa.step(retry=once)
async def validate(context: Shop, order: Order) -> Next[Order]:
    if order.quantity < 1:
        raise fa.NonRetryableError(f"quantity is {order.quantity}")
    return Next(order)


@fa.step(retry=once)
async def pay(context: Shop, order: Order) -> Next[Order]:
    if order.fails == "payment":
        raise PermissionError("declined")
    return Next(order)


@fa.step(retry=once)
async def take_from_stock(context: Shop, order: Order) -> Next[str]:
    if order.fails == "stock":
        raise ConnectionError("no answer")
    return Next(f"{order.quantity} {order.product}")


async def payment_failed(context: Shop, failed: tuple[Order, Exception]) -> Next[str]:
    return Next("payment_failed")


async def stock_failed(context: Shop, failed: tuple[Order, Exception]) -> Next[str]:
    return Next("stock_failed")


async def notify(context: Shop, text: str) -> Next[str]:
    return Next(text, {"notified": [text]})


take_thrice = retry(take_from_stock, linear(0.05), attempts=3)
Ordering = flow(
    "Ordering",
    validate,
    edge(validate, pay),
    fallback(pay, payment_failed),
    edge(pay, take_thrice),
    fallback(take_thrice, stock_failed),
    edge(take_thrice, notify),
    edge(payment_failed, notify),
    edge(stock_failed, notify),
    context=Shop(notified=[]),
)


# -- ends ---------------------------------------------------------------------------------------


async def hold_all(context: dict[str, Any], value: int) -> Hold:
    return Hold()


async def pass_all(context: dict[str, Any], value: int) -> NextAll[int]:
    return NextAll([value, value + 1])


async def all_outputs(outcome: Any) -> list[int]:
    return outcome.outputs


Holding = flow("Holding", hold_all, context={})
Ending = flow("Ending", pass_all, context={})
inner, items, times_two = task(Ending.call), split(all_outputs), task(double)
Composite = flow("Composite", inner, edge(inner, items), edge(items, times_two), context={})

app = fa.App(
    [
        Branches,
        Failing,
        Retrying,
        Merge,
        Batch,
        Branching,
        Loop,
        Ordering,
        Holding,
        Ending,
        Composite,
    ]
)
