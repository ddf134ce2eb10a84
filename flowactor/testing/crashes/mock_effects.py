"""Treats the call of a mock or a fake as an effect, and judges by its name what it does.

A stand-in changes nothing that the crash test could inspect. But if a retry calls
``mailer.send(...)`` a second time, the real service would send a second email. So the name of the
function decides how its calls are judged:

| the name | examples | after a crash |
| --- | --- | --- |
| reads | ``get_user``, ``Client`` | It is not a crash point. |
| adds something | ``send``, ``Charge.create`` | It must not be lost, or repeated without a key. |
| overwrites | ``put_object``, ``delete`` | It must not be lost. Other arguments get a note. |
| changes something | ``save``, ``update`` | It must not be lost. A repetition gets a note. |
| anything else | ``render``, ``process`` | A repetition or a loss gets a note. |

A call that raises has had no effect. Code that has an observed effect of its own, such as a helper
class of the tests that commits to a database, is not a stand-in. That is known only afterwards, so
the effect is recorded when the call returns.

``ENCLOSING`` has the calls that are in progress around the current code, and ``covered()`` hides a
block from all observers.

A change must preserve these rules (see ``tests/ext/crashes/test_names.py`` and
``test_crash_test.py``):

- Only a name that certainly changes nothing may count as "reads", because reads are never checked.
  In case of doubt use "unknown", which gives an ``Uncertain`` effect and so only a note.
- An effect's description must stay ``NAME()``. Users store it in their known findings.
- A call is recorded even if its answer is replayed, or a duplicate would go unnoticed.
"""

import builtins
import dataclasses
import datetime as dt
import inspect
import re
from collections.abc import Callable, Hashable, Iterator, Mapping
from contextlib import contextmanager, suppress
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from types import FrameType
from typing import Any, Final, Literal
from uuid import UUID

import attrs

from flowactor.testing.crashes.answers import StandInCall, answered_by, steady
from flowactor.testing.crashes.effects import (
    ENCLOSING,
    Crash,
    Effect,
    ObservedAttempt,
    Uncertain,
    callers,
    covered,
    current_attempt,
)
from flowactor.testing.crashes.observers import http
from flowactor.testing.crashes.sources import called_name, is_users_file

Kind = Literal["reads", "adds", "overwrites", "changes", "unknown"]

# Verbs whose repetition does the work twice.
_ADDS: Final = (
    "(re)?send|sendmail|publish|create|insert|append|increment|incr|decrement|decr|enqueue|notify|submit"
    "|pay|deliver|dispatch|emit|produce|withdraw|deposit|push|post"
)
# More such verbs, unless one of ``_PROPERTIES`` follows: ``charge_card`` adds something, but
# ``charge_status`` probably does not.
_ALSO_NOUNS: Final = (
    "charge|refund|capture|transfer|payout|debit|credit|bill|email|mail|sms|book|reserve|ship"
)
_PROPERTIES: Final = (
    "status|state|url|id|key|name|amount|total|count|rate|cost|price|fee|limit|date|address|body"
    "|subject|template|exists|enabled|allowed|info|details|data|payload|for|of|service|provider"
)
# Things that are often harmless to create twice, as in ``create_client``.
_RESOURCES: Final = (
    "client|connection|engine|session|context|pool|task|bucket|table|queue|topic|index|directory"
    "|token|signature|url|path|hash|(multipart_)?upload"
)
_KINDS: Final[dict[Kind, str]] = {
    "reads": (
        "a?(get|list|retrieve|fetch|find|read|load(?!_table_from)|search|describe|head|lookup"
        "|look_up|select|filter|count|is|has|can|exists)(?!.*_and_)(_.*)?|batch_get_.*"
        "|query|scan|now|utcnow|today|time|monotonic|sleep|uuid4|json|text|raise_for_status|all|first"
        "|a?close|connect|open|cursor|client|resource|login|ehlo|starttls|quit|a?enter|a?exit"
        "|debug|info|warn|warning|error|exception|critical|capture_(exception|message)"
        "|update_state|((set|update|report|show|log|on)_)?progress"
    ),
    "unknown": (
        f"(create|post|push)_(.*_)?({_RESOURCES}|process)|create_(or|if)_.*|.*_or_create.*"
        f"|({_ALSO_NOUNS})_(.*_)?({_PROPERTIES})|.*_(once|if_.*|progress)"
        "|(render|format|parse|build|make|calculate|compute|validate|check|should)_.*"
    ),
    "overwrites": "a?(put(?!_(event|record|message))|set|delete|remove|upsert|upload|copy)(_.*)?",
    "changes": "a?(save|update|write|store|commit|mark|add|cancel|move)(_.*)?",
    "adds": (
        f"(.*_)?a?({_ADDS})(_.*)?|({_ALSO_NOUNS}|print|put)_.*|(.*_)?(charge|refund)|{_ALSO_NOUNS}"
        "|delay(_on_commit)?|apply_async(_on_commit)?|start_execution|place_order"
    ),
}
"""Patterns for the last part of a name, in snake case. The first one that matches decides. The
prefix ``a?`` covers async variants, such as ``asave``.
"""
_CONSOLE: Final = re.compile(r"(?i)((.*console(\(\))?|rich|builtins)\.)?_?(fake_|mock_)?print")
_METRICS: Final = re.compile(r"(?i)statsd|metric")
# The names of arguments that certainly hold an idempotency key.
_KEY: Final = re.compile(r"(?i)idempoten|dedup|^client_?(request_?)?token$|^request_?id$")
# These arguments are assumed to hold one, and the user gets a note about the assumption.
_POSSIBLE_KEYS: Final = ("key", "reference")
_DEPTH_MAX: Final = 6


def kind_of(name: str) -> Kind:
    """What a function with this dotted name does. A class only creates an object, but the methods
    of a gRPC stub are capitalized too.
    """
    owner, _, last = name.rpartition(".")
    last = last.strip("_")
    is_rpc = owner.lower().removesuffix("()").endswith("stub")
    if (last[:1].isupper() and not is_rpc) or _CONSOLE.fullmatch(name):
        return "reads"
    # Convert to snake case and drop meaningless prefixes: ``fakeSendMail`` becomes ``send_mail``.
    words = re.sub(r"(?<=[a-z])(?=[A-Z])", "_", last).lower()
    words = re.sub(r"^((fake|mock|mocked|stub|async|bulk|batch(?!_get)|do)_)+", "", words)
    for kind, pattern in _KINDS.items():
        if re.fullmatch(pattern, words):
            return "unknown" if kind != "reads" and _METRICS.search(name) else kind
    return "unknown"


def plain(value: Any, depth: int = 0) -> Any:
    """Convert an argument to builtins that can be compared between attempts. ``repr`` would not do,
    because it may show a memory address or run a query.
    """
    kind = type(value)
    if value is None or issubclass(kind, str | bytes | int | float):
        return value
    if issubclass(kind, dt.datetime | dt.date | dt.timedelta | Decimal | UUID | PurePath | Enum):
        return str(value)
    if depth >= _DEPTH_MAX:
        return "..."
    if issubclass(kind, list | tuple | set | frozenset):
        items = [plain(each, depth + 1) for each in value]
        return items if issubclass(kind, list | tuple) else sorted(items, key=repr)
    if issubclass(kind, dict):
        return {str(key): plain(item, depth + 1) for key, item in value.items()}
    if attrs.has(kind):
        return plain(attrs.asdict(value, recurse=False), depth)
    fields = getattr(value, "__dict__", {})
    if dataclasses.is_dataclass(kind):
        fields = {each.name: getattr(value, each.name, None) for each in dataclasses.fields(kind)}
    elif not hasattr(kind, "model_fields"):  # a Pydantic model keeps all its fields
        fields = {"class": kind.__name__, "id": fields.get("id")}
    return plain(dict(fields), depth)


def _key_in(data: Any) -> str | None:
    """Find an idempotency key among the arguments by its name, also in nested dicts."""
    if not isinstance(data, dict):
        return None
    named = (repr(value) for name, value in data.items() if value and _KEY.search(name))
    return next(named, None) or next(filter(None, map(_key_in, data.values())), None)


def arguments_of(
    signature: Callable[[], inspect.Signature], args: tuple[Any, ...], kwargs: Mapping[str, Any]
) -> dict[str, Any]:
    """The arguments of a call by their names, or else by their positions."""
    names: list[str] = []
    with suppress(TypeError, ValueError):
        parameters = signature().parameters.values()
        # The comparison selects the parameters that can be passed by position.
        names = [each.name for each in parameters if each.kind <= each.POSITIONAL_OR_KEYWORD]
    positional = {names[n] if n < len(names) else str(n): each for n, each in enumerate(args)}
    arguments = {**positional, **kwargs}.items()
    return {name: plain(value) for name, value in arguments if name not in ("self", "cls")}


def _request_in(name: str, arguments: dict[str, Any]) -> tuple[str, str] | None:
    """The method and the URL, if this is a function of an HTTP client."""
    method = name.rpartition(".")[2].strip("_")
    texts = [each for each in arguments.values() if isinstance(each, str)]
    if method == "request" and texts:
        method = texts.pop(0).lower()
    is_request = method in ("get", "head", "post", "put", "patch", "delete")
    is_url = bool(texts) and re.match(r"https?://|/", texts[0])
    return (method, texts[0]) if is_request and is_url else None


def _effect_of(what: str, kind: Kind, arguments: dict[str, Any]) -> Effect | None:
    """Describe a call according to the table at the top of this file. Return None for a read."""
    if kind == "reads":
        return None
    # Effects with ``is_message`` are counted, and those with the same key count once. ``own_key``
    # looks for the step's idempotency key in any argument.
    text = repr(arguments)
    key = _key_in(arguments) or http.own_key(text)
    if kind == "adds":
        key = key or next((repr(arguments[x]) for x in _POSSIBLE_KEYS if arguments.get(x)), None)
        return Effect(what, is_message=True, key=key, content=arguments)
    if kind == "overwrites" and {"Bucket", "Key"} <= arguments.keys():  # S3
        return Effect(what, is_message=True, key=(arguments["Bucket"], arguments["Key"]))
    # Overwriting twice with the same arguments is harmless, so the arguments serve as the key.
    key = key or (text if kind == "overwrites" else None)
    return Uncertain(what, is_message=True, key=key, is_write=kind != "unknown")


def _caller() -> FrameType:
    """Return the frame that has called the stand-in, skipping the crash test and mock libraries."""
    # "None" matches generated code, whose globals have no ``__name__``.
    skipped_modules = (f"{__package__}.", "unittest.mock", "mock.mock", "botocore.", "None")
    return next(
        x for x in callers() if not str(x.f_globals.get("__name__")).startswith(skipped_modules)
    )


def begin(
    name: str,
    arguments: Callable[[], dict[str, Any]],
    *,
    is_fixed: bool,
    is_spy: bool = False,
    owner: int = 0,
) -> tuple[StandInCall, Any] | None:
    """Prepare the call of a stand-in. Return a ``StandInCall`` and the context manager to pass to
    its ``make`` method, or None if the call is not observed.

    Args:
        name: the stand-in's own name. The name in the calling code is used where it says more.
        arguments: returns the call's arguments by name, as ``arguments_of`` does.
        is_fixed: it only has answers that the test has prepared, and runs no code.
        is_spy: it passes the call on to the real code.
        owner: tells stand-ins with the same name apart.
    """
    if (attempt := current_attempt()) is None:
        # An outer observer, such as the one for an HTTP client, may be handling this call. Tell
        # it that a stand-in answers instead of a real service, so that the answer can be replayed.
        if not is_spy:
            answered_by(is_fixed=is_fixed)
        return None
    if any(each.is_atomic for each in ENCLOSING.get()):
        return None  # it is part of another stand-in's call, which counts as a single effect
    with covered():
        caller = _caller()
        is_called_by_user = is_users_file(caller.f_code.co_filename)
        if is_called_by_user:
            name = _better_name(name, called_name(caller))
        kind = kind_of(name)
        given = arguments()
        effect = _effect_of(f"{name}()", kind, given)
    # The name has given a first guess, which the cases below refine. A mocked HTTP client is judged
    # like a real request, by its method and URL.
    if request := _request_in(name, given):
        headers = given.get("headers")
        body = given.get("json") or given.get("data")
        effect = http.request(*request, headers if isinstance(headers, dict) else {}, body)
    if kind == "unknown" and any(each.source == "live" for each in ENCLOSING.get()):
        return None  # a helper of a fake
    if effect is not None:
        attempt.check()  # raises ``Crash`` if the attempt has already crashed
    if is_spy:
        effect = None  # the effects of the real code are observed instead
    call = _call_of(attempt, (name, owner), given, effect, is_fixed=is_fixed)
    # ``_call_of`` assumes an ordinary stand-in, whose write is *atomic*: the stand-ins that it
    # calls in turn are not observed. There are two exceptions.
    if kind == "unknown":
        call.is_atomic = False  # the stand-ins that it calls may have more telling names
    if is_spy:
        call.source = "service"  # its answers are never replayed
    return call, _recorded(call, effect, is_direct=is_called_by_user)


def _better_name(own_name: str, name_in_source: str) -> str:
    """Choose between a stand-in's own name and the name by which the user's code calls it.

    The user's name wins if both agree, as ``self.mailer.send`` and ``fake_send`` do, or if the
    stand-in's name does not reveal what it does.
    """
    if not name_in_source or hasattr(builtins, name_in_source):
        return own_name
    names_agree = own_name.rpartition(".")[2].endswith(name_in_source.rpartition(".")[2])
    if names_agree or kind_of(own_name) == "unknown":
        return name_in_source.removeprefix("self.")
    return own_name


def _call_of(
    attempt: ObservedAttempt,
    name: Hashable,
    given: dict[str, Any],
    effect: Effect | None,
    *,
    is_fixed: bool,
) -> StandInCall:
    """Create the ``StandInCall``, and decide whether a real service would recognize it as a
    repetition. If so, a retry gets the earlier answer without reaching the stand-in.

    A retry's call is paired with the crashed attempt's call by ``name`` and the idempotency key.
    Without a key, the arguments (``given``) are compared, with ids and times masked by ``steady``.

    Only an explicit idempotency key pairs calls. ``effect.key`` decides which effects count as one,
    and may also be inferred, for example from a ``reference`` argument or an S3 object's name.
    """
    source: Any = "fixed" if is_fixed else "live"
    if effect is None:
        return StandInCall(attempt, (name, steady(repr(given))), source, is_read=True)
    explicit_key = _key_in(given) or http.own_key(repr(given))
    call = StandInCall(attempt, (name, explicit_key or steady(repr(given))), source, is_atomic=True)
    earlier = attempt.recorder.earlier_calls(attempt)
    reads_from_fake = any(each.is_read and each.source == "live" for each in earlier)
    is_harmless = attempt.recorder.is_harmless(effect.what)
    if explicit_key or is_harmless:
        call.is_recognized = True
        return call
    # Any key of the effect was only inferred. A recognized repetition does not reach the fake, but
    # a retry that reads from a fake must find there what it has written again.
    call.is_recognized = effect.key is not None and not reads_from_fake
    # ``_effect_of`` sets ``content`` only for a call that adds, whose key must then come from
    # ``_POSSIBLE_KEYS``. ``http.request`` sets it too, but the key of a PUT or DELETE is a tuple,
    # and the key of a POST or PATCH is normally explicit, and so was handled above.
    has_assumed_key = effect.content and isinstance(effect.key, str)
    if call.earlier and has_assumed_key:
        attempt.recorder.note(
            f"{attempt.line}: step `{attempt.step}` repeats {effect.what} after a crash, and"
            " its argument `key` or `reference` is assumed to be an idempotency key"
        )
    return call


@contextmanager
def _recorded(call: StandInCall, effect: Effect | None, *, is_direct: bool) -> Iterator[None]:
    """Record the effect when the stand-in returns. If the attempt dies here, raise ``Crash`` only
    if the app made the call directly. A library is first allowed to finish what it is doing.
    """
    attempt = call.attempt
    error = None
    try:
        yield
    except Exception as raised:  # noqa: BLE001  # it is raised below
        error = raised
    # ``effect`` is None for a read or a spy, neither of which is a crash point.
    if effect is not None and call.has_effects:
        # Effects were observed inside the call, so those are judged instead of its name.
        attempt.recorder.real_code.add(effect.what)
    elif effect is not None:
        # A call that has raised is still a crash point, but it does not count as a message.
        actual_effect = Effect(effect.what) if error else effect
        is_crash_point = attempt.recorder.record(attempt, actual_effect, attempt.here())
        if is_crash_point:
            attempt.die()
        if attempt.is_dead and is_direct:
            raise Crash
    if error is not None:
        raise error
