"""Makes the object of an actor from its rows, and finds the rows that a message has changed.

Every message and every query gets a new object. So it makes no difference whether the actor has
been in memory, and a message that fails leaves nothing behind.
"""

import typing
from collections.abc import Mapping
from copy import deepcopy
from functools import lru_cache
from typing import Any, Final

from flowactor.codec import payloads
from flowactor.errors import InvalidInput
from flowactor.limits import PAYLOAD_BYTES_MAX
from flowactor.machine.actor_rows import ATTRIBUTE, ENTRY, HEAD
from flowactor.workflow.keyed.collections import Entries, Log, Map, read_value
from flowactor.workflow.keyed.definition import ActorDefinition
from flowactor.workflow.keyed.rows import StateRows
from flowactor.workflow.read_only import fields_of

__all__ = ["ActorObject"]


class ActorObject:
    """An object of the user's class with the stored attributes. Those without a row are as
    ``__init__`` has set them.

    Raises:
        UnreadableState: a stored value does not fit the type of its attribute.
        Exception: any error of ``__init__``.
    """

    def __init__(self, definition: ActorDefinition, key: str, rows: StateRows) -> None:
        self.instance: Final = definition.cls(key) if definition.takes_key else definition.cls()
        self._definition: Final = definition
        self._rows: Final = rows
        self._initial: Final = fields_of(self.instance)
        for name in sorted(definition.hints.keys() - self._initial.keys()):
            if hasattr(self.instance, name):  # all keys would share the default of the class
                object.__setattr__(self.instance, name, deepcopy(getattr(self.instance, name)))
        self._names: Final = {*self._initial, *definition.hints}
        # Rows of other attributes stay as they are: newer code may have written them.
        for name in sorted(self._names):
            self._load(name)

    def _load(self, name: str) -> None:
        rows, hint, where = self._rows, self._hint(name), self._where(name)
        value: Any
        if rows.get(key := HEAD + name.encode()):
            value = self._entries(name).load(_read_head(rows.get(key)))
            declared = self._declared(name)
            if declared is dict or declared is list:  # the code was rolled back
                value = declared(value)
        elif not rows.get(key := ATTRIBUTE + name.encode()):
            return
        elif kind := self._collection(name):  # earlier code had a dict or list here
            plain: Any = dict if kind is Map else list
            arguments = typing.get_args(hint)
            value = kind(read_value(rows, key, plain[arguments] if arguments else plain, where))
        else:
            value = read_value(rows, key, hint, where)
        object.__setattr__(self.instance, name, value)

    def read_entries(self) -> None:
        """Decode every stored entry of its collections. Raises ``UnreadableState``."""
        for entries in map(self._entries, sorted(self._names)):
            for packed in entries.keys(b""):
                entries.value(packed)

    def changes(self) -> tuple[dict[bytes, bytes], list[bytes]]:
        """The rows to write, and the prefixes of rows to delete before.

        Raises:
            InvalidInput: an attribute cannot be stored; names its path.
        """
        fields = fields_of(self.instance)
        for name in sorted(fields.keys() - self._names):
            raise InvalidInput(
                f"{self._where(name)} would not be read back: annotate it in the class, or set it"
                " in __init__"
            )
        writes: dict[bytes, bytes] = {}
        cleared: list[bytes] = []
        for name in sorted(self._names):
            replaces = self._store(name, fields, writes)
            if replaces and self._rows.get(HEAD + name.encode()):
                cleared.append(self._entries(name).prefix)
        size = sum(len(key) + len(value) for key, value in writes.items())
        if size > PAYLOAD_BYTES_MAX:
            raise InvalidInput(
                f"one message changes {size} bytes of {self._definition.name}, {PAYLOAD_BYTES_MAX}"
                " are allowed: keep large collections in a fa.Map, and fill it in several messages"
            )
        return writes, cleared

    def _store(self, name: str, fields: Mapping[str, Any], writes: dict[bytes, bytes]) -> bool:
        """Add the changed rows of an attribute. Return True if its old entries are void."""
        value, where = fields.get(name), self._where(name)
        if (kind := self._collection(name)) and isinstance(value, dict if kind is Map else list):
            value = kind(value)
        plain, head, replaces = b"", b"", True
        if isinstance(value, Map | Log):
            sizes, replaces = self._entries(name).store(value, writes)
            head = _write_head(*sizes.items())
        elif name in fields:
            plain = payloads.encode_payload(value, self._hint(name), where)
        rows = ((ATTRIBUTE + name.encode(), plain), (HEAD + name.encode(), head))
        writes.update((key, data) for key, data in rows if data != self._rows.get(key))
        return replaces

    def _collection(self, name: str) -> Any:
        """``Map`` or ``Log``, if the attribute is declared as one."""
        kind = self._declared(name)
        return kind if kind is Map or kind is Log else None

    def _declared(self, name: str) -> Any:
        hint = self._definition.hints.get(name) or type(self._initial.get(name))
        return getattr(hint, "__origin__", hint)

    def _hint(self, name: str) -> Any:
        # ``fa.Map[str, Order]()`` remembers its types.
        initial = self._initial.get(name)
        return self._definition.hints.get(name) or getattr(initial, "__orig_class__", Any)

    def _entries(self, name: str) -> Entries:
        types = (
            typing.get_args(self._hint(name))
            if self._declared(name) in (Map, Log, dict, list)
            else ()
        )
        prefix = ENTRY + name.encode() + b"\x00"
        return Entries(self._rows, prefix, types[-1] if types else Any, self._where(name))

    def _where(self, name: str) -> str:
        return f"{self._definition.name}.{name}"


# Each message reads and writes the heads of all collections, and most have not changed.
@lru_cache(1024)
def _read_head(row: bytes) -> Mapping[str, int]:
    return dict(payloads.decode_payload(row, dict[str, int], "head"))


@lru_cache(1024)
def _write_head(*sizes: tuple[str, int]) -> bytes:
    return payloads.encode_payload(dict(sizes), dict[str, int], "head")
