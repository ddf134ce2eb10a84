"""Generates the source code of a class and a value, and random edits of that class."""

import copy
import linecache
import random
import sys
import types
import zlib
from dataclasses import dataclass, field

MODULE = "edited_shop"
HEADER = """
import collections, dataclasses, datetime as dt, enum, pathlib, uuid
from decimal import Decimal
from typing import Any, NamedTuple, Optional
import attrs, pydantic
from typing_extensions import NotRequired, TypedDict
import flowactor as fa

@dataclasses.dataclass
class Line:
    price: Decimal

class Spot(NamedTuple):
    x: int
    day: dt.date
"""
SORTS = {
    "dataclass": "@dataclasses.dataclass\nclass Thing:",
    "post_init": "@dataclasses.dataclass\nclass Thing:\n    def __post_init__(self): self.n = 1",
    "attrs": "@attrs.define\nclass Thing:",
    "model": "class Thing(pydantic.BaseModel):",
    "open_model": "class Thing(pydantic.BaseModel, extra='allow'):",
    "named_tuple": "class Thing(NamedTuple):",
    "typed_dict": "class Thing(TypedDict):",
}
VALUES = {
    "int": "5000",
    "str": "'1.50'",
    "Decimal": "Decimal('1.50')",
    "dt.datetime": "dt.datetime(2027, 1, 2, 3, 4)",
    "uuid.UUID": "uuid.UUID(int=7)",
    "pathlib.Path": "pathlib.Path('/a')",
    "tuple[int, Decimal]": "(1, Decimal(2))",
    "frozenset[dt.date]": "frozenset({dt.date(2027, 1, 2)})",
    "collections.deque[int]": "collections.deque([1])",
    "dict[str, Decimal]": "{'b': Decimal(1), 'aa': Decimal(2), 'a': Decimal(3)}",
    "list[Line]": "[Line(Decimal(3))]",
    "Line": "Line(Decimal(3))",
    "Spot": "Spot(1, dt.date(2027, 1, 2))",
    "Kind": "{member}",
    "list[Kind]": "[{member}]",
    "dict[Kind, int]": "{{member}: 1}",
    "Optional[Kind]": "{member}",
    "Kind | Line": "{member}",
}
WIDER = ("{} | str", "str | {} | list[int] | None", "Any", "object", "{} | dict[int, int]")
PLACES = {
    "Thing": "{}",
    "list[Thing]": "[{}]",
    "dict[str, Thing | None]": "{{'a': {}}}",
    "Thing | Line | int": "{}",
    "Any": "{}",
    "Box": "Box({})",
}
BOX = """
@dataclasses.dataclass
class Box:
    thing: Any

def parts(box) -> tuple[Thing, int]:
    return box.thing, 1

fa.register_converter(Box, encode=parts, decode=lambda stored: Box(stored[0]))
"""
AUTO = "enum.auto()"
BASES = {"Priced": "Decimal, enum.Enum"}
MEMBER_VALUES = {
    "Enum": [AUTO, "Decimal('{}.99')", "'v{}'", "({}, 'x')", "{}.5", "Line(Decimal({}))"],
    "Priced": ["'{}.99'"],
    "StrEnum": ["'v{}'", "'a value that is too long to be listed: {}'"],
    **{base: [AUTO] for base in ("IntEnum", "Flag", "IntFlag")},
}
"""The value of a member depends on its position, so most edits of an enum move its values."""


@dataclass
class Named:
    """A field or a member. ``identity`` stays the same when it is renamed."""

    identity: int
    name: str
    hint: str = "int"
    value: str = "-1"
    alias: str = ""


@dataclass
class Version:
    """One version of the program."""

    sort: str
    base: str
    place: str
    fields: list[Named]
    members: list[Named]
    chosen: list[int]
    values: str
    renamed: dict[str, str] = field(default_factory=dict)
    removed: list[str] = field(default_factory=list)
    renamed_members: dict[str, str] = field(default_factory=dict)
    added: int = 0

    def source(self) -> str:
        lines = [HEADER, f"@fa.changed(renamed={self.renamed_members})"]
        lines += [
            f"class Kind({BASES.get(self.base, f'enum.{self.base}')}):",
            *(f"    {x.name} = {self.values.format(i)}" for i, x in enumerate(self.members)),
        ]
        lines += [f"@fa.changed(renamed={self.renamed}, removed={self.removed})", SORTS[self.sort]]
        for each in self.fields:
            if self.sort == "typed_dict":
                lines.append(f"    {each.name}: NotRequired[{each.hint}]")
            else:
                default = f"pydantic.Field(-1, alias={each.alias!r})" if each.alias else "-1"
                lines.append(f"    {each.name}: {each.hint} = {default}")
        return "\n".join([*lines, "    pass", BOX * (self.place == "Box"), f"HINT = {self.place}"])

    def value(self, *, with_new_fields: bool = True) -> str:
        """The source of the value in this version."""
        names = [f"Kind.{each.name}" for each in self.members if each.identity in self.chosen]
        fields = ", ".join(
            f"{each.name}={each.value.replace('{member}', ' | '.join(names))}"
            for each in self.fields
            if with_new_fields or each.identity < 100
        )
        make = "Thing.model_construct" if self.sort.endswith("model") else "Thing"
        return PLACES[self.place].format(f"{make}({fields})")


def deployed(source: str, monkeypatch) -> types.ModuleType:
    """Import a version of the program in place of the previous one."""
    module = types.ModuleType(MODULE)
    module.__file__ = f"/{zlib.crc32(source.encode())}/{MODULE}.py"  # code is cached by file
    monkeypatch.setitem(sys.modules, MODULE, module)
    entry = (len(source), None, source.splitlines(keepends=True), module.__file__)
    monkeypatch.setitem(linecache.cache, module.__file__, entry)
    exec(compile(source, module.__file__, "exec"), vars(module))
    return module


def first_version(rng: random.Random) -> Version:
    sort, base = rng.choice([*SORTS]), rng.choice([*MEMBER_VALUES, "Enum", "Enum"])
    hints = rng.choices([*VALUES], k=rng.randint(2, 4))
    places = [place for place in PLACES if sort != "typed_dict" or place != "Any"]
    return Version(
        sort,
        base,
        rng.choice(places),
        [Named(i, f"field_{i}", hint, VALUES[hint]) for i, hint in enumerate(hints)],
        [Named(i, f"MEMBER_{i}") for i in range(rng.choice([4, 4, 20]))],
        rng.sample(range(4), rng.randint(1, 2) if "Flag" in base else 1),
        rng.choice(MEMBER_VALUES[base]),
    )


def edited(rng: random.Random, old: Version) -> Version:
    new = copy.deepcopy(old)
    for edit in rng.choices(EDITS, k=rng.randint(1, 2)):
        edit(rng, new)
    return new


def _original(rng, named: list[Named]) -> Named:
    return rng.choice([each for each in named if each.name.lower().startswith(("field", "member"))])


def add_field(rng, version):
    version.added += 1
    new = Named(100 + version.added, f"new_{version.added}")
    version.fields.insert(rng.randint(0, len(version.fields)), new)


def remove_field(rng, version):
    version.fields.remove(gone := _original(rng, version.fields))
    if rng.random() < 0.5:
        version.removed.append(gone.name)


def rename_field(rng, version):
    chosen = _original(rng, version.fields)
    old, chosen.name = chosen.name, f"renamed_{chosen.identity}"
    if version.sort.endswith("model") and rng.random() < 0.4:
        chosen.alias = old
    elif rng.random() < 0.7:
        version.renamed[old] = chosen.name


def reorder_fields(rng, version):
    rng.shuffle(version.fields)


def widen_hint(rng, version):
    chosen = _original(rng, version.fields)
    if chosen.hint in VALUES:
        chosen.hint = rng.choice(WIDER).format(chosen.hint)


def widen_place(rng, version):
    if version.place == "Thing":
        version.place = rng.choice(["Any", "Thing | Line | int"])


def add_member(rng, version):
    version.added += 1
    new = Named(100 + version.added, f"NEW_{version.added}")
    version.members.insert(rng.randint(0, len(version.members)), new)


def remove_member(rng, version):
    version.members.remove(_original(rng, version.members))


def rename_member(rng, version):
    chosen = _original(rng, version.members)
    old, chosen.name = chosen.name, f"RENAMED_{chosen.identity}"
    if rng.random() < 0.7:
        version.renamed_members[old] = chosen.name


def reorder_members(rng, version):
    rng.shuffle(version.members)


EDITS = (
    *(add_field, remove_field, rename_field, reorder_fields, widen_hint, widen_hint, widen_place),
    *(add_member, remove_member, rename_member, reorder_members),
)


def is_ambiguous(old: Version, new: Version) -> bool:
    """True if the value of ``old`` has no certain meaning in ``new``."""
    before, after = ({each.name for each in version.fields} for version in (old, new))
    paired = new.renamed | {each.alias: each.name for each in new.fields if each.alias}
    gone = before - after - paired.keys() - set(new.removed)
    if gone and after - before - set(paired.values()):
        return True
    kept = {
        each.identity for each in new.fields if each.name in before or each.name in paired.values()
    }
    has_member = any("{member}" in each.value and each.identity in kept for each in old.fields)
    known = {each.name for each in new.members} | new.renamed_members.keys()
    is_gone = any(x.identity in old.chosen and x.name not in known for x in old.members)
    return has_member and is_gone


def may_inherit_value(old: Version, new: Version) -> bool:
    """True if a member with an explicit value is gone, and a new one may have taken that value."""
    names = [[each.name for each in version.members] for version in (old, new)]
    return (
        old.values != AUTO
        and any(
            each.identity in old.chosen and each.name not in (*names[1], *new.renamed_members)
            for each in old.members[: len(new.members)]
        )
        and not set(names[1]) <= set(names[0])
    )
