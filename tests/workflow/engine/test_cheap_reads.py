"""Queries and validators copy only the items that they read, and cannot tell."""

import copy
import heapq
import json
from collections import Counter, defaultdict, deque
from contextlib import suppress
from dataclasses import asdict, dataclass
from random import Random
from types import SimpleNamespace
from typing import Any

import pydantic
import pytest

import flowactor as fa
from flowactor.codec import records
from flowactor.codec.payloads.api import decode_payload, encode_arguments
from flowactor.identity import RunId
from flowactor.limits import LEVEL
from flowactor.machine.events import RunStarted
from flowactor.workflow import Interpreter, RunInfo
from flowactor.workflow.engine import read_only
from flowactor.workflow.engine.prechecks import PRECHECK, CheckUpdate

SIZE = 100
COPIED = []
USED_BY_THE_CODE = (asdict, copy, heapq, json)


@dataclass(order=True)
class Order:
    cents: int

    def __deepcopy__(self, memo):
        COPIED.append(self.cents)
        return Order(self.cents)


class Page(pydantic.BaseModel):
    orders: list[Order]


class StrictPage(Page, strict=True):
    pass


@dataclass
class Shelf:
    orders: list[Order]


class Clerk:
    """Is equal only to itself."""


CLERKS = [Clerk() for _ in range(SIZE)]


@dataclass
class Heap:
    """Needs its list while it is being copied."""

    cents: list[int]

    def __setstate__(self, state):
        vars(self).update(state)
        heapq.heapify(self.cents)


@dataclass
class Index(Heap):
    def __setstate__(self, state):
        self.cents = sorted(state["cents"])


def shape(value):
    match value:
        case {"o1": order}:
            return order
        case [first, *_]:
            return first
    return None


def swallow(function):
    try:
        return function()
    except BaseException as error:  # noqa: BLE001
        return type(error).__name__


def zero(order):
    order.cents = 0


@fa.workflow
class Shop:
    def __init__(self) -> None:
        self.orders = [Order(number) for number in range(1, SIZE + 1)]
        self.by_id = {f"o{order.cents}": order for order in self.orders}
        self.page, self.shelf = Page(orders=self.orders), Shelf([*self.orders])
        self.ids, self.recent, self.counts = {*self.by_id}, deque(self.orders), Counter(range(SIZE))
        self.groups = defaultdict(list, {number: [*range(SIZE)] for number in range(SIZE)})
        self.heap, self.index = Heap([*range(SIZE)]), Index([*range(SIZE)])
        self.clerks, self.desks = [*CLERKS], {(clerk, 1): 7 for clerk in CLERKS}

    async def run(self) -> None:
        await fa.sleep(60)

    def is_full(self) -> bool:
        return len(self.orders) >= SIZE

    @fa.query
    def look(self, code: str) -> Any:
        return eval(f"lambda self: ({code})")(self)

    @fa.update
    def add(self, code: str) -> None:
        pass

    @add.validator
    def check(self, code: str) -> None:
        raise ValueError(eval(f"lambda self: ({code})")(self))


def outcomes(code):
    """What the query and the validator say about the code. Neither may change the run."""
    run = Interpreter(fa.App([Shop]).find("Shop", 1), RunInfo("shop", RunId("1"), "Shop", 1, 0))
    run.activate(0, [RunStarted(encode_arguments([], {}, ""), LEVEL)])
    arguments = encode_arguments([code], {"code": str}, "")
    try:
        answer = decode_payload(run.query("look", arguments), Any, "")
    except Exception as error:  # noqa: BLE001
        answer = type(error), str(error)
    refusal = records.decode(run.query(PRECHECK, records.encode(CheckUpdate("add", arguments))))
    assert vars(run._instance) == vars(Shop())
    run.close()
    return answer, refusal.message


CHEAP = {
    "len(self.orders), bool(self.by_id), self.is_full()": 0,
    "len(self.page.orders), len(self.shelf.orders), len(self.groups[3])": 0,
    "'o7' in self.ids, 'x' in self.by_id, (1, 2) in self.orders, self.counts[-1]": 0,
    "self.orders[-1], self.by_id['o3'], self.recent[0]": 3,
    "self.by_id.get('o3'), self.by_id.get('x', 5)": 1,
    "self.orders[:40]": 40,
    "self.orders[0] is self.by_id['o1'] is self.page.orders[0]": 1,
    "self.by_id[f'o{len(self.orders) - 1}'].cents, not self.orders, 1 if self.recent else 0": 0,
}
OTHERS = [
    *(f"self.{name}" for name in ("orders", "by_id", "page", "shelf", "recent", "groups[1]")),
    "sorted(self.ids), [*reversed(self.orders)], dict(self.by_id), {**self.counts}",
    "[isinstance(self.orders, list), isinstance(self.by_id, dict), shape(self.orders)]",
    "[Order(0)] + self.orders, self.ids & {'o1'}, self.orders == self.shelf.orders",
    "json.dumps(self.groups[0]), json.dumps(self.counts, default=str), f'{self.orders}'",
    "asdict(self.shelf), self.page.model_dump(), copy.deepcopy(self.orders)",
    "StrictPage(orders=self.orders)",
    "[sum(self.groups[number]) for number in range(len(self.groups))]",
    "swallow(lambda: sum(order.cents for order in self.orders))",
    "swallow(lambda: len(self.ids - {'o1'})), swallow(lambda: len([0] + self.orders))",
    "swallow(lambda: {'o1'} <= self.ids)",
    "swallow(lambda: len(self.by_id | {'x': 1}))",
    "self.clerks[3] in self.clerks, Clerk() in self.clerks",
    "self.desks.get((self.clerks[3], 1))",
    "swallow(lambda: self.desks[self.clerks[3], 1])",
    "self.page.model_dump_json()",
    "shape(self.by_id), Order(7) in self.orders, self.orders[Order(1).cents :][0].cents",
    "self.by_id.get()",
    "self.by_id.get([])",
    "self.ids[0]",
    "self.orders[SIZE]",
    "self.by_id['x']",
    "self.recent[1:]",
]
CHANGES = [
    "zero(self.orders[0])",
    "zero(self.orders[3:5][1])",
    "zero(self.by_id.get('o5'))",
    "zero(self.shelf.orders[-1])",
    "[zero(order) for order in self.by_id.values()]",
    "zero(heapq.heappop(self.orders))",
    "zero(Page(orders=self.orders).orders[0])",
    "self.orders.append(Order(1))",
    "self.page.orders.clear()",
    "self.by_id.__delitem__('o1')",
    "self.ids.add('x')",
    "self.groups['x']",
    "self.groups[2].pop()",
    "self.heap.cents.pop()",
    "self.index.cents.pop()",
]


@pytest.mark.parametrize(("code", "count"), CHEAP.items())
def test_only_the_items_that_are_read_are_copied(code, count):
    """The query and the validator each copy them once."""
    COPIED.clear()
    outcomes(code)
    assert len(COPIED) == 2 * count


@pytest.mark.parametrize("code", [*CHEAP, *OTHERS, *CHANGES])
def test_cheap_reads_make_no_difference(code, monkeypatch, recwarn):
    """The outcome is the same as with whole copies, a change is refused, and nothing warns."""
    found = outcomes(code)
    assert not recwarn.list
    monkeypatch.setattr(read_only, "next_uses", lambda *_: ())
    assert found == outcomes(code)
    assert (code in CHANGES) == ("ReadOnlyViolation" in str(found[0]))


PATHS = [
    *("orders", "by_id", "ids", "recent", "counts", "shelf", "shelf.orders", "groups[key]"),
    *("orders[key]", "orders[key:]", "by_id.get('o1')", "page.orders[-1].cents", "groups[0][key]"),
]
USES = [
    *("len({})", "type({})", "not {}", "key in {}", "{} or key", "key and {}", "({}, key)[0]"),
    *("json.dumps({}, default=type_name)", "{} if key else {}", "[{}][0]", "{}[key]", "{} == {}"),
    *("(len if key else type)({})", "(type if key else len)({})", "isinstance({}, list)"),
    *("{} in [key]", "1 if {} else 0", "{} is None", "max({}, {})", "{}.get(key, 5)", "bool({})"),
    *("[type(x) for x in [{}]]", "(found := {}, type(found))", "key < len({}) < 9", "size({})"),
]


def type_name(value):
    return type(value).__name__


def answer(function, instance, key):
    try:
        value = function(instance, key)
    except Exception as error:  # noqa: BLE001
        return repr(error)
    return sorted(value) if type(value) is set else value


@pytest.mark.parametrize("size", [0, 1, 31, 32, 40])
def test_generated_queries_answer_as_in_plain_python(size):
    """For any size, also if a name that looks like a builtin is bound to something else."""
    rng, orders = Random(size), [Order(number) for number in range(size)]
    state = Clerk()
    vars(state).update(
        orders=orders,
        by_id={f"o{order.cents}": order for order in orders},
        ids={*range(size)},
        recent=deque(orders),
        counts=Counter(range(size)),
        shelf=Shelf([*orders]),
        page=SimpleNamespace(orders=orders),
        groups={number: [*range(size)] for number in range(2)},
    )
    for _ in range(150):
        code = f"self.{rng.choice(PATHS)}"
        for use in rng.choices(USES, k=rng.randint(1, 2)):
            code = use.format(code, f"self.{rng.choice(PATHS)}")
            code = code if use.endswith((")", "]")) and " " not in use else f"({code})"
        names = {"json": json, "type_name": type_name, "size": len, "len": rng.choice((len, type))}
        with suppress(SyntaxError):
            function, key = eval(f"lambda self, key: {code}", names), rng.randint(0, 1)
            with read_only.read_only_view(state, "query q") as view:
                found = answer(function, view, key)
            assert found == answer(function, state, key), code
