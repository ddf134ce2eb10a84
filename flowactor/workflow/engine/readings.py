"""Makes a replay decode its history the same way as the original run. Since level 10.

Suppose that a run was started without a value for ``fee: int = 0``, and a deploy changes that
default to 5. The history does not contain the argument, so a replay would silently use 5. A
*reading* is how the code interpreted an event.

Comparing commands finds a change only once it affects a call. A signal that is no longer handled,
or an argument with another default, can change the state of a run without that. So the run records
a ``MarkReading`` wherever the recorded event alone does not say what its code has received:

- It has dropped a signal. A replay drops that signal too, and must be able to handle all others.
- A parameter has taken its default. A replay passes the same value.
- An error has arrived as ``StepFailed``, because its class was unknown. It does so in a replay too.
- Since level 13: the program's decimal context was not the standard one. A replay uses the same.

Whatever a replay cannot read parks the run (``Scheduler.unreadable``), even if the code catches the
error. Older runs have no marks, so nobody knows what they saw. They are read as before, and the
doubt is logged and reported by ``flowactor check``.

**Rejected alternative.** Adding the defaults to the stored arguments would change their digest, so
a start that is repeated after a deploy would count as a different one.

``tests/workflow/engine/test_readings.py`` checks these rules.
"""

import sys
from collections.abc import Sequence
from contextlib import suppress
from hashlib import blake2b
from importlib.util import find_spec
from typing import Any, Final

from flowactor._support.decimal_settings import STANDARD_SETTINGS
from flowactor.codec.changes.classes import (
    KEEP_OLD_CODE,
    Names,
    doubt,
    match_names,
    needs_declaration,
)
from flowactor.codec.changes.envelope import HEAD
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.context import CALL
from flowactor.errors import InvalidInput, StepFailed
from flowactor.levels import RECORDED_READINGS, RUN_CONTEXTS
from flowactor.machine.commands import DECIMAL_CONTEXT, MarkReading, ReadingKind, recorded_decimals
from flowactor.machine.failures import Failure
from flowactor.workflow.engine.context import ACTIVE
from flowactor.workflow.engine.errors.failures import decode_failure
from flowactor.workflow.engine.scheduler import Scheduler
from flowactor.workflow.engine.signatures import Signature

MISSING_CODE: Final = "this code cannot call the task"
"""Begins the reason of a run that is parked with ``lacks_code``."""
_ATOMS: Final = frozenset({str, int, float, bool, bytes, type(None)})


def marked(scheduler: Scheduler, kind: ReadingKind, subject: str) -> dict[str, bytes]:
    """The values of this activation's marks about a subject, by parameter.

    The subject is a handler's name for a default, a class's name for an unknown error, and the
    signal's number in the run for a dropped signal. The result is empty only if there is no such
    mark, so callers also use it as a test.
    """
    if scheduler.readings is None:
        scheduler.readings = {}
        for each in scheduler.replay.recorded or ():
            if type(each) is MarkReading:
                values = scheduler.readings.setdefault((each.kind, each.subject), {})
                values[each.parameter] = each.value
    return scheduler.readings.get((kind, subject), {})


def mark(scheduler: Scheduler, reading: MarkReading) -> None:
    """Record a reading, unless this activation already has it."""
    known = marked(scheduler, reading.kind, reading.subject)
    if scheduler.level >= RECORDED_READINGS and reading.parameter not in known:
        assert scheduler.readings is not None, "the lookup has created it"
        scheduler.readings[reading.kind, reading.subject] = known
        known[reading.parameter] = reading.value
        scheduler.marks += (reading,)


def park(scheduler: Scheduler, problem: str, *, lacks_code: bool = False) -> None:
    """Discard the current activation, whatever its code does next."""
    if not scheduler.unreadable:
        scheduler.unreadable = problem
        scheduler.lacks_code = lacks_code


def begin_context(scheduler: Scheduler, inherited_decimals: str = "") -> None:
    """Give a new run its decimal context: the recorded one, or else the context of the run that
    it retries, or else the program's.
    """
    if scheduler.level < RUN_CONTEXTS:
        return
    if scheduler.replay.recorded is not None:
        decimals = recorded_decimals(scheduler.replay.recorded)
    else:
        decimals = inherited_decimals or scheduler.context.program_decimals
        if decimals != STANDARD_SETTINGS:
            mark(scheduler, MarkReading(ReadingKind.DEFAULT, DECIMAL_CONTEXT, decimals))
    try:
        scheduler.context.begin(decimals)
    except ValueError as error:
        park(scheduler, str(error))


# -- outcomes -------------------------------------------------------------------------------------


def recorded_result(
    data: bytes, hint: Any, where: str, *, keeps_type: bool, is_returned: bool = True
) -> Any:
    """Like ``decode_payload``, for an outcome in the history of the calling run. ``is_returned`` is
    false for a value that a caller has sent. ``keeps_type`` means that ``hint`` comes from the
    declaration that wrote the value.

    A value that does not fit raises ``InvalidInput``. It also parks a run that records readings.
    """
    scheduler = ACTIVE.scheduler
    has_readings = scheduler is not None and scheduler.level >= RECORDED_READINGS
    # This tells the decoder that a map is a finished object, not input for a constructor. ``HEAD``
    # begins a payload that was stored with a description of its types.
    CALL.is_result = has_readings and is_returned and keeps_type and data.startswith(HEAD)
    try:
        return payloads.decode_payload(data, hint, where, keeps_type=keeps_type)
    except InvalidInput as error:
        if scheduler is not None and has_readings:
            park(scheduler, str(error))
        elif (
            scheduler is not None
            and scheduler.replay.recorded is not None
            and not scheduler.unreadable
        ):
            # An older run is being replayed. It may have seen the same error, so only report it.
            doubt(
                f"{error}. {KEEP_OLD_CODE}" if keeps_type else str(error),
                is_unsafe=keeps_type or needs_declaration(error),
            )
        raise
    finally:
        CALL.is_result = False


def recorded_error(failure: Failure) -> Exception:
    """Like ``decode_failure``, for an outcome in the history of the calling run."""
    scheduler = ACTIVE.scheduler
    name = failure.error_type
    if scheduler is None or scheduler.level < RECORDED_READINGS:
        return decode_failure(failure)
    # The marks of one class are numbered, and each has the fingerprint of one error.
    fingerprints = marked(scheduler, ReadingKind.UNKNOWN_ERROR, name)
    was_unknown = bool(fingerprints) and _fingerprint(failure) in fingerprints.values()
    error = decode_failure(failure, as_unknown=was_unknown)
    is_unknown = type(error) is StepFailed and error.error_type == name
    if was_unknown or not is_unknown:
        return error
    if scheduler.replay.recorded is None:
        number = str(len(fingerprints))
        mark(scheduler, MarkReading(ReadingKind.UNKNOWN_ERROR, name, number, _fingerprint(failure)))
    elif not _awaits_import(name):
        # There is no mark, so the original run got the real class, and may have caught it by type.
        park(
            scheduler,
            f"the run has received the error {name}, but that class is gone or no longer fits."
            " If you have renamed or moved it, also keep it available under its earlier name",
        )
    return error


def _fingerprint(failure: Failure) -> bytes:
    """Tells errors of one class apart, because only some of them may be impossible to rebuild."""
    digest = blake2b(ascii(failure.message).encode() + failure.details, digest_size=8)
    return payloads.encode_bare(digest.hexdigest(), str, "the fingerprint of an error")


def _awaits_import(name: str) -> bool:
    """True if the module of this class exists, but has not been imported. A step may import it in
    its body, and a mere restart must not park the run.
    """
    parts = name.split(".")
    for count in range(1, len(parts)):
        if (module := ".".join(parts[:count])) not in sys.modules:
            with suppress(ImportError, ValueError):  # its parent is not a package
                return find_spec(module) is not None
            return False
    return False


# -- defaults -------------------------------------------------------------------------------------


def recorded_arguments(
    scheduler: Scheduler, handler: str, signature: Signature, data: bytes
) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Like ``Signature.decode``, with the defaults that the call had when it was first handled.
    ``handler`` is empty for the input of a run. One activation runs one version of the code, so its
    calls of a handler can share their marks.
    """
    if not signature.keeps_defaults or scheduler.level < RECORDED_READINGS:
        return signature.decode(data)

    def defaults(names: Sequence[str]) -> dict[str, Any]:
        """Record the current defaults, or in a replay return the recorded defaults that differ."""
        if scheduler.replay.recorded is None:
            for name in names:
                if value := _encoded(signature, name, signature.defaults[name]):
                    mark(scheduler, MarkReading(ReadingKind.DEFAULT, handler, name, value))
            return {}
        try:
            stored = marked(scheduler, ReadingKind.DEFAULT, handler)
            return _changed_defaults(signature, names, stored)
        except InvalidInput as error:
            park(scheduler, str(error))
            raise

    return signature.decode_with(data, defaults)


def _encoded(signature: Signature, name: str, default: Any) -> bytes:
    """Encode a default, or return no bytes if it cannot be stored, as for a sentinel.

    A default need not match its type hint, so it is also tried without the hint.
    """
    hints = (Any,) if type(default) in _ATOMS else (signature.hints[name], Any)
    for hint in hints:
        with suppress(InvalidInput):
            return payloads.encode_exact(default, hint, name)
    return b""


def _changed_defaults(
    signature: Signature, names: Sequence[str], stored: dict[str, bytes]
) -> dict[str, Any]:
    """The ``stored`` defaults of these parameters, where they differ from the current ones."""
    assert signature.parameters is not None, "only such a signature keeps its defaults"
    # This applies ``@fa.changed``: ``match.renamed`` maps stored names to current ones.
    match = match_names(Names(stored), signature.parameters.names)
    earlier = {match.renamed.get(name, name): data for name, data in stored.items()}
    current = {name: _encoded(signature, name, signature.defaults[name]) for name in names}
    # A parameter that is gone may have been renamed to a new one. That is harmless if both have the
    # same default. Otherwise the user must declare what happened.
    new = [name for name in names if name not in earlier and current[name]]
    for old in match.gone:
        if same := [name for name in new if current[name] == stored[old]]:
            new.remove(same[0])
        elif new:
            raise InvalidInput(
                f"{signature.where}: the call took the default of {old}, which is gone, and the new"
                f" parameter {new[0]} has another default. Decorate the function with"
                f' @fa.changed(renamed={{"{old}": "{new[0]}"}}) or @fa.changed(removed=["{old}"])'
            )
    changed = {}
    for name in names:
        if (data := earlier.get(name, current[name])) != current[name]:
            where = f"{signature.where}: the earlier default of {name}"
            value = recorded_result(data, signature.hints[name], where, keeps_type=True)
            if type(value) is float:  # Python does not convert the default in ``fee: float = 0``
                value = payloads.decode_payload(data, Any, where)
            if _encoded(signature, name, value) != current[name]:
                changed[name] = value
    return changed
