"""Finds the store for a path or a URL.

A URL may contain credentials, and a malformed one may have them anywhere. So errors never repeat
the URL.
"""

import os
import re
from pathlib import Path
from typing import Final
from urllib.parse import unquote

from flowactor.errors import ConfigurationError
from flowactor.stores.directory import DirectoryStore
from flowactor.stores.objects import ObjectStore
from flowactor.stores.store import Store

Location = str | os.PathLike[str] | Store
"""A directory, a URL, or a store."""

_SCHEMES: Final = ("s3", "gs", "az")
# It also matches typos such as ``s3:/bucket``, which must not be taken for directories.
_LOOKS_LIKE_URL: Final = re.compile(r"://|^\s*(?:\w+:/|(?:s3|gs|az):)", re.IGNORECASE)
_URL: Final = re.compile(
    r"(?:(?P<key>[^/:?@]+):(?P<secret>[^@]+)@)?"  # secrets often have a slash that is not escaped
    r"(?P<bucket>[\w.-]+)(?:/(?P<prefix>[^?@#]*))?(?:\?(?P<query>[\w-]+=[^&]*(?:&[\w-]+=[^&]*)*))?"
)


def open_store(location: Location) -> Store:
    """Return the store at a location. Nothing is read or written, and obstore is not imported yet.

    Args:
        location: a directory, a ``file://`` URL, ``s3://BUCKET/PREFIX``, the same with ``gs`` or
            ``az``, or a store. The query of a URL has options for obstore, such as ``endpoint``.

    Raises:
        ConfigurationError: the location is malformed.
    """
    given: object = location  # callers may pass anything, whatever the annotation says
    if isinstance(given, Store):
        return given
    text = os.fspath(given) if isinstance(given, str | os.PathLike) else None
    if not isinstance(text, str) or not text.strip() or "\0" in text:
        description = (
            "an empty or invalid string" if isinstance(text, str) else type(given).__name__
        )
        raise ConfigurationError(
            f"the location of a store must be a directory or a URL like s3://bucket/prefix, not"
            f" {description}"
        )
    if not _LOOKS_LIKE_URL.search(text):
        return DirectoryStore(Path(os.path.expanduser(text)))  # noqa: PTH111  # it never raises
    scheme, _, rest = text.partition("://")
    if scheme.lower() == "file" and rest.startswith("/"):
        return DirectoryStore(Path(unquote(rest)))
    if scheme.lower() not in _SCHEMES:
        raise ConfigurationError(
            "the URL of a store must begin with s3://, gs://, az:// or file:///. For an"
            " S3-compatible server, write s3://bucket/prefix?endpoint=https://HOST"
        )
    return _object_store(scheme.lower(), rest)


def _object_store(scheme: str, rest: str) -> ObjectStore:
    """Parse the part of a URL after ``://``: ``[KEY:SECRET@]BUCKET[/PREFIX][?OPTION=VALUE&...]``.
    Only S3 accepts the key and secret.
    """
    url = _URL.fullmatch(rest)
    prefix = unquote(url["prefix"] or "").strip("/") if url else ""
    segments = prefix.split("/") if prefix else []
    is_valid = prefix.isprintable() and {"", ".", ".."}.isdisjoint(segments)
    if url is None or not is_valid or (url["key"] and scheme != "s3"):
        raise ConfigurationError(
            f"the URL of the store is malformed: write {scheme}://bucket/prefix or"
            f" {scheme}://bucket/prefix?option=value, and percent-encode special characters."
            " Credentials are best given in environment variables"
        )
    pairs = (pair.partition("=") for pair in (url["query"] or "").split("&") if pair)
    options = {name.lower(): unquote(value) for name, _, value in pairs}
    if url["key"]:
        options["access_key_id"] = unquote(url["key"])
        options["secret_access_key"] = unquote(url["secret"])
    return ObjectStore(scheme, url["bucket"], prefix, options)
