"""A worker whose class lacks a field leaves the attempt to one that knows it."""

import pytest
import trio

from flowactor.codec.changes.field_gaps import description_in, gaps_in, gaps_that_matter
from flowactor.levels import FIELD_GAPS
from flowactor.protocol.problems import problems_of_workers
from flowactor.protocol.workers import AskGaps, Begin, Gaps, Join
from tests.codec.edited_classes import HEADER, deployed
from tests.features.workers.remote import steps_of

DATACLASS = "@dataclasses.dataclass\nclass Purge:"
HEADS = {
    "dataclass": DATACLASS,
    "attrs": "@attrs.define\nclass Purge:",
    "model": "class Purge(pydantic.BaseModel):",
    "model with extras": "class Purge(pydantic.BaseModel, extra='allow'):",
    "Pydantic dataclass": "@pydantic.dataclasses.dataclass\nclass Purge:",
    "constructor": DATACLASS + "\n    def __post_init__(self): self.n = 1",
    "named tuple": "class Purge(NamedTuple):",
}
PROGRAM = """
{head}
    tenant: str
    {field}

@fa.step(on="storage", at_most_once=True)
async def purge(request: {hint}) -> str:
    return f"{{fa.step_info().attempt}}: {{request}}"

@fa.workflow
async def cleanup(fields: dict) -> str:
    return await purge(Purge("acme", **fields))

app = fa.App([cleanup, purge])
"""
DRY_RUN = "dry_run: bool = False"
JOIN = Join("raw", (("storage", "purge"),), 1, 60_000)


@pytest.fixture
def load(monkeypatch):
    def load(field="", hint="Purge", head=DATACLASS):
        return deployed(HEADER + PROGRAM.format(head=head, field=field, hint=hint), monkeypatch)

    return load


@pytest.fixture
def gaps(load):
    def gaps(value, on_node, on_worker, *, recorded=None, **options):
        """The fields that keep a call from a worker, for these versions of the class."""
        writer = load(recorded or on_node, **options)
        arguments = writer.purge.signature.encode((eval(value, vars(writer)),), {}, compact=True)
        hints = [*load(on_worker, **options).purge.signature.hints.values()]
        found = gaps_in(description_in(arguments), hints)
        hints = [*load(on_node, **options).purge.signature.hints.values()]
        return sorted(map(str, gaps_that_matter(arguments, hints, found)))

    return gaps


@pytest.mark.parametrize("head", HEADS.values(), ids=HEADS)
def test_a_field_matters_unless_it_has_an_empty_default(gaps, head):
    """Another default says something that an older worker does not know."""
    for field, given, is_needed in [
        (DRY_RUN, "dry_run=True", True),
        (DRY_RUN, "", False),
        ("dry_run: bool = True", "", True),
        ("dry_run: bool = True", "dry_run=False", True),
        ("dry_run: int | None = None", "dry_run=0", True),
        ("dry_run: int | None = None", "", False),
        ("dry_run: bool", "dry_run=False", True),
    ]:
        found = gaps(f"Purge(tenant='a', {given})", field, "", head=head)
        assert found == ["Purge.dry_run"] * is_needed, (field, given)


@pytest.mark.parametrize("head", HEADS.values(), ids=HEADS)
@pytest.mark.parametrize(
    ("hint", "value"),
    [
        ("Any", "{}"),
        ("list[Purge]", "[Purge(tenant='b'), {}]"),
        ("dict[str, Any]", "dict(x=[{}])"),
        ("Purge | Line | None", "{}"),
    ],
)
def test_a_field_is_found_wherever_its_object_is(gaps, head, hint, value):
    """Also if no hint names its class."""
    value = value.format("Purge(tenant='a', dry_run=True)")
    assert gaps(value, DRY_RUN, "", hint=hint, head=head) == ["Purge.dry_run"]


def test_a_field_of_a_subclass_matters(gaps):
    """The hint names only the base class."""
    subclass = "\n@dataclasses.dataclass\nclass Deep(Purge):\n    depth: int = 0\n    {}"
    found = gaps("Deep('a', 1, True)", subclass.format(DRY_RUN), subclass.format(""))
    assert found == ["Deep.dry_run"]


@pytest.mark.parametrize(
    ("outer", "value"),
    [
        ("class Outer(pydantic.BaseModel):\n    inner: Purge", "Outer(inner={})"),
        ("class Outer(pydantic.BaseModel):\n    inner: Any", "Outer(inner={})"),
        ("class Outer(pydantic.BaseModel, extra='allow'): ...", "Outer(inner={})"),
        ("class Outer(pydantic.RootModel[list[Purge]]): ...", "Outer([{}])"),
    ],
)
def test_a_field_of_a_nested_model_matters(gaps, outer, value):
    """The outer model is the same on both sides."""
    value = value.format("Purge(tenant='a', dry_run=True)")
    found = gaps(value, f"{DRY_RUN}\n{outer}", f"\n{outer}", hint="Outer", head=HEADS["model"])
    assert found == ["Purge.dry_run"]


def test_a_key_of_a_typed_dict_matters_if_it_is_present(gaps):
    """It has no default."""
    options = {"head": "class Purge(TypedDict):"}
    field = "dry_run: NotRequired[bool]"
    assert gaps("Purge(tenant='a', dry_run=False)", field, "", **options) == ["Purge.dry_run"]
    assert gaps("Purge(tenant='a')", field, "", **options) == []


def test_a_removed_field_does_not_matter(gaps):
    """Both sides have lost it since the call, or the worker has declared that it is gone."""
    value = "Purge('a', True)"
    assert gaps(value, "", "", recorded=DRY_RUN) == []
    assert gaps("Purge('a')", "", DRY_RUN) == []
    assert gaps(value, DRY_RUN, "\nfa.changed(removed=['dry_run'])(Purge)") == []
    renamed = "is_dry: bool = False\nfa.changed(renamed={'dry_run': 'is_dry'})(Purge)"
    assert gaps(value, DRY_RUN, renamed) == gaps(value, renamed, DRY_RUN) == []


def test_a_class_that_cannot_read_the_value_matters(gaps):
    """It requires a removed field, or its change looks like a rename."""
    assert gaps("Purge('a')", "", "dry_run: bool") == ["Purge.dry_run"]
    assert gaps("Purge('a')", DRY_RUN, "other: int = 0") == ["Purge.dry_run"]
    assert gaps("None", "", "dry_run: bool", hint="Purge | None") == []


async def test_the_step_waits_for_a_worker_that_knows_the_field(load, autojump_clock, sites):
    """That uses no attempt, and other calls of the step overtake it."""
    old = load()
    new = load(DRY_RUN)
    async with sites(app=new.app) as site:
        await site.start("old", old.app)
        run = await site.client.start(new.cleanup, {"dry_run": True})
        await trio.sleep(5)
        assert await site.client.execute(new.cleanup, {}) == "1: Purge(tenant='acme')"
        assert await steps_of(run) == [("waiting for a worker", "storage", "", 1)]
        (problem,) = problems_of_workers(await site.client.workers())
        assert "differ from the nodes' in Purge.dry_run" in problem.advice
        await site.start("also old", old.app)
        await site.start("new", new.app)
        assert await run.result() == "1: Purge(tenant='acme', dry_run=True)"


@pytest.mark.long
async def test_a_recorded_call_with_a_removed_field_runs(load, autojump_clock, sites):
    """No worker will ever know that field again."""
    before = load("dry_run: bool = True")
    async with sites(app=before.app) as site:
        await site.client.start(before.cleanup, {}, id="c")
        await trio.sleep(1)
        after = load()
        await site.nodes.stop(1)
        await site.nodes.start(1, app=after.app)
        await site.start("w", after.app)
        assert (await site.client.get_handle("c").result()).endswith("Purge(tenant='acme')")


@pytest.mark.long
async def test_a_worker_that_leaves_before_its_answer_loses_nothing(load, autojump_clock, sites):
    """Neither does a run that ends meanwhile. A worker of the previous level is not asked."""
    new = load(DRY_RUN)
    async with sites(app=new.app) as site:
        ended = await site.client.start(new.cleanup, {})
        raw = await site.raw(JOIN)
        asked = await raw.take()
        await ended.terminate()
        await trio.sleep(1)
        await raw.send(Gaps(asked.number, ()))
        assert not isinstance(await raw.receive(), Begin)
        await raw.connection.aclose("bye")

        await site.client.start(new.cleanup, {"dry_run": True})
        raw = await site.raw(JOIN)
        assert isinstance(await raw.take(), AskGaps)
        await raw.connection.aclose("bye")
        previous = await site.raw(JOIN, facts={"level": FIELD_GAPS - 1})
        begin = await previous.take()
        assert (type(begin), begin.attempt) == (Begin, 1)
