"""A program that uses every public name. ``test_api.py`` runs it and checks that it is complete."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

import trio

import flowactor as fa


@fa.step(retry=fa.RetryPolicy(initial_interval=0.01, maximum_attempts=3), start_to_close=10)
async def charge(order: str) -> str:
    assert fa.in_step()
    stop: fa.StepStop | None = fa.stop_reason()
    assert stop is None
    info: fa.StepInfo = fa.step_info()
    return f"{order} is paid" if info.idempotency_key else ""


assert isinstance(charge, fa.Step)


@fa.step(slots=2)  # of the node's: fewer other steps run beside it
def make_label(order: str) -> bytes:
    return order.encode()  # may block: it runs in a worker thread


assert isinstance(make_label, fa.PlainStep)


@fa.step(on="gpu")  # a worker executes it
def render(scene: str) -> str:
    return scene


@fa.step(loop="asyncio")  # for libraries that need it
async def look_up(customer: int) -> str:
    await asyncio.sleep(0.01)
    return f"customer {customer}"


@fa.step
def read_price(item: str) -> int:
    return fa.resources(dict)[item]  # see fa.App below


@fa.step(process=True, start_to_close=60)  # computes for long
def forecast(orders: list[int]) -> int:
    return sum(orders)


@fa.workflow(version=1)
class Order:
    def __init__(self) -> None:
        self.approved = False

    async def run(self, order: str) -> str:
        await fa.wait_condition(lambda: self.approved)
        return await charge(order)

    @fa.signal
    def approve(self) -> None:
        self.approved = True

    @fa.query
    def is_approved(self) -> bool:
        return self.approved


@fa.workflow(version=1)
class Tour:
    async def run(self) -> str:
        rate = await fa.compute("exchange rate", lambda: 1.25)
        state: fa.Variable[str] = await fa.variable("state", "new")
        await state.set("started")
        fa.logger.info("%s at %s", fa.workflow_info().workflow_id, fa.now())
        order = f"{fa.uuid4()}-{fa.random().randint(1, 6)}-{fa.time_ns()}"
        await fa.sleep(0.01)
        await fa.sleep_until(fa.now() + timedelta(milliseconds=10))
        await fa.checkpoint()
        receipts = await fa.gather(charge(order), charge("tea"), limit=1)
        first = await fa.race(charge("milk"), fa.sleep_forever())
        async with fa.open_nursery() as nursery:
            self.start_branches(nursery)
        async with fa.Semaphore(2), fa.Lock():
            await charge("salt")
        await self.give_up()
        return f"{first}, {len(receipts)} more at {rate}"

    def start_branches(self, nursery: fa.Nursery) -> None:
        nursery.start_soon(charge, "bread")

    async def give_up(self) -> None:
        soon = fa.now() + timedelta(milliseconds=10)
        with fa.move_on_after(0.01):
            await fa.sleep_forever()
        with fa.move_on_at(soon):
            await fa.sleep_forever()
        try:
            with fa.fail_after(0.01):
                await fa.sleep_forever()
        except fa.TooSlowError:
            pass
        with fa.fail_at(fa.now() + timedelta(days=1)):
            await fa.sleep(0)
        with fa.CancelScope() as scope:
            scope.cancel()
            try:
                await fa.sleep_forever()
            except fa.Cancelled:
                with fa.CancelScope(shield=True):
                    await charge("clean-up")
                raise


@fa.workflow
class Bundle:
    async def run(self) -> list[str]:
        order: fa.RunHandle[str] = await fa.start_child(Order.run, "tea", id="bundled")
        await fa.get_handle("bundled").signal(Order.approve)
        async with fa.saga() as saga:
            await self.wrap(saga)
        await fa.supervise(fa.call(Tour.run), max_restarts=2, within=60)
        return [await order.result(), await fa.execute_child(Tour.run, timeout=60)]

    async def wrap(self, saga: fa.Saga) -> None:
        fa.deprecate_patch("paper")
        item = "box" if fa.patched("boxes") else "paper"
        await saga.step(charge, item, undo=lambda item: charge(f"refund of {item}"))
        saga.drop_compensations()


@fa.workflow
class Refund:
    def __init__(self) -> None:
        self.cents = 0
        self.approval: fa.Promise[bool] = fa.promise(bool)

    async def run(self) -> int:
        return self.cents if await self.approval.wait() else 0

    @fa.update
    def claim(self, cents: int) -> str:
        self.cents += cents
        return self.approval.token

    @claim.validator
    def _(self, cents: int) -> None:
        if cents <= 0:
            raise ValueError("nothing to refund")


async def use_updates(client: fa.Client) -> None:
    refund = client.get_handle("refund-1", workflow=Refund.run)
    start: fa.Call = fa.call(Refund.run)
    token = await refund.update(Refund.claim, 450, id="request-1", start=start)
    assert fa.Message.resolve(token, True).id == refund.id
    assert isinstance(await expect(fa.UpdateFailed, refund.update(Refund.claim, 0)), ValueError)
    assert await client.resolve(token, True)
    assert not await client.reject(token, fa.PromiseRejected("too late"))
    assert await refund.result() == 450


pages = fa.Stream("pages", int)


@fa.step(heartbeat=30)
def print_pages(count: int) -> None:
    for page in range(fa.last_heartbeat(int) or 0, count):
        pages.send(page)
        fa.heartbeat(page + 1)


async def use_streams(client: fa.Client) -> None:
    run = await client.start(print_pages.run, 3)
    reader: fa.StreamReader[int] = run.stream(pages, after=1)
    assert [page async for page in reader] == [1, 2]


@fa.actor(idle=600)
class Visits:
    def __init__(self) -> None:
        self.counts = fa.Map[str, int]()
        self.recent = fa.Log[str]()

    @fa.update
    def add(self, page: str) -> int:
        self.counts[page] = self.counts.get(page, 0) + 1
        self.recent.append(page)
        fa.remind(self.leave, after=1800)
        return self.counts[page]

    @fa.signal
    def leave(self) -> None:
        self.recent.drop(len(self.recent))

    @fa.signal
    def forget(self) -> None:
        fa.delete_actor()


@fa.workflow
class Visit:
    async def run(self, visitor: str) -> int:
        if fa.workflow_info().history_is_long:
            fa.continue_as_new(self.run, arguments=lambda: (visitor,))
        visits: fa.ActorRef[Visits] = fa.get_actor(Visits, visitor)
        return await visits.update(Visits.add, "/tour")


async def redeliver_signals(actor: fa.ActorHandle[Visits]) -> None:
    failed: list[fa.FailedMessage] = await actor.failed_messages()
    for message in failed:
        await (actor.redeliver(message) if message.kind == "signal" else actor.discard(message))


async def visit(client: fa.Client) -> int:
    ann: fa.ActorHandle[Visits] = client.get_actor(Visits, "ann")
    return await ann.update(Visits.add, "/tea")


async def reorder(item: str) -> None:  # part of a workflow
    fa.set_attributes(stage="reordering")
    brief = fa.Retention(completed=3600)
    await fa.start_child("Order", item, attributes={"item": item}, retention=brief)


async def stalled_queues(client: fa.Client) -> list[fa.Problem]:
    return [each for each in (await client.status()).problems if each.kind == "queue_stalled"]


async def unused_versions(client: fa.Client) -> list[fa.VersionUse]:
    return [use for use in await client.versions() if not use.open]


@fa.workflow
class Stocktake:
    async def run(self) -> str:
        return f"counted at {fa.scheduled_time()}"


@fa.workflow
async def on_failure(run: fa.FailedRun) -> bool:
    return run.status is fa.RunStatus.PARKED and not fa.is_replaying()


assert fa.App([], on_failure=on_failure, searchable=["tenant"]).registered

counts = fa.Queue("counts", concurrency=5, rate=fa.Rate(100, per=60))


async def use_blobs() -> None:
    films = fa.Blobs("films")
    blob: fa.Blob[bytes] = await films.put(b"frames")
    assert await films.get(blob) == b"frames"
    assert issubclass(fa.BlobLost, fa.NonRetryableError)


async def use_backups(client: fa.Client) -> None:
    assert fa.App([], backups=fa.Backups("backups", cron="0 * * * *", keep=48)).schedules
    backup: fa.Backup = await client.backup("backups", keep=1)
    assert backup.size_bytes > 0


async def use_queues(client: fa.Client) -> None:
    await client.execute(Stocktake.run, queue=counts)
    queue: fa.QueueView = await client.queues.describe(counts)
    await client.queues.change(counts, key="depot", rate_per_key=fa.Rate(1, per=60))
    depot: fa.QueueKeyView = (await client.queues.keys(counts))[0]
    await client.schedules.put(fa.Schedule("yearly", fa.call(Stocktake.run), cron="0 6 2 1 *"))
    schedule: fa.ScheduleView = await client.schedules.describe("yearly")
    assert (queue.waiting, depot.running, schedule.missed) == (0, 0, 0)


g = fa.Graph("restock", str)
Restock = g.returns(g.step(charge, g.input), g.step(make_label, g.input))
assert issubclass(Restock, fa.GraphWorkflow)
assert Restock.mermaid().startswith("flowchart")


async def use_graph(client: fa.Client) -> None:
    run = await client.start(Restock.run, "tea")
    assert await run.result() == ("tea is paid", b"tea")
    progress: list[fa.NodeProgress] = await run.query(Restock.progress)
    assert progress[1] == fa.NodeProgress("charge", "done", after=["input"])
    outcome = await client.execute(Ship.run, ["tea", "milk"])
    assert outcome.outputs == ["tea is paid", "milk is paid"]


async def all_items(_: dict[str, str], items: list[str]) -> fa.flows.NextAll[str]:
    return fa.flows.NextAll(items)


pay = fa.flows.task(charge)
Ship = fa.flows.flow("ship", all_items, fa.flows.edge(all_items, pay), context={})


@asynccontextmanager
async def lifespan() -> AsyncIterator[dict[str, int]]:
    yield {"tea": 450}  # open clients and pools before this line, and close them after it


app = fa.App(
    [Order, Tour, Bundle, Restock, Ship, Stocktake, read_price], lifespan=lifespan, queues=[counts]
)


@app.task(retry_on=[ConnectionError])
def send_receipt(to: str) -> str:
    return f"sent to {to}"


receipt_task: fa.Task[[str], str] = send_receipt.using(priority=1)
assert receipt_task("ada") == "sent to ada"


async def run_nodes() -> None:
    config = fa.NodeConfig(data=Path("data"), listen="127.0.0.1:0", bootstrap=True, on_event=print)
    async with fa.Node(app, config, fa.World()) as node:
        await use_client(node.client)
        async with fa.Worker(fa.App([render]), node.address, slots=2) as worker:
            assert worker.labels == ("gpu",)
        async with fa.connect(node.address) as client:
            await use_cluster(client.cluster)
    async with fa.local_cluster(app, data=Path("three"), size=3) as nodes:
        assert len(nodes) == 3


async def use_client(client: fa.Client) -> None:
    order: fa.WorkflowHandle[str] = await client.start(Order.run, "tea", id="order-1")
    assert not await order.query(Order.is_approved)
    assert not await order.retry_now()  # no step waits for its next attempt
    await order.signal(Order.approve)
    assert await order.result(timeout=30) == "tea is paid"
    assert (await order.describe()).status is fa.RunStatus.COMPLETED
    assert (await order.history())[0].kind == "started"
    assert (await client.list(status=fa.RunStatus.COMPLETED)).total == 1
    orders: fa.Selection = client.select(type=Order, id_prefix="order-")
    client.select(attributes={"amount": fa.Range(ge=100)}, parent="p", error_type=ValueError)
    assert [run.workflow_id async for run in orders] == ["order-1"]
    assert "2 more" in await client.execute(Tour.run)
    assert "tea is paid" in await client.execute(Bundle.run)
    assert await client.execute(read_price.run, "tea") == 450

    stock: fa.ClusterVariable[int] = client.variable("stock", int)
    await stock.set(7)
    assert await stock.update(lambda old: (old or 0) - 1) == 6
    assert callable(fa.web.asgi(client, allow=lambda _: True))
    assert callable(fa.web.api(client, fa.App([]), allow=lambda _: True))
    await use_graph(client)
    await use_updates(client)
    await use_streams(client)
    await use_queues(client)
    await use_blobs()
    await use_backups(client)
    deleting: fa.BulkOperation = await client.select(type=Stocktake).begin("delete")
    report: fa.BulkReport = await deleting.wait()
    assert report.changed == 1
    await see_errors(client)


async def use_cluster(cluster: fa.Cluster) -> None:
    view = await cluster.view()
    assert [node.state for node in view.nodes] == ["member"]


def use_threads(address: str) -> None:
    flows = fa.sync.connect(address)
    order = flows.start(Order.run, "milk")
    order.signal(Order.approve)
    assert order.result(timeout=30) == "milk is paid"
    assert [event.kind for event in order.events()][-1] == "completed"


def run_script() -> None:
    config = fa.NodeConfig(data=Path("script"), listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(app, config) as node:
        assert "2 more" in node.client.execute(Tour.run)
        with fa.sync.Worker(fa.App([render]), node.address):
            use_threads(node.address)


@fa.step(retry=fa.FAIL_ON_ERROR, start_to_close=0.01)
async def hang() -> None:
    await trio.sleep_forever()


@fa.step
async def refuse() -> None:
    raise fa.NonRetryableError("the card is stolen")


@fa.workflow(version=1)
class Trouble:
    async def run(self, kind: str) -> str:
        match kind:
            case "hang":
                try:
                    await hang()
                except fa.StepTimedOut as error:
                    return error.kind
            case "refuse":
                await refuse()
            case "trio":
                await trio.sleep(1)
        await fa.sleep_forever()
        return ""

    @fa.query
    def divide(self) -> float:
        return 1 / 0

    @fa.query
    def change(self) -> None:
        fa.uuid4()


app = fa.App(
    [Order, Tour, Restock, Ship, Trouble, Refund, Bundle, Stocktake, print_pages, read_price],
    lifespan=lifespan,
    queues=[counts],
)


async def expect(error: type[fa.FlowactorError], call: Awaitable[object]) -> BaseException | None:
    try:
        await call
    except error as raised:
        return raised.__cause__
    raise AssertionError(f"{error.__name__} was not raised")


async def see_errors(client: fa.Client) -> None:
    await expect(fa.UnknownWorkflowType, client.start("Nothing"))
    await expect(fa.InvalidInput, client.start("Order", 5))
    await expect(fa.UnencodableValue, client.start("Order", object()))
    await expect(fa.AlreadyExists, client.start(Order.run, "milk", id="order-1"))
    await expect(fa.AlreadyClosed, client.get_handle("order-1").signal(Order.approve))
    await expect(fa.NotFound, client.get_handle("order-2").describe())

    run = await client.start(Trouble.run, "")
    await expect(fa.DeadlineExceeded, run.result(timeout=0))
    await expect(fa.QueryFailed, run.query(Trouble.divide))
    await expect(fa.ReadOnlyViolation, run.query(Trouble.change))
    await run.cancel()
    await expect(fa.WorkflowCancelled, run.result())
    run = await client.start(Trouble.run, "")
    await run.terminate()
    await expect(fa.WorkflowTerminated, run.result())
    await expect(fa.WorkflowTimedOut, client.execute(Trouble.run, "", timeout=0.01))

    assert await client.execute(Trouble.run, "hang") == "start_to_close"
    cause = await expect(fa.WorkflowFailed, client.execute(Trouble.run, "refuse"))
    assert isinstance(cause, fa.NonRetryableError)
    cause = await expect(fa.WorkflowFailed, client.execute(Trouble.run, "trio"))
    assert isinstance(cause, fa.ForeignAwait)


def what_to_do(error: fa.FlowactorError) -> str:
    match error:
        case fa.KeyMissing() | fa.UnsealError():
            return "check the key file"
        case fa.Unavailable() | fa.Overloaded() | fa.DeadlineExceeded():
            return "wait and retry"
        case fa.SessionExpired():
            return "find out whether it happened, then decide"
        case fa.Refused() | fa.StorageError() | fa.WorldError():
            return "look at the node's log"
        case fa.VersionMismatch():
            return "read the variable again"
        case fa.Forbidden():
            return "ask for the role that the message names"
        case fa.ConfigurationError() | fa.WorkflowMisuse() | fa.CallerError():
            return "change the call"
        case fa.StepOutcomeUnknown() | fa.WorkerLost():
            return "check whether the step had its effect"
        case fa.StepFailed() | fa.StepError() | fa.RunError():
            return "look at the run's history"
        case fa.DeterminismViolation():
            return "give the changed workflow a new version"
        case fa.FlowStalled():
            return "add an edge for the value that the message names"
        case fa.EndlessLoop():
            return "wait for something in the loop that the message names"
    return "report it"


assert what_to_do(fa.Overloaded("1,000 runs wait")) == "wait and retry"

# Functions and scripts


@fa.step
def fetch_page() -> int:
    if fa.step_info().attempt == 1:
        raise fa.RetryAfter(0)
    return fa.step_info().attempt


@fa.workflow
async def crawl() -> int:
    return await fetch_page.options(start_to_close=30)()


assert isinstance(crawl, fa.WorkflowFunction)


class Sku:
    def __init__(self, code: str) -> None:
        self.code = code


fa.register_converter(Sku, encode=lambda sku: sku.code, decode=Sku)


@fa.changed(renamed={"cents": "balance"}, removed=["note"])
@dataclass
class Wallet:
    balance: int = 0


assert fa.decode_value(fa.encode_value(Sku("a1"), Sku), Sku).code == "a1"


@fa.step
async def check_own_run(sku: Sku) -> str:
    run = await fa.step_client().get_handle(fa.step_info().workflow_id).describe()
    return f"{sku.code} is {run.status.value}"


@fa.workflow
async def audit() -> str:
    return await check_own_run(Sku("tea"))


@contextmanager
def name_the_caller(call: fa.Invocation) -> Iterator[None]:
    with fa.context(caller=call.name):
        yield


@fa.step
def read_context() -> dict[str, str]:
    return fa.current_context()


if __name__ == "__main__":
    trio.run(run_nodes)
    run_script()
    assert fa.run(crawl) == 2
    with fa.context(tenant="acme"):
        seen = fa.run(read_context.run, app=fa.App([read_context], around=[name_the_caller]))
    assert seen == {"caller": "read_context", "tenant": "acme"}
    assert fa.run(audit) == "tea is running"
