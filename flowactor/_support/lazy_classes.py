"""Shortens the start of a process by generating the methods of frozen classes on first use.

attrs needs about a millisecond for a class. A node imports hundreds of records and events, and most
programs use few of them. ``frozen`` therefore creates only the class with its slots. When one of
its generated attributes is first needed, attrs processes the original class body, and the results
are copied over. That works because attrs' methods do not refer to the class they were made for.

Use it in place of ``attrs.frozen`` in packages with many such classes. Classes that users create
themselves stay with attrs, since tools such as ``mock`` would find the placeholders.
"""

from collections.abc import Callable
from functools import cached_property
from inspect import get_annotations
from typing import TYPE_CHECKING, Any, ClassVar, Final, get_origin

import attrs

__all__ = ["LazyDecorator", "frozen"]


class LazyDecorator:
    """Has the effect of ``define``, a decorator of attrs that makes a class with slots."""

    def __init__(self, define: Callable[..., Any]) -> None:
        self._define: Final = define
        # What attrs adds to a class depends on its version, and on the version of Python.
        example = type("Example", (), {})
        added = frozenset(vars(define(example))).difference(vars(example))
        self._generated: Final = added - {"__slots__", "__weakref__"}

    def __call__(self, cls: type | None = None, **options: Any) -> Any:
        if cls is None or options or not self._is_simple(cls):
            return self._define(cls, **options)
        fields = [
            name
            for name, hint in get_annotations(cls).items()
            if ClassVar not in (hint, get_origin(hint))
        ]
        original = dict(vars(cls), __qualname__=cls.__qualname__)
        del original["__dict__"], original["__weakref__"]
        body = {name: member for name, member in original.items() if name not in fields}
        body["__slots__"] = (*fields, "__weakref__")

        def complete() -> type:
            """There is no lock, because two threads would install equivalent methods. But attrs
            changes the class that it is given, so each call needs its own.
            """
            generated = vars(self._define(type(slotted.__name__, (), original)))
            for name in self._generated:
                if isinstance(vars(slotted)[name], _Placeholder):
                    setattr(slotted, name, generated[name])
            return slotted

        body.update({name: _Placeholder(name, complete) for name in self._generated})
        slotted = type(cls.__name__, (), body)
        return slotted

    def _is_simple(self, cls: type) -> bool:
        """False if attrs would have to do more for this class than to add slots and methods."""
        body = vars(cls)
        return (
            cls.__bases__ == (object,)
            and self._generated.isdisjoint(body)
            and not any(isinstance(member, cached_property) for member in body.values())
        )


class _Placeholder:
    """Stands for one generated attribute. Reading it replaces all placeholders of its class."""

    __slots__ = ("_complete", "_name")

    def __init__(self, name: str, complete: Callable[[], type]) -> None:
        self._name: Final = name
        self._complete: Final = complete

    def __get__(self, instance: object, owner: type) -> object:
        value = vars(self._complete())[self._name]
        return value.__get__(instance, owner) if hasattr(value, "__get__") else value


if TYPE_CHECKING:
    from attrs import frozen
else:
    frozen = LazyDecorator(attrs.frozen)
