"""A node refuses new input with a field that its class lacks, whatever kind of class that is."""

import pytest
import trio

import flowactor as fa
from flowactor.levels import GUARDED_MOVES
from flowactor.limits import LEVEL
from flowactor.protocol.validation import checked_payload
from flowactor.workflow import definition_of
from tests.cluster.harness import cluster
from tests.codec.edited_classes import HEADER, SORTS, deployed

HEADS = {name: head for name, head in SORTS.items() if name != "open_model"} | {
    "closed_model": "class Thing(pydantic.BaseModel, extra='forbid'):",
    "pydantic_dataclass": "@pydantic.dataclasses.dataclass\nclass Thing:",
}
MODEL = HEADS["model"]
PROGRAM = """
{head}
    tenant: str
    {field}

class Box(pydantic.BaseModel, arbitrary_types_allowed=True):
    thing: Thing

@fa.workflow
async def purge(thing: {hint}) -> str:
    return repr(thing)
"""
DRY_RUN = "dry_run: bool"
THING = "Thing(tenant='a', dry_run=True)"
REFUSED = "Thing has no field 'dry_run'"


@pytest.fixture
def load(monkeypatch):
    def load(field="", head=MODEL, hint="Thing", more=""):
        source = PROGRAM.format(head=head, field=field, hint=hint)
        return deployed(HEADER + source + more, monkeypatch)

    return load


@pytest.fixture
def received(load):
    def received(value, on_client, on_node="", *, level=LEVEL, **options):
        """The input that a run gets, for these versions of the class."""
        client = load(on_client, **options)
        signature = definition_of(client.purge).run
        data = signature.encode((eval(value, vars(client)),), {}, level=level)
        signature = definition_of(load(on_node, **options).purge).run
        (thing,), _ = signature.decode(checked_payload(data, signature, is_operator=True))
        return thing

    return received


@pytest.mark.parametrize("head", HEADS.values(), ids=HEADS)
def test_an_unknown_field_is_refused_unless_it_is_declared(received, head):
    """The node's class may say that it was removed or renamed."""
    with pytest.raises(fa.InvalidInput, match=REFUSED):
        received(THING, DRY_RUN, head=head)
    removed = "\nfa.changed(removed=['dry_run'])(Thing)"
    assert "dry_run" not in repr(received(THING, DRY_RUN, removed, head=head))
    renamed = "is_dry: bool\nfa.changed(renamed={'dry_run': 'is_dry'})(Thing)"
    assert "True" in repr(received(THING, DRY_RUN, renamed, head=head))


@pytest.mark.parametrize("sort", ["model", "post_init", "named_tuple"])
@pytest.mark.parametrize(
    ("hint", "value"),
    [
        ("Any", "{}"),
        ("list[Thing]", "[{}]"),
        ("Thing | Line | None", "{}"),
        ("Box", "Box(thing={})"),
    ],
)
def test_an_unknown_field_is_found_wherever_its_object_is(received, sort, hint, value):
    """Also if no hint names its class."""
    with pytest.raises(fa.InvalidInput, match=REFUSED):
        received(value.format(THING), DRY_RUN, head=HEADS[sort], hint=hint)


@pytest.mark.parametrize(
    ("field", "given", "has_data"),
    [
        ("dry_run: bool = False", "", False),
        ("dry_run: list[str] = []", "", False),
        ("dry_run: bool = True", "", True),
        ("dry_run: bool = True", "dry_run=False", True),
    ],
)
def test_a_model_may_have_an_unused_field(received, field, given, has_data):
    """An empty default that the caller has not set says nothing, so it may be added or removed."""
    value = f"Thing(tenant='a', {given})"
    if has_data:
        with pytest.raises(fa.InvalidInput, match=REFUSED):
            received(value, field)
    else:
        assert received(value, field).model_dump() == {"tenant": "a"}


def test_a_model_may_ignore_unknown_fields_on_purpose(received):
    """Only an explicit setting says so."""
    head = "class Thing(pydantic.BaseModel, extra='ignore'):"
    assert received(THING, DRY_RUN, head=head).model_dump() == {"tenant": "a"}


def test_a_model_that_allows_extra_fields_gets_the_field(received):
    """It joins the extra fields that the caller has sent."""
    value = "Thing(tenant='a', fee=Decimal(2), note='x')"
    thing = received(value, "fee: Decimal", head=SORTS["open_model"])
    assert repr(thing) == "Thing(tenant='a', note='x', fee=Decimal('2'))"


def test_an_extra_field_of_an_unknown_class_is_refused(received):
    """The node could not give it to the run."""
    field = "mode: 'Mode'\nclass Mode(enum.Enum):\n    DRY = 1"
    with pytest.raises(fa.InvalidInput, match="Mode"):
        received("Thing(tenant='a', mode=Mode.DRY)", field, head=SORTS["open_model"])


@pytest.mark.parametrize("sort", ["model", "post_init", "named_tuple"])
def test_stored_values_lose_a_removed_field_as_before(load, received, sort):
    """That includes input that an earlier release has written, such as a row of an outbox."""
    head = HEADS[sort]
    assert received(THING, DRY_RUN, head=head, level=GUARDED_MOVES - 1).tenant == "a"
    before = load(DRY_RUN, head)
    data = definition_of(before.purge).run.encode((eval(THING, vars(before)),), {})
    (thing,), _ = definition_of(load("", head).purge).run.decode(data)
    assert thing.tenant == "a"


def test_json_follows_the_setting_of_the_model(load):
    """Pydantic ignores unknown keys by default."""
    signature = definition_of(load().purge).run
    data = checked_payload('{"tenant": "a", "dry_run": true}', signature)
    (thing,), _ = signature.decode(data)
    assert thing.model_dump() == {"tenant": "a"}


HANDLERS = """
@fa.workflow
class Desk:
    token = ""

    async def run(self) -> str:
        answer = fa.promise(Thing)
        self.token = answer.token
        return repr(await answer.wait())

    @fa.signal
    def tell(self, thing: Thing) -> None: ...

    @fa.update
    def change(self, thing: Thing) -> None: ...

    @fa.query
    def ask(self, thing: Thing) -> str:
        return self.token

@fa.actor
class Shelf:
    @fa.signal
    def tell(self, thing: Thing) -> None: ...

    @fa.update
    def change(self, thing: Thing) -> None: ...

@fa.step
async def wipe(thing: Thing) -> None: ...

app = fa.App([purge, Desk, Shelf, wipe])
"""


async def test_every_call_of_a_newer_client_is_refused(load, tmp_path, autojump_clock):
    """A dict for the model is validated like JSON."""
    new = load(DRY_RUN, more=HANDLERS)
    old = load(more=HANDLERS)
    thing = new.Thing(tenant="a", dry_run=True)
    async with cluster(tmp_path, old.app, 1, seconds=1000) as c:
        client = c.client(1)
        desk = await client.start(new.Desk)
        shelf = client.get_actor(new.Shelf, "s")
        await trio.sleep(1)
        token = await desk.query("ask", {"tenant": "a", "dry_run": True})
        for call, *arguments in [
            (client.start, new.purge, thing),
            (client.start, "purge", thing),
            (client.start, new.wipe.run, thing),
            (desk.signal, new.Desk.tell, thing),
            (desk.update, new.Desk.change, thing),
            (desk.query, new.Desk.ask, thing),
            (shelf.signal, new.Shelf.tell, thing),
            (shelf.update, new.Shelf.change, thing),
            (client.resolve, token, thing),
        ]:
            with pytest.raises(fa.InvalidInput, match=REFUSED):
                await call(*arguments)


async def test_runs_and_promises_get_an_extra_field(load, tmp_path, autojump_clock):
    """A repeated start is still recognized, although the node has rewritten its input."""
    new = load(DRY_RUN, SORTS["open_model"], more=HANDLERS)
    old = load("", SORTS["open_model"], more=HANDLERS)
    async with cluster(tmp_path, old.app, 1, seconds=1000) as c:
        thing = new.Thing(tenant="a", dry_run=True)
        for _ in range(2):
            assert await c.client(1).execute(new.purge, thing, id="p") == THING
        desk = await c.client(1).start(new.Desk)
        await trio.sleep(1)
        token = await desk.query("ask", {"tenant": "a"})
        await c.client(1).resolve(token, thing)
        assert await desk.result() == THING
