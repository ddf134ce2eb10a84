"""A field that has moved to another class never silently loses its value."""

import pytest
import trio

import flowactor as fa
from flowactor.codec.changes.classes import collecting_doubts
from flowactor.codec.payloads.api import decode_payload, encode_payload
from flowactor.levels import GUARDED_MOVES
from flowactor.testing import check_deployment
from flowactor.workflow import definition_of
from tests.cluster.harness import cluster
from tests.codec.edited_classes import HEADER, deployed
from tests.features.values.deploying import deploy

HEADS = {
    "dataclass": "@dataclasses.dataclass\nclass {}:",
    "attrs": "@attrs.define\nclass {}:",
    "model": "class {}(pydantic.BaseModel):",
    "named tuple": "class {}(NamedTuple):",
}
CREDIT = "credit: int = 0"
WITH_WALLET = "Account(wallet=Wallet(), credit=900)"
WITHOUT_WALLET = "Account(wallet=None, credit=900)"
IN_UNION = "Account(wallet=Spot(1, dt.date.min), credit=900)"
# The hint of ``wallet``, the stored value, and the new field of ``Wallet``.
MOVES = {
    "renamed": ("Wallet", WITH_WALLET, "cents: int = 0"),
    "with another type": ("Wallet", WITH_WALLET, "amount: Decimal = Decimal(0)"),
    "optional object": ("Wallet | None", WITHOUT_WALLET, CREDIT),
    "optional object, renamed": ("Wallet | None", WITHOUT_WALLET, "cents: int = 0"),
    "empty list": ("list[Wallet]", "Account(wallet=[], credit=900)", "cents: int = 0"),
    "new optional object": ("Wallet", WITH_WALLET, "line: Line | None = None"),
    "member of a union": ("Wallet | Spot", WITH_WALLET, "cents: int = 0"),
    "unused member of a union": ("Wallet | Spot", IN_UNION, CREDIT),
    "zero to another default": ("Wallet", "Account(wallet=Wallet())", "cents: int = 5"),
}
REMOVALS = {
    "nothing is added": ("Wallet", WITH_WALLET, ""),
    "a string is added": ("Wallet", WITH_WALLET, "label: str = ''"),
    "a flag is added": ("Wallet | None", WITHOUT_WALLET, "is_open: bool = True"),
    "the value is the default": ("Wallet", "Account(wallet=Wallet())", "cents: int = 0"),
    "unused member of a union": ("Wallet | Spot", IN_UNION, "cents: int = 0"),
}


@pytest.fixture
def load(monkeypatch):
    return lambda source: deployed(HEADER + source, monkeypatch)


def classes(hint, *, outer="", inner="", head=HEADS["dataclass"], declared=""):
    wallet = f"{head.format('Wallet')}\n    currency: str = 'EUR'\n    {inner}\n"
    return f"{wallet}{declared}\n{head.format('Account')}\n    wallet: {hint}\n    {outer}\n"


def stored(module, value, level=GUARDED_MOVES):
    return encode_payload(eval(value, vars(module)), module.Account, "value", level=level)


def read(module, data):
    with collecting_doubts() as doubts:
        return decode_payload(data, module.Account, "value", keeps_type=True), doubts


@pytest.mark.parametrize("head", HEADS.values(), ids=HEADS)
@pytest.mark.parametrize(("hint", "value", "inner"), MOVES.values(), ids=MOVES)
def test_a_move_is_refused(load, head, hint, value, inner):
    """Unless the removal is declared. An older value is read as before, and only reported."""
    before = load(classes(hint, outer=CREDIT, head=head))
    data, old_data = stored(before, value), stored(before, value, GUARDED_MOVES - 1)
    after = load(classes(hint, inner=inner, head=head))
    with pytest.raises(fa.InvalidInput, match="'credit' was stored in Account, and seems to have"):
        read(after, data)
    account, doubts = read(after, old_data)
    assert type(account) is after.Account
    assert doubts
    assert all(doubt.is_unsafe for doubt in doubts)
    after = load(classes(hint, inner=inner, head=head, declared="@fa.changed(removed=['credit'])"))
    assert read(after, data)[1] == read(after, old_data)[1] == []


@pytest.mark.parametrize(("hint", "value", "inner"), REMOVALS.values(), ids=REMOVALS)
def test_a_removal_stays_harmless(load, hint, value, inner):
    """No new field could have taken the value, or it is that field's default."""
    data = stored(load(classes(hint, outer=CREDIT)), value)
    assert read(load(classes(hint, inner=inner)), data)[1] == []


@pytest.mark.parametrize("parameter", ["cents: int = 0", "other: Line | None = None"])
def test_a_field_that_becomes_a_parameter_is_refused(load, parameter):
    """The stored call has no argument for it."""
    source = "@fa.workflow\nasync def order(account: Account, {}): ..."
    before = load(classes("Wallet", outer=CREDIT) + source.format(""))
    data = definition_of(before.order).run.encode((eval(WITH_WALLET, vars(before)),), {})
    after = load(classes("Wallet") + source.format(parameter))
    with pytest.raises(fa.InvalidInput, match="seems to have moved"):
        definition_of(after.order).run.decode(data)


ORDER = """
@fa.workflow
async def order(account: Account) -> int:
    await fa.sleep(100)
    return account.{}

app = fa.App([order])
"""


async def test_a_run_is_parked_until_the_field_is_back(load, tmp_path, autojump_clock):
    """The check predicts that."""
    source = classes("Wallet", outer=CREDIT) + ORDER.format("credit")
    before = load(source)
    async with cluster(tmp_path, before.app, 1, seconds=1000) as c:
        await c.client(1).start("order", {"wallet": {}, "credit": 900}, id="o")
        await trio.sleep(1)
        after = load(classes("Wallet", inner="cents: int = 0") + ORDER.format("wallet.cents"))
        assert "moved to 'cents' of Wallet" in str(await check_deployment(after.app, c.client(1)))
        client = await deploy(c, after)
        await trio.sleep(200)
        assert (await client.get_handle("o").describe()).status is fa.RunStatus.PARKED
        client = await deploy(c, load(source))
        assert await client.get_handle("o").result() == 900


BANK = """
@fa.actor
class Bank:
    wallet: Wallet | None = None
    account: Account | None = None
    {attribute}

    @fa.update
    def open(self) -> None:
        {change}

app = fa.App([Bank])
"""
# The attribute, the field of ``Account`` and the field of ``Wallet``, before and after.
ACTOR_MOVES = {
    "into an optional object": ((CREDIT, "", ""), ("", "", "cents: int = 0")),
    "out of an object": (("", CREDIT, ""), ("cents: int = 0", "", "")),
    "between attributes": (("", CREDIT, ""), ("", "", "cents: int = 0")),
}


@pytest.mark.long
@pytest.mark.parametrize(("old", "new"), ACTOR_MOVES.values(), ids=ACTOR_MOVES)
async def test_an_actor_is_parked_too(load, tmp_path, autojump_clock, old, new):
    """Its attributes are stored separately, but count as one value."""

    def version(attribute, outer, inner, change):
        bank = BANK.format(attribute=attribute, change=change)
        return load(classes("str", outer=outer, inner=inner) + bank)

    change = "self.credit = 900" if old[0] else "self.account = Account('', 900)"
    async with cluster(tmp_path, version(*old, change).app, 1) as c:
        await c.client(1).get_actor("Bank", "a").update("open")
        assert (await check_deployment(version("", "", "", "pass").app, c.client(1))).is_safe
        after = version(*new, "pass")
        assert "seems to have moved" in str(await check_deployment(after.app, c.client(1)))
