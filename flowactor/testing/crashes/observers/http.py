"""Decides which HTTP requests are effects, for the observers of all HTTP clients.

Messages with the same ``key`` count once.

Each request that writes is a message. PUT and DELETE are idempotent by definition, so their path
is their key. A server is trusted to honor an idempotency key. Some POST requests only read: GraphQL
queries, requests for a client's OAuth token, and, judging by their path, searches.

The type of an effect's ``key`` matters. ``http_clients`` takes a string for an idempotency key, and
then replays the earlier response instead of calling a fake server again. The key of PUT and DELETE
must therefore stay a tuple. It has the real path, whereas the description masks ids, because it
must be the same in every execution of the test.
"""

import json
import re
from collections.abc import Iterable, Mapping
from typing import Any, Final
from urllib.parse import parse_qsl, unquote_plus, urlsplit

from flowactor.testing.crashes.effects import Effect, Patch
from flowactor.workflow.steps.calls import current_step

_KEY_HEADER: Final = re.compile(r"idempoten|^(paypal|repeatability)-request-id$", re.IGNORECASE)
_ID: Final = re.compile(r"(?!v\d+$)[\w.:%-]*\d[\w.:%-]*")
"""A part of a path that may differ each time the test runs: any with a digit, except a version."""
_SEARCH: Final = re.compile(r".*/(_?search|_msearch|_mget|_count)/?")
_GRAPHQL_QUERY: Final = re.compile(r"\s*(query\b[^{]*)?\{(?!.*\bmutation\b)", re.DOTALL)
_CONTENT_BYTES_MAX: Final = 1 << 16


def request(method: Any, url: Any, headers: Any, body: Any) -> Effect | None:
    """Describe a request. None if it only reads."""
    method = _text(method).upper()
    if method in ("GET", "HEAD", "OPTIONS", "QUERY"):
        return None
    parts = urlsplit(_text(url)).path.split("/")
    path = "/".join("*" if _ID.fullmatch(part) else part for part in parts) or "/"
    content = _fields_of(body)
    if method == "POST" and _only_reads(path, content):
        return None
    if method == "POST" and _SEARCH.fullmatch(path):
        return Effect(f"POST {path}", unchecked=f"sends POST {path}, which is assumed to only read")
    if method not in ("POST", "PATCH"):
        is_message = method in ("PUT", "DELETE")
        return Effect(f"{method} {path}", is_message, key=tuple(parts), content=content)
    pairs: Iterable[Any] = headers.items() if isinstance(headers, Mapping) else headers or ()
    header_values = {_text(name): _text(value) for name, value in pairs}
    key = next((value for name, value in header_values.items() if _KEY_HEADER.search(name)), None)
    key = key or own_key(f"{_text(url)} {' '.join(header_values.values())} {_text(body)}")
    # A repeated PATCH may be harmless if it is identical, which a streamed body cannot show.
    if method == "PATCH" and key is None and isinstance(body, str | bytes | dict | list | None):
        url_and_body = _text(url), repr(body)
        return Patch(f"PATCH {path}", is_message=True, content=content, request=url_and_body)
    return Effect(f"{method} {path}", is_message=True, key=key, content=content)


def _fields_of(body: Any) -> Mapping[str, Any]:
    """The content of a request. Empty if it is large, streamed, or neither JSON nor a form."""
    if isinstance(body, str | bytes) and len(body) <= _CONTENT_BYTES_MAX:
        try:
            body = json.loads(body)
        except ValueError:
            text = _text(body)
            # An encoded form has only printable ASCII characters, and no spaces.
            body = dict(parse_qsl(text)) if re.fullmatch(r"[!-~]*", text) else {}
    if isinstance(body, list):
        return {"items": body}
    return dict(body) if isinstance(body, dict) else {}


def _only_reads(path: str, content: Mapping[str, Any]) -> bool:
    is_query = "graphql" in path.lower() and _GRAPHQL_QUERY.match(str(content.get("query")))
    return bool(is_query) or content.get("grant_type") == "client_credentials"


def own_key(text: str) -> str | None:
    """Find the current step's idempotency key in ``text``, since many APIs take it in a field.

    The result includes any suffix that the step has added, as in ``KEY:refund``. It is None outside
    a step, or if the key does not occur.
    """
    if (step := current_step()) is None:
        return None
    for form in (text, unquote_plus(text)):
        # The two differ only in a fork, where ``original_key`` is the key of the resumed call.
        for key in (step.idempotency_key, step.original_key):
            if found := re.search(rf"{re.escape(key)}[\w:/#.-]*", form):
                return found[0]
    return None


def _text(value: object) -> str:
    return value.decode(errors="replace") if isinstance(value, bytes) else str(value)
