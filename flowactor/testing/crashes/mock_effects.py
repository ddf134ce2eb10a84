"""Treats the call of a mock or a fake as an effect, and judges by its name what it does.

A mock or a fake (a *stand-in*) changes nothing that the crash test could inspect. But if a retry
calls ``mailer.send(...)`` a second time, the real service would send a second email. So the name of
the function decides how its calls are judged:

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

_ADDS: Final = (
    "(re)?send|sendmail|publish|create|insert|append|increment|incr|decrement|decr|enqueue|notify|submit"
    "|pay|deliver|dispatch|emit|produce|withdraw|deposit|push|post"
)
_ALSO_NOUNS: Final = (
    "charge|refund|capture|transfer|payout|debit|credit|bill|email|mail|sms|book|reserve|ship"
)
_PROPERTIES: Final = (
    "status|state|url|id|key|name|amount|total|count|rate|cost|price|fee|limit|date|address|body"
    "|subject|template|exists|enabled|allowed|info|details|data|payload|for|of|service|provider"
)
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
"""Patterns for the last part of a name, in snake case. The first one that matches decides."""
_CONSOLE: Final = re.compile(r"(?i)((.*console(\(\))?|rich|builtins)\.)?_?(fake_|mock_)?print")
_METRICS: Final = re.compile(r"(?i)statsd|metric")
_KEY: Final = re.compile(r"(?i)idempoten|dedup|^client_?(request_?)?token$|^request_?id$")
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
    elif not hasattr(kind, "model_fields"):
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
        given = signature().parameters.values()
        names = [each.name for each in given if each.kind <= each.POSITIONAL_OR_KEYWORD]
    by_place = {names[n] if n < len(names) else str(n): each for n, each in enumerate(args)}
    found = {**by_place, **kwargs}.items()
    return {name: plain(value) for name, value in found if name not in ("self", "cls")}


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
    if kind == "reads":
        return None
    text = repr(arguments)
    key = _key_in(arguments) or http.own_key(text)
    if kind == "adds":
        key = key or next((repr(arguments[x]) for x in _POSSIBLE_KEYS if arguments.get(x)), None)
        return Effect(what, is_message=True, key=key, content=arguments)
    if kind == "overwrites" and {"Bucket", "Key"} <= arguments.keys():  # S3
        return Effect(what, is_message=True, key=(arguments["Bucket"], arguments["Key"]))
    key = key or (text if kind == "overwrites" else None)
    return Uncertain(what, is_message=True, key=key, is_write=kind != "unknown")


def _caller() -> FrameType:
    inner = (f"{__package__}.", "unittest.mock", "mock.mock", "botocore.", "None")
    return next(x for x in callers() if not str(x.f_globals.get("__name__")).startswith(inner))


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
        arguments: see ``arguments_of``.
        is_fixed: see ``answers``.
        is_spy: it passes the call on to the real code.
        owner: tells stand-ins with the same name apart.
    """
    if (attempt := current_attempt()) is None:
        if not is_spy:
            answered_by(is_fixed=is_fixed)
        return None
    if any(each.is_atomic for each in ENCLOSING.get()):
        return None
    with covered():
        caller = _caller()
        is_direct = is_users_file(caller.f_code.co_filename)
        written = called_name(caller) if is_direct else ""
        is_same = name.rpartition(".")[2].endswith(written.rpartition(".")[2])
        if written and not hasattr(builtins, written) and (is_same or kind_of(name) == "unknown"):
            name = written.removeprefix("self.")
        kind = kind_of(name)
        given = arguments()
        effect = _effect_of(f"{name}()", kind, given)
    if request := _request_in(name, given):
        headers = given.get("headers")
        body = given.get("json") or given.get("data")
        effect = http.request(*request, headers if isinstance(headers, dict) else {}, body)
    if kind == "unknown" and any(each.source == "live" for each in ENCLOSING.get()):
        return None  # a helper of a fake
    if effect is not None:
        attempt.check()
    call = _call_of(attempt, (name, owner), given, None if is_spy else effect, is_fixed=is_fixed)
    call.is_atomic &= kind != "unknown"
    call.source = "service" if is_spy else call.source
    return call, _recorded(call, None if is_spy else effect, is_direct=is_direct)


def _call_of(
    attempt: ObservedAttempt,
    name: Hashable,
    given: dict[str, Any],
    effect: Effect | None,
    *,
    is_fixed: bool,
) -> StandInCall:
    """Create the ``StandInCall``, and decide whether a real service would recognize it as a
    repetition.
    """
    source: Any = "fixed" if is_fixed else "live"
    if effect is None:
        return StandInCall(attempt, (name, steady(repr(given))), source, is_read=True)
    key = _key_in(given) or http.own_key(repr(given))
    call = StandInCall(attempt, (name, key or steady(repr(given))), source, is_atomic=True)
    # A retry that reads from a fake must find there what it has written again.
    earlier = attempt.recorder.earlier_calls(attempt)
    is_blind = not any(each.is_read and each.source == "live" for each in earlier)
    is_harmless = attempt.recorder.is_harmless(effect.what)
    call.is_recognized = bool(key or is_harmless or (effect.key is not None and is_blind))
    if call.earlier and effect.content and isinstance(effect.key, str) and not (key or is_harmless):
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
    if effect is not None and call.has_effects:
        attempt.recorder.real_code.add(effect.what)
    elif effect is not None:
        if attempt.recorder.record(
            attempt, Effect(effect.what) if error else effect, attempt.here()
        ):
            attempt.die()
        if attempt.is_dead and is_direct:
            raise Crash
    if error is not None:
        raise error
