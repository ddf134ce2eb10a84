"""A value comes back equal and with its types, or it is refused when it is written."""

import array
import ast
import calendar
import collections
import csv
import dataclasses
import datetime as dt
import decimal
import difflib
import email.utils
import fractions
import functools
import http
import http.cookies
import inspect
import ipaddress
import os
import pathlib
import platform
import random
import re
import shutil
import signal
import socket
import statistics
import sys
import time
import tokenize
import types
import typing
import urllib.parse
import uuid
from typing import Any

import attrs
import pydantic
import pytest

from flowactor.codec.payloads import api as payloads
from flowactor.errors import InvalidInput

FROM_THE_LIBRARY = [
    array.array("i", [1]),
    ast.Constant(1),
    calendar.monthrange(2026, 2),
    collections.ChainMap({1: 2}),
    collections.Counter({"a": 0.5}),
    collections.UserDict(a=1),
    collections.UserList([1]),
    collections.UserString("a"),
    next(csv.DictReader(["a", "1,2"])),
    dt.date(2026, 3, 1).isocalendar(),
    dt.timedelta.max,
    dt.timedelta(microseconds=-1),
    decimal.Decimal("1.50").as_tuple(),
    difflib.SequenceMatcher(None, "abc", "bc").find_longest_match(),
    email.utils.parsedate_to_datetime("Sun, 01 Mar 2026 09:30:00 +0100"),
    fractions.Fraction(1, 3),
    functools.lru_cache(len).cache_info(),
    http.HTTPStatus.OK,
    http.cookies.SimpleCookie("a=b; Path=/"),
    inspect.getfullargspec(lambda a, b=(1, 2): (a, b)),
    inspect.Traceback("a.py", 1, "f", None, None),
    ipaddress.ip_interface("127.0.0.1/8"),
    memoryview(b"a"),
    os.terminal_size((80, 24)),
    pathlib.Path(__file__).stat(),
    platform.uname_result("Linux", "a", "6", "1", "x86_64"),
    random.Random(1).getstate(),
    re.IGNORECASE | re.MULTILINE,
    shutil.disk_usage(__file__),
    signal.SIGTERM,
    slice(1, 2),
    socket.AF_INET,
    statistics.linear_regression([1, 2], [2, 5]),
    statistics.NormalDist(),
    sys.version_info,
    time.gmtime(0),
    tokenize.TokenInfo(1, "a", (1, 0), (1, 1), "a"),
    types.MappingProxyType({"a": (1,)}),
    types.SimpleNamespace(a=1),
    urllib.parse.urldefrag("/a#b"),
    urllib.parse.urlparse("/a?b=c"),
    urllib.parse.urlsplit(b"/a?b=c"),
    {"a": 1}.items(),
]
LEAVES = [
    (450, int),
    (True, bool),
    ("EUR", str),
    (None, int | None),
    (decimal.Decimal("1.10"), decimal.Decimal),
    (dt.date(2026, 3, 1), dt.date),
    (uuid.UUID(int=5), uuid.UUID),
    (pathlib.Path("a"), pathlib.Path),
    (http.HTTPStatus.OK, http.HTTPStatus),
    ((1, "a"), tuple[int, str]),
    ({2}, set[int]),
    ({"b": (1,), "a": ()}, dict[str, tuple[int, ...]]),
]


def copy_of(value: Any, hint: Any, *, is_input: bool) -> Any:
    """The value after it was stored, or ``InvalidInput`` if the writer has refused it."""
    try:
        if is_input:
            data = payloads.for_request(payloads.encode_exact, value, hint, "value")
        else:
            data = payloads.encode_payload(value, hint, "value")
    except InvalidInput:
        return InvalidInput
    return payloads.decode_payload(data, hint, "value", keeps_type=True)


@pytest.mark.parametrize("value", FROM_THE_LIBRARY, ids=lambda value: type(value).__name__)
def test_results_of_the_standard_library(value):
    """This holds without a hint, with the value's class or a base class, and in a union."""
    cls = type(value)
    base = next(each for each in cls.__mro__ if each.__name__ != cls.__name__)
    for hint in (Any, cls, base, cls | int | None):
        copy = copy_of(value, hint, is_input=False)
        assert copy is InvalidInput or (copy, type(copy)) == (value, type(value)), hint


def generated_class(rng: random.Random, name: str, hints: dict[str, Any]) -> type:
    default = rng.choice([0, None])
    some = {field: hint for field, hint in hints.items() if rng.random() < 0.5}
    loose = {field: some.get(field, Any) for field in hints}
    hook = rng.choice(["unused", "__post_init__", "__attrs_post_init__"])
    body = {hook: lambda _: None}
    match rng.randrange(7):
        case 0:
            return collections.namedtuple(name, hints, defaults=[default] * rng.randrange(2))  # noqa: PYI024
        case 1:
            base = collections.namedtuple(name, hints, defaults=[default])  # noqa: PYI024
            return type(name, (base,), {"__annotations__": some})
        case 2:
            return typing.NamedTuple(name, list(loose.items()))
        case 3:
            fields = [(field, hint, default) for field, hint in loose.items()]
            return dataclasses.make_dataclass(name, fields, namespace=body)
        case 4:
            body |= {field: attrs.field(default=default, type=some.get(field)) for field in hints}
            return attrs.define(type(name, (), body))
        case 5:
            body |= {field: attrs.field(default=default) for field in hints}
            return attrs.define(type(name, (), {**body, "__annotations__": some}), slots=False)
    config = pydantic.ConfigDict(arbitrary_types_allowed=True)
    fields = {field: (hint, default) for field, hint in loose.items()}
    return pydantic.create_model(name, __config__=config, **fields)


def generated_value(rng: random.Random, module: types.ModuleType, depth: int) -> tuple[Any, Any]:
    if not depth:
        return rng.choice(LEAVES)
    names = "abc"[: rng.randint(1, 3)]
    parts = {name: generated_value(rng, module, rng.randrange(depth)) for name in names}
    hints = {name: hint for name, (_, hint) in parts.items()}
    cls = generated_class(rng, f"Class{len(vars(module))}", hints)
    cls.__module__ = module.__name__
    setattr(module, cls.__name__, cls)
    value = getattr(cls, "model_construct", cls)(**{name: x for name, (x, _) in parts.items()})
    return rng.choice([(value, cls), (value, cls | str), ([value], list[cls])])


@pytest.mark.parametrize("seeds", [range(20), pytest.param(range(20, 150), marks=pytest.mark.long)])
def test_generated_classes_with_and_without_hints(seeds, monkeypatch):
    """Classes of every kind keep the values of their fields, and none is refused."""
    for seed in seeds:
        module = types.ModuleType(f"generated_classes_{seed}")
        monkeypatch.setitem(sys.modules, module.__name__, module)
        value, declared = generated_value(random.Random(seed), module, 2)
        for hint in (declared, Any):
            for is_input in (False, True):
                assert repr(copy_of(value, hint, is_input=is_input)) == repr(value), (seed, hint)
