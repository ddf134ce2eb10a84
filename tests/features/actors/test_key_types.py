"""The keys of a ``Map`` come back with their declared type."""

import enum
from dataclasses import dataclass, field
from typing import Annotated, Literal, NamedTuple, NewType
from uuid import UUID

import pytest

import flowactor as fa
from flowactor.machine.actors.rows import StatePage
from flowactor.machine.actors.state_rows import StateRows
from flowactor.machine.commands import EndMessage
from flowactor.workflow import definition_of
from flowactor.workflow.keyed.collections import UnreadableState
from flowactor.workflow.keyed.state import ActorObject
from tests.released.recordings import recording


class Color(enum.StrEnum):
    RED = "red"


class Size(str, enum.Enum):  # noqa: UP042  # the older spelling has another str()
    LARGE = "L"


class Rank(enum.IntEnum):
    FIRST = 1


class Access(enum.IntFlag):
    READ = 1
    WRITE = 2


class Shelf(NamedTuple):
    color: Color
    row: int


class Sku(str):
    __slots__ = ()


class Ticket(UUID):
    pass


Paint = NewType("Paint", Color)


def actor_with(hint, factory=fa.Map):
    @fa.actor
    @dataclass
    class Store:
        stock: hint = field(default_factory=factory)

        @fa.signal
        def nothing(self) -> None: ...

    fa.App([Store])  # resolves its types
    return Store


def store(cls, rows, key):
    """Add a key in one message. Returns the keys that this message sees."""
    actor = ActorObject(definition_of(cls), "key", rows)
    actor.instance.stock[key] = 1
    writes, cleared = actor.changes()
    rows.apply(EndMessage(1, "", 1, tuple(cleared), tuple(writes.items())))
    return list(actor.instance.stock)


def load(cls, rows):
    return ActorObject(definition_of(cls), "key", rows).instance.stock


def exactly(value):
    """Equal only if the types of all parts are the same."""
    return type(value), list(map(exactly, value)) if isinstance(value, tuple | list) else value


@pytest.fixture
def rows():
    return StateRows(lambda _: StatePage())


@pytest.mark.parametrize(
    ("hint", "key"),
    [
        (Color, Color.RED),
        (Size, Size.LARGE),
        (Rank, Rank.FIRST),
        (Access, Access.READ | Access.WRITE),
        (bool, True),
        (Sku, Sku("a-1")),
        (Ticket, Ticket(int=7)),
        (Shelf, Shelf(Color.RED, 2)),
        (tuple[Rank, tuple[bool, str]], (Rank.FIRST, (False, "x"))),
        (tuple[Color, ...], (Color.RED, Color.RED)),
        (str | Color, Color.RED),
        (Color | str, "blue"),
        (Color | Rank, Rank.FIRST),
        (int | bool, 1),
        (Literal[Color.RED, "x"], Color.RED),
        (Annotated[Color, []], Color.RED),
        (Paint, Color.RED),
    ],
    ids=repr,
)
def test_a_stored_key_has_its_declared_type(rows, hint, key):
    """In the message that adds it and in later ones, however the keys are read."""
    cls = actor_with(fa.Map[hint, int])
    assert exactly(store(cls, rows, key)) == exactly([key])
    stock = load(cls, rows)
    found = [*stock, *stock.keys_from(key), *dict(stock.items()), stock.popitem()[0]]
    assert exactly(found) == exactly([key] * 4)


class InInit:
    def __init__(self) -> None:
        self.stock: fa.Map[Color, int] = fa.Map()

    @fa.signal
    def nothing(self) -> None: ...


class ByCall(InInit):
    def __init__(self) -> None:
        self.stock = fa.Map[Color, int]()


class Inherited(InInit):
    pass


@pytest.mark.parametrize(
    "cls",
    [
        fa.actor(ByCall),
        fa.actor(Inherited),
        actor_with(fa.Map[Color, int] | None),
        actor_with(Annotated[fa.Map[Color, int], "stock"]),
    ],
)
def test_every_way_to_declare_the_type_counts(rows, cls):
    """An equal plain key is converted as well."""
    fa.App([cls])
    assert exactly(store(cls, rows, "red") + list(load(cls, rows))) == exactly([Color.RED] * 2)


def test_keys_keep_their_type_between_a_dict_and_a_map(rows):
    """In both directions of a deployment."""
    plain, mapped = actor_with(dict[Color, int], dict), actor_with(fa.Map[Color, int])
    for cls in (plain, mapped, plain):
        assert exactly(store(cls, rows, Color.RED)) == exactly([Color.RED])


def test_a_map_in_memory_returns_the_keys_that_it_was_given():
    """Like a dict, it needs no declaration for that."""
    keys = [Shelf(Color.RED, 1), Shelf(Color.RED, 2)]
    assert exactly(list(fa.Map(dict.fromkeys(reversed(keys))))) == exactly(keys)


@pytest.mark.parametrize(("hint", "key"), [(Color, "blue"), (bool, 2), (Shelf, ("red",))])
def test_a_key_that_cannot_have_the_type_is_refused(rows, hint, key):
    """If it is stored already, it stays as it is, and the check of a deployment reports it."""
    cls = actor_with(fa.Map[hint, int])
    with pytest.raises(fa.InvalidInput, match=f"Store.stock.* is not a valid {hint.__name__}"):
        store(cls, rows, key)
    store(actor_with(fa.Map[type(key), int]), rows, key)
    assert exactly(list(load(cls, rows))) == exactly([key])
    with pytest.raises(UnreadableState, match="is not a valid"):
        ActorObject(definition_of(cls), "key", rows).read_entries()


@fa.step
async def echo(text: str) -> str:
    return text


@fa.actor
@dataclass
class Wardrobe:
    sizes: fa.Map[Size, int] = field(default_factory=fa.Map)

    @fa.update
    async def describe(self, seconds: float) -> str:
        self.sizes[Size.LARGE] = 1
        text = await echo(repr(next(iter(self.sizes))))
        await fa.sleep(seconds)
        return text


async def begin_describing(c, name):
    with pytest.raises(fa.DeadlineExceeded):
        await c.client(1).get_actor(Wardrobe, "k").update("describe", 60, id=name, timeout=1)


@recording(fa.App([Wardrobe, echo]), level=5)
async def message_with_plain_keys(c):
    await begin_describing(c, "old")


@pytest.mark.long
async def test_a_message_keeps_the_rules_under_which_it_began(autojump_clock, tmp_path):
    """A message that waits during the upgrade replays with plain keys; the next has typed ones."""
    async with message_with_plain_keys.upgraded(tmp_path) as c:
        actor = c.client(1).get_actor(Wardrobe, "k")
        assert await actor.update("describe", 60, id="old") == "'L'"
        await begin_describing(c, "new")
        c.kill(1)
        await c.dead(1)
        await c.start()
        await c.settle()
        actor = c.client(1).get_actor(Wardrobe, "k")
        assert await actor.update("describe", 60, id="new") == repr(Size.LARGE)
