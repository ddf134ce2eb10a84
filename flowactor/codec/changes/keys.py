"""Tells whether the stored keys of an actor's ``Map`` still mean the same after a deploy.

Each entry of a ``Map`` is a row, which is found by the encoded key. Suppose that ``Color.RED`` was
1 and is now 2. A stored value can be translated when it is read. But looking up the key
``Color.RED`` would search for 2, and miss the entry or find another one. So such a change of an
enum or a named tuple has to be detected and reported.
"""

import typing
from collections.abc import Iterable, Mapping
from typing import Any, Final

from flowactor.codec.changes.classes import match_names, names_of
from flowactor.codec.changes.descriptions import (
    ENUM,
    NAMED_TUPLE,
    StoredClass,
    description_of_keys,
    stored_types,
)
from flowactor.codec.changes.members import member_for, shown_token, tokens_of
from flowactor.codec.payloads.declared_classes import classes_in
from flowactor.codec.payloads.types import (
    TypeMismatch,
    find_imported,
    is_enum,
    is_named_tuple,
    same_name,
    type_name,
)

_PLAIN: Final = frozenset({str, int, bytes, tuple})


def changed_keys(tail: bytes, hint: Any) -> str:
    """The reason why keys with the description ``tail`` would mean something else as ``hint``.
    Empty if they keep their meaning.
    """
    if not tail or tail == description_of_keys(hint):
        return ""
    # A hint such as ``Literal[Color.RED]`` names its enum only through a member.
    literals = [type(each) for each in typing.get_args(hint)]
    for old in stored_types(tail).classes:
        if old.kind not in (ENUM, NAMED_TUPLE):
            continue
        is_same_kind = is_enum if old.kind == ENUM else is_named_tuple
        find_problem = _of_enum if old.kind == ENUM else _of_named_tuple
        classes = [
            cls for cls in dict.fromkeys((*classes_in(hint), *literals)) if is_same_kind(cls)
        ]
        named = [cls for cls in classes if same_name(old.name, type_name(cls))]
        # If no name matches but there is only one candidate, assume that the class was renamed.
        candidates = classes if len(classes) == 1 else named
        for cls in candidates:
            if problem := find_problem(old, cls):
                return problem
    return ""


def classes_of_keys(keys: Iterable[Any], level: int) -> dict[str, bytes]:
    """The descriptions of the enums and named tuples in these keys, by the names of the classes."""
    found: dict[str, bytes] = {}
    for key in keys:
        if isinstance(key, tuple):
            found |= classes_of_keys(key, level)
        if (cls := type(key)) not in _PLAIN and (is_enum(cls) or is_named_tuple(cls)):
            found[type_name(cls)] = description_of_keys(cls, level)
    return found


def changed_classes(classes: Mapping[str, bytes]) -> str:
    """Like ``changed_keys``, for a result of ``classes_of_keys``."""
    for name, tail in classes.items():
        if isinstance(cls := find_imported(name), type) and (problem := changed_keys(tail, cls)):
            return problem
    return ""


def _of_enum(old: StoredClass, cls: Any) -> str:
    """Describe the first member whose stored keys have changed their meaning, or return ""."""
    tokens = tokens_of(cls)
    for name, token in old.fields.items():
        if tokens.get(name) == token:
            continue
        try:
            member = member_for(cls, token, old.fields, old.names)
            is_same = tokens.get(member.name, member.value) == token
        except TypeMismatch:
            is_same = token not in tokens.values()  # then such a key stays a plain value
        if not is_same:
            return (
                f"{cls.__qualname__}.{name} had {shown_token(token)} when they were stored. Give"
                " each member its earlier value explicitly, and new members new values"
            )
    return ""


def _of_named_tuple(old: StoredClass, cls: Any) -> str:
    """Return an error message if the stored fields are no longer in their positions, or ""."""
    renamed = match_names(old.names, names_of(cls, cls._fields)).renamed
    stored = [renamed.get(name, name) for name in old.fields]
    # Only the positions that both versions have are compared.
    if all(first == second for first, second in zip(stored, cls._fields, strict=False)):
        return ""
    return (
        f"{cls.__qualname__} had the fields {', '.join(old.fields)} when they were stored. Restore"
        ' that order, and declare a rename with @fa.changed(renamed={"old": "new"})'
    )
