"""Every field that can hold a user's value is marked, and the walker finds it."""

import typing

import pytest

from flowactor._support.lazy_names import import_everything
from flowactor.codec import records
from flowactor.codec.payloads.bytes_kinds import BytesKind
from flowactor.codec.record_layouts import BY_CLASS
from flowactor.codec.sealing import Sealer
from flowactor.errors import UnsealError
from flowactor.machine.actors.rows import reminder_key
from flowactor.machine.commands import CompleteRun, EndMessage, MarkUndo, ScheduleStep
from flowactor.machine.events import Reminder
from flowactor.machine.values.sealed_records import opened, plain_bytes, sealed
from flowactor.security.keys import KeyRing, Keys

SEALER = Sealer(
    Keys(KeyRing(b"h" * 32).add("k1", b"1" * 32).use("k1")), token_hex=lambda size: "ab" * size
)


def has_unmarked_bytes(hint) -> bool:
    if typing.get_origin(hint) is typing.Annotated:
        return not isinstance(hint.__metadata__[0], BytesKind)
    hint = getattr(hint, "__supertype__", hint)
    return hint is bytes or any(map(has_unmarked_bytes, typing.get_args(hint)))


def test_every_bytes_field_is_marked():
    """A new field must be a ``Payload`` or a ``NotPayload`` (``codec/payloads/bytes_kinds.py``)."""
    import_everything()
    unmarked = [
        f"{cls.__module__}.{cls.__name__}.{name}"
        for cls, layout in list(BY_CLASS.items())
        if cls.__module__.startswith("flowactor.")
        for name, hint in typing.get_type_hints(cls, include_extras=True).items()
        if name in layout.names and has_unmarked_bytes(hint)
    ]
    assert unmarked == []
    assert has_unmarked_bytes(tuple[tuple[str, bytes | None], ...])
    assert not has_unmarked_bytes(typing.get_type_hints(ScheduleStep, include_extras=True)["name"])


def test_rows_and_marks_are_sealed():
    """A reminder keeps its time readable, a deleted row stays empty, and all comes back."""
    reminder = Reminder(name="later", key="", arguments=b"SECRET", due_ns=7, set_by=0)
    writes = (
        (b"atext", b"SECRET"),
        (b"agone", b""),
        (reminder_key("later", ""), records.encode(reminder)),
    )
    commands = (
        EndMessage(number=1, name="put", cleared=(), writes=writes, idle_ns=0),
        MarkUndo((), 0, 0, None, ("ValueError", "SECRET"), is_finished=False),
    )
    stored = sealed(commands, SEALER)
    assert b"SECRET" not in b"".join(map(records.encode, stored))
    assert stored[0].writes[1] == (b"agone", b"")
    assert records.decode(stored[0].writes[2][1]).due_ns == 7
    assert plain_bytes(stored[0]) == 2 * len(b"SECRET")
    assert opened(stored, SEALER) == commands
    assert opened(commands, SEALER) is commands


def test_a_damaged_value_is_not_opened():
    """The error names the key."""
    result = sealed(CompleteRun(b"SECRET"), SEALER).result
    with pytest.raises(UnsealError, match="key k1 is damaged"):
        opened(CompleteRun(result[:-1] + bytes([result[-1] ^ 1])), SEALER)
