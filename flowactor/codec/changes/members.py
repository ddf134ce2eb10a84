"""Finds the member of an enum that a stored value stood for when it was written.

A payload stores only a member's value. If ``Status.PAID`` was 2, and someone inserts a member above
it in an enum that uses ``auto()``, then 2 now means something else. So the reader looks up the
stored value in the payload's description of the old enum, finds the name ``PAID``, and returns the
member that has this name today.

A description lists members by name, each with a *token* for its value: an ``int`` or a short string
stands for itself, and any other value has a digest.

Tokens are stored, so ``token_of`` and its two size constants must never change their results.
"""

import ast
import enum
import functools
import inspect
import sys
import textwrap
from collections.abc import Mapping
from hashlib import blake2b
from typing import Any, Final

import cbor2

from flowactor.codec.cbor import load_one
from flowactor.codec.changes.classes import Match, Names, UndeclaredChange, match_names, names_of
from flowactor.codec.payloads.compact_form import comparable
from flowactor.codec.payloads.context import CALL
from flowactor.codec.payloads.encoder import to_wire
from flowactor.codec.payloads.forms import DEPTH_MAX, OBJECT_TAG
from flowactor.codec.payloads.types import TypeMismatch

Token = int | str | bytes

_TEXT_MAX: Final = 24
_DIGEST_BYTES: Final = 8


def token_of(plain: Any) -> Token:
    """The token for the wire form of a member's value."""
    if type(plain) is int or (type(plain) is str and len(plain) <= _TEXT_MAX):
        return plain
    data = comparable(cbor2.dumps(plain, canonical=True))
    match load_one(data, depth_max=DEPTH_MAX):
        case cbor2.CBORTag(tag=tag, value=[_, str(text)]) if tag == OBJECT_TAG:
            return token_of(text)  # a ``Decimal`` has its type name in some places only
    return blake2b(data, digest_size=_DIGEST_BYTES).digest()


@functools.cache
def tokens_of(cls: Any) -> dict[str, Token]:
    """The tokens of an enum by name. A member whose value cannot be stored needs none, because it
    is stored by name.
    """
    # This may run in the middle of encoding a value, whose state it must not disturb.
    outer = (CALL.named, CALL.is_request)
    CALL.is_request = False
    found = {}
    try:
        for name, member in cls.__members__.items():
            try:
                found[name] = token_of(to_wire(Any)(member.value))
            except Exception:  # noqa: BLE001, S112  # runs users' code
                continue
    finally:
        CALL.named, CALL.is_request = outer
    return found


def shown_token(token: Token) -> str:
    """The value behind a token, for error messages."""
    return "another value" if type(token) is bytes else f"the value {token!r}"


def member_for(cls: Any, token: Token, members: Mapping[str, Token], stored: Names) -> Any:
    """Return the member of ``cls`` for a value of an enum that had these ``members``.

    Raises:
        TypeMismatch: the member no longer exists, or it is unclear which one it has become.
        ValueError: the token does not identify a member, so the value has to be read as it is.
    """
    match = match_names(stored, names_of(cls, cls.__members__))
    if not (issubclass(cls, enum.Flag) and isinstance(token, int)):
        is_member = token in members.values()  # otherwise only ``_missing_`` knows it
        return _successor(cls, token, members, match) if is_member else cls(token)
    # Single bits come first, because a name for a combination such as ALL may stand for more now.
    result = cls(0)
    remaining_bits = token
    numbers = {each for each in members.values() if isinstance(each, int)}
    for number in sorted(numbers, key=lambda each: (each.bit_count(), each)):
        is_contained = number & token == number
        if is_contained and number & remaining_bits:
            result = result | _successor(cls, number, members, match)
            remaining_bits &= ~number
    return result | cls(remaining_bits) if remaining_bits else result


def is_left_to_enum(cls: Any, token: Token) -> bool:
    """True if no member has this value now, and the enum has a ``_missing_`` that may know it."""
    has_own = any("_missing_" in vars(x) for x in cls.__mro__ if x.__module__ != enum.__name__)
    return has_own and token not in tokens_of(cls).values()


def _successor(cls: Any, token: Token, members: Mapping[str, Token], match: Match) -> Any:
    """Return the current member for a stored token.

    A member with the same name, or with a declared new name, wins. If the name is gone, a new
    member with the same value counts as a rename, unless it may have got that value by accident:
    from ``auto()``, or because other members have changed their values too.

    ``match.renamed`` has the declared renames, and ``match.new`` the other names that only the
    current enum has.
    """
    names = [name for name, each in members.items() if each == token]
    current = [match.renamed.get(name, name) for name in names]
    by_name = [cls[name] for name in current if name in cls.__members__]
    tokens = tokens_of(cls)
    if len(set(by_name)) == 1:
        return by_name[0]
    if by_name:  # names that were aliases of one member are separate members now
        unchanged = [name for name in current if tokens.get(name) == token]
        if len({cls[name] for name in unchanged}) > 1:  # such as ``Decimal("1.5")`` and ``"1.5"``
            raise ValueError(token)
        if unchanged:
            return cls[unchanged[0]]
        raise TypeMismatch(
            f"{cls.__qualname__} was stored as {' or '.join(names)}, which were one member and are"
            " different ones now. Give the one that was meant"
            f" {'its earlier value' if type(token) is bytes else shown_token(token)}"
        )
    same_value = [name for name in match.new if tokens.get(name) == token]
    note = ""
    if same_value and type(token) is not int:
        # Values that move between members, as prices do, say nothing about which member is which.
        if all(tokens.get(name, each) == each for name, each in members.items()):
            return cls[same_value[0]]
    elif same_value:
        if is_explicit := _has_explicit_value(cls, same_value[0]):
            return cls[same_value[0]]
        if is_explicit is None:
            note = f". Without the source code, {same_value[0]} may have its number from auto()"
    new = next(iter(same_value or match.new), "NEW_NAME")
    raise UndeclaredChange(
        f"{cls.__qualname__}.{names[0]} was stored, but the enum no longer has this member{note}."
        f' If it was renamed, decorate the class with @fa.changed(renamed={{"{names[0]}":'
        f' "{new}"}}). Otherwise deploy code that has the member'
    )


@functools.cache
def _has_explicit_value(cls: Any, name: str) -> bool | None:
    """False if the member may have its number from ``auto()``, which gives the number of a removed
    member to the next one. Python forgets that, so only the source code can tell. None if the
    answer depends on source code that is missing.
    """
    if values := _assigned_values(cls, name):
        return not any("auto()" in ast.unparse(each) for each in values)
    if not _has_source(cls.__module__) and cls[name].value in _automatic_values(cls, name):
        return None
    # A call such as ``Enum("Name", "A B")`` has no assignments, and numbers its members in order.
    numbers = [member.value for member in cls]
    if issubclass(cls, enum.Flag):
        return numbers != [2**index for index in range(len(numbers))]
    return numbers != [numbers[0] + index for index in range(len(numbers))]


def _assigned_values(cls: Any, name: str) -> list[ast.expr]:
    """The expressions that the source of a class assigns to ``name``. Empty without a source."""
    try:
        tree = ast.parse(textwrap.dedent(inspect.getsource(cls)))
    except (OSError, TypeError, SyntaxError):
        return []
    values = []
    for node in ast.walk(tree):
        if isinstance(node, ast.Assign | ast.AnnAssign) and node.value is not None:
            targets = node.targets if isinstance(node, ast.Assign) else [node.target]
            if name in map(ast.unparse, targets):
                values.append(node.value)
    return values


def _automatic_values(cls: Any, name: str) -> set[int]:
    """The numbers that ``auto()`` may give this member. Depending on the version of Python, it
    continues from the highest or from the last of the earlier numbers.
    """
    position = [*cls.__members__].index(name)
    earlier = [member.value for member in cls.__members__.values()][:position]
    numbers = [each for each in earlier if type(each) is int] or [0]
    starts = (max(numbers), numbers[-1])
    if issubclass(cls, enum.Flag):
        return {1 << start.bit_length() for start in starts}
    return {start + 1 for start in starts}


def _has_source(module: str) -> bool:
    try:
        return bool(inspect.getsource(sys.modules[module]))
    except (OSError, TypeError, KeyError):
        return False
