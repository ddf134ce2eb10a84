"""Reads the address and the body of an HTTP request, for the dashboard and the API."""

from collections.abc import Mapping
from contextlib import aclosing
from urllib.parse import parse_qsl, unquote_to_bytes

from starlette.requests import Request

from flowactor.errors import InvalidInput
from flowactor.limits import WEB_FORM_FIELDS_MAX


def check_address(request: Request) -> None:
    """Raise ``InvalidInput`` unless the path and the query are percent-encoded UTF-8. Starlette
    would replace or reinterpret other bytes, so that different ids would name the same run.
    """
    path = request.scope.get("raw_path") or b""
    query = request.scope["query_string"]
    try:
        query.decode("ascii")
        unquote_to_bytes(path + b"?" + query).decode()
    except UnicodeDecodeError as error:
        raise InvalidInput(
            f"the address has the byte {error.object[error.start]:#04x}, which is not valid there:"
            " encode ids and other parameters as UTF-8, and then percent-encode them"
        ) from None


async def read_body(request: Request, bytes_max: int) -> bytearray | None:
    """Return the body, or None as soon as it is known to be too large."""
    declared = request.headers.get("content-length", "")
    if declared.isdecimal() and (len(declared) > 20 or int(declared) > bytes_max):
        return None
    body = bytearray()
    async with aclosing(request.stream()) as chunks:
        async for chunk in chunks:
            if len(body) + len(chunk) > bytes_max:
                return None
            body += chunk
    return body


async def read_form(request: Request, bytes_max: int) -> Mapping[str, str]:
    """The fields of the form that was sent.

    Raises:
        InvalidInput: it is too large, or not a form.
    """
    body = await read_body(request, bytes_max)
    if body is None:
        raise InvalidInput(f"the form has more than {bytes_max} bytes")
    if body.count(b"&") >= WEB_FORM_FIELDS_MAX:
        raise InvalidInput(f"the form has more than {WEB_FORM_FIELDS_MAX} fields")
    try:
        return dict(parse_qsl(body.decode(), keep_blank_values=True, errors="strict"))
    except ValueError as error:
        raise InvalidInput(f"the form cannot be read: {error}") from error
