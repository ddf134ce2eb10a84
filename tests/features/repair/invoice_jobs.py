"""Workflows for tests of the decisions that a retry asks for."""

from itertools import count

import trio

import flowactor as fa
from tests.cluster.harness import OUTSIDE
from tests.features.repair.payroll_jobs import pay, payroll
from tests.features.repair.workflows import work
from tests.released.policies import FAIL_ON_ERROR

NUMBERS = count()
COUNTED = []


@fa.step
async def next_number() -> int:
    return next(NUMBERS)


@fa.step
async def slowly() -> None:
    OUTSIDE.bump("slow begins")
    await trio.sleep(30)


@fa.step(retry=FAIL_ON_ERROR)
async def bill() -> str:
    return await pay.function(fa.current_context()["tenant"])


async def each(names, body):
    results, errors = {}, []
    for name in names:
        try:
            results[name] = await body(name)
        except (ConnectionError, ValueError) as error:
            errors.append(error)
    if errors:
        raise errors[0]
    return results


@fa.workflow
async def invoices(names: list[str], has_branch: bool = False) -> dict[str, int]:
    async def one(name):
        await pay(name)
        if has_branch and name == "a":
            return (await fa.gather(slowly(), later_number()))[1]
        return await next_number()

    async def later_number():
        await fa.sleep(1)
        return await next_number()

    return await each(names, one)


@fa.workflow
async def keyed(names: list[str]) -> dict[str, int]:
    async def one(name):
        await work(name)
        await pay(f"paid {name}", key := fa.random().getrandbits(60))
        return key

    return await each(names, one)


@fa.workflow
async def tenants(names: list[str]) -> dict[str, str]:
    async def one(name):
        with fa.context(tenant=name):
            return await bill()

    return await each(names, one)


@fa.workflow
async def counted(names: list[str]) -> None:
    async def one(name):
        await pay(name)
        if not fa.is_replaying():
            COUNTED.append(name)

    if not fa.is_replaying():
        COUNTED.append("start")
    await each(names, one)


@fa.workflow
async def summarized(names: list[str]) -> int:
    paid = []

    async def one(name):
        paid.append(await pay(name))

    async def summary() -> int:
        return len(paid)

    try:
        await each(names, one)
    except ConnectionError as error:
        failure = error
    else:
        failure = None
    total = await fa.compute("summary", summary)
    if failure:
        raise failure
    return total


@fa.workflow
async def prepared(names: list[str]) -> dict[str, str]:
    async def one(name):
        await work(f"prepare {name}")
        return await pay(name)

    return await each(names, one)


APP = fa.App([prepared, invoices, keyed, tenants, counted, summarized, payroll])
