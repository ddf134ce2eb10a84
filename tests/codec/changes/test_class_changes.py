"""A stored value is read with the meaning that it was written with, or not at all."""

import linecache
import random
import sys
from contextlib import suppress
from types import ModuleType
from typing import Any

import cbor2
import pytest
from hypothesis import given, settings

import flowactor as fa
from flowactor.codec.changes.classes import collecting_doubts, needs_declaration
from flowactor.codec.changes.differences import noting_differences
from flowactor.codec.changes.envelope import HEAD, tail_of, without_descriptions
from flowactor.codec.json.api import result_to_api_json
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.api import decode_payload, encode_payload
from tests.codec.edited_classes import (
    HEADER,
    MODULE,
    deployed,
    edited,
    first_version,
    is_ambiguous,
    may_inherit_value,
)
from tests.codec.random_classes import any_typed, same


def read(data: bytes, hint: Any) -> Any:
    """Decode with the generated readers and with the reference, which must agree."""
    value = decode_payload(data, hint, "value", keeps_type=True)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(payloads, "reader_of", None)
        assert same(decode_payload(data, hint, "value", keeps_type=True), value)
    return value


def check_edit(seed: int, monkeypatch) -> bool:
    rng = random.Random(seed)
    old = first_version(rng)
    new = edited(rng, old)
    before = deployed(old.source(), monkeypatch)
    value = eval(old.value(), vars(before))
    data = encode_payload(value, before.HINT, "value", compact=rng.random() < 0.5)
    assert same(read(data, before.HINT), value), seed
    after = deployed(new.source(), monkeypatch)
    if new.sort == "typed_dict" and new.place == "Any":  # it is a dict, so no class applies
        return True
    if may_inherit_value(old, new):  # that counts as a rename, which has tests of its own
        return True
    if is_ambiguous(old, new):
        with pytest.raises(fa.InvalidInput, match=r"@fa\.changed\("):
            read(data, after.HINT)
        return False
    expected = eval(new.value(with_new_fields=False), vars(after))
    with noting_differences() as differences:
        found = read(data, after.HINT)
    gone = {x.name for x in old.fields if x.identity not in [y.identity for y in new.fields]}
    assert bool(differences.kept.by_class) == bool(gone - set(new.removed)), seed
    if new.sort == "typed_dict":  # its keys keep the order in which they were stored
        new.fields.sort(key=lambda each: each.identity)
        expected = eval(new.value(with_new_fields=False), vars(after))
    assert same(found, expected), (seed, found, expected)
    if [each.identity for each in sorted(new.fields, key=lambda x: x.identity)] == [
        each.identity for each in old.fields
    ]:
        rewritten = encode_payload(found, after.HINT, "value")
        before = deployed(old.source(), monkeypatch)
        back = read(rewritten, before.HINT)
        assert same(back, eval(old.value(), vars(before))), (seed, "rollback", back)
    return True


@pytest.mark.parametrize(
    "seeds",
    [range(70, 95), pytest.param(range(95, 700), marks=pytest.mark.long)],
    ids=["few", "many"],
)
def test_random_edits_keep_the_meaning_or_are_refused(seeds, monkeypatch):
    """A value follows one or two edits of its class, and a rollback of them, unless they are
    ambiguous.
    """
    assert {check_edit(seed, monkeypatch) for seed in seeds} == {True, False}


@pytest.mark.long
def test_an_edited_copy_in_another_module_keeps_the_meaning(monkeypatch):
    """The class that a value names still exists, but the reader's hint is an edited copy of it."""
    for seed in range(100):
        rng = random.Random(seed)
        old = first_version(rng)
        new = edited(rng, old)
        hints = {new.place, *(each.hint for each in new.fields)}
        if new.sort == "typed_dict" or hints & {"Any", "object"}:  # no hint names the copy
            continue
        if new.place == "Box" or may_inherit_value(old, new):
            continue
        before, after = deployed(old.source(), monkeypatch), ModuleType("copied")
        monkeypatch.setitem(sys.modules, "copied", after)
        exec(new.source(), vars(after))
        for hint in (before.HINT, Any):
            data = encode_payload(eval(old.value(), vars(before)), hint, "value")
            with suppress(fa.InvalidInput):
                found = read(data, after.HINT)
                assert not is_ambiguous(old, new), (seed, hint, found)
                assert same(found, eval(new.value(with_new_fields=False), vars(after))), seed


@pytest.mark.long
@settings(derandomize=True, max_examples=300)
@given(any_typed)
def test_a_value_keeps_its_type_when_its_hint_is_removed_or_widened(pair):
    """For random types, which also sends each of them through the reader for changed classes."""
    hint, value = pair
    data = encode_payload(value, hint, "value")
    for wider in (Any, hint | bytearray if hint is not Any else Any):
        assert same(read(data, wider), value), (hint, wider, value)


@pytest.fixture
def migrate(monkeypatch):
    """Write ``value`` as a ``Thing`` of the old source, and read it with the new source."""

    def migrate(old: str, value: str, new: str, level: int = 8) -> Any:
        before = deployed(HEADER + old, monkeypatch)
        data = encode_payload(eval(value, vars(before)), before.Thing, "value", level=level)
        return read(data, deployed(HEADER + new, monkeypatch).Thing)

    return migrate


WALLET = "class Thing(pydantic.BaseModel):\n    cents: int = 0"


@pytest.mark.parametrize("level", [6, 7, 8])
@pytest.mark.parametrize(
    "option",
    [
        "alias='cents'",
        "validation_alias='cents'",
        "validation_alias=pydantic.AliasChoices('balance', 'cents')",
        "validation_alias=pydantic.AliasPath('cents')",
    ],
)
def test_a_value_follows_an_alias(migrate, option, level):
    """Also a value from before descriptions, because it has the names of its fields."""
    new = f"class Thing(pydantic.BaseModel):\n    balance: int = pydantic.Field(0, {option})"
    found = migrate(WALLET, "Thing(cents=5000)", new, level)
    assert (found.balance, found.model_fields_set) == (5000, {"balance"})


def test_the_same_alias_shows_a_rename(migrate):
    """The name for the outside world has stayed."""
    source = "class Thing(pydantic.BaseModel):\n    {}: int = pydantic.Field(0, alias='Amount')"
    assert migrate(source.format("cents"), "Thing(Amount=5)", source.format("total")).total == 5


def test_an_ambiguous_change_says_what_to_write(migrate):
    """The message names the class, both fields and both declarations."""
    with pytest.raises(fa.InvalidInput) as caught:
        migrate(WALLET, "Thing(cents=5000)", WALLET.replace("cents", "balance"))
    assert "Thing was stored with the field 'cents'" in str(caught.value)
    assert '@fa.changed(renamed={"cents": "balance"})' in str(caught.value)
    assert '@fa.changed(removed=["cents"])' in str(caught.value)


def test_an_older_value_opens_as_before_with_a_warning(migrate, caplog):
    """A program that works is not parked by the upgrade."""
    found = migrate(WALLET, "Thing(cents=5000)", WALLET.replace("cents", "euros"), level=6)
    assert found.euros == 0
    assert '{"cents": "euros"}' in caplog.text
    with collecting_doubts() as doubts:
        migrate(WALLET, "Thing(cents=5000)", WALLET.replace("cents", "euros"), level=6)
    assert [doubt.is_unsafe for doubt in doubts] == [True]


def test_only_a_real_change_needs_a_declaration(migrate):
    """A value that merely quotes the advice in its error message does not count."""
    with pytest.raises(fa.InvalidInput) as renamed:
        migrate(WALLET, "Thing(cents=5000)", WALLET.replace("cents", "euros"))
    assert needs_declaration(renamed.value)
    with pytest.raises(fa.InvalidInput, match=r"@fa\.changed\(") as quoted:
        payloads.decode_payload(payloads.encode_exact("@fa.changed(", str, "note"), int, "note")
    assert not needs_declaration(quoted.value)


def test_renames_form_chains(migrate):
    """A value may be several deploys old."""
    new = '@fa.changed(renamed={"cents": "b", "b": "c"})\n' + WALLET.replace("cents", "c")
    assert migrate(WALLET, "Thing(cents=5000)", new).c == 5000


@pytest.mark.parametrize("level", [6, 7])
def test_extra_fields_are_kept(migrate, level):
    """When an extra field is declared, and when a model starts to allow extras."""
    allowing = WALLET.replace("BaseModel", "BaseModel, extra='allow'")
    declared = allowing + "\n    tip: Decimal = Decimal(0)"
    found = migrate(allowing, "Thing(tip=Decimal(3), note='x')", declared, level)
    assert (str(found.tip), found.model_extra) == ("3", {"note": "x"})
    found = migrate(WALLET + "\n    tip: int = 0", "Thing(tip=3)", allowing, level)
    assert found.model_extra == {"tip": 3}
    found = migrate(WALLET, "Thing()", allowing, level)
    found.note = "x"
    assert found.model_extra == {"note": "x"}


def test_a_private_attribute_follows_a_rename(migrate):
    """It is a field for this purpose."""
    old = WALLET + "\n    _seen: int = 0\n    def model_post_init(self, _): self._seen = 3"
    new = WALLET + "\n    _visits: int = 0"
    with pytest.raises(fa.InvalidInput, match="'_seen'"):
        migrate(old, "Thing()", new)
    assert migrate(old, "Thing()", '@fa.changed(renamed={"_seen": "_visits"})\n' + new)._visits == 3


@pytest.mark.parametrize("values", [("1", "2"), ("10", "20"), ("'new'", "'paid'")])
def test_a_renamed_member_with_an_explicit_value_needs_no_declaration(migrate, values):
    """Even if the values look like those of ``auto()``."""
    old = "class Thing(enum.Enum):\n    NEW = {}\n    PAID = {}".format(*values)
    assert migrate(old, "Thing.PAID", old.replace("PAID", "SETTLED")).name == "SETTLED"


@pytest.mark.parametrize(
    "source",
    [
        "class Thing(enum.Enum):\n    NEW = enum.auto()\n    PAID = enum.auto()",
        "Thing = enum.Enum('Thing', 'NEW PAID')",
    ],
)
def test_a_member_does_not_inherit_an_automatic_number(migrate, source):
    """A paid order must not become cancelled."""
    with pytest.raises(fa.InvalidInput, match=r'Thing\.PAID was stored.*"PAID": "CANCELLED"'):
        migrate(source, "Thing.PAID", source.replace("PAID", "CANCELLED"))


@pytest.mark.parametrize("base", ["Enum", "IntEnum"])
def test_plain_enum_values_and_literals_follow_their_member(migrate, base):
    """A model with ``use_enum_values`` gets the new number."""
    source = (
        f"from typing import Literal\nKind = enum.{base}('Kind', '{{}}')\n"
        "class Thing(pydantic.BaseModel, use_enum_values=True):\n    kind: Kind\n"
        "@dataclasses.dataclass\nclass Paid:\n    kind: Literal[Kind.PAID]\n"
    )
    old, new = source.format("NEW PAID"), source.format("NEW CANCELLED PAID")
    assert same(migrate(old, "Thing(kind=Kind.PAID)", new).kind, 3)
    alias = "Thing = Paid"
    assert migrate(old + alias, "Paid(Kind.PAID)", new + alias).kind.name == "PAID"


def test_a_subclass_stays_when_its_hint_becomes_the_base(migrate):
    """Its own fields are not dropped."""
    source = "@dataclasses.dataclass\nclass Gift(Line):\n    note: str\nThing = {}"
    found = migrate(source.format("Gift"), "Gift(Decimal(1), 'hi')", source.format("Line"))
    assert (type(found).__name__, found.note) == ("Gift", "hi")


def test_a_reader_without_types_gets_plain_values(monkeypatch):
    """A client that never had the hint is not affected by descriptions."""
    shop = deployed(HEADER, monkeypatch)
    data = encode_payload([shop.Line(shop.Decimal("1.5"))], list[shop.Line], "value")
    for hint in (Any, list, list[dict[str, Any]]):
        assert decode_payload(data, hint, "value") == [{"price": "1.5"}]


@pytest.mark.parametrize(
    ("options", "text"),
    [
        (
            "renamed={'old': 'balanse'}",
            "'old' is renamed to 'balanse', but the class has only: cents",
        ),
        ("removed=['cents']", "'cents' still exists"),
        ("removed='note'", "takes a dict and a list"),
        ("renamed={'a': 'cents'}, removed=['a']", "as renamed and as removed"),
    ],
)
def test_a_wrong_declaration_fails_at_import(monkeypatch, options, text):
    """A typo does not wait for the first stored value."""
    with pytest.raises(fa.ConfigurationError, match=text):
        deployed(f"{HEADER}@fa.changed({options})\n{WALLET}", monkeypatch)


@pytest.mark.parametrize(
    "description",
    [
        b"",
        b"x",
        *map(cbor2.dumps, ([7, [], []], [["items", 0], [[1, 2, 3]], []], [["items", []], [], []])),
    ],
)
def test_a_malformed_description_is_refused(description):
    """A caller may have chosen its bytes."""
    data = HEAD + cbor2.dumps([{"a": [1]}]) + tail_of(description)
    with pytest.raises(fa.InvalidInput):
        payloads.decode_arguments(data, {"value": int}, 1, "arguments", strict=True)


def test_descriptions_can_be_removed_for_older_versions(monkeypatch):
    """Also from a payload inside a payload, and without losing a context."""
    shop = deployed(HEADER, monkeypatch)
    line = shop.Line(shop.Decimal(1))

    def nested(level: int) -> bytes:
        inner = encode_payload(line, shop.Line, "value", level=level)
        data = encode_payload((line, inner), tuple[shop.Line, bytes], "value", level=level)
        return payloads.with_context(data, {"tenant": "a"})

    assert without_descriptions(nested(7)) == nested(6) != nested(7)


FLAG = "class Thing(enum.Flag):\n    R = 1\n    W = 2\n"
HOLDER = "@dataclasses.dataclass\nclass Thing:\n    x: {}\n"
KIND = "from typing import Literal\nKind = enum.Enum('Kind', '{}')\n"
ATTRIB = "import attr\n@attr.s\nclass Thing:\n    x = attr.ib(type=Decimal)\n"
MODEL = "class Thing(pydantic.BaseModel, use_enum_values=True):\n    x: list[Kind]"
LITERAL = HOLDER.format("Literal[Kind.A, Kind.B] | str")
PLAN = "class Thing({}):\n    BASIC = {}\n    PRO = {}\n"
COUNTRIES = "Thing = enum.StrEnum('Thing', {{f'C{{i}}': f'c{{i + {}}}' for i in range(300)}})\n"
CHANGES = {
    "prices rise": (
        *(PLAN.format("enum.Enum", "Decimal(1)", "Decimal(2)"), "Thing.PRO"),
        *(PLAN.format("enum.Enum", "Decimal(2)", "Decimal(4)"), "Thing.PRO"),
    ),
    "numbers become strings": (
        *(PLAN.format("enum.Enum", 1, 2), "Thing.PRO"),
        *(PLAN.format("enum.Enum", "'b'", "'p'"), "Thing.PRO"),
    ),
    "floats with a builtin base": (
        *(PLAN.format("float, enum.Enum", 0.5, 1.5), "Thing.PRO"),
        *(PLAN.format("float, enum.Enum", 1.5, 2.5), "Thing.PRO"),
    ),
    "booleans swap": (
        *(PLAN.format("enum.Enum", False, True), "Thing.PRO"),
        *(PLAN.format("enum.Enum", True, False), "Thing.PRO"),
    ),
    "a large enum shifts": (COUNTRIES.format(0), "Thing.C7", COUNTRIES.format(1), "Thing.C7"),
    "the enum migrates a value itself": (
        *(PLAN.format("enum.Enum", "'b'", "'p'"), "Thing.PRO"),
        "class Thing(enum.Enum):\n    A = 'a'\n    _missing_ = classmethod(lambda cls, _: cls.A)",
        "Thing.A",
    ),
    "a literal of strings": (
        *(
            "from typing import Literal\nKind = enum.Enum('Kind', {'A': 'a', 'B': 'b'})\n"
            + LITERAL.replace("str", "int"),
            "Thing(Kind.B)",
        ),
        *(
            "from typing import Literal\nKind = enum.Enum('Kind', {'A': 'b', 'B': 'c'})\n"
            + LITERAL.replace("str", "int"),
            "Thing(Kind.B)",
        ),
    ),
    "plain strings in a model": (
        *("Kind = enum.StrEnum('Kind', {'A': 'a', 'B': 'b'})\n" + MODEL, "Thing(x=[Kind.B])"),
        *("Kind = enum.StrEnum('Kind', {'A': 'b', 'B': 'c'})\n" + MODEL, "Thing(x=[Kind.B])"),
    ),
    "a combination grows": (
        *(FLAG + "    ALL = 3", "Thing.ALL", FLAG + "    ADMIN = 4\n    ALL = 7"),
        "Thing.R | Thing.W",
    ),
    "an alias moves": (
        *("class Thing(enum.Enum):\n    USUAL = 1\n    LOW = 1\n    HIGH = 2", "Thing.LOW"),
        *("class Thing(enum.Enum):\n    USUAL = 2\n    LOW = 1\n    HIGH = 2", "Thing.LOW"),
    ),
    "an automatic string": (
        *("class Thing(enum.StrEnum):\n    A = enum.auto()", "Thing.A"),
        "@fa.changed(renamed={'A': 'B'})\nclass Thing(enum.StrEnum):\n    B = enum.auto()",
        "Thing.B",
    ),
    "a type outside annotations": (
        *(ATTRIB, "Thing(Decimal(1))", ATTRIB + "    y = attr.ib(default=0)"),
        "Thing(Decimal(1))",
    ),
    "a union of lists": (
        *(HOLDER.format("list[Decimal]"), "Thing([Decimal(1)])"),
        *(HOLDER.format("list[str] | list[Decimal]"), "Thing([Decimal(1)])"),
    ),
    "a literal in a union": (
        *(KIND.format("A B") + LITERAL, "Thing(Kind.B)"),
        *(KIND.format("N A B") + LITERAL, "Thing(Kind.B)"),
    ),
    "plain values in a list": (
        *(KIND.format("A B") + MODEL, "Thing(x=[Kind.B])"),
        *(KIND.format("N A B") + MODEL, "Thing(x=[Kind.B])"),
    ),
}


@pytest.mark.parametrize("name", CHANGES)
def test_unusual_changes_keep_the_meaning(migrate, name):
    """Each has the old source and value, and the new source and value."""
    *change, expected = CHANGES[name]
    found = migrate(*change)
    assert same(found, eval(expected, vars(sys.modules[MODULE])))


def test_a_new_member_does_not_inherit_a_value_while_others_move(migrate):
    """With rising prices, the same value does not show a rename."""
    old = PLAN.format("enum.Enum", "Decimal(1)", "Decimal(2)")
    new = PLAN.format("enum.Enum", "Decimal(3)", "Decimal(2)").replace("PRO", "TRIAL")
    with pytest.raises(fa.InvalidInput, match=r"Thing\.PRO was stored"):
        migrate(old, "Thing.PRO", new)


def test_a_large_enum_adds_little_to_a_value(monkeypatch):
    """Only the members that it contains are listed, and it is still read by generated code."""
    shop = deployed(HEADER + COUNTRIES.format(0), monkeypatch)
    data = encode_payload([shop.Thing.C7, shop.Thing.C9], list[shop.Thing], "value")
    assert len(data) < 200
    monkeypatch.setattr(payloads, "read_changed", None)
    assert decode_payload(data, list[shop.Thing], "value") == ["c7", "c9"]


@pytest.mark.parametrize("annotation", ["", " -> tuple[Kind, int]", " -> tuple"])
@pytest.mark.parametrize("hint", ["Money", "Any", "list[Money] | Money | None"])
def test_the_output_of_a_converter_keeps_its_names(migrate, annotation, hint):
    """Whether or not hints name the class and the output."""
    source = (
        f"@dataclasses.dataclass\nclass Money:\n    kind: Any\nThing = {hint}\n"
        f"def parts(money){annotation}: return money.kind, 5\n"
        "fa.register_converter(Money, encode=parts, decode=lambda stored: Money(stored[0]))"
    )
    old, new = KIND.format("EUR USD") + source, KIND.format("CHF EUR USD") + source
    assert migrate(old, "Money(Kind.USD)", new).kind.name == "USD"


def test_without_source_a_number_that_auto_would_give_is_not_inherited(monkeypatch):
    """The message says that the source code would have told."""
    source = HEADER + "class Thing(enum.Enum):\n    A = 1\n    B = 5\n    PAID = enum.auto()"
    old = deployed(source, monkeypatch)
    data = encode_payload(old.Thing.PAID, old.Thing, "value")
    new = deployed(source.replace("PAID", "LOST"), monkeypatch)
    monkeypatch.delitem(linecache.cache, new.__file__)
    with pytest.raises(fa.InvalidInput, match="Without the source code, LOST may have"):
        read(data, new.Thing)


def test_a_private_attribute_can_become_a_field(migrate):
    """Both are matched together."""
    old = WALLET + "\n    _seen: int = 0\n    def model_post_init(self, _): self._seen = 3"
    new = f'@fa.changed(renamed={{"_seen": "seen"}})\n{WALLET}\n    seen: int = 0'
    assert migrate(old, "Thing()", new).seen == 3


def test_a_reader_may_have_a_class_of_its_own(monkeypatch):
    """Its fields differ, although nothing has changed."""
    shop = deployed(HEADER + HOLDER.format("int = 0"), monkeypatch)
    data = encode_payload(shop.Line(shop.Decimal(1)), shop.Line, "value")
    assert decode_payload(data, shop.Thing, "value") == shop.Thing()


def test_the_http_api_shows_a_result_with_the_current_classes(monkeypatch):
    """A renamed field is not shown as its default, and a member has its current number."""
    source = "Kind = enum.IntEnum('Kind', '{}')\n{}\n    kind: Kind"
    old = deployed(HEADER + source.format("PAID", WALLET), monkeypatch)
    data = encode_payload(old.Thing(cents=5, kind=old.Kind.PAID), old.Thing, "value")
    renamed = '@fa.changed(renamed={"cents": "balance"})\n' + WALLET.replace("cents", "balance")
    new = deployed(HEADER + source.format("NEW PAID", renamed), monkeypatch)
    assert result_to_api_json(data, new.Thing) == {"balance": 5, "kind": 2}


def test_json_for_a_model_may_use_an_earlier_name(monkeypatch):
    """Pydantic would ignore that field, also in a nested model."""
    renamed = '@fa.changed(renamed={"cents": "balance"})\n' + WALLET.replace("cents", "balance")
    outer = "\nclass Outer(pydantic.BaseModel):\n    things: list[Thing] | None"
    shop = deployed(HEADER + renamed + outer, monkeypatch)
    hints = {"thing": shop.Thing, "outer": shop.Outer}
    data = payloads.payload_from_json('[{"cents": 5}, {"things": [{"cents": 6}]}]', hints, "input")
    thing, outer = payloads.decode_arguments(data, hints, 2, "input")
    assert (thing.balance, outer.things[0].balance) == (5, 6)


def test_a_class_with_a_cattrs_override_follows_changes(migrate):
    """Its enums keep their names, and a renamed field needs a declaration like any other."""
    old = """
import cattrs, typing
Status = enum.IntEnum("Status", "NEW PAID")
@dataclasses.dataclass
class Thing:
    status: typing.Annotated[Status, cattrs.override(rename="s")]
    cents: int = 0
"""
    new, value = old.replace("NEW", "NEW LOST"), "Thing(Status.PAID, 5000)"
    assert migrate(old, value, new).status.name == "PAID"
    new = new.replace("cents", "balance")
    with pytest.raises(fa.InvalidInput, match=r"@fa\.changed\("):
        migrate(old, value, new)
    new = new.replace("@data", '@fa.changed(renamed={"cents": "balance"})\n@data')
    assert migrate(old, value, new).balance == 5000


def test_a_member_whose_value_looks_like_another_stays_itself(migrate):
    """A string and a decimal with the same digits are different values."""
    source = "Thing = enum.Enum('Thing', {'A': Decimal('1.5'), 'B': '1.5'})"
    assert migrate(source, "Thing.B", source.replace("})", ", 'C': 'c'})")).name == "B"
