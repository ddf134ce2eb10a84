"""A small flow that fans out, processes each name and joins the results."""

import operator
from typing import Annotated, TypedDict

import flowactor as fa
from flowactor.flows import Next, NextAll, edge, flow, in_log_order, join
from tests.library.shop import once


class Context(TypedDict):
    total: Annotated[int, operator.add]
    log: Annotated[list[str], operator.add]
    arrived: Annotated[list[str], in_log_order(operator.add)]
    last: str


EMPTY = Context(total=0, log=[], arrived=[], last="")


def noted(name: str) -> dict[str, object]:
    return {"total": 1, "log": [name], "arrived": [name], "last": name}


async def begin(context: Context, names: list[str]) -> NextAll[str]:
    return NextAll(names)


@fa.step(retry=once)
async def work(context: Context, name: str) -> Next[str]:
    if name == "bad":
        raise ValueError("bad work")
    return Next(name.upper(), noted(name))


async def collect(context: Context, names: list[str]) -> Next[str]:
    return Next(" ".join(names), {"log": ["collected"]})


Work = flow("work", begin, edge(begin, work), join(work, collect), context=EMPTY)
