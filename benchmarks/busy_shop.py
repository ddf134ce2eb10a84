"""A data directory with a month of a shop's work: orders, refunds, imports and keyed actors.

A real node executes one model of each kind of run, and all open runs. The closed runs and the idle
actors are copies of the models' rows, with their own ids, times, attributes and parents. Copying
takes seconds, where executing them would take many minutes.
"""

import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import apsw

import flowactor as fa
from flowactor.codec import records
from flowactor.identity import slot_of
from flowactor.machine import TABLES
from flowactor.machine.messages.kinds import Address
from flowactor.machine.retention.attributes import Filing, encode_attributes, text_of
from flowactor.storage.file_names import state_file

SECOND = 10**9
MONTH_NS = 30 * 86_400 * SECOND
TENANTS = ["acme"] * 10 + ["globex"] * 6 + ["initech", "umbrella", "tea-house", "hooli"]
LARGE_IMPORT = "import-all-products"
"""The parent of a tenth of all runs."""


class CardDeclined(fa.NonRetryableError):
    pass


class OutOfStock(fa.NonRetryableError):
    pass


@dataclass
class Purchase:
    customer: str
    items: dict[str, int]
    cents: int


@fa.step(retry=fa.RetryPolicy(initial_interval=86_400, maximum_interval=86_400))
async def charge_card(purchase: Purchase, outcome: str) -> str:
    if outcome == "declined":
        raise CardDeclined(f"the card of {purchase.customer} has expired")
    if outcome == "sold out":
        raise OutOfStock("only 3 of 12 cups are in stock")
    if outcome == "retrying":
        raise ConnectionError("payments.example: 503 Service Unavailable")
    return f"pay_{purchase.cents}"


@fa.step
async def store_row(number: int) -> int:
    return number


@fa.workflow
async def process_order(purchase: Purchase, outcome: str) -> str:
    payment = await charge_card(purchase, outcome)
    await fa.wait_condition(lambda: outcome != "waiting")
    return payment


@fa.workflow
async def refund(purchase: Purchase, outcome: str) -> str:
    return await charge_card(purchase, outcome)


@fa.workflow
async def import_product(number: int) -> int:
    if number < 0:
        raise ValueError("the column 'price' is empty")
    return await store_row(number)


@fa.workflow
async def import_catalog(children: int) -> int:
    calls = (fa.execute_child(import_product, number) for number in range(children))
    return len(await fa.gather(*calls))


@fa.workflow
async def rebuild_index(steps: int) -> int:
    return len(await fa.gather(*(store_row(number) for number in range(steps))))


@fa.actor
@dataclass
class Cart:
    customer: str
    prices: list[int] = field(default_factory=list)

    @fa.signal
    def add(self, price: int) -> None:
        if price < 0:
            raise ValueError(f"{price} is not a valid price")
        self.prices.append(price)


@fa.actor(idle=0.1)
@dataclass
class Account:
    customer: str
    points: int = 0

    @fa.update
    def earn(self, points: int) -> None:
        self.points += points


app = fa.App([process_order, refund, import_product, import_catalog, rebuild_index, Cart, Account])


def config_of(data: Path) -> fa.NodeConfig:
    return fa.NodeConfig(data=data, listen="127.0.0.1:0", bootstrap=True, web="127.0.0.1:0")


def attributes_of(random: Random, started: datetime) -> dict[str, Any]:
    """No run of ``acme`` is in the region ``us``, although each matches about half of the runs."""
    tenant = random.choice(TENANTS)
    return {
        "tenant": tenant,
        "region": "eu" if tenant == "acme" else "us",
        "customer": f"c-{random.randrange(20_000):05}",
        "amount": round(random.lognormvariate(4, 1), 2),
        "due": (started + timedelta(days=random.randrange(1, 15))).replace(microsecond=0),
    }


def execute_models(client: fa.sync.Client) -> None:
    random, purchase = Random(1), Purchase("Tea House Ltd", {"teapot": 2, "cup": 12}, 61_903)
    client.get_actor(Account, "model").update(Account.earn, 120)
    closing_runs = [
        client.start(workflow, purchase, outcome, id=f"{name} {outcome}")
        for name, workflow in (("order", process_order), ("refund", refund))
        for outcome in ("paid", "declined", "sold out")
    ]
    closing_runs += [
        client.start(process_order, purchase, "waiting", id="order cancelled"),
        client.start(import_product, 1, id="product stored"),
        client.start(import_product, -1, id="product refused"),
        client.start(import_catalog, 0, id=LARGE_IMPORT),
        client.start(import_catalog, 200, id="200-children"),
        client.start(rebuild_index, 20, id="20-steps"),
        client.start(rebuild_index, 2000, id="2000-steps"),
    ]
    for number in range(300):
        outcome = "waiting" if number % 8 else "retrying"
        attributes = attributes_of(random, datetime.now(UTC))
        client.start(process_order, purchase, outcome, id=f"open-{number}", attributes=attributes)
    for number in range(30):
        client.get_actor(Cart, f"c-{number:05}").signal(Cart.add, 450 if number % 10 else -1)
    client.get_handle("order cancelled").cancel("the customer ordered twice")
    for run in closing_runs:
        run.wait(600)
    while client.get_handle("Account/model").describe().reason != "idle":
        time.sleep(0.1)


class Copy(NamedTuple):
    model: str
    workflow_id: str
    parent: str = ""


def copies(count: int, random: Random) -> Iterator[Copy]:
    """Oldest first: ``count`` closed runs, and a tenth as many actors."""
    outcomes = ["paid"] * 46 + ["declined"] * 3 + ["sold out"]
    for number in range(count):
        product = "product stored" if random.random() < 0.98 else "product refused"
        if number % 1000 == 0:
            yield Copy(LARGE_IMPORT, f"import-{number // 1000}")
        elif number % 10 == 1:
            yield Copy(product, f"product-{number:07}", LARGE_IMPORT)
        elif number % 20 == 2:
            yield Copy(product, f"product-{number:07}", f"import-{number // 1000}")
        elif number % 10 == 3:
            yield Copy(f"refund {random.choice(outcomes)}", f"refund-{number:07}")
        else:
            yield Copy(f"order {random.choice([*outcomes, 'cancelled'])}", f"order-{number:07}")
        if number % 10 == 0:
            yield Copy("Account/model", f"Account/c-{number // 10:05}")


class Copier:
    """Writes copies of runs into the state file of a stopped node."""

    def __init__(self, state: apsw.Connection) -> None:
        self._state, self._random = state, Random(2)
        self._models: dict[str, dict[str, list[dict[str, Any]]]] = {}
        self._parents = dict(state.execute("SELECT workflow_id, run_id FROM runs"))
        self._rows: dict[str, list[tuple[Any, ...]]] = defaultdict(list)

    def _model(self, workflow_id: str) -> dict[str, list[dict[str, Any]]]:
        if workflow_id not in self._models:
            model = self._models[workflow_id] = {}
            for table in TABLES:
                names = [name for name, _ in table.key + table.columns]
                sql = f"SELECT * FROM {table.name} WHERE run_id = ?"  # noqa: S608
                if "run_id" in names:
                    rows = self._state.execute(sql, (self._parents[workflow_id],))
                    if found := [dict(zip(names, row, strict=True)) for row in rows]:
                        model[table.name] = found
        return self._models[workflow_id]

    def add(self, copy: Copy, started_ns: int) -> None:
        model, random = self._model(copy.model), self._random
        (run,) = model["runs"]
        run_id, slot = f"{random.getrandbits(128):032x}", slot_of(copy.workflow_id)
        took_ns = int(random.lognormvariate(0.5, 1) * SECOND)
        own = {"run_id": run_id, "workflow_id": copy.workflow_id, "slot": slot}
        own |= {"started_ns": started_ns, "closed_ns": run["closed_ns"] and started_ns + took_ns}
        for table, rows in model.items():
            for row in rows:
                if "stamp_ns" in row:
                    own["stamp_ns"] = row["stamp_ns"] - run["started_ns"] + started_ns
                self._rows[table].append(tuple(map(own.get, row, row.values())))
        if copy.model == LARGE_IMPORT:
            self._parents[copy.workflow_id] = run_id
        elif copy.parent:
            parent = Address(copy.parent, self._parents[copy.parent], ((), "import_product", 0))
            self._rows["relations"].append((slot, run_id, 0, 0, 0, 0, records.encode(parent)))
        elif run["version"]:
            started = datetime.fromtimestamp(started_ns / SECOND, UTC)
            attributes = encode_attributes(attributes_of(random, started))
            self._rows["filings"].append((run_id, "", records.encode(Filing(attributes))))
            place = (run["type"], run["status"], started_ns)
            self._rows["attributes"] += [
                (run_id, name, text_of(value), *place) for name, value in attributes
            ]

    def write(self) -> None:
        for table in TABLES:
            if rows := self._rows.pop(table.name, None):
                sql = f"INSERT INTO {table.name} VALUES ({', '.join('?' * len(rows[0]))})"  # noqa: S608
                self._state.executemany(sql, rows)


def fill(data: Path, count: int) -> None:
    """Create the data directory of a node with ``count`` closed runs, and a few hundred more."""
    with fa.sync.Node(app, config_of(data)) as node:
        execute_models(node.client)
    first_ns = time.time_ns() - MONTH_NS - 60 * SECOND
    with closing(apsw.Connection(str(data / state_file(1, 0)))) as state:
        state.pragma("cache_size", -400_000)
        copier, planned = Copier(state), list(copies(count, Random(3)))
        with state:
            for number, copy in enumerate(planned):
                copier.add(copy, first_ns + MONTH_NS * number // len(planned))
                if number % 10_000 == 0:
                    copier.write()
            copier.write()
