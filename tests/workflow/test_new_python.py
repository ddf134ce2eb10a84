"""Programs that use what Python 3.14 and 3.15 have added.

They are kept as strings, because older versions cannot compile them.
"""

import importlib
import subprocess
import sys
import textwrap

import pytest

import flowactor as fa
from flowactor.codec.payloads.api import encode_exact, encode_payload
from flowactor.workflow.engine.signatures import Signature
from tests.workflow.driver import Driver

lazy_annotations = pytest.mark.skipif(sys.version_info < (3, 14), reason="needs Python 3.14")
python_3_15 = pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python 3.15")


@pytest.fixture
def load(tmp_path, monkeypatch):
    """A function that saves modules, and imports the first one. None stands for a package."""
    names = []

    def load(**sources):
        for name, source in sources.items():
            path = tmp_path / name.replace(".", "/")
            if source is None:
                path.mkdir()
            else:
                path.with_suffix(".py").write_text(textwrap.dedent(source))
        names.extend(sources)
        monkeypatch.syspath_prepend(tmp_path)
        return importlib.import_module(next(iter(sources)))

    yield load
    for name in names:
        sys.modules.pop(name, None)


DEFINED_BELOW = """
    from contextlib import nullcontext
    from dataclasses import dataclass
    import flowactor as fa

    @fa.step
    async def release(parcel: Parcel) -> None: ...

    @fa.step
    async def pack(parcel: Parcel) -> list[Parcel]:
        return [parcel]

    @fa.workflow
    async def ship_later(parcel: Parcel | None) -> list[Parcel]:
        return await pack(parcel)

    class Base:
        def __init__(self, first: Parcel | None = None) -> None: ...

        async def run(self, parcel: Parcel | None) -> list[Parcel]:
            return await ship_later(parcel)

    @fa.workflow
    class ShipLater(Base):
        @fa.signal
        def add(self, parcel: Parcel) -> None: ...

        @fa.query
        def latest(self) -> Parcel: ...

        @fa.update
        async def replace(self, parcel: Parcel) -> Parcel: ...

        @replace.validator
        def check(self, parcel: Parcel) -> None: ...

    @fa.actor
    class LaterDepot:
        parcels: list[Parcel] = []

        def __init__(self, key: str, first: Parcel | None = None) -> None: ...

        @fa.update
        def store(self, parcel: Parcel) -> LaterDepot | None: ...

    def hook(call: OnlyForTypeCheckers):
        return nullcontext()

    @dataclass
    class Parcel:
        size: Size
        inner: Parcel | None = None

    @dataclass
    class Size:
        sides: tuple[int, int]
"""


@lazy_annotations
def test_annotations_may_name_classes_that_are_defined_below(load):
    """They need no quotes, and the values still have their declared types."""
    flows = load(defined_below=DEFINED_BELOW)
    fa.App([flows.ship_later, flows.ShipLater, flows.LaterDepot], around=[flows.hook])
    parcel = flows.Parcel(flows.Size((1, 2)), flows.Parcel(flows.Size((3, 4))))
    assert Driver(flows.ShipLater, parcel).run() == [parcel]
    with pytest.raises(fa.InvalidInput, match=r"expected defined_below\.Parcel"):
        Driver(flows.ShipLater, "a parcel")


@lazy_annotations
def test_an_annotation_that_stays_undefined_is_reported(load):
    """The error is the same as for a name in quotes."""
    flows = load(
        never_defined="""
        import flowactor as fa

        @fa.workflow
        async def misspelled(parcel: Parsel) -> None: ...
        """
    )
    with pytest.raises(fa.ConfigurationError, match="'Parsel' is not defined; a type hint must"):
        fa.App([flows.misspelled])


@lazy_annotations
def test_a_step_keeps_its_types_below_the_decorator_of_a_database(load):
    """The step has no parameter for the session, also if another decorator wraps it."""
    flows = load(
        with_database="""
        import functools
        import sqlalchemy
        import flowactor as fa
        from flowactor.ext.sqlalchemy import Database

        database = Database(sqlalchemy.create_engine("sqlite://"), sqlalchemy.MetaData())

        def traced(function):
            return functools.wraps(function)(lambda *args: function(*args))

        @traced
        @database.once
        def save(session, row: Row) -> Row: ...

        class Row: ...
        """
    )
    signature = Signature(flows.save, "arguments of save")
    assert (signature.hints, signature.returns) == ({"row": flows.Row}, flows.Row)


@python_3_15
def test_sets_are_ordered_behind_new_syntax_and_types(load):
    """A helper is also found if it is imported lazily, or is a value of a ``frozendict``."""
    flows = load(
        new_syntax="""
        import flowactor as fa
        lazy import lazy_module
        lazy from lazy_function import listed
        lazy import lazy_package.inner
        lazy import not_installed_here

        TABLE = frozendict(all=lambda names: list(names))

        @fa.workflow
        class NewSyntax:
            async def run(self, names: set[str]) -> list[list[str]]:
                if not names:
                    not_installed_here.complain()
                return [
                    [*each for each in [names]],
                    TABLE["all"](names),
                    listed(names),
                    lazy_module.listed(names),
                    lazy_module.further(names),
                    lazy_package.inner.listed(names),
                ]
        """,
        lazy_module="""
        lazy from lazy_further import listed as further
        def listed(names): return list(names)
        """,
        lazy_function="def listed(names): return list(names)",
        lazy_further="def listed(names): return list(names)",
        **{"lazy_package": None, "lazy_package.inner": "def listed(names): return list(names)"},
    )
    fa.App([flows.NewSyntax])
    names = list("abcdefghijklmnop")
    assert Driver(flows.NewSyntax, set(names)).run() == [names] * 6


@python_3_15
@pytest.mark.parametrize("encode", [encode_exact, encode_payload])
def test_a_frozendict_is_refused_with_any_hint(load, encode):
    """cbor2 could write it, but it would come back in another order or as a ``dict``."""
    values = load(
        frozen_values="""
        from collections.abc import Mapping
        from dataclasses import dataclass
        from typing import Any
        import pydantic

        class Model(pydantic.BaseModel):
            prices: frozendict[str, int]

        @dataclass
        class Data:
            prices: frozendict[str, int]

        @dataclass(init=False)
        class Both(frozendict): ...

        PRICES = frozendict(b=1, a=2)
        HINTS = [Any, dict, Mapping[str, int], frozendict, frozendict[str, int] | None]
        CASES = [(PRICES, hint) for hint in HINTS]
        CASES += [(Model(prices=PRICES), Model), (Data(PRICES), Data), ({PRICES: 1}, Any)]
        """
    )
    for value, hint in values.CASES:
        with pytest.raises(fa.UnencodableValue, match=r"frozendict cannot be stored: use dict\("):
            encode(value, hint, "prices")
    with pytest.raises(fa.UnencodableValue, match="has fields and extends a builtin type"):
        encode(values.Both(a=1), values.Both, "prices")


@python_3_15
@pytest.mark.long
def test_the_decorator_can_be_imported_lazily():
    """It has the name of a subpackage, which Python would prefer."""
    program = "lazy from flowactor import workflow\nprint(callable(workflow))"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "True\n"
