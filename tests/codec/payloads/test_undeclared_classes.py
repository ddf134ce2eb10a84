"""No code of a class runs only because a caller names it."""

import gc
import json
import sys
import types
from dataclasses import dataclass
from fractions import Fraction
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any
from uuid import UUID

import cbor2
import pydantic
import pytest
from cbor2 import CBORTag, undefined

import flowactor as fa
from flowactor.codec.cbor import FrozenMap
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads import declared_classes
from flowactor.codec.payloads import guard as payload_guard
from flowactor.codec.payloads.types import TypeMismatch
from flowactor.machine.failures import Failure
from flowactor.workflow.engine.errors.failures import checked_failure
from tests.codec import undeclared as u
from tests.codec.undeclared import RAN, name_of

HINTS = {"x": Any}
ONE = {"x": 1}


@pytest.fixture(autouse=True)
def another_process():
    """The node has not seen the objects of earlier tests."""
    gc.collect(0)
    declared_classes._SENT.clear()
    RAN.clear()


def named(cls: type, *parts: Any) -> CBORTag:
    return CBORTag(27, (name_of(cls), *parts))


def received(data: bytes) -> Any:
    """Check arguments as a node does, and then read them as a run does."""
    payloads.decode_arguments(data, HINTS, 1, "query", strict=True)
    return payloads.decode_arguments(data, HINTS, 1, "query")[0]


def from_json(cls: type, fields: dict[str, Any]) -> Any:
    text = json.dumps([{"$type": name_of(cls), **fields}])
    return received(payloads.payload_from_json(text, HINTS, "query"))


WITH_CODE: list[tuple[type, Any]] = [
    *((cls, ONE) for cls in (u.PostInit, u.Factory, u.New, u.Finalized, u.Sets, u.Validated)),
    *((cls, ONE) for cls in (u.Converted, u.Model, u.LateModel)),
    *((cls, {"x": ONE}) for cls in (u.Holder, u.Outer)),
    (u.HasText, {"x": "a"}),
    (u.Lenient, 2),
]


@pytest.mark.parametrize(("cls", "body"), WITH_CODE)
def test_a_class_with_code_is_refused(cls: type, body: Any):
    """In JSON and in CBOR, also as the type of a field, and the error says how to declare it."""
    with pytest.raises(fa.InvalidInput, match=r"does not declare the class.*values="):
        from_json(cls, body if isinstance(body, dict) else {"$value": body})
    with pytest.raises(fa.InvalidInput, match="does not declare the class"):
        received(cbor2.dumps([named(cls, body)]))
    assert not RAN


@pytest.mark.parametrize(
    "plain",
    [
        named(u.PostInit, ONE, [{}, True]),
        named(u.Factory, ONE, [{}, False]),
        named(u.New, ONE, [{}, False]),
        named(u.Finalized, ONE, [{}, False]),
        named(u.LateModel, undefined, [ONE, [], None, None]),
        named(u.Model, ONE, None),
        CBORTag(27, ("set", [named(u.Hashed, ONE)])),
        CBORTag(27, ("frozenset", [CBORTag(27, ("tuple", [named(u.Hashed, ONE)]))], None)),
        {named(u.Hashed, FrozenMap(ONE)): 1},
        named(u.Color, named(u.Hashed, ONE)),
        CBORTag(27, (f"{u.__name__}.Lazy", ONE)),
    ],
    ids=range(11),
)
def test_other_forms_run_no_code_either(plain: Any):
    """Not the exact form, not a place in a set or a dict, and not the lookup of the name."""
    with pytest.raises(fa.InvalidInput, match=r"does not declare|is not known"):
        received(cbor2.dumps([plain]))
    assert not RAN


def test_a_union_does_not_hide_the_refusal():
    """Its other member would fit at the check, and the run would then choose the first one."""
    with pytest.raises(fa.InvalidInput, match="does not declare"):
        received(cbor2.dumps([named(u.Either, {"x": [ONE]})]))
    assert not RAN


def test_a_name_reads_no_property(monkeypatch):
    """Settings and proxies of web frameworks do work when an attribute is read."""
    module = types.ModuleType("site_settings")
    module.settings = type("Lazy", (), {"Order": property(lambda _: u.ran("property"))})()
    monkeypatch.setitem(sys.modules, module.__name__, module)
    with pytest.raises(fa.InvalidInput, match="is not known"):
        received(cbor2.dumps([CBORTag(27, ("site_settings.settings.Order", ONE))]))
    assert not RAN


@pytest.mark.parametrize("cls", [u.NewError, u.PropertyError])
def test_an_exception_with_code_is_refused(cls: type):
    """A caller names its class when it rejects a promise."""
    with pytest.raises(TypeMismatch, match="does not declare"):
        checked_failure(Failure(name_of(cls), "no", cbor2.dumps(ONE)))
    assert not RAN


def test_an_exception_that_the_node_cannot_find_is_accepted():
    """It arrives as ``StepFailed``, as it does from a step."""
    name = f"{u.__name__}.ran.<locals>.LocalError"
    assert checked_failure(Failure(name, "no")).error_type == name


@pytest.mark.parametrize(
    "make",
    [
        lambda: {u.Plain(1): [u.Color.RED, u.Point(1), u.PlainAttrs(1), u.Lenient.ONE]},
        lambda: [u.PostInit(1), u.Holder(u.PostInit(1)), u.Factory(1), u.Sets(1), u.Hashed(1)],
        lambda: [u.Validated(1), u.Converted(1), u.Text("a"), u.HasText(u.Text("a"))],
        lambda: [u.Model(x=1), u.Outer(x=u.Model(x=1)), u.LateModel(x=1)],
        lambda: u.Computes(21),
    ],
)
def test_a_client_passes_its_classes_without_hints(make):
    """They arrive equal, with the attributes that their constructor sets, and no code runs."""
    value = make()
    data = payloads.for_request(payloads.encode_arguments, [value], HINTS, "query")
    declared_classes._SENT.clear()
    RAN.clear()
    back = received(data)
    assert not RAN
    assert back == value
    assert getattr(back, "double", 42) == 42
    assert hasattr(back, "double") == hasattr(value, "double")


@pytest.mark.parametrize(
    "key", [UUID(int=1), Path("a"), Fraction(1, 2), ip_address("::1"), ip_network("10.0.0.0/8")]
)
def test_standard_types_need_no_declaration_as_keys(key: Any, monkeypatch):
    """Their ``__hash__`` is written in Python, but is not code of the app."""
    monkeypatch.setattr(payload_guard, "is_declared", lambda _: False)
    value = [{key: 1}, {key}]
    assert received(payloads.encode_arguments([value], HINTS, "query")) == value


def test_a_client_in_the_process_of_the_node_declares_what_it_sends():
    """Even an object that needs its own code passes. JSON still may not name its class."""
    value = {u.Hashed(1), u.Plain(1)}, u.New(1)
    data = payloads.for_request(payloads.encode_arguments, [value], HINTS, "query")
    assert received(data) == value
    with pytest.raises(fa.InvalidInput, match="does not declare"):
        from_json(u.New, ONE)


@pytest.mark.parametrize("cls", [u.Plain, u.PlainAttrs, u.PlainModel])
def test_json_may_name_a_class_without_code(cls: type):
    """Nothing can happen when such an object is made."""
    assert from_json(cls, ONE) == cls(x=1)


@dataclass
class Part:
    x: int

    def __post_init__(self) -> None:
        self.x += 1


@dataclass
class Base:
    x: int


@dataclass
class Derived(Base):
    part: Part

    def __post_init__(self) -> None:
        self.x += 1


class Listed(pydantic.BaseModel):
    x: int

    def model_post_init(self, _: Any) -> None:
        self.x += 1


@fa.step
def store(_items: "list[Base] | None", _model: pydantic.BaseModel, _other: object) -> None:
    """Declares ``Base``, and no other model or object."""


def test_hints_and_the_app_declare_classes():
    """A hint of a step declares a class with its subclasses and fields, and so does ``values``."""
    made = from_json(Derived, {"x": 1, "part": ONE})
    assert (made.x, made.part.x) == (2, 2)
    with pytest.raises(fa.InvalidInput, match="does not declare"):
        from_json(Listed, ONE)
    fa.App([], values=[Listed])
    assert from_json(Listed, ONE).x == 2


@pytest.mark.parametrize("values", [Listed, [Listed(x=1)], "Listed", None])
def test_values_must_be_a_list_of_classes(values: Any):
    """The error shows what to write."""
    with pytest.raises(fa.ConfigurationError, match=r"values=\[Order\]"):
        fa.App([], values=values)
