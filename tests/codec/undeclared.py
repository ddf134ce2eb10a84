"""Classes that no type hint names. Each has code of one kind, which reports to ``RAN``."""

import enum
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Self

import attrs
import pydantic

RAN: list[str] = []


def ran(what: str, value: Any = 0) -> Any:
    RAN.append(what)
    return value


@dataclass(frozen=True)
class Plain:
    x: int
    tags: tuple[str, ...] = field(default_factory=tuple)


class PlainModel(pydantic.BaseModel):
    x: int
    tags: list[str] = pydantic.Field(default_factory=list)


@attrs.define
class PlainAttrs:
    x: int


class Color(enum.Enum):
    RED = 1


class Point(NamedTuple):
    x: int


@dataclass
class PostInit:
    x: int

    def __post_init__(self) -> None:
        ran("post_init")


@dataclass
class Computes:
    x: int

    def __post_init__(self) -> None:
        self.double = ran("computes", 2 * self.x)


@dataclass
class Holder:
    x: PostInit


@dataclass
class Either:
    x: list[PostInit] | list[dict[str, int]]


@dataclass
class Factory:
    x: int
    y: int = field(default_factory=lambda: ran("factory"))


@dataclass
class New:
    x: int

    def __new__(cls, *_: Any, **__: Any) -> Self:
        return ran("new", super().__new__(cls))


@dataclass
class Finalized:
    x: int

    def __del__(self) -> None:
        ran("del")


@dataclass
class Sets:
    x: int

    def __setattr__(self, name: str, value: Any) -> None:
        super().__setattr__(name, ran("setattr", value))


@dataclass(frozen=True)
class Hashed:
    x: int

    def __hash__(self) -> int:
        return ran("hash")


@attrs.define
class Validated:
    x: int = attrs.field(validator=lambda *_: ran("validator"))


@attrs.define
class Converted:
    x: int = attrs.field(converter=lambda x: ran("converter", x))


class Model(pydantic.BaseModel):
    x: int

    @pydantic.field_validator("x")
    @classmethod
    def check(cls, x: int) -> int:
        return ran("field_validator", x)


class Outer(pydantic.BaseModel):
    x: Model


class LateModel(pydantic.BaseModel):
    x: int
    y: int = 0

    def model_post_init(self, _: Any) -> None:
        ran("model_post_init")


class Lenient(enum.Enum):
    ONE = 1

    @classmethod
    def _missing_(cls, _: object) -> "Lenient":
        return ran("missing", cls.ONE)


class Text(str):
    __slots__ = ()

    def __new__(cls, text: str) -> Self:
        return ran("str.new", super().__new__(cls, text))


@dataclass
class HasText:
    x: Text


class NewError(Exception):
    def __new__(cls, *args: Any) -> Self:
        return ran("error.new", super().__new__(cls, *args))


class PropertyError(Exception):
    x = property(lambda _: 0, lambda *_: ran("error.property"))


def __getattr__(name: str) -> Any:
    """Packages import their parts lazily in this way."""
    if name != "Lazy":
        raise AttributeError(name)
    return ran("module.getattr", Plain)


def name_of(cls: type) -> str:
    return f"{cls.__module__}.{cls.__qualname__}"
