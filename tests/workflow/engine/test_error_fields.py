"""An exception keeps its type and its other fields if one field cannot be stored."""

import sys
from dataclasses import dataclass
from typing import Any, Self

import pytest

import flowactor as fa
from flowactor.levels import FAITHFUL_VALUES
from flowactor.limits import FAILURE_BYTES_MAX, LEVEL
from flowactor.workflow import decode_failure, encode_failure
from tests.workflow.driver import Driver


class HttpError(Exception):
    def __init__(self, *, status: int, body: object = None) -> None:
        super().__init__(status, body)
        self.status, self.body = status, body

    def __str__(self) -> str:
        return "gone"


def nested(depth: int, wrap: Any = lambda inner: [inner]) -> Any:
    value = None
    for _ in range(depth):
        value = wrap(value)
    return value


def cycle() -> list[Any]:
    value: list[Any] = []
    value.append(value)
    return value


@dataclass
class Broken:
    x: int = 0

    def __getattribute__(self, name: str) -> Any:
        if name == "x":
            raise RuntimeError("the session is closed")
        return super().__getattribute__(name)


BODIES = {
    "deep": lambda: nested(150),
    "too deep only as a field": lambda: nested(100),
    "deep dicts out of order": lambda: nested(60, lambda inner: {"b": inner, "a": 1}),
    "contains itself": cycle,
    "key without UTF-8": lambda: {"\ud800": 1},
    "descriptions that are too long": lambda: [type("N" * 9000, (), {})()] * 150,
    "raises": Broken,
    "large": lambda: "x" * 2 * FAILURE_BYTES_MAX,
}


def round_trip(error: Exception) -> Any:
    failure = encode_failure(error, level=LEVEL)
    assert len(failure.details) <= FAILURE_BYTES_MAX
    return decode_failure(failure)


@pytest.mark.parametrize("body", BODIES)
def test_other_fields_are_kept(body: str):
    """The field is replaced by a description, in ``args`` as well."""
    error = round_trip(HttpError(status=404, body=BODIES[body]()))
    assert (type(error), error.status, error.args[0]) == (HttpError, 404, 404)
    assert "<" in repr(error.body)


def test_the_parts_of_a_field_that_can_be_stored_are_kept():
    """Beside a part that is too deep."""
    error = round_trip(HttpError(status=404, body={"code": "E1", "trace": nested(150)}))
    assert error.body["code"] == "E1"


@dataclass
class Detail:
    code: str


def test_a_field_of_a_class_that_the_reader_lacks_is_described(monkeypatch):
    """A step may import a module that the process of the workflow has not imported."""
    failure = encode_failure(HttpError(status=404, body=Detail("E1")), level=LEVEL)
    monkeypatch.delattr(sys.modules[__name__], "Detail")
    error: Any = decode_failure(failure)
    assert (type(error), error.status, error.args[0]) == (HttpError, 404, 404)
    assert "Detail" in error.body


@dataclass(frozen=True)
class FrozenError(Exception):
    status: int


class NewError(Exception):
    def __new__(cls, *, status: int) -> Self:
        return super().__new__(cls)

    def __init__(self, *, status: int) -> None:
        self.status = status


class PrivateError(Exception):
    __slots__ = ("__status",)

    def __init__(self, status: int) -> None:
        self.__status = status

    status = property(lambda self: self.__status)


class ProxyError(Exception):
    def __init__(self, status: int) -> None:
        self.status = status

    def __getattr__(self, name: str) -> Any:
        raise KeyError(name)


@pytest.mark.parametrize("kind", [FrozenError, NewError, PrivateError, ProxyError])
def test_unusual_classes_are_rebuilt(kind: Any):
    """With their traceback, without calling code of theirs that would fail."""
    try:
        raise kind(status=404)  # noqa: TRY301
    except kind as raised:
        error = round_trip(raised)
    assert (type(error), error.status) == (kind, 404)
    assert error.__traceback__ is not None


def test_a_builtin_error_with_a_large_argument_keeps_its_type():
    """Its constructor does not accept a description in place of the bytes."""
    error = round_trip(UnicodeDecodeError("utf-8", b"\xff" * 2 * FAILURE_BYTES_MAX, 0, 1, "bad"))
    assert (type(error), error.reason) == (UnicodeDecodeError, "bad")


@fa.step
async def fetch() -> None:
    """The test decides how it ends."""


@fa.workflow
class Catches:
    async def run(self) -> str:
        try:
            await fetch()
        except (NewError, fa.StepFailed) as error:
            return type(error).__name__
        return ""


@pytest.mark.parametrize(
    ("level", "caught"), [(FAITHFUL_VALUES - 1, "StepFailed"), (FAITHFUL_VALUES, "NewError")]
)
def test_older_runs_catch_what_they_caught(level: int, caught: str):
    """Their replays must take the same branch."""
    driver = Driver(Catches, level=level)
    driver.fail_step(driver.pending[0], encode_failure(NewError(status=404), level=LEVEL))
    assert driver.result() == caught
