"""Twenty ordinary workflows, in which any call can be made to fail."""

from collections import Counter
from dataclasses import dataclass
from datetime import datetime

import flowactor as fa

step = fa.step(retry=fa.FAIL_ON_ERROR)
done = Counter()
"""The effects that must happen once."""
state = {}
"""The effects that a later call may overwrite."""
calls = []
broken = {}
"""The ``call`` that fails. With ``is_outage``, all later calls of its ``step`` fail too."""


def reach(name, *key):
    calls.append((name, key))
    if broken.get("call") == (name, key) and broken["is_outage"]:
        broken["step"] = name
    if broken.get("call") == (name, key) or broken.get("step") == name:
        raise ConnectionError(f"the service behind {name} is down")


def do(name, *key):
    reach(name, *key)
    done[name, *key] += 1


def put(name, key, value):
    reach(name, key, value)
    state[name, key] = value


def all_of(name):
    return sorted(key[1] for key in done.elements() if key[0] == name)


@step
async def alert(text: str) -> None: ...
@step
async def mail(to: str, text: str) -> None:
    do("mail", to, text)


@step
async def set_status(job: str, status: str) -> None:
    put("status", job, status)


@step
async def reserve(order: str) -> None:
    do("reserve", order)


@step
async def release(order: str) -> None:
    done["reserve", order] = 0


@step
async def charge(order: str, cents: int) -> None:
    do("charge", order, cents)


@step
async def refund(order: str, cents: int) -> None:
    done["charge", order, cents] = 0


@step
async def ship(order: str) -> None:
    do("ship", order)


# -- these stop at their first error ---------------------------------------------------------------


@fa.workflow
async def order_saga() -> None:
    async with fa.saga() as saga:
        await saga.step(reserve, "o-7", undo=release)
        await saga.step(charge, "o-7", 450, undo=refund)
        await ship("o-7")
    await mail("ann", "shipped")


@step
async def extract(part: str) -> list[str]:
    reach("extract", part)
    return [f"{part}-1", f"{part}-2"]


@step
async def load(rows: list[str]) -> None:
    reach("load", *rows)
    done.update(("row", row) for row in rows)


@step
async def publish(table: str) -> int:
    reach("publish")
    state["published"] = all_of("row")
    return len(state["published"])


@fa.workflow
async def etl_fan_out() -> int:
    parts = await fa.gather(*map(extract, ["eu", "us", "asia", "africa"]), limit=2)
    await load([row for part in parts for row in part])
    return await publish("sales")


@step
async def poll(job: str) -> bool:
    do("poll", len(all_of("poll")))
    return len(all_of("poll")) >= 3


@fa.workflow
async def polling() -> None:
    await reserve("render-1")
    while not await poll("render-1"):
        await fa.sleep(0.01)
    await mail("ann", "rendered")


@step
async def page(cursor: int) -> tuple[list[str], int | None]:
    reach("page", cursor)
    return [f"r{cursor}", f"r{cursor + 1}"], cursor + 2 if cursor < 4 else None


@fa.workflow
async def pagination() -> None:
    cursor = 0
    while cursor is not None:
        rows, cursor = await page(cursor)
        await load(rows)


@step
async def think(messages: list[str]) -> list[str]:
    do("think", len(messages))
    return {1: ["search"], 2: ["read", "book"]}.get(len(messages), [])


@step
async def use_tool(name: str) -> str:
    do("tool", name)
    return f"result of {name}"


@fa.workflow
async def agent_loop() -> list[str]:
    messages = ["plan a trip"]
    while tools := await think(messages):
        messages += [await use_tool(tool) for tool in tools]
    return messages


@fa.workflow
async def subscription() -> None:
    await mail("ann", "welcome")
    for month in range(3):
        await fa.sleep(0.01)
        for attempt in range(2):
            try:
                await charge(f"ann-{month}", 900)
                break
            except ConnectionError:
                await alert("the payment of ann has failed")
                if attempt:
                    raise
    await mail("ann", "goodbye")


@fa.workflow
class Approval:
    approved = False

    async def run(self) -> None:
        await mail("boss", "please approve")
        await fa.wait_condition(lambda: self.approved)
        await charge("claim-1", 70)
        await mail("ann", "paid")

    @fa.signal
    def approve(self) -> None:
        self.approved = True


@fa.workflow
async def job_with_status() -> None:
    await set_status("job-1", "running")
    try:
        await load(await extract("eu"))
        await publish("sales")
    except ConnectionError:
        await set_status("job-1", "failed")
        raise
    await set_status("job-1", "done")


@fa.workflow
async def one_order(order: str) -> None:
    await charge(order, 100)
    await ship(order)


@fa.workflow
async def children_in_turn() -> None:
    for order in ("o-1", "o-2", "o-3"):
        await fa.execute_child(one_order, order)


# -- these undo their work by hand -----------------------------------------------------------------


@fa.workflow
async def order_with_refund() -> None:
    await charge("o-7", 450)
    try:
        await ship("o-7")
    except ConnectionError:
        await refund("o-7", 450)
        raise


# -- these continue after an error, and fail at their end ------------------------------------------

PEOPLE = ["ann", "bob", "cid", "dan"]


def raise_all(errors):
    if errors:
        raise ExceptionGroup("some items have failed", errors)


@fa.workflow
async def payroll() -> None:
    errors = []
    for person in PEOPLE:
        try:
            await charge(person, 100)
            await mail(person, "paid")
        except ConnectionError as error:
            errors.append(error)
    if errors:
        raise errors[0]


@fa.workflow
async def newsletter() -> None:
    failed = []
    for person in PEOPLE:
        try:
            await mail(person, "news")
        except ConnectionError:
            failed.append(person)
    if failed:
        raise RuntimeError(f"could not reach {failed}")


@step
async def progress(job: str, finished: int, total: int) -> None:
    put("progress", job, finished)


@fa.workflow
async def batch_with_progress() -> int:
    errors = []
    finished = 0
    for person in PEOPLE:
        try:
            await charge(person, 100)
            finished += 1
        except ConnectionError as error:
            errors.append(error)
        await progress("job-1", finished, len(PEOPLE))
    raise_all(errors)
    return finished


@fa.workflow
async def etl_best_effort() -> int:
    errors = []

    async def move(part):
        try:
            await load(await extract(part))
        except ConnectionError as error:
            errors.append(error)

    await fa.gather(*map(move, ["eu", "us", "asia"]))
    count = await publish("sales")
    raise_all(errors)
    return count


@step
async def enrich(row: str) -> str:
    reach("enrich", row)
    return row


@fa.workflow
async def buffered_import() -> None:
    errors = []
    buffer = []
    for row in [*PEOPLE, "eve"]:
        try:
            buffer.append(await enrich(row))
        except ConnectionError as error:
            errors.append(error)
        if len(buffer) == 2:
            await load(buffer)
            buffer = []
    if buffer:
        await load(buffer)
    raise_all(errors)


@step
async def save_cursor(cursor: int | None) -> None:
    put("cursor", "sync", cursor)


@fa.workflow
async def paged_sync() -> None:
    errors = []
    cursor = 0
    while cursor is not None:
        rows, cursor = await page(cursor)
        for row in rows:
            try:
                await ship(row)
            except ConnectionError as error:
                errors.append(error)
        await save_cursor(cursor)
    raise_all(errors)


@step
async def finish(job: str, has_succeeded: bool) -> None:
    put("finish", job, has_succeeded)


@fa.workflow
async def worker_pool() -> None:
    errors = []
    waiting = list(PEOPLE)

    async def work():
        while waiting:
            try:
                await one_order(waiting.pop(0))
            except ConnectionError as error:
                errors.append(error)

    await fa.gather(work(), work())
    await finish("job-1", not errors)
    raise_all(errors)


@dataclass
class Invoice:
    customer: str
    cents: int
    issued: datetime


@step
async def issue(invoice: Invoice) -> str:
    do("issue", invoice.customer)
    return f"pdf-{PEOPLE.index(invoice.customer)}"


@step
async def archive(document: str) -> None:
    do("archive", document)


@fa.workflow
async def invoices() -> None:
    errors = []
    for person in PEOPLE[:3]:
        try:
            await archive(await issue(Invoice(person, 100, fa.now())))
        except ConnectionError as error:
            errors.append(error)
    raise_all(errors)


@fa.workflow
async def child_for_each() -> None:
    errors = []
    for child in await fa.gather(*(fa.start_child(one_order, order) for order in PEOPLE[:3])):
        try:
            await child.result()
        except fa.WorkflowFailed as error:
            errors.append(error)
    raise_all(errors)


@step
async def drain(host: str) -> None:
    put("traffic", host, False)


@step
async def serve(host: str) -> None:
    put("traffic", host, True)


@step
async def install(host: str) -> None:
    do("install", host, state["traffic", host])


@fa.workflow
async def rolling_upgrade() -> None:
    errors = []
    for host in ("web-1", "web-2", "web-3"):
        await drain(host)
        try:
            await install(host)
        except ConnectionError as error:
            errors.append(error)
        await serve(host)
    raise_all(errors)


FLOWS = [
    order_saga,
    etl_fan_out,
    polling,
    pagination,
    agent_loop,
    subscription,
    Approval,
    job_with_status,
    children_in_turn,
    order_with_refund,
    payroll,
    newsletter,
    batch_with_progress,
    etl_best_effort,
    buffered_import,
    paged_sync,
    worker_pool,
    invoices,
    child_for_each,
    rolling_upgrade,
]
APP = fa.App([*FLOWS, one_order])
