"""Encodes exceptions as values and decodes them again.

A failure keeps the type's name, message, arguments, fields, notes and chain of causes: everything
that code can catch and inspect. It also keeps the traceback, for display.

To raise it again, flowactor looks the type up among the modules that are already imported. If the
type is missing or its fields do not fit, ``StepFailed`` is raised instead. Exceptions are rebuilt
without calling ``__init__``. Replays never compare the traceback, because lines move while runs are
open.

**Why.** A workflow must be able to catch a step's error by type, perhaps in another process.
Pickles execute code when they are loaded, and error codes would not work with ``except``.

**The stored form.** ``Failure.details`` is an encoded dict of the exception's attributes. It may
also have ``args``, the members of a group, and a dict ``__restore__`` with these optional parts:

- ``lost``: descriptions of the attributes that could not be stored.
- ``shown``: how such values appeared in the message, so that the rebuilt error prints the same.
- ``http``, ``validation``: HTTP requests and responses, and the entries of a Pydantic error.
- ``built-in``: attributes that a built-in constructor sets, such as ``errno``.
- ``nested``: fields that contain exceptions, each replaced by a marker: [type, message, details].

Levels are tested in three ways. The encoder's ``level`` is given by its caller. ``level_in_effect``
replaces it with the run's level inside workflow code. The decoder uses ``has_level``, which tests
the run's level, and is always true outside workflow code.

The tests are in ``tests/workflow/engine``: ``test_error_fields.py``, ``test_library_errors.py``,
``test_nested_errors.py`` and ``test_wrapped_errors.py``.
"""

import re
import types
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final

import attrs

from flowactor.codec import records
from flowactor.codec.moved_classes import STORED_NAMES
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads import guard as payload_guard
from flowactor.codec.payloads import types as payload_types
from flowactor.codec.payloads.context import CALL, level_in_effect
from flowactor.codec.payloads.declared_classes import note_sent
from flowactor.codec.payloads.fields import rebuild
from flowactor.codec.payloads.input_shape import excess_in_payload
from flowactor.codec.payloads.kinds import set_attributes
from flowactor.codec.truncation import shortened
from flowactor.errors import CallerError, NonRetryableError, StepFailed
from flowactor.levels import (
    FAITHFUL_VALUES,
    LIBRARY_ERRORS,
    NESTED_ERRORS,
    TRACEBACKS,
    WRAPPED_ERRORS,
)
from flowactor.limits import (
    ERROR_TEXT_BYTES_MAX,
    FAILURE_BYTES_MAX,
    OPERATION_BYTES_MAX,
    TEXT_BYTES_MAX,
)
from flowactor.machine.failures import Failure, Frame, without_log
from flowactor.machine.values.failure_members import MEMBERS, members_of
from flowactor.workflow.engine.errors import (
    failure_fields,
    library_errors,
    nested_errors,
    old_failure_fields,
    tracebacks,
)
from flowactor.workflow.engine.errors.shown_parts import restore_shown, shown_parts
from flowactor.workflow.engine.run_level import has_level

_CAUSES_MAX: Final = 16
"""A longer chain is a loop, or of no use to the reader."""
_ADDRESS: Final = re.compile(r" at 0x[0-9a-fA-F]+")
_MEMBERS_NAMED_MAX: Final = 3
"""How many members of an exception group a one-line summary lists."""
_HEAD_BYTES: Final = 64
"""Estimated size of a failure without its strings and fields."""
_FRAME_HEAD_BYTES: Final = 12
_FRAME_BYTES: Final = 1024
"""The memory that a rebuilt frame of a traceback takes, roughly."""
_LINE_BYTES: Final = 8
"""To show a recorded line, a client makes a list of all lines before it."""
_NESTING_MAX: Final = 64
"""The maximum nesting of causes and groups in a failure that comes from a caller."""
_ARGS: Final = "args"
_RESTORE: Final = "__restore__"
"""The field that says how to restore attributes that are not plain data. Older versions and older
runs use the descriptions in the ordinary fields instead.
"""
_ENTRIES_MAX: Final = 100
"""How many entries of a ``ValidationError`` are stored if they do not all fit."""


def encode_failure(
    error: BaseException,
    non_retryable: Iterable[type[BaseException] | str] = (),
    level: int = 1,
) -> Failure:
    """Encode an exception. Never raises.

    Args:
        error: the exception. A field that cannot be stored is replaced by the name of its type.
            Values that are too large (``TEXT_BYTES_MAX``, ``FAILURE_BYTES_MAX``) are truncated.
        non_retryable: exception types (including subclasses) or type names that end a step at once.
            ``NonRetryableError`` always does, and so does ``CallerError`` unless it may be
            temporary.
        level: the level of the group that records the failure (see ``machine.level``).
    """
    errors = _leaves(error) if level >= TRACEBACKS else (error,)
    is_permanent = any(
        (isinstance(item, CallerError) and not item.may_be_temporary)
        or isinstance(item, NonRetryableError)
        or matches(item, non_retryable)
        for item in errors
    )
    try:
        return _Encoder(level).failure(error, retryable=not is_permanent)
    except Exception:  # noqa: BLE001  # its class fails when it is asked for notes or arguments
        message = shortened(_message(error), TEXT_BYTES_MAX)
        return Failure(_qualified(type(error)), message, retryable=not is_permanent)


def _leaves(error: BaseException) -> Iterator[BaseException]:
    """``error``, and all members if it is an exception group."""
    yield error
    if isinstance(error, BaseExceptionGroup):
        for member in error.exceptions:
            yield from _leaves(member)


def matches(error: BaseException, listed: Iterable[type[BaseException] | str]) -> bool:
    """True if ``listed`` contains the type of the error or one of its base types, as a class, a
    qualified name or a bare name.
    """
    names: set[str] | None = None
    for item in listed:
        if isinstance(item, type):
            if isinstance(error, item):
                return True
            continue
        if names is None:
            bases = type(error).__mro__
            names = {cls.__name__ for cls in bases} | {_qualified(cls) for cls in bases}
        if item in names:
            return True
    return False


def decode_failure(
    failure: Failure,
    file_of: Callable[[Frame], str] = lambda frame: frame.file,
    *,
    as_unknown: bool = False,
) -> Exception:
    """The exception that a failure describes, with the traceback that was recorded. ``file_of``
    returns the name of the file in which Python looks up a frame's source line.

    The type is looked up among modules that are already imported, and must be a subclass of
    ``Exception``. Nothing is imported or executed because a failure names it. An unknown type gives
    ``StepFailed``, with the original name as ``error_type``. So does ``as_unknown``.
    """
    error = (
        StepFailed(failure.message, failure.error_type)
        if as_unknown
        else _rebuilt(failure, file_of)
    )
    if failure.traceback:
        tracebacks.attach(error, failure.traceback, file_of)
    if failure.notes:
        _set(error, "__notes__", [*vars(error).get("__notes__", ()), *failure.notes])
    if failure.cause is not None:
        cause = decode_failure(failure.cause, file_of)
        _set(error, "__context__" if failure.was_handled else "__cause__", cause)
    return error


def _set(error: Exception, name: str, value: Any) -> None:
    BaseException.__setattr__(error, name, value)  # it may be frozen


def checked_failure(failure: Failure) -> Exception:
    """Like ``decode_failure``, for a failure that comes from a caller.

    Raises:
        TypeMismatch: decoding it would run code of an undeclared class, or take too much memory.
    """
    return payload_guard.from_caller("cbor", _decode_if_small, records.to_plain(failure))


def _decode_if_small(plain: tuple[Any, ...]) -> Exception:
    """Decode a failure, unless its estimated memory or its nesting exceeds the limits.

    Each group holds its members as bytes, so nested groups are copied once for each level.
    """
    failure: Failure = records.from_plain(plain)  # as a tuple, its size sets the limit of work
    waiting = [(failure, 0)]
    size = 0
    while waiting:
        item, depth = waiting.pop()
        size += len(item.details)
        size += sum(_FRAME_BYTES + _LINE_BYTES * abs(frame.line) for frame in item.traceback)
        if size > 2 * OPERATION_BYTES_MAX or depth > _NESTING_MAX:
            payload_guard.refuse("the exception is too large, or is nested too deeply")
        inner = (*members_of(item), *((item.cause,) if item.cause else ()))
        waiting.extend((each, depth + 1) for each in inner)
    return decode_failure(failure)


def without_traceback(failure: Failure) -> Failure:
    """The failure without any traceback, so that its size is the same in every replay."""
    details = failure.details
    if members := members_of(failure):
        fields = payloads.decode_payload(details, None, "fields")
        fields[MEMBERS] = [records.encode(without_traceback(member)) for member in members]
        details = payloads.encode_exact(fields, None, "fields")
    return Failure(
        failure.error_type,
        failure.message,
        details,
        failure.cause and without_traceback(failure.cause),
        failure.notes,
        failure.retryable,
    )


def summary(failure: Failure) -> str:
    """A failure as Python prints exceptions: built-in types without their module."""
    return f"{failure.error_type.removeprefix('builtins.')}: {message_of(failure)}"


def message_of(failure: Failure) -> str:
    """The message of a failure. For an exception group it also lists the members."""
    members = members_of(failure)
    if not members:
        return failure.message
    named = [summary(member) for member in members[:_MEMBERS_NAMED_MAX]]
    if len(members) > len(named):
        named.append(f"{len(members) - len(named)} more")
    return f"{failure.message} ({'; '.join(named)})"


def failure_lines(value: Failure, lead: str = "") -> Iterator[str]:
    """A failure with its notes, its traceback, its log and the members of an exception group. Its
    causes follow.
    """
    yield f"{lead}{value.error_type.removeprefix('builtins.')}: {value.message}"
    yield from (f"  {note}" for note in value.notes)
    yield from tracebacks.frame_lines(value.traceback)
    if value.log:
        yield "  Last log lines:"
    for line in value.log:
        yield from (f"    {text}" for text in f"{line.level}: {line.text}".splitlines())
    for number, member in enumerate(members_of(value), 1):
        yield from (f"  {line}" for line in failure_lines(member, f"{number}: "))
    # An error that is its own cause is stored as a chain of copies, and printed once.
    while (cause := value.cause) is not None and _is_copy(cause, value):
        value = cause
    if value.cause is not None:
        yield from failure_lines(
            value.cause, "while handling " if value.was_handled else "caused by "
        )


def _is_copy(cause: Failure, of: Failure) -> bool:
    return (cause.error_type, cause.message, cause.details, cause.notes, cause.traceback) == (
        of.error_type,
        of.message,
        of.details,
        of.notes,
        of.traceback,
    )


def error_texts(failure: Failure) -> tuple[str, str]:
    """For a log: the failure in one line, and the lines that follow it."""
    _, *more = failure_lines(without_log(failure))
    return (
        shortened(summary(failure), ERROR_TEXT_BYTES_MAX),
        shortened("\n".join(more), ERROR_TEXT_BYTES_MAX),
    )


class _Encoder:
    """Encodes an error with its causes and group members into ``FAILURE_BYTES_MAX``.

    Space is assigned in this order: message, notes, traceback, fields, members of a group, cause.
    """

    def __init__(self, level: int) -> None:
        self._left = FAILURE_BYTES_MAX  # the remaining bytes, which can become negative
        self._level: Final = level
        self._keeps_tracebacks: Final = level >= TRACEBACKS
        is_old = level_in_effect(level) < FAITHFUL_VALUES
        self._reader: Final = (
            old_failure_fields.reader(level) if is_old else failure_fields.reader()
        )
        # The details may include ``__restore__``.
        self._restores: Final = level_in_effect(level) >= LIBRARY_ERRORS
        self._enclosing: Final[list[BaseException]] = []  # whose fields are being encoded
        self._markers_left = nested_errors.ERRORS_MAX

    def failure(self, error: BaseException, *, retryable: bool, depth: int = 0) -> Failure:
        """Encode one error. ``depth`` counts the causes and groups that lead to it."""
        error_type = _qualified(type(error))
        cause = error.__cause__
        # ``was_handled``: the stored cause is the implicit ``__context__``, not a ``raise from``.
        was_handled = self._keeps_tracebacks and cause is None and not error.__suppress_context__
        if was_handled and isinstance(error.__context__, Exception):
            cause = error.__context__
        self._left -= len(error_type) + _HEAD_BYTES
        if CALL.is_request:
            note_sent(type(error))
        # Each part uses up space, so the order of these arguments is their priority.
        return Failure(
            error_type=error_type,
            message=self._text(_message(error)),
            notes=tuple(self._notes(error)),
            traceback=self._traceback(error),
            details=self._details(error, depth),
            cause=self.failure(cause, retryable=True, depth=depth + 1)
            if cause and depth < _CAUSES_MAX and self._left > 0
            else None,
            retryable=retryable,
            was_handled=was_handled and cause is not None,
        )

    def _traceback(self, error: BaseException) -> tuple[Frame, ...]:
        if not self._keeps_tracebacks or self._left <= 0:
            return ()
        frames = tracebacks.frames_of(error)
        self._left -= sum(map(_frame_bytes, frames))
        return frames

    def _text(self, text: str) -> str:
        text = shortened(text, max(0, min(self._left, TEXT_BYTES_MAX)))
        self._left -= len(text.encode())
        return text

    def _notes(self, error: BaseException) -> Iterator[str]:
        for note in self._reader.notes(error):
            if self._left <= 0:
                return
            yield self._text(str(note))

    def _details(self, error: BaseException, depth: int) -> bytes:
        """Encode the attributes of an error as ``Failure.details``."""
        attributes = self._reader.attributes(error)
        original = {name: value for name, value in attributes.items() if not name.startswith("__")}
        # Groups and attrs classes get their ``args`` back from their members or fields.
        is_group = isinstance(error, BaseExceptionGroup)
        if not (is_group or attrs.has(type(error))):
            args = self._args(error)
            if args != [_message(error)]:  # the decoder's default
                original[_ARGS] = args
        restore = self._library_parts(error, original) if self._restores else {}
        fields, size = self._reader.fitting(original, max(0, self._left), self._level)
        may_be_reduced = fields is not original  # it is the same dict if all of it fits
        self._left -= size
        if self._restores and (lost := _not_stored(original, fields)):
            restore["lost"] = lost
            self._left -= sum(len(name) + len(text) for name, text in lost.items())
        if may_be_reduced and level_in_effect(self._level) >= WRAPPED_ERRORS:
            restore |= self._shown(_message(error), original, fields)
        if level_in_effect(self._level) >= NESTED_ERRORS:
            restore |= self._built_in(error)
            if may_be_reduced:
                restore |= self._nested(error, original)
        if restore:
            fields = {**fields, _RESTORE: restore}
        if isinstance(error, BaseExceptionGroup):
            fields[MEMBERS] = list(self._members(error, depth))
        if not fields:
            return b""
        return payloads.encode_exact(fields, None, "fields", level=self._level)

    def _built_in(self, error: BaseException) -> dict[str, Any]:
        """Return the ``built-in`` part of ``__restore__``, if it is needed and fits.

        Only a class with its own ``__init__`` needs it, because such a class is rebuilt without
        calling the constructor of its built-in base.
        """
        if not isinstance(type(error).__init__, types.FunctionType):
            return {}
        values = {name: slot.__get__(error) for name, slot in _built_in_slots(error).items()}
        assigned = {name: value for name, value in values.items() if value is not None}
        if not assigned or (size := failure_fields.size_of(assigned, self._level)) > self._left:
            return {}
        self._left -= int(size)
        return {"built-in": assigned}

    def _nested(self, error: BaseException, given: dict[str, Any]) -> dict[str, Any]:
        """Return the ``nested`` part of ``__restore__``: the fields that contain exceptions or lazy
        strings. Each field gets at most half of the remaining space.
        """
        if len(self._enclosing) >= nested_errors.NESTING_MAX:
            return {}
        self._enclosing.append(error)
        fields = dict(given)
        stored = {}
        if (message := nested_errors.django_message(error)) is not None:
            fields["message"] = message
        for name, value in fields.items():
            # The markers draw on a temporary budget. The field is charged below, if it is stored.
            left_before = self._left
            self._left = room = left_before // 2
            marked = nested_errors.with_markers(value, partial(self._marker, name))
            self._left = left_before
            # ``with_markers`` returns the same object if it has found nothing to replace.
            if marked is not given[name] and room > 0:
                fitted, size = failure_fields.fitting({name: marked}, room, self._level)
                # Another type means that the field was dropped or replaced with a description.
                if type(fitted.get(name)) is type(marked):
                    stored[name] = fitted[name]
                    self._left -= size
        self._enclosing.pop()
        return {"nested": stored} if stored else {}

    def _marker(self, field: str, error: Exception) -> list[Any] | None:
        """Encode an error inside a field, without its traceback and causes.

        An empty list stands for the error that has the field. None means that the error is not
        stored, for example because it would form a cycle or exceed a limit.
        """
        if error is self._enclosing[-1] and field != _ARGS:
            return []
        is_enclosing = any(error is each for each in self._enclosing)
        is_full = self._left <= 0 or not self._markers_left
        if is_enclosing or is_full or isinstance(error, ExceptionGroup):
            return None
        self._left -= _HEAD_BYTES
        self._markers_left -= 1
        with suppress(Exception):  # as in ``encode_failure``
            if CALL.is_request:
                note_sent(type(error))
            return [
                _qualified(type(error)),
                self._text(_message(error)),
                self._details(error, depth=0),
            ]
        return None

    def _shown(self, message: str, given: dict[str, Any], stored: dict[str, Any]) -> dict[str, Any]:
        """Return the ``shown`` part of ``__restore__``, if it is needed and fits."""

        def in_message(text: str) -> str | None:
            text = _ADDRESS.sub("", text)
            return shortened(text, TEXT_BYTES_MAX) if text in message else None

        parts = list(shown_parts(given, stored, in_message))
        if not parts or (size := failure_fields.size_of(parts, self._level)) > self._left:
            return {}
        self._left -= int(size)
        return {"shown": parts}

    def _library_parts(self, error: BaseException, fields: dict[str, Any]) -> dict[str, Any]:
        """The parts that ``library_errors`` can store. They get half of the space at most."""
        room = max(0, self._left // 2)
        parts = dict[str, Any]()
        if library_errors.is_validation_error(type(error)):
            entries = library_errors.validation_data(error)
            if failure_fields.size_of(entries, self._level) > room:
                entries = entries[:_ENTRIES_MAX]
                share = room // len(entries)
                entries = [self._entry(each, share) for each in entries]
            parts["validation"] = [getattr(error, "title", ""), entries]
        found = {name: library_errors.http_data(value) for name, value in fields.items()}
        if http := {name: data for name, data in found.items() if data}:
            if failure_fields.size_of(http, self._level) > room:
                http = {name: {**data, "body": None, "headers": []} for name, data in http.items()}
            parts["http"] = http
        if parts:
            size = failure_fields.size_of(parts, self._level)
            if size > self._left:
                return {}
            self._left -= int(size)
        return parts

    def _entry(self, entry: dict[str, Any], room: int) -> dict[str, Any]:
        """An entry of a ``ValidationError`` whose input and context are reduced to fit."""
        reduced = dict(entry)
        if "input" in entry:
            fitted, _ = failure_fields.fitting({"input": entry["input"]}, room // 2, self._level)
            reduced["input"] = fitted.get("input", "...")
        if "ctx" in entry:
            reduced["ctx"], _ = failure_fields.fitting(entry["ctx"], room // 2, self._level)
        return reduced

    def _args(self, error: BaseException) -> list[Any]:
        # The ``args`` of an OSError lack its file names; ``__reduce__`` has them.
        if not isinstance(error, OSError):
            return list(error.args)
        reduced = self._reader.reduced_os_error(error)
        return list(reduced[1] if isinstance(reduced, tuple) else error.args)

    def _members(self, group: BaseExceptionGroup[Any], depth: int) -> Iterator[bytes]:
        for index, member in enumerate(group.exceptions):
            # An exception group must have a member, so the first one is always included.
            if index and (self._left <= 0 or depth >= _CAUSES_MAX):
                return
            yield records.encode(self.failure(member, retryable=True, depth=depth + 1))


def _not_stored(given: dict[str, Any], stored: dict[str, Any]) -> dict[str, str]:
    """The attributes that were dropped or replaced by a description, with that description."""
    lost = {}
    for name, value in given.items():
        if isinstance(value, library_errors.NotStored):
            lost[name] = repr(value).replace(", not stored", "")
        elif name != _ARGS and name not in stored:
            lost[name] = f"<{type(value).__name__}>"
        elif stored.get(name, value) is not value and isinstance(stored[name], str):
            lost[name] = stored[name]
    return lost


def _validation_error(restore: dict[str, Any]) -> Exception:
    if CALL.source:
        payload_guard.check_expansion(restore)
    return library_errors.validation_error(*restore["validation"])


def _restore_fields(cls: type, fields: dict[str, Any], restore: dict[str, Any]) -> None:
    """Apply the ``lost``, ``shown`` and ``http`` parts of ``__restore__`` to ``fields``."""
    for name, description in restore.get("lost", {}).items():
        fields[name] = library_errors.NotStored(f"{cls.__name__}.{name}", description)
    if has_level(WRAPPED_ERRORS):
        restore_shown(fields, restore.get("shown", []))
    for name, data in restore.get("http", {}).items():
        with suppress(Exception):  # another version of the library may refuse the data
            if (rebuilt := library_errors.http_object(data)) is not None:
                fields[name] = rebuilt


def _frame_bytes(frame: Frame) -> int:
    """The approximate size of a recorded frame."""
    return len(frame.file) + len(frame.function) + len(frame.text) + _FRAME_HEAD_BYTES


def _qualified(cls: type) -> str:
    name = f"{cls.__module__}.{cls.__qualname__}"
    # A class of flowactor that has moved keeps its released name, which histories contain.
    return STORED_NAMES.get(name, name)


def _message(error: BaseException) -> str:
    """The message without memory addresses. Messages are compared between nodes, where addresses
    differ.
    """
    if isinstance(error, BaseExceptionGroup):
        return _ADDRESS.sub("", error.message)
    try:
        text = str(error)
    except Exception:  # noqa: BLE001  # a broken __str__ must not hide the error
        text = f"<{type(error).__name__} without a readable message>"
    return _ADDRESS.sub("", text)


def _rebuilt(failure: Failure, file_of: Callable[[Frame], str], nesting: int = 0) -> Exception:
    """Try ``_instance``, then ``_bare_instance``, and fall back to ``StepFailed``."""
    cls = payload_types.find_imported(failure.error_type)
    if isinstance(cls, type) and issubclass(cls, Exception):
        is_faithful = has_level(FAITHFUL_VALUES)
        decode = partial(decode_failure, file_of=file_of)
        try:
            fields = _decoded_fields(failure.details, is_faithful=is_faithful)
            restore = fields.pop(_RESTORE, None)
            if restore and has_level(LIBRARY_ERRORS):
                if library_errors.is_validation_error(cls):
                    return _validation_error(restore)
                _check_rebuild(cls, restore.get("lost", {}) | restore.get("http", {}) | fields)
                _restore_fields(cls, fields, restore)
            else:
                _check_rebuild(cls, fields)
            error = None
            with suppress(Exception):
                error = _instance(cls, failure.message, dict(fields), decode)
            if error is None and is_faithful and not attrs.has(cls):
                error = _bare_instance(cls, failure.message, fields)
            if error is not None:
                if restore and has_level(NESTED_ERRORS):
                    _restore_parts(error, failure.message, restore, nesting)
                return error
        except Exception:  # noqa: BLE001, S110  # a changed class: the caller still gets a typed error
            pass
    return StepFailed(failure.message, failure.error_type)


def _built_in_slots(error: BaseException) -> dict[str, Any]:
    """The descriptors of attributes such as ``errno``, which built-in constructors set."""
    return {
        name: slot
        for base in (OSError, SyntaxError, UnicodeDecodeError, UnicodeEncodeError)
        if isinstance(error, base)
        for name, slot in vars(base).items()
        if type(slot) is types.MemberDescriptorType and not name.startswith("_")
    }


def _restore_parts(error: Exception, message: str, restore: dict[str, Any], nesting: int) -> None:
    """Set the attributes of the built-in base class, and the fields that contain other errors."""
    built_in, nested = restore.get("built-in", {}), restore.get("nested", {})
    if CALL.source:
        payload_guard.check_expansion([built_in, nested])
        payload_guard.check_attributes(type(error), nested)
    for name, slot in _built_in_slots(error).items():
        if name in built_in:
            slot.__set__(error, built_in[name])
    if isinstance(error, OSError) and {"errno", "filename"} <= built_in.keys():
        _set(error, _ARGS, error.args[:2])  # the stored arguments include the file names

    def decode(field: str, marker: list[Any]) -> Exception:
        if not marker and field != _ARGS:
            return error
        error_type, text, details = marker
        if CALL.source and (reason := excess_in_payload(details)):
            payload_guard.refuse(reason)
        cls = payload_types.find_imported(error_type)
        if isinstance(cls, type) and issubclass(cls, ExceptionGroup):  # it would evade the limit
            return StepFailed(text, error_type)
        return _rebuilt(Failure(error_type, text, details), lambda frame: frame.file, nesting + 1)

    def assign(field: str, value: Any) -> None:
        if field == _ARGS:
            _set(error, _ARGS, tuple(value)[: len(error.args)])  # without the files of an OSError
        else:
            set_attributes(error, {field: value})

    if nesting >= nested_errors.NESTING_MAX:
        return
    for name, marked in nested.items():
        before = error.args if name == _ARGS else failure_fields.attributes_of(error).get(name)
        # ``_message`` calls the class's ``__str__``, which must not run for an untrusted caller.
        had_message = not CALL.source and _message(error) == message
        with suppress(TypeError, ValueError):  # a marker was too large, and is only a description
            assign(name, nested_errors.without_markers(marked, partial(decode, name)))
        if had_message and _message(error) != message:  # an inner error prints differently here
            assign(name, before)


def _decoded_fields(details: bytes, *, is_faithful: bool) -> dict[str, Any]:
    if not details:
        return {}
    if is_faithful:
        return payloads.decode_fields(details, "fields")
    fields: dict[str, Any] = payloads.decode_payload(details, None, "fields")
    return fields


def _check_rebuild(cls: type[Exception], fields: dict[str, Any]) -> None:
    """For a failure from a caller: refuse it if rebuilding it would run undeclared code."""
    if not CALL.source:
        return
    payload_guard.check_expansion(fields)
    payload_guard.check_methods(cls, "__new__", "__setattr__", *payload_guard.OBJECT_HOOKS)
    payload_guard.check_attributes(cls, (_ARGS, *fields))
    if attrs.has(cls):
        payload_guard.check_rebuild(cls, fields)
    elif not isinstance(cls.__init__, types.FunctionType):
        payload_guard.check_methods(cls, "__init__")


def _bare_instance(cls: type[Exception], message: str, fields: dict[str, Any]) -> Exception:
    """Rebuild an exception without any code of its class. That code may need other arguments than
    the recorded ones, or forbid setting attributes.
    """
    args = tuple(fields.pop(_ARGS, [message]))
    base: Any = next(base for base in cls.__mro__ if base.__module__ == "builtins")
    error: Exception = base.__new__(cls)
    if base is UnicodeDecodeError and args[1:] and isinstance(args[1], str):
        args = (args[0], args[1].encode(), *args[2:])  # the description of bytes that were too many
    with suppress(TypeError):
        base.__init__(error, *args)
    _set(error, _ARGS, args)
    set_attributes(error, fields)
    return error


def _instance(
    cls: type[Exception],
    message: str,
    fields: dict[str, Any],
    decode: Callable[[Failure], Exception],
) -> Exception:
    """Rebuild an exception through its class's ``__new__`` or built-in constructor. This removes
    entries from ``fields``, and may raise any error.
    """
    if issubclass(cls, ExceptionGroup):
        members = [decode(records.decode(member)) for member in fields.pop(MEMBERS)]
        return _with_fields(ExceptionGroup.__new__(cls, message, members), fields)
    if attrs.has(cls):
        return _attrs_instance(cls, fields)
    args = fields.pop(_ARGS, [message])
    make: Callable[..., Exception] = cls
    if cls.__init__.__class__.__name__ == "function":  # it is written in Python
        # The parameters of a custom ``__init__`` may differ from the ``args`` it passes to
        # Exception. The fields already hold its result, so it is not called again.
        make = cls.__new__
        error = make(cls, *args)
        error.args = tuple(args)
    else:
        error = make(*args)
    return _with_fields(error, fields)


def _with_fields(error: Exception, fields: dict[str, Any]) -> Exception:
    for name, value in fields.items():
        setattr(error, name, value)
    return error


def _attrs_instance(cls: Any, fields: dict[str, Any]) -> Exception:
    """Rebuild it without its constructor, so its converters do not run a second time."""
    error: Exception = rebuild(cls, fields, initialize=False)
    args = tuple(getattr(error, field.name) for field in attrs.fields(cls) if field.init)
    object.__setattr__(error, "args", args)  # it may be frozen
    return error
