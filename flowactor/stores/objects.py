"""A store in S3, Google Cloud Storage or Azure, through the optional package obstore.

obstore starts threads at its first request, and a forked child would wait for them forever. So
``open_store`` does no I/O and does not import obstore, which makes it safe at module level in a
server that forks its workers. The child of a process that has already used object storage gets a
``ConfigurationError``.

Credentials come from the environment or from the URL, and must never reach a log or a history.

- Messages use ``Store.where``, which has only the scheme, the bucket and the prefix. A malformed
  URL is never repeated.
- A server's error may quote the signed request, so only its status and error code are kept.
- obstore's exception is not attached as the cause or the context of ours.
"""

import os
import re
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future, wait
from contextlib import suppress
from contextvars import copy_context
from datetime import timedelta
from typing import Any, Final, TypeVar
from urllib.parse import quote

from flowactor._support.fork_safety import FORKS, notice_fork
from flowactor.errors import ConfigurationError, FlowactorError, Unavailable
from flowactor.limits import NANOSECONDS
from flowactor.stores.store import CHUNK_BYTES, StoredObject, check_answers, checked_key, missing

T = TypeVar("T")

UPLOAD_PART_BYTES: Final = 8 * 1024 * 1024
UPLOADS_AT_ONCE: Final = 2
"""A streamed object is uploaded in parts. These two numbers bound the memory that it needs."""
RETRIES_MAX: Final = 5
"""How often obstore repeats a failed request. The delays add up to a few seconds."""
SILENCE_SECONDS_MAX: Final = 60
"""A request fails if the server sends nothing for this long. Its total time may be much longer."""
UPLOAD_BYTES_PER_SECOND_MIN: Final = 8192
"""obstore cannot see the progress of an upload, and counts the time that it takes as silence. So an
upload gets additional time, which is enough at this speed, as long as the server answers other
requests.
"""
LISTING_ROUNDS_MAX: Final = 8
"""How often a listing is repeated if its end cannot be confirmed."""

_SMALL_BYTES: Final = 32 * 1024
"""An upload of this size needs no additional time."""
_SECRET_NAME: Final = re.compile(r"key|secret|token|password|sas|credential", re.IGNORECASE)
_SECRET_CHARACTERS_MIN: Final = 4
"""Shorter values of settings are flags, and hiding them would garble a message."""
_IS_ENDPOINT: Final = re.compile(r"endpoint(?:_url)?(?:_s3)?$", re.IGNORECASE)
_ENDPOINT: Final = re.compile(r"https?://[!-~]+")
_PANIC: Final = "PanicException"  # a panic in obstore's Rust code, which is not an ``Exception``
_REFUSALS: Final = ("PermissionDeniedError", "UnauthenticatedError", _PANIC)
_NO_OBJECT: Final = re.compile("NoSuchKey|BlobNotFound")
"""Only the store's own error code shows that an object is missing. A gateway can send a 404 too."""
_NO_BUCKET: Final = re.compile("NoSuchBucket|ContainerNotFound")
# The statuses are redirects, and 400 to 407 except 404. A "builder error" is an invalid request.
_REFUSED: Final = re.compile(r"status code: (?:30\d|40[0-35-7])|redirect|builder error")
# The server does not allow or implement the request's method.
_UNASKED: Final = re.compile("status code: (?:405|501)")
_TRANSIENT: Final = re.compile("RequestTimeout|NoSuchUpload")
"""Errors that are worth a retry whatever their status. ``NoSuchUpload`` is the answer if a slow
request to complete an upload was repeated.
"""


class _Runtime:
    """obstore's threads exist only in the process that first used it.

    Attributes:
        depth: the number of forks that led to that process, or None before the first use.
    """

    depth: int | None = None


class ObjectStore:
    """``Store`` below a prefix of a bucket. It connects at its first use.

    Args:
        scheme: ``s3``, ``gs`` or ``az``.
        bucket, prefix: the location.
        options: obstore's configuration. It overrides the environment variables.
    """

    blocks: Final = True  # its methods block, so they must not run in an event loop

    def __init__(self, scheme: str, bucket: str, prefix: str, options: Mapping[str, str]) -> None:
        self.where: Final = f"{scheme}://{bucket}/{prefix}".rstrip("/")
        self._scheme: Final = scheme
        self._bucket: Final = bucket
        self._prefix: Final = prefix
        self._options: Final = options
        # A client's timeout is fixed, and larger uploads need longer ones. So there is a client for
        # each upload size, rounded up to a power of two. All other requests use the key 0.
        self._clients: Final[dict[int, Any]] = {}

    def put(self, key: str, data: bytes | Iterable[bytes]) -> None:
        """Create or replace an object, and check that the store really has it."""
        checked_key(key)
        if not isinstance(data, bytes):
            self._confirm(key, self._put_chunks(key, data))
            return
        self._upload(key, lambda store: store.put(key, data, use_multipart=False), len(data))
        self._confirm(key, len(data), data if len(data) <= _SMALL_BYTES else None)

    def _put_chunks(self, key: str, data: Iterable[bytes]) -> int:
        """Upload an object in parts, and return its size. Errors of ``data`` pass through."""
        source_errors: list[BaseException] = []
        size = 0
        is_abandoned = False

        def chunks() -> Iterator[bytes]:
            nonlocal size
            try:
                for chunk in filter(None, data):
                    size += len(chunk)
                    yield chunk
                    if is_abandoned:
                        raise Unavailable("the upload was abandoned")  # noqa: TRY301
            except Exception as error:  # obstore would report it as an error of its own
                source_errors.append(error)
                raise

        limits = {"chunk_size": UPLOAD_PART_BYTES, "max_concurrency": UPLOADS_AT_ONCE}
        try:
            self._upload(
                key,
                lambda store: store.put(key, chunks(), **limits),
                UPLOAD_PART_BYTES * UPLOADS_AT_ONCE,
            )
        except FlowactorError:
            if not source_errors:
                raise
        finally:
            # If ``_upload`` has given up, its thread still runs, and must stop reading ``data``.
            is_abandoned = True
        if source_errors:
            raise source_errors[0]
        return size

    def _upload(self, key: str, request: Callable[[Any], object], size: int) -> None:
        """Make a request that may take long, and give it up if the server stops answering.

        A large upload runs in a thread. Meanwhile this thread sends a HEAD request every
        ``SILENCE_SECONDS_MAX``. Any answer, even an error status, shows that the server is alive.
        """
        if size <= _SMALL_BYTES:
            self._call("write", key, request)
            return
        done: Future[object] = Future()

        def upload() -> None:
            try:
                done.set_result(self._call("write", key, request, size))
            except BaseException as error:  # noqa: BLE001  # the caller raises it
                done.set_exception(error)

        def probe(store: Any) -> None:
            try:
                store.head(key)
            except Exception as error:
                if not (done.done() or _is_answer(error)):
                    raise

        # The caller's iterator runs in that thread, and may need its context variables.
        run = copy_context().run
        threading.Thread(target=run, args=(upload,), name="flowactor upload", daemon=True).start()
        while not wait([done], SILENCE_SECONDS_MAX).done:
            self._call("write", key, probe)
        done.result()

    def _confirm(self, key: str, size: int, content: bytes | None = None) -> None:
        """A gateway can answer an upload with 200 and an ETag, so ask for the object. A small one
        may have replaced another of the same size, so its ``content`` is compared.
        """

        def confirm(store: Any) -> None:
            try:
                if content is None:
                    is_stored = store.head(key)["size"] == size
                else:
                    found = store.get(key)
                    is_stored = found.meta["size"] == size and bytes(found.bytes()) == content
            except FileNotFoundError:
                is_stored = False
            except Exception as error:
                if type(error).__name__ == "PermissionDeniedError" or _UNASKED.search(str(error)):
                    return  # the credentials may only write, or the server knows only uploads
                raise
            if not is_stored:
                raise ValueError("the upload was accepted, but the store does not have it")

        self._call("write", key, confirm)

    def get(self, key: str) -> Iterator[bytes]:
        """Yield an object in chunks. The iteration raises ``NotFound`` if it is missing."""
        checked_key(key)

        def begin(store: Any) -> Any:
            answer = store.get(key)
            if answer.attributes.get("Content-Type", "").startswith("text/html"):
                raise ValueError("the answer is a web page, such as a gateway's maintenance page")
            return iter(answer.stream(CHUNK_BYTES))

        chunks = self._call("read", key, begin)
        while chunk := self._call("read", key, lambda _: next(chunks, None)):
            yield bytes(chunk)

    def list(self, folder: str = "") -> list[StoredObject]:
        """Return all objects below a folder, at any depth, sorted by key."""
        prefix = checked_key(folder) if folder else None
        found = self._call("list", folder, lambda store: _whole_listing(store, prefix))
        # A gateway's page also looks like an empty listing. ``check_answers`` reads a key that does
        # not exist, and raises ``Unavailable`` unless the store says that it is missing.
        if not found:
            with suppress(ConfigurationError):  # a policy may hide which objects are missing
                check_answers(self)
        return [
            StoredObject(
                each["path"], each["size"], int(each["last_modified"].timestamp() * NANOSECONDS)
            )
            for each in found
        ]

    def delete(self, key: str) -> None:
        """Delete an object if it exists."""
        checked_key(key)

        def delete(store: Any) -> None:
            try:
                store.delete(key)
            except FileNotFoundError as error:
                if not _NO_OBJECT.search(str(error)):
                    raise

        self._call("delete", key, delete)

    def _call(self, action: str, key: str, request: Callable[[Any], T], upload_bytes: int = 0) -> T:
        """Call ``request`` with an obstore client, and translate its error. ``action`` is the verb
        for messages, and ``upload_bytes`` selects a client with a sufficient timeout.
        """
        obstore = self._import()
        size = 0
        if upload_bytes > _SMALL_BYTES:
            size = 1 << (upload_bytes - 1).bit_length()  # round up to a power of two
        client = self._clients.get(size)
        try:
            if client is None:
                client = self._clients[size] = self._open(obstore, size)
            return request(client)
        except BaseException as error:
            # obstore raises many built-in types too, and panics if it cannot build a request.
            if not isinstance(error, Exception) and type(error).__name__ != _PANIC:
                raise
            translated = self._translate(error, action, key, is_open=client is not None)
        # This is outside the handler, because the original error may contain credentials.
        raise translated

    def _import(self) -> Any:
        """Return ``obstore.store``. From then on, forks of this process cannot use it."""
        notice_fork()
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

    def _open(self, obstore: Any, upload_bytes: int) -> Any:
        settings = self._settings()
        options = dict(self._options)
        for name, value in settings.items():
            # obstore panics if it has to put such a value into a header.
            if re.search("access_key|token$|region", name.lower()) and not value.isprintable():
                raise ValueError(f"{name} contains a line break or another control character")
        client_options: dict[str, object] = {
            "timeout": timedelta(days=1),
            "read_timeout": timedelta(
                seconds=SILENCE_SECONDS_MAX + upload_bytes / UPLOAD_BYTES_PER_SECOND_MIN
            ),
        }
        endpoints = [value for name, value in settings.items() if _IS_ENDPOINT.search(name)]
        if not all(map(_ENDPOINT.fullmatch, endpoints)):
            raise ValueError("the endpoint must be a URL like https://HOST or http://HOST:PORT")
        if any(endpoint.startswith("http://") for endpoint in endpoints):
            client_options["allow_http"] = True
        store_classes = {"s3": obstore.S3Store, "gs": obstore.GCSStore, "az": obstore.AzureStore}
        return store_classes[self._scheme](
            self._bucket,
            prefix=self._prefix or None,
            config=options,
            client_options=client_options,
            retry_config={"max_retries": RETRIES_MAX},
        )

    def _settings(self) -> dict[str, str]:
        """Return the provider's environment variables and the options of the URL."""
        provider = {"s3": "AWS_", "gs": "GOOGLE_", "az": "AZURE_"}[self._scheme]
        inherited = {name: value for name, value in os.environ.items() if name.startswith(provider)}
        return {**inherited, **self._options}

    def _translate(
        self, error: BaseException, action: str, key: str, *, is_open: bool
    ) -> FlowactorError:
        """Classify an error of obstore as a missing object, a wrong configuration or an outage.

        ``is_open`` is False if the client could not be created, which counts as a wrong
        configuration.
        """
        reason = self._reason(str(error))
        # ``action`` is more than wording here: only "read" may report a missing object.
        if isinstance(error, FileNotFoundError) and action == "read" and _NO_OBJECT.search(reason):
            return missing(self, key)
        what = f"cannot {action} {f'{self.where}/{key}'.rstrip('/')} ({reason})"
        is_refused = (
            type(error).__name__ in _REFUSALS
            or _REFUSED.search(reason)
            or _NO_BUCKET.search(reason)
        )
        if not is_open or (is_refused and not _TRANSIENT.search(reason)):
            refusal = ConfigurationError(
                f"{what}: check the bucket, the endpoint, the region, the credentials and their"
                " permissions"
            )
            # A token expires, or a policy is briefly wrong. The next try reads the settings again.
            refusal.may_be_temporary = "status code" in reason and not _NO_BUCKET.search(reason)
            self._clients.clear()
            return refusal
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
        # The longest go first, because one secret may contain another.
        for secret in sorted(secrets, key=len, reverse=True):
            if len(secret) >= _SECRET_CHARACTERS_MIN:
                message = message.replace(secret, "***").replace(quote(secret, safe=""), "***")
        # Remove the credentials and the query of any URL.
        message = re.sub(r"(?<=://)[^/\s]*@|\?\S+", "", message)
        return " ".join(message.split())[:300]


def _is_answer(error: Exception) -> bool:
    """True if the error is the server's own, and not a timeout or a broken connection."""
    return isinstance(error, FileNotFoundError) or "status code" in str(error)


def _whole_listing(client: Any, prefix: str | None) -> list[Any]:
    """List all objects, sorted by key.

    obstore takes any page with status 200 for the empty last page of a listing, even a gateway's
    maintenance page. So this asks for the end again, which must be the same last key. Some servers
    cannot start a listing at a key. There, two whole listings must end with the same key.
    """
    previous_last_key = None
    for _ in range(LISTING_ROUNDS_MAX):
        objects = sorted(client.list(prefix).collect(), key=lambda each: each["path"])
        last_key = objects[-1]["path"] if objects else ""
        # A listing that starts after the second to last key must end with the last key.
        tail = client.list(prefix, offset=objects[-2]["path"]).collect() if len(objects) > 1 else ()
        tail_last_key = max((each["path"] for each in tail), default="")
        is_confirmed = tail_last_key and tail_last_key == last_key
        is_same_as_before = last_key == previous_last_key and tail_last_key <= last_key
        if is_confirmed or is_same_as_before:
            return objects
        previous_last_key = last_key
    raise ValueError("the listing does not reach its end")
