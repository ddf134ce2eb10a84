"""Stores the parts of common errors that are not plain data: the list inside Pydantic's
``ValidationError``, and the requests and responses of httpx and requests.

A library is used only if the program has imported it. Request headers, request bodies and cookies
are never stored, because they often contain credentials.
"""

import sys
from contextlib import suppress
from typing import Any, Final

BODY_BYTES_MAX: Final = 8 * 1024
"""The largest response body that is stored with an error."""

_HTTPX: Final = ("httpx", "httpx2")
_HEADERS_LEFT_OUT: Final = frozenset({"set-cookie", "content-encoding"})
"""The stored body is already decompressed."""


class NotStored:
    """Takes the place of an error's attribute that could not be stored. Any use raises an error,
    except for printing it.
    """

    __slots__ = ("__description", "__where", "_texts")

    def __init__(self, where: str, description: str) -> None:
        self.__where = where
        self.__description = description
        # The (``str``, ``repr``) from ``print_as``. They keep the rebuilt error's message
        # unchanged.
        self._texts: tuple[str | None, str | None] = (None, None)

    def __str__(self) -> str:
        as_str, _ = self._texts
        return repr(self) if as_str is None else as_str

    def __repr__(self) -> str:
        _, as_repr = self._texts
        return as_repr or f"{self.__description.removesuffix('>')}, not stored>"

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):  # libraries probe for protocols, and copy makes an empty object
            raise AttributeError(name)
        return self.__refuse()

    def __refuse(self, *_args: object, **_options: object) -> Any:
        raise AttributeError(
            f"{self.__where} was not stored with the error, because {self.__description} is too"
            " large or is not data. Catch the error in the step, and raise one whose attributes"
            " are the values that you need"
        )

    __bool__ = __len__ = __iter__ = __contains__ = __getitem__ = __call__ = __refuse
    __int__ = __float__ = __bytes__ = __lt__ = __le__ = __gt__ = __ge__ = __refuse


def print_as(placeholder: NotStored, text: str | None, shown: str | None) -> None:
    """Set the ``str`` and the ``repr`` of a placeholder. None keeps the default."""
    placeholder._texts = (text, shown)  # noqa: SLF001  # any public name must raise


# -- HTTP -----------------------------------------------------------------------------------------


def http_data(value: object) -> dict[str, Any] | None:
    """Plain data for a request or response of httpx or requests. None for other values."""
    for library in (*_HTTPX, "requests"):
        module: Any = sys.modules.get(library)
        with suppress(Exception):  # a test double or a half-built object is treated like any other
            if module is not None and (data := _http_data(module, value)):
                return {"library": library, **data}
    return None


def _http_data(module: Any, value: Any) -> dict[str, Any] | None:
    is_httpx = module.__name__ in _HTTPX
    if isinstance(value, module.Request if is_httpx else module.PreparedRequest):
        return {"method": value.method, "url": _without_login(str(value.url))}
    if not isinstance(value, module.Response):
        return None
    fields = vars(value)  # reading ``content`` might wait for the network
    body = fields.get("_content")
    headers = value.headers.multi_items() if is_httpx else value.headers.items()
    return {
        "status": value.status_code,
        "reason": value.reason_phrase if is_httpx else value.reason,
        "url": None if is_httpx or value.url is None else _without_login(value.url),
        "encoding": None if is_httpx else value.encoding,
        "headers": [[*each] for each in headers if each[0].lower() not in _HEADERS_LEFT_OUT],
        "body": body if isinstance(body, bytes) and len(body) <= BODY_BYTES_MAX else None,
        "request": _http_data(module, fields.get("_request" if is_httpx else "request")),
    }


def _without_login(url: str) -> str:
    scheme, separator, rest = url.partition("://")
    host, slash, path = rest.partition("/")
    return "".join((scheme, separator, host.rpartition("@")[2], slash, path))


def http_object(data: dict[str, Any]) -> object:
    """The inverse of ``http_data``. None if the library is not imported."""
    library = data["library"]
    module: Any = sys.modules.get(library) if library in (*_HTTPX, "requests") else None
    if module is None:
        return None
    is_request = "status" not in data
    if is_request:
        if library in _HTTPX:
            return module.Request(data["method"], data["url"])
        prepared = module.PreparedRequest()
        prepared.method, prepared.url = data["method"], data["url"]
        prepared.prepare_headers({})
        return prepared
    request = data["request"] and http_object({"library": library, **data["request"]})
    body = data["body"]
    headers = [
        (name, value) for name, value in data["headers"] if name.lower() not in _HEADERS_LEFT_OUT
    ]
    if library in _HTTPX:
        response = module.Response(
            data["status"],
            headers=[(name.encode(), value.encode()) for name, value in headers],
            request=request,
            extensions={"reason_phrase": data["reason"].encode()},
        )
    else:
        response = module.Response()
        response.status_code, response.reason = data["status"], data["reason"]
        response.url, response.encoding, response.request = data["url"], data["encoding"], request
        response.headers.update(headers)
    vars(response)["_content"] = NotStored("the response body", "<bytes>") if body is None else body
    return response


# -- Pydantic -------------------------------------------------------------------------------------


def is_validation_error(cls: type) -> bool:
    """True for Pydantic's ``ValidationError``, which cannot be subclassed."""
    return cls is getattr(sys.modules.get("pydantic_core"), "ValidationError", None)


def validation_data(error: Any) -> list[dict[str, Any]]:
    """The entries of a ``ValidationError``. Inputs that its message hides are left out."""
    entries: list[dict[str, Any]] = error.errors(
        include_url=False, include_input=_shows_input(error)
    )
    for entry in entries:
        if isinstance(entry.get("ctx", {}).get("error"), Exception):
            entry["ctx"] = {**entry["ctx"], "error": str(entry["ctx"]["error"])}
    return entries


def _shows_input(error: object) -> bool:
    return "input_value=" in str(error)


def validation_error(title: str, entries: list[dict[str, Any]]) -> Exception:
    """Rebuild a ``ValidationError`` from the result of ``validation_data``.

    An entry gets Pydantic's built-in error type if that reproduces the recorded message. Otherwise
    it becomes a custom error with that message.
    """
    core: Any = sys.modules["pydantic_core"]
    build = core.ValidationError.from_exception_data
    lines = []
    for entry in entries:
        context = entry.get("ctx")
        location = {"loc": tuple(entry["loc"]), "input": entry.get("input")}
        line = {**location, "type": core.PydanticCustomError(entry["type"], entry["msg"], context)}
        if context and (cause := _CAUSES.get(entry["type"])) and "error" in context:
            context = {**context, "error": cause(context["error"])}
        built_in = {**location, "type": entry["type"], **({"ctx": context} if context else {})}
        with suppress(KeyError, TypeError, ValueError):  # the type is one of the program's own
            if build(title, [built_in]).errors()[0]["msg"] == entry["msg"]:
                line = built_in
        lines.append(line)
    error: Exception = build(title, lines, hide_input=not any("input" in each for each in entries))
    return error


# For these error types, Pydantic expects an exception in ``ctx["error"]``. ``validation_data`` has
# stored only its message.
_CAUSES: Final = {"value_error": ValueError, "assertion_error": AssertionError}
