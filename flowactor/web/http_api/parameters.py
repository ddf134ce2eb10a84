"""The parameters of operations: each one has its schema, and the code that reads it."""

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, Literal, get_args

from attrs import frozen
from starlette.requests import Request

from flowactor._support.durations import parse_duration
from flowactor.client.calls.start_policy import IfClosed, IfRunning
from flowactor.errors import InvalidInput
from flowactor.limits import API_WAIT_SECONDS_MAX, PAGE_ITEMS_MAX

_INTEGER_MAX: Final = 2**53 - 1
"""The largest integer that JavaScript can represent."""
_FORMS: Final[Mapping[str, tuple[str, str, Callable[[str], Any]]]] = {
    "string": (r"(?s).+", "a non-empty string", str),
    "integer": (r"-?[0-9]{1,18}", "a whole number", int),
    "number": (r"-?[0-9]+(\.[0-9]+)?([eE][-+]?[0-9]+)?", "a number", float),
    "boolean": (r"true|false", "true or false", lambda text: text == "true"),
}
"""For each JSON type: the pattern of its text, its name in errors, and its parser."""


@frozen(eq=False)
class Parameter:
    """A parameter in the query string, the path or a header.

    Attributes:
        schema: the schema of its value, which ``read`` enforces.
        json_schema: if its value is JSON text, the schema of that JSON. Its reader checks it.
        is_duration: its value is a number of seconds, which may also be written like ``10m``.
        unenforced: more keywords of its schema, which the operation checks with a better message.
    """

    name: str
    description: str
    schema: Mapping[str, Any] = {"type": "string", "minLength": 1}
    location: Literal["query", "header", "path"] = "query"
    is_required: bool = False
    json_schema: Mapping[str, Any] | None = None
    unenforced: Mapping[str, Any] = {}
    is_duration: bool = False

    def read(self, request: Request) -> Any:
        """Return its value in a request, or else its default or None.

        Raises:
            InvalidInput: it is missing, repeated, or does not match its schema.
        """
        where = f"the {'header' if self.location == 'header' else 'parameter'} {self.name}"
        if self.location == "path":
            # The only path parameter is ``TOKEN``, which is the last segment.
            texts = [request.scope["path"].rpartition("/")[2]]
        else:
            source = request.headers if self.location == "header" else request.query_params
            texts = source.getlist(self.name)
        if len(texts) > 1:
            raise InvalidInput(f"{where} is given {len(texts)} times: give it once")
        if not texts and self.is_required:
            raise InvalidInput(f"{where} is missing. {self.description}")
        # This also accepts an empty ``q=``, which ``_parse`` would refuse.
        if not texts or texts[0] == self.schema.get("default"):
            return self.schema.get("default")
        return self._parse(texts[0], where)

    def _parse(self, text: str, where: str) -> Any:
        """Convert and validate a parameter's text. A failed check sets ``value`` to None, and
        ``wanted`` to the description of a valid value.
        """
        schema = self.schema
        pattern, wanted, parse = _FORMS[schema["type"]]
        value: Any = parse(text) if re.fullmatch(pattern, text) else None
        if self.is_duration:
            wanted = "a duration such as 10m, or a number of seconds"
            if (duration := parse_duration(text)) is not None:
                value = duration.total_seconds()
        if "enum" in schema and value not in schema["enum"]:
            value = None
            wanted = f"one of {', '.join(schema['enum'])}"
        if not re.match(schema.get("pattern", ""), text):
            value = None
            wanted = f"a string like {schema['pattern']}"
        # ``_range`` always sets both bounds.
        if "minimum" in schema and (
            value is None or not schema["minimum"] <= value <= schema["maximum"]
        ):
            value = None
            wanted = f"{wanted} from {schema['minimum']} to {schema['maximum']}"
        if value is None:
            raise InvalidInput(f"{where} must be {wanted}, not {text!r:.80}")
        return value


def refuse_unknown(request: Request, parameters: Iterable[Parameter]) -> None:
    """Raise ``InvalidInput`` for any other name in the query string. With a mistyped ``id``, for
    example, a repeated start would create a second run.
    """
    known = [each.name for each in parameters if each.location == "query"]
    for name in request.query_params:
        if name not in known:
            listed = f"the parameters are: {', '.join(known)}" if known else "this route has none"
            raise InvalidInput(f"the address has the unknown parameter {name!r:.80}; {listed}")


def _range(kind: str, maximum: float, minimum: float = 0, **more: Any) -> dict[str, Any]:
    return {"type": kind, "minimum": minimum, "maximum": maximum, **more}


def _seconds(name: str, description: str, most: float, least: float = 0, **more: Any) -> Parameter:
    return Parameter(name, description, _range("number", most, least, **more), is_duration=True)


def _choice(choices: Any) -> dict[str, Any]:
    return {"type": "string", "enum": list(get_args(choices))}


_SECONDS_MAX: Final = 10**9
_QUEUE_NAME: Final = r"^\w[\w.:-]{0,63}$"

ID: Final = Parameter("id", "It is the workflow id.", is_required=True)
ANY_ID: Final = Parameter(
    "id", "It is the workflow id, or TYPE/KEY for a keyed actor.", is_required=True
)
KEY: Final = Parameter("id", "It is the key of the actor, without its type.", is_required=True)
RUN: Final = Parameter("run", "The run id. The default is the workflow id's current run.")
NEW_ID: Final = Parameter(
    "id",
    "The workflow id, which makes the start safe to repeat. By default it is derived from the"
    " header Idempotency-Key, or else random.",
)
START_OPTIONS: Final = (
    _seconds("timeout", "Seconds until the run times out.", _SECONDS_MAX, 0.001),
    _seconds("delay", "Seconds until the run's code starts.", _SECONDS_MAX),
    Parameter("queue", "The queue in which the run waits.", unenforced={"pattern": _QUEUE_NAME}),
    Parameter("key", "The run's key in the queue. It needs a queue."),
    Parameter(
        "priority",
        "Runs with a higher priority leave the queue first. It needs a queue.",
        _range("integer", _INTEGER_MAX, -_INTEGER_MAX),
    ),
    Parameter("if_running", "What to do if the id has an open run.", _choice(IfRunning)),
    Parameter("if_closed", "What to do if the id has a closed run.", _choice(IfClosed)),
)
IDEMPOTENCY_KEY: Final = Parameter(
    "Idempotency-Key",
    "Requests with the same key and id take effect only once. A request that repeats a key with a"
    " different body is refused with the status 422.",
    location="header",
)
CONTEXT: Final = Parameter(
    "Flowactor-Context",
    'A JSON object of strings for fa.current_context(), such as {"tenant": "acme"}.',
    location="header",
    json_schema={
        "type": "object",
        "propertyNames": {"minLength": 1},
        "additionalProperties": {"type": ["string", "null"]},
    },
)
RESULT_WAIT: Final = _seconds(
    "wait", "Seconds to wait for the run to end.", API_WAIT_SECONDS_MAX, default=0
)
UPDATE_WAIT: Final = _seconds(
    "wait",
    "Seconds to wait for the result. The update continues after that.",
    API_WAIT_SECONDS_MAX,
    default=30,
)
STREAM: Final = Parameter("name", "It is the name of the stream.", is_required=True)
AFTER: Final = Parameter(
    "after", "Begin after this offset.", _range("integer", _INTEGER_MAX, default=0)
)
LAST_EVENT: Final = Parameter(
    "Last-Event-ID",
    "Resume after this offset. It overrides the parameter after.",
    _range("integer", _INTEGER_MAX),
    "header",
)
FOLLOW: Final = Parameter(
    "follow", "Keep sending values until the run ends.", {"type": "boolean", "default": True}
)
TOKEN: Final = Parameter("token", "It is the promise's token.", location="path", is_required=True)
# One term of a filter: a name, a comparison, and a value that may have quotes and backslashes.
_TERM: Final = (
    r"""[A-Za-z_][A-Za-z0-9_.-]{0,63}(=|[<>]=?)([^\s"'\\]|\\.|"([^"\\]|\\.)*"|'[^']*')*"""
)
SEARCH: Final = Parameter(
    "q",
    "A filter, such as: type=Order status=failed since=2h tenant=acme amount>=100 @parent=order-7",
    {"type": "string", "default": ""},
    unenforced={"pattern": f"^ *({_TERM}( +|$))*$"},
)
LIMIT: Final = Parameter(
    "limit", "The size of the page.", _range("integer", PAGE_ITEMS_MAX, 1, default=100)
)
# ``answers.list_runs`` writes and parses this value as "STARTED_NS:RUN_ID:WORKFLOW_ID".
PAGE: Final = Parameter(
    "after",
    "The value of next in the previous page.",
    {"type": "string", "pattern": "^[1-3]?[0-9]{1,18}:[^:]+:"},
)
