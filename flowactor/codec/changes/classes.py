"""Decides which stored name belongs to which name of a class or function that has changed.

Suppose that a value was stored with the field ``cents``, and its class now has ``balance`` instead.
``names_of`` collects the ``Names`` of each version, and ``match_names`` compares them. With
``renamed={"cents": "balance"}``, the two fields are paired. Without it, ``cents`` is *gone* and
``balance`` is *new*, which is ambiguous: it could be a rename, or two unrelated changes.

The rule is that a stored value keeps the meaning that it was written with. Where the two versions
of a class allow more than one reading, nothing is guessed: the author has to declare what happened,
with ``changed``.
"""

import functools
import inspect
import logging
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final, TypeVar
from weakref import WeakSet

from attrs import evolve, field

from flowactor._support.lazy_annotations import read_signature
from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.context import CALL
from flowactor.codec.payloads.fields import field_names
from flowactor.codec.payloads.types import (
    BUILTIN,
    TypeMismatch,
    argument,
    bare,
    find_imported,
    is_model,
    is_union,
    members_of,
)
from flowactor.errors import ConfigurationError, InvalidInput

C = TypeVar("C", bound=Callable[..., Any])

KEEP_OLD_CODE: Final = "Keep the earlier declaration for as long as such values are stored"
"""The advice for a change that would alter a stored value, and that cannot be declared."""

_DECLARED: Final = "__flowactor_changed__"
"""A class attribute, so that it survives decorators that create the class again."""
_DECLARATIONS: Final[WeakSet[type]] = WeakSet()
"""The classes with a declaration. Most programs have none."""
_UNKNOWN_CLASS: Final = re.compile(
    r"(?:the type|got an object) '([\w.]+)\.(\w+)'(?: is not known in this process)?$"
)
_LOGGER: Final = logging.getLogger("flowactor")


@frozen
class Names:
    """The names that one version of a class knows.

    Attributes:
        current: its fields or members.
        other: the earlier names and the aliases of some of them.
        removed: names that were declared as removed.
    """

    current: Collection[str]
    other: Mapping[str, Collection[str]] = field(factory=dict)
    removed: Collection[str] = ()


def changed(
    *, renamed: Mapping[str, str] | None = None, removed: Iterable[str] = ()
) -> Callable[[C], C]:
    """Declare how a class or function has changed, so that what older code stored can be read.

    It works for dataclasses, attrs classes, Pydantic models, named tuples, typed dicts, enums and
    the attributes of actors, and for the parameters of workflows, signals and updates. Keep the
    declaration for as long as such values exist. ::

        @fa.changed(renamed={"cents": "balance"}, removed=["note"])
        @dataclass
        class Wallet:
            balance: int = 0

    Args:
        renamed: maps each earlier name of a field, an enum member or a parameter to its new name.
        removed: fields or parameters whose stored values should be dropped. Without this, they may
            belong to newer code that was rolled back, so they are not erased.

    Raises:
        ConfigurationError: a new name does not exist, or an earlier name still does.
    """
    if isinstance(removed, str) or not isinstance(renamed or {}, Mapping):
        raise ConfigurationError(
            'fa.changed takes a dict and a list: renamed={"old": "new"}, removed=["name"]'
        )
    targets: dict[str, str | None] = {**(renamed or {})}
    for name in removed:
        if targets.setdefault(name, None) is not None:
            raise ConfigurationError(f"fa.changed: {name!r} is listed as renamed and as removed")

    def declare(decorated: C) -> C:
        owner: Any = decorated if isinstance(decorated, type) else inspect.unwrap(decorated)
        if not isinstance(owner, type) and not inspect.isfunction(owner):
            raise ConfigurationError(
                f"fa.changed decorates a class or a function, not {decorated!r:.80}"
            )
        setattr(owner, _DECLARED, {**vars(owner).get(_DECLARED, {}), **targets})
        if not isinstance(owner, type):
            check_declaration(owner, read_signature(owner).parameters)
            return decorated
        _DECLARATIONS.add(owner)
        if (current := field_names(owner)) is not None:
            check_declaration(owner, current)
        return decorated

    return declare


def check_declaration(cls: Any, current: Collection[str]) -> None:
    """Raise ``ConfigurationError`` if the declared changes contradict the current names."""
    kind = "class" if isinstance(cls, type) else "function"
    declared = _declared(cls)
    where = f"fa.changed of {cls.__qualname__}"
    for old in vars(cls).get(_DECLARED, ()):
        if old in current:
            raise ConfigurationError(
                f"{where}: {old!r} still exists, so old and new values would be confused."
                f" Remove it from the {kind}, or give it another name"
            )
        if (new := _latest(old, declared)) is not None and new not in current:
            raise ConfigurationError(
                f"{where}: {old!r} is renamed to {new!r}, but the {kind} has only:"
                f" {', '.join(current)}"
            )


def _declared(cls: Any) -> dict[str, str | None]:
    """Map each old name to its new name, or to None if it was removed. Includes base classes."""
    new_names: dict[str, str | None] = {}
    for base in getattr(cls, "__orig_bases__", ()):  # a TypedDict has no real bases
        if isinstance(base, type):
            new_names |= _declared(base)
    for base in reversed(getattr(cls, "__mro__", [cls])):
        new_names |= vars(base).get(_DECLARED, {})
    return new_names


def _latest(name: str, declared: Mapping[str, str | None]) -> str | None:
    """Follow a chain of renames. None if it ends with a removal."""
    latest: str | None = name
    for _ in declared:  # no chain is longer than this, and a cycle must not loop forever
        latest = declared.get(latest, latest) if latest is not None else None
    return latest


def names_of(cls: Any, current: Collection[str]) -> Names:
    """Return the ``current`` names of a class with its declared changes and Pydantic's aliases."""
    declared = _declared(cls)
    removed = []
    other: dict[str, set[str]] = {}
    for old in sorted(declared):
        if (new := _latest(old, declared)) is None:
            removed.append(old)
        elif new in current:
            other.setdefault(new, set()).add(old)
    fields = cls.model_fields if is_model(cls) else getattr(cls, "__pydantic_fields__", {})
    for name, info in fields.items():
        if name in current and (aliases := _aliases(info) - {name}):
            other.setdefault(name, set()).update(aliases)
    return Names(current, {name: sorted(names) for name, names in other.items()}, removed)


@functools.lru_cache(1024)
def first_names(cls: Any) -> dict[str, str]:
    """The name that each renamed field or member had first, according to its declaration."""
    declared = _declared(cls)
    found = dict[str, str]()
    for old in declared:
        if old not in declared.values() and (new := _latest(old, declared)) is not None:
            found.setdefault(new, old)
    return found


def _aliases(info: Any) -> set[str]:
    """Return the aliases of a Pydantic field, except for paths into nested data."""
    given = (info.alias, *getattr(info.validation_alias, "choices", [info.validation_alias]))
    paths = (getattr(alias, "path", [alias]) for alias in given)
    return {path[0] for path in paths if len(path) == 1 and isinstance(path[0], str)}


class UndeclaredChange(TypeMismatch):
    """A class or a function has changed in a way that needs ``@fa.changed``."""


def needs_declaration(error: BaseException | None) -> bool:
    """Whether an ``InvalidInput`` reports an ``UndeclaredChange``.

    Histories record the class and the attributes of that error, so it cannot carry the answer
    itself. The mismatch that it was raised for does.
    """
    while isinstance(error, InvalidInput):
        error = error.__context__
    return isinstance(error, UndeclaredChange)


def with_alias_advice(problem: str) -> str:
    """Add the fix to the message about a stored class that is gone. The decoder's own error cannot
    include it, because histories have recorded that message.
    """
    found = _UNKNOWN_CLASS.search(problem)
    if found and find_imported(".".join(found.groups())) is None:
        owner, name = found.groups()
        return (
            f"{problem}. If you have renamed or moved the class, keep its earlier name as an alias"
            f" in {owner}: `{name} = NewName`"
        )
    return problem


# -- fields ---------------------------------------------------------------------------------------


@frozen
class Match:
    """The correspondence between the fields of two versions of a class.

    Attributes:
        renamed: the current name of each stored field that has another name now.
        gone: stored fields that the class lacks, unless they were declared as removed.
        new: current fields that nothing was stored for, unless the stored version declared them
            as removed. Such a field is back after a rollback, so it cannot be a rename.
        removed: stored fields that were declared as removed.
    """

    renamed: Mapping[str, str]
    gone: tuple[str, ...]
    new: tuple[str, ...]
    removed: tuple[str, ...]

    @property
    def is_ambiguous(self) -> bool:
        return bool(self.gone and self.new)

    def only(self, is_gone: Callable[[str], bool], is_new: Callable[[str], bool]) -> "Match":
        """A copy in which ``gone`` and ``new`` are filtered by these predicates."""
        return evolve(
            self, gone=tuple(filter(is_gone, self.gone)), new=tuple(filter(is_new, self.new))
        )

    def question(self, class_name: str, noun: str = "field") -> str:
        """Explain an ambiguous change, and how to declare what was meant."""
        old = self.gone[0]
        new = self.new[0]
        listed = ", ".join(f'"{name}"' for name in self.gone)
        return (
            f"{class_name} was stored with the {_listed(noun, self.gone)}, which the class no"
            f" longer has, and without the new {_listed(noun, self.new)}. If {old} was renamed,"
            f' decorate the class with @fa.changed(renamed={{"{old}": "{new}"}}). To drop what was'
            f" stored, use @fa.changed(removed=[{listed}])"
        )


def moved_field(name: str, source: Any, target: Any, new_name: str = "") -> str:
    """Explain a field that one class has lost and another has gained, and what to do about it."""
    old, new = source.__qualname__, target.__qualname__
    if new_name not in ("", name):
        new = f"{new_name!r} of {new}"
    return (
        f"the field {name!r} was stored in {old}, and seems to have moved to {new}, where it would"
        f" lose its value. Keep the field in {old} too, and read it from there, for as long as such"
        f" values are stored. To drop what was stored, decorate {old} with"
        f' @fa.changed(removed=["{name}"])'
    )


def _listed(noun: str, names: tuple[str, ...]) -> str:
    plural = "s" if len(names) > 1 else ""
    return f"{noun}{plural} {', '.join(map(repr, names))}"


def match_names(stored: Names, now: Names) -> Match:
    """Pair the names that only one of the two versions has. The stored version may be the newer
    one, after a rollback, so its declarations count too.
    """
    gone = [name for name in stored.current if name not in now.current]
    new = [name for name in now.current if name not in stored.current]
    renamed = {}
    for old in tuple(gone):
        known = {old, *stored.other.get(old, ())}
        for name in new:
            if not known.isdisjoint((name, *now.other.get(name, ()))):
                renamed[old] = name
                gone.remove(old)
                new.remove(name)
                break
    return Match(
        renamed,
        tuple(name for name in gone if name not in now.removed),
        tuple(name for name in new if name not in stored.removed),
        tuple(name for name in gone if name in now.removed),
    )


def with_current_names(value: Any, hint: Any) -> Any:
    """Apply the declared renames to input that Pydantic is about to validate. It would ignore a
    field that a caller still sends under its earlier name.
    """
    if not _DECLARATIONS:
        return value
    hint = bare(hint)
    if is_union(hint):
        members, _ = members_of(hint)
        candidates = [member for member in members if member not in BUILTIN]
        # With several candidates, it is not known yet which class's renames apply.
        return with_current_names(value, candidates[0]) if len(candidates) == 1 else value
    if type(value) is list:
        return [with_current_names(item, argument(hint, 0)) for item in value]
    if type(value) is not dict:
        return value
    if not is_model(hint):
        return {key: with_current_names(item, argument(hint, 1)) for key, item in value.items()}
    declared = _declared(hint)
    fields = hint.model_fields
    renamed_input = {}
    for key, item in value.items():
        latest = _latest(key, declared)
        name = latest if latest in fields and latest not in value else key
        renamed_input[name] = (
            with_current_names(item, fields[name].annotation) if name in fields else item
        )
    return renamed_input


# -- values without a description -----------------------------------------------------------------


@frozen
class Doubt:
    """A stored value that decodes, but may have changed its meaning. See ``doubt``."""

    text: str
    is_unsafe: bool


def doubt(text: str, *, is_unsafe: bool = False) -> None:
    """Report a change that may be ambiguous, in a value that was stored without a description.
    A description lists the fields that a value's classes had when it was written. Without one, the
    value is read as it always was, so that working programs are not parked.

    ``flowactor check`` fails for a doubt that ``is_unsafe``, and only warns about the others.
    """
    if CALL.doubts is None:
        _warn_once(text)
    elif Doubt(text, is_unsafe) not in CALL.doubts:
        CALL.doubts.append(Doubt(text, is_unsafe))


@functools.lru_cache(256)
def _warn_once(text: str) -> None:
    _LOGGER.warning("A value from an earlier version of flowactor may have been misread: %s", text)


@contextmanager
def collecting_doubts() -> Iterator[list[Doubt]]:
    """Inside the block, ``doubt`` adds to the list instead of logging."""
    found: list[Doubt] = []
    before = CALL.doubts
    CALL.doubts = found
    try:
        yield found
    finally:
        CALL.doubts = before
