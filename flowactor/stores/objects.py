"""A store in S3, Google Cloud Storage or Azure, through the optional package obstore."""

import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import timedelta
from typing import Any, Final, TypeVar
from urllib.parse import quote

from flowactor.errors import ConfigurationError, FlowactorError, Unavailable
from flowactor.fork_safety import FORKS
from flowactor.limits import NANOSECONDS
from flowactor.stores.store import CHUNK_BYTES, StoredObject, checked_key, missing

T = TypeVar("T")

UPLOAD_PART_BYTES: Final = 8 * 1024 * 1024
UPLOADS_AT_ONCE: Final = 2
"""A streamed object is uploaded in parts. These two numbers bound the memory that it needs."""
RETRIES_MAX: Final = 5
"""How often obstore repeats a failed request. The delays add up to a few seconds."""
SILENCE_SECONDS_MAX: Final = 60
"""A request fails if the server sends nothing for this long. Its total time may be much longer."""

_SECRET_NAME: Final = re.compile(r"key|secret|token|password|sas|credential", re.IGNORECASE)
_SECRET_CHARACTERS_MIN: Final = 4
"""Shorter values of settings are flags, and hiding them would garble a message."""
_IS_ENDPOINT: Final = re.compile(r"endpoint(?:_url)?(?:_s3)?$", re.IGNORECASE)
_ENDPOINT: Final = re.compile(r"https?://[!-~]+")
_PANIC: Final = "PanicException"
_REFUSALS: Final = ("PermissionDeniedError", "UnauthenticatedError", "FileNotFoundError", _PANIC)
_REFUSED: Final = re.compile(r"status code: (?:30\d|40[0-7])|redirect|builder error")
_TRANSIENT: Final = re.compile("RequestTimeout|NoSuchUpload")
"""The second is the answer if a slow request to complete an upload was repeated."""


class _Runtime:
    """obstore's threads exist only in the process that first used it.

    Attributes:
        depth: ``FORKS.depth`` of that process, or None before the first use.
    """

    depth: int | None = None


class ObjectStore:
    """``Store`` below a prefix of a bucket. It connects at its first use.

    Args:
        scheme: ``s3``, ``gs`` or ``az``.
        bucket, prefix: the location.
        options: obstore's configuration. It overrides the environment variables.
    """

    blocks: Final = True

    def __init__(self, scheme: str, bucket: str, prefix: str, options: Mapping[str, str]) -> None:
        self.where: Final = f"{scheme}://{bucket}/{prefix}".rstrip("/")
        self._scheme: Final = scheme
        self._bucket: Final = bucket
        self._prefix: Final = prefix
        self._options: Final = options
        self._opened: Any = None

    def put(self, key: str, data: bytes | Iterable[bytes]) -> None:
        """See ``Store``."""
        checked_key(key)
        if isinstance(data, bytes):
            self._call("write", key, lambda store: store.put(key, data, use_multipart=False))
            return
        raised: list[BaseException] = []

        def chunks() -> Iterator[bytes]:
            try:
                yield from filter(None, data)
            except Exception as error:  # obstore would report it as an error of its own
                raised.append(error)
                raise

        limits = {"chunk_size": UPLOAD_PART_BYTES, "max_concurrency": UPLOADS_AT_ONCE}
        try:
            self._call("write", key, lambda store: store.put(key, chunks(), **limits))
        except FlowactorError:
            if not raised:
                raise
        if raised:
            raise raised[0]

    def get(self, key: str) -> Iterator[bytes]:
        """See ``Store``."""
        checked_key(key)
        chunks = self._call("read", key, lambda store: iter(store.get(key).stream(CHUNK_BYTES)))
        while chunk := self._call("read", key, lambda _: next(chunks, None)):
            yield bytes(chunk)

    def list(self, folder: str = "") -> list[StoredObject]:
        """See ``Store``."""
        prefix = checked_key(folder) if folder else None
        found = self._call("list", folder, lambda store: store.list(prefix).collect())
        return [
            StoredObject(
                each["path"], each["size"], int(each["last_modified"].timestamp() * NANOSECONDS)
            )
            for each in sorted(found, key=lambda each: each["path"])
        ]

    def delete(self, key: str) -> None:
        """See ``Store``."""
        checked_key(key)

        def delete(store: Any) -> None:
            try:
                store.delete(key)
            except FileNotFoundError as error:
                if "NoSuchBucket" in str(error):
                    raise

        self._call("delete", key, delete)

    def _call(self, action: str, key: str, request: Callable[[Any], T]) -> T:
        """Make a request, and translate its error."""
        obstore = self._import()
        try:
            if self._opened is None:
                self._opened = self._open(obstore)
            return request(self._opened)
        except BaseException as error:
            # obstore raises many built-in types too, and panics if it cannot build a request.
            if not isinstance(error, Exception) and type(error).__name__ != _PANIC:
                raise
            translated = self._translate(error, action, key)
        # This is outside the handler, because the original error may contain credentials.
        raise translated

    def _import(self) -> Any:
        if _Runtime.depth not in (None, FORKS.depth):
            raise ConfigurationError(
                f"cannot use {self.where} in this process, because it was forked from a process"
                " that had already used object storage. Use object storage only after the fork, or"
                " start the process with the method 'spawn'"
            )
        try:
            import obstore.store
        except ImportError:
            raise ConfigurationError(
                f"{self.where} needs the package obstore: pip install 'flowactor[objects]'"
            ) from None
        _Runtime.depth = FORKS.depth
        return obstore.store

    def _open(self, obstore: Any) -> Any:
        settings, options = self._settings(), dict(self._options)
        for name, value in settings.items():
            # obstore panics if it has to put such a value into a header.
            if re.search("access_key|token$|region", name.lower()) and not value.isprintable():
                raise ValueError(f"{name} contains a line break or another control character")
        client: dict[str, object] = {
            "timeout": timedelta(days=1),
            "read_timeout": timedelta(seconds=SILENCE_SECONDS_MAX),
        }
        endpoints = [value for name, value in settings.items() if _IS_ENDPOINT.search(name)]
        if not all(map(_ENDPOINT.fullmatch, endpoints)):
            raise ValueError("the endpoint must be a URL like https://HOST or http://HOST:PORT")
        if any(endpoint.startswith("http://") for endpoint in endpoints):
            client["allow_http"] = True
        kind = {"s3": obstore.S3Store, "gs": obstore.GCSStore, "az": obstore.AzureStore}
        return kind[self._scheme](
            self._bucket,
            prefix=self._prefix or None,
            config=options,
            client_options=client,
            retry_config={"max_retries": RETRIES_MAX},
        )

    def _settings(self) -> dict[str, str]:
        """Return the provider's environment variables and the options of the URL."""
        provider = {"s3": "AWS_", "gs": "GOOGLE_", "az": "AZURE_"}[self._scheme]
        inherited = {name: value for name, value in os.environ.items() if name.startswith(provider)}
        return {**inherited, **self._options}

    def _translate(self, error: BaseException, action: str, key: str) -> FlowactorError:
        reason = self._reason(str(error))
        if isinstance(error, FileNotFoundError) and action == "read" and "Bucket" not in reason:
            return missing(self, key)
        what = f"cannot {action} {f'{self.where}/{key}'.rstrip('/')} ({reason})"
        is_refused = type(error).__name__ in _REFUSALS or _REFUSED.search(reason)
        if self._opened is None or (is_refused and not _TRANSIENT.search(reason)):
            return ConfigurationError(
                f"{what}: check the bucket, the endpoint, the region, the credentials and their"
                " permissions"
            )
        return Unavailable(f"{what}: check the endpoint and the network, and try again")

    def _reason(self, message: str) -> str:
        """Return the part of obstore's message that is safe to show.

        A server's answer may quote the signed request, so only its error code is kept.
        """
        message = message.partition("\n\nDebug source")[0]
        code = re.search(r"<Code>(\w+)</Code>", message)
        if status := re.search(r"status code: \d+[\w ]*", message):
            message = status[0].strip() + (f", {code[1]}" if code else "")
        secrets = [value for name, value in self._settings().items() if _SECRET_NAME.search(name)]
        for secret in sorted(secrets, key=len, reverse=True):
            if len(secret) >= _SECRET_CHARACTERS_MIN:
                message = message.replace(secret, "***").replace(quote(secret, safe=""), "***")
        message = re.sub(r"(?<=://)[^/\s]*@|\?\S+", "", message)
        return " ".join(message.split())[:300]
