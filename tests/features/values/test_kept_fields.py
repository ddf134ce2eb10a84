"""A stored field that its class lacks stays with its object, without a declaration."""

from functools import partial
from random import Random

import pytest
import trio

import flowactor as fa
from flowactor.codec.changes.differences import noting_differences
from flowactor.codec.changes.kept_fields import FieldWouldBeLost
from flowactor.codec.payloads import api as payloads
from flowactor.testing import check_deployment
from tests.cluster.harness import cluster
from tests.codec.edited_classes import HEADER, SORTS, VALUES, deployed
from tests.features.values.deploying import deploy

KIND = 'Kind = enum.Enum("Kind", "A B C")\n'
FIELDS = {hint: text.replace("{member}", "Kind.B") for hint, text in VALUES.items()}
FIELDS["Any"] = "[Line(Decimal(4)), Kind.C]"


@pytest.fixture
def load(monkeypatch):
    return lambda source: deployed(HEADER + KIND + source, monkeypatch)


def version(sort, item, **hints):
    """The source of ``Thing``, whose fields besides ``number`` are optional."""
    form = "{}: NotRequired[{}]" if sort == "typed_dict" else "{}: Optional[{}] = None"
    fields = "".join(f"\n    {form.format(*each)}" for each in hints.items())
    return f"{SORTS[sort]}\n    number: int{fields}\nThings = list[{item}]\n"


def rewritten(data, hint, change):
    with noting_differences() as found:
        value = change(payloads.decode_payload(data, hint, "value", keeps_type=True))
    encode = partial(payloads.encode_exact, value, hint, "value")
    data = payloads.replacement_of(data, encode, hint, "value", found.kept)
    found.kept.check("value")
    return data


def number_of(thing):
    return thing["number"] if type(thing) is dict else thing.number


@pytest.mark.long
@pytest.mark.parametrize("sort", [sort for sort in SORTS if sort != "open_model"])
def test_fields_stay_with_their_objects(load, sort):
    """Older code reorders, adds and deletes objects. Newer code then finds each one unchanged."""
    rng = Random(sort)
    for hint, text in FIELDS.items():
        other, is_tagged = rng.choice(list(FIELDS)), sort not in ("named_tuple", "typed_dict")
        item = rng.choice(["Thing", "Thing | None", "Thing | Line", *["Any"] * is_tagged])
        source = version(sort, item, gone=hint, stays=other, last="int")
        make = f"make = lambda n: Thing(number=n, gone={text}, stays={FIELDS[other]}, last=-n)"
        new = load(source + make)
        data = payloads.encode_exact([*map(new.make, range(5))], new.Things, "value")
        old, sizes = load(version(sort, item, stays=other)), []
        for change in (
            lambda things: rng.sample(things, 4),
            lambda things: [old.Thing(number=9), *things],  # noqa: B023
            *[lambda things: things[::-1]] * 2,
        ):
            data = rewritten(data, old.Things, change)
            sizes.append(len(data))
        assert sizes[-1] <= sizes[-2] + 8, "the description does not grow"
        order = [*map(number_of, payloads.decode_payload(data, old.Things, "value"))]
        with pytest.raises(FieldWouldBeLost, match="would erase that field"):
            rewritten(data, old.Things, lambda things: [old.Thing(number=8), *things[2:]])  # noqa: B023
        later = load(version(sort, item, stays=other, added="int"))
        data = rewritten(data, later.Things, lambda things: things)
        new = load(source + make)
        expected = [new.Thing(number=9) if n == 9 else new.make(n) for n in order]
        assert payloads.decode_payload(data, new.Things, "value") == expected, hint


WALLETS = """
@dataclasses.dataclass
class Wallet:
    cents: int = 0
    note: Decimal = Decimal(0)

def paid(wallet):
    wallet.cents += 1
    return wallet

@fa.actor
class Bank:
    main: Wallet = Wallet()
    others: fa.Map[str, Wallet] = fa.Map()

    @fa.update
    def open(self, wallet: Wallet) -> None:
        self.main = self.others["a"] = wallet

    @fa.update
    def pay(self) -> None:
        self.main, self.others["b"] = paid(self.others.pop("a")), self.main
        self.others["c"] = Wallet()

    @pay.validator
    def check(self) -> None:
        assert self.main.cents

    @fa.query
    def read(self) -> list[Wallet]:
        return [self.main, *self.others.values()]

@fa.workflow
async def saving(wallet: Wallet) -> Wallet:
    await fa.sleep(100)
    return wallet if wallet.cents == 8 else fa.continue_as_new(saving, paid(wallet))

app = fa.App([Bank, saving])
"""


async def test_a_removed_field_needs_no_declaration(tmp_path, autojump_clock, load):
    """Actors, runs and variables continue, and the field is there when it is deployed again."""
    new = load(WALLETS)
    async with cluster(tmp_path, new.app, 1, seconds=1000) as c:
        wallet = new.Wallet(5, new.Decimal("1.5"))
        await c.client(1).get_actor("Bank", "a").update("open", wallet)
        await c.client(1).start(new.saving, wallet, id="saving")
        await c.client(1).variable("wallet", new.Wallet).set(wallet)
        old = load(WALLETS.replace("    note: Decimal = Decimal(0)\n", ""))
        report = await check_deployment(old.app, c.client(1))
        assert report.is_safe
        assert "would be parked if it stored a copy" in str(report)
        client = await deploy(c, old)
        await client.get_actor("Bank", "a").update("pay")
        await client.variable("wallet", old.Wallet).update(old.paid)
        await trio.sleep(220)
        assert (await client.get_handle("saving").describe()).status is fa.RunStatus.RUNNING
        client = await deploy(c, new := load(WALLETS))
        wallets = [new.Wallet(cents, new.Decimal("1.5")) for cents in (6, 5, 8)]
        assert await client.get_actor(new.Bank, "a").query(new.Bank.read) == [
            *wallets[:2],
            new.Wallet(),
        ]
        assert await client.variable("wallet", new.Wallet).get() == wallets[0]
        assert (await client.get_handle("saving").result())["note"] == "1.5"
