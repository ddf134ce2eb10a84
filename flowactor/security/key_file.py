"""Reads and writes the file that contains a key ring.

It is JSON, with each key as 64 hexadecimal digits::

    {"format": 1, "hmac": "5f0c...", "use": "k2", "keys": {"k1": "9a41...", "k2": "07be..."}}

``use`` (``KeyRing.active``) names the key for new values, and the others only decrypt. The ``hmac``
key never changes, so it also shows whether two files have the same origin.
"""

import fcntl
import json
import os
import stat
import tempfile
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from flowactor._support.text import decode_text
from flowactor.errors import ConfigurationError, MalformedDataError
from flowactor.security.files import file_state
from flowactor.security.keys import KEY_BYTES, KeyRing, Keys

_FORMAT: Final = 1
_FIELDS: Final = {"format", "hmac", "use", "keys"}
_MODE_MAX: Final = 0o640
FILE_BYTES_MAX: Final = 1024 * 1024
"""Room for thousands of keys. A larger file is not a key file."""


def format_ring(ring: KeyRing) -> bytes:
    """Return the contents of a key file."""
    keys = {key_id: secret.hex() for key_id, secret in ring.secrets.items()}
    value = {"format": _FORMAT, "hmac": ring.hmac_key.hex(), "use": ring.active, "keys": keys}
    return json.dumps(value, indent=2).encode() + b"\n"


def parse_ring(data: bytes, where: str) -> KeyRing:
    """Parse the contents of a key file.

    Raises:
        ConfigurationError: they are not valid. The message never quotes a key.
    """
    try:
        return _ring_of(json.loads(decode_text(data), object_pairs_hook=_without_duplicates))
    except MalformedDataError as error:
        reason = f"it is {error}"
    except json.JSONDecodeError as error:
        reason = f"line {error.lineno} is not valid JSON" if error.doc.strip() else "it is empty"
    except (ValueError, RecursionError):
        reason = "it is not valid JSON"
    except ConfigurationError as error:
        reason = str(error)
    raise ConfigurationError(f"{where} is not a valid key file: {reason}")


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len(value := dict(pairs)) != len(pairs):
        raise ConfigurationError("a key id or a field appears twice")
    return value


def _ring_of(value: Any) -> KeyRing:
    if not isinstance(value, dict) or "format" not in value:
        raise ConfigurationError("create one with `flowactor keys add`")
    if isinstance(value["format"], int) and value["format"] > _FORMAT:
        raise ConfigurationError(
            f"it has format {value['format']}, but this version reads only format {_FORMAT}. Either"
            " the number was edited, or a newer version of flowactor has written the file"
        )
    if value["format"] != _FORMAT:
        raise ConfigurationError(f"the field format must be the number {_FORMAT}")
    if (
        value.keys() != _FIELDS
        or not isinstance(value["keys"], dict)
        or not isinstance(value["use"], str | None)
    ):
        raise ConfigurationError("it must have the fields format, hmac, use and keys")
    secrets = {key_id: _secret(text) for key_id, text in value["keys"].items()}
    return KeyRing(_secret(value["hmac"]), secrets, value["use"])


def _secret(text: Any) -> bytes:
    try:
        return bytes.fromhex(text)
    except (TypeError, ValueError):
        raise ConfigurationError(f"every key must be {2 * KEY_BYTES} hexadecimal digits") from None


def read_ring(path: Path) -> KeyRing:
    """Read a key file.

    Raises:
        ConfigurationError: it cannot be read or is not valid.
    """
    try:
        with path.open("rb") as file:
            data = file.read(FILE_BYTES_MAX)
    except FileNotFoundError:
        raise ConfigurationError(
            f"the key file {path} does not exist: copy it from another node, or for a cluster"
            " without keys, create it with `flowactor keys add`"
        ) from None
    except OSError as error:
        raise ConfigurationError(f"the key file {path} cannot be read: {error.strerror}") from None
    return parse_ring(data, str(path))


class KeyFile(Keys):
    """The keys in a file. ``refresh`` reads it again if it has changed, following symbolic links.

    If the file vanishes, is damaged, or is replaced by unrelated keys, the last good keys stay in
    effect.

    Args:
        report: called once for each new problem.
        loaded: called with each new ring, including the first.

    Raises:
        ConfigurationError: the file cannot be read or is not valid.
    """

    def __init__(
        self,
        path: Path,
        report: Callable[[str], None] = lambda _: None,
        loaded: Callable[[KeyRing], None] = lambda _: None,
    ) -> None:
        self.path: Final = path.absolute()
        self._report: Final = report
        # Taken before the file is read, so that ``refresh`` notices a change in between.
        self._state = file_state(self.path)
        self._loaded: Final = loaded
        self._lock: Final = threading.Lock()
        super().__init__(read_ring(path))
        self._announce()

    def refresh(self) -> None:
        with self._lock:
            self._refresh()

    def _refresh(self) -> None:
        state = file_state(self.path)
        # ``problem`` is the last refresh's error message, or empty. After an error, always retry.
        if state == self._state and not self.problem:
            return
        try:
            ring = read_ring(self.path)
            self._check_successor(ring)
        except ConfigurationError as error:
            if str(error) != self.problem:
                self.problem = str(error)
                self._report(self.problem)
            return
        if ring != self.ring:
            self.ring = ring
            self._announce()
        self._state = state
        self.problem = ""

    def _announce(self) -> None:
        """Pass a new ring to the ``loaded`` callback, and report settings that are unsafe."""
        self._loaded(self.ring)
        if self.ring.active is None:
            self._report(
                f"no key in {self.path} is in use, so new values are stored unencrypted: once all"
                " nodes have the file, run `flowactor keys use`"
            )
        with suppress(OSError):
            if self.path.stat().st_mode & stat.S_IROTH:
                self._report(
                    f"every user of this machine can read the key file {self.path}: run `chmod 600`"
                    " on it, or in Kubernetes set the volume's defaultMode to 0440"
                )

    def _check_successor(self, ring: KeyRing) -> None:
        """Raise ``ConfigurationError`` if a running node must not switch to this ring."""
        before = self.ring
        active = self.ring.active
        if ring.hmac_key != before.hmac_key:
            change = "was created separately from the file that this node started with"
        elif active is None:
            return
        elif active in ring.secrets and ring.secrets[active] != before.secrets[active]:
            change = f"now has a different key with the id {active}, which is in use"
        elif ring.active is None:
            change = "no longer has a key in use, so new values would be stored unencrypted"
        else:
            return
        raise ConfigurationError(
            f"the key file {self.path} {change}: restore the previous file, or restart the node if"
            " the change is intended"
        )


def change_ring(path: Path, change: Callable[[KeyRing | None], KeyRing]) -> KeyRing:
    """Replace a key file atomically and durably, or create it. Concurrent changes take turns.

    A new file can be read only by its owner. An existing file keeps its owner, its group and the
    group's permission to read, so that the node can still read it after root has changed it. A
    symbolic link is followed.

    Args:
        path: the key file.
        change: gets the current ring, or None if there is no file, and returns the new ring.

    Raises:
        ConfigurationError: the file is not valid or cannot be written. It is then unchanged.
    """
    target = Path(os.path.realpath(path))
    try:
        directory = os.open(target.parent, os.O_RDONLY)
        try:
            # Lock the directory, because the file is replaced and may not exist yet.
            fcntl.flock(directory, fcntl.LOCK_EX)
            ring = change(read_ring(path) if target.exists() else None)
            _replace(target, format_ring(ring))
            os.fsync(directory)
        finally:
            os.close(directory)
    except OSError as error:
        raise ConfigurationError(
            f"the key file {path} cannot be written: {error.strerror}"
        ) from None
    return ring


def _replace(path: Path, data: bytes) -> None:
    descriptor, temporary = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)
    try:
        with os.fdopen(descriptor, "wb") as file:
            if path.exists():
                before = path.stat()
                os.fchown(descriptor, before.st_uid, before.st_gid)
                os.fchmod(descriptor, before.st_mode & _MODE_MAX)
            file.write(data)
            file.flush()
            os.fsync(descriptor)
        Path(temporary).replace(path)
    finally:
        Path(temporary).unlink(missing_ok=True)
