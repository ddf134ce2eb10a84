"""The workflows and actors in the fixtures of data format 7. Frozen, like those of format 1."""

import enum
from dataclasses import dataclass, field
from decimal import Decimal
from typing import NamedTuple

import httpx
import pydantic
import trio

import flowactor as fa
from flowactor.extending import repeatable
from tests.released.workflows_v1 import Outside
from tests.released.workflows_v4 import HOUR, ONCE, Listener, Parcel, book
from tests.released.workflows_v6 import Position, when

# -- values with descriptions ---------------------------------------------------------------------


class Tier(enum.Enum):
    BASIC = enum.auto()
    GOLD = enum.auto()


class Place(NamedTuple):
    city: str
    street: str


@dataclass
class Wallet:
    cents: int
    tier: Tier
    place: Place
    rate: Decimal


@dataclass
class Labeled:
    name: str

    def __post_init__(self) -> None:
        self.label = self.name.upper()


WALLET = Wallet(250, Tier.GOLD, Place("Oslo", "Storgata"), Decimal("1.50"))


@fa.step
async def audit(wallet: Wallet) -> Wallet:
    return wallet


@fa.workflow
async def saving(wallet: Wallet, seconds: int) -> Wallet:
    audited = await audit(wallet)
    await fa.sleep(seconds)
    return audited


@fa.actor(idle=1)
@dataclass
class Safe:
    deposits: int = 0
    wallets: fa.Map[str, Wallet] = field(default_factory=fa.Map)

    @fa.update
    def deposit(self, name: str, wallet: Wallet) -> None:
        self.deposits += 1
        self.wallets[name] = wallet

    @fa.query
    def content(self) -> tuple[int, dict[str, Wallet]]:
        return self.deposits, dict(self.wallets)


# -- identities -----------------------------------------------------------------------------------


def same(text: str) -> str:
    return text


@fa.step(retry=ONCE)
async def charge(what: str) -> str:
    """Returns its idempotency key, and fails if an earlier attempt had another key."""
    key = fa.step_info().idempotency_key
    if key != await fa.compute("key", same, key):
        raise ValueError("the idempotency key has changed")
    if what.startswith("slow") and not Outside.ready:
        await trio.sleep_forever()
    return f"{what}: {key}"


async def derived(what: str) -> str:
    """Everything that derives from the identity of the calling task."""
    return f"{await charge(what)} {fa.random().random()} {fa.uuid4()}"


@fa.workflow
async def installment(what: str) -> str:
    return await derived(what)


@fa.workflow
class Billing:
    """Continues as new, and then calls steps in its main task, in handlers and in children."""

    def __init__(self) -> None:
        self.notes: list[str] = []
        self.approval = fa.promise(bool)

    async def run(self, is_first: bool) -> list[str]:
        if is_first:
            fa.continue_as_new(self.run, False)
        child = await fa.start_child(installment, "slow child")
        self.notes += [await derived("slow main"), child.id, await child.result()]
        await self.approval.wait()
        self.notes += [self.approval.token, await fa.execute_child(installment, "later child")]
        return sorted(self.notes)

    @fa.signal
    async def tip(self, what: str) -> None:
        self.notes.append(await derived(what))
        await fa.get_actor(Account, "ann").signal(Account.pay, f"share of {what}")

    @fa.update
    async def add(self, what: str) -> str:
        return await derived(what)

    @fa.query
    def token(self) -> str:
        return self.approval.token


@fa.actor(idle=1)
@dataclass
class Account:
    notes: fa.Log[str] = field(default_factory=fa.Log)

    @fa.signal
    async def pay(self, what: str) -> None:
        if what == "bounced" and not Outside.ready:
            raise ValueError("the check has bounced")
        self.notes.append(await derived(what))

    @fa.update
    async def subscribe(self, what: str) -> str:
        fa.remind(self.pay, f"renewal of {what}", after=HOUR)
        await fa.start_child(installment, f"first of {what}", on_end=self.ended)
        return await derived(what)

    @fa.update
    def poke(self) -> None:
        """Only makes the history longer."""

    @fa.signal
    async def ended(self, child: fa.RunHandle[str]) -> None:
        self.notes.append(f"{child.id} {await child.result()} {await derived('receipt')}")

    @fa.query
    def content(self) -> list[str]:
        return sorted(self.notes)


async def conclude(client: fa.Client) -> dict[str, object]:
    """Finish the runs, an hour after the fixtures were taken. Returns the keys, random numbers,
    tokens and ids that they got. These must be the same in every version, even after a restore.
    """
    billing = client.get_handle("billing", workflow=Billing.run)
    ann, bob = (client.get_actor(Account, key) for key in ("ann", "bob"))
    await billing.signal(Billing.tip, "later tip", id="later")
    found: dict[str, object] = {"update": await billing.update(Billing.add, "extra", id="extra")}
    await ann.signal(Account.pay, "reused again", id="old")
    await client.get_actor(Account, "cy").signal(Account.pay, "first", id="first")
    await trio.sleep(10)
    await client.resolve(await billing.query(Billing.token), True)
    found["billing"] = await billing.result()
    again = await client.start(repeatable(fa.call(installment, "again"), "key"), id="again")
    found["again"] = [again.run_id, await again.result()]
    for name in ("charging", "lent"):
        found[name] = await client.get_handle(name).result()
    for name, actor in {"ann": ann, "bob": bob, "cy": client.get_actor(Account, "cy")}.items():
        found[name] = await actor.query(Account.content)
    return found


# -- checkpoints, workers and errors --------------------------------------------------------------


async def answer(question: str) -> str:
    return f"{question} {await when()}"


@fa.step(retry=ONCE)
async def survey(questions: list[str]) -> list[str]:
    """Is interrupted between its second checkpoint and its second heartbeat."""
    answers = []
    for number in range(fa.last_heartbeat(int) or 0, len(questions)):
        answers.append(await fa.compute("ask", answer, questions[number]))
        if number == 1 and not Outside.ready:
            await trio.sleep_forever()
        fa.heartbeat(number + 1)
    return answers


@fa.step(on="gpu")
async def lent() -> str:
    """A worker holds it when the nodes end."""
    key = fa.step_info().idempotency_key
    first = await fa.compute("key", same, key)
    if not Outside.ready:
        await trio.sleep_forever()
    return f"{first} {key}"


class LineDownError(Exception):
    """Has an attribute that cannot be stored."""


@fa.step(retry=ONCE)
async def fail(how: str) -> None:
    if how == "validation":
        Position.model_validate({"title": "tea", "price": "free"})
    if how == "http":
        request = httpx.Request("POST", "http://bank.test/charges")
        httpx.Response(402, json={"code": "declined"}, request=request).raise_for_status()
    error = LineDownError("the line is down")
    error.line = trio.Event()  # type: ignore[attr-defined]
    raise error


@fa.workflow
async def catching() -> list[object]:
    """Reads the errors of its steps again in every replay."""
    found: list[object] = []
    try:
        await fail("validation")
    except pydantic.ValidationError as error:
        found += [[each["type"], *each["loc"]] for each in error.errors()]
    try:
        await fail("http")
    except httpx.HTTPStatusError as error:
        found += [error.response.status_code, error.response.json(), str(error.request.url)]
    try:
        await fail("attribute")
    except LineDownError as error:
        found.append(hasattr(error.line, "upper"))  # type: ignore[attr-defined]
    await fa.sleep(HOUR)
    return found


@fa.workflow
async def adopting(child: str) -> str:
    return await fa.execute_child(book.run, "room", id=child)


@fa.workflow
async def orphan() -> str:
    """The nodes no longer have its code when they end."""
    await fa.sleep(26 * HOUR)
    return "found"


YEARLY = fa.Schedule("yearly", fa.call(saving, WALLET, 0), cron="0 0 1 1 *")
CODE = (
    *(saving, Safe, charge, installment, Billing, Account, survey, lent, catching, adopting),
    *(Listener, Parcel, book),
)
APP = fa.App([*CODE, orphan], schedules=[YEARLY], release=7)
APP_WITHOUT_ORPHAN = fa.App(CODE, schedules=[YEARLY], release=7)
ACTORS = ("Account/", "Safe/")
REQUESTS = {
    "/workflows/Listener/start?id=web": {},
    "/workflows/Listener/signals/say?id=web": {"word": "hello"},
    "/workflows/Listener/updates/add?id=web": {"word": "again"},
    "/workflows/installment/start?id=posted": {"what": "posted"},
    "/workflows/Billing/updates/add?id=billing&wait=1": {"what": "slow fee"},
}
"""The paths and bodies of requests to the HTTP API, each with the idempotency key "once"."""
