"""Deletes the blobs that no kept backup refers to. In any doubt, it deletes nothing and says why.

Next to the blobs, a store has these objects::

    owner               the cluster that may delete blobs, and the location of its backups
    in-backups/DIGEST   for each location of backups, the blobs that its backups refer to

``docs/internals/packages/backups.md`` explains why this is safe.
"""

import datetime as dt
import hashlib
import json
import math
import os
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, Final

from attrs import evolve

from flowactor.backups.blob_search import blob_ids_of
from flowactor.backups.catalog import ABANDONED_SECONDS
from flowactor.backups.manifest import (
    MANIFEST,
    Backup,
    CollectedBlobs,
    cluster_in_name,
    decode_manifest,
)
from flowactor.blobs.blobs import Blobs, store_of
from flowactor.codec.blob_ids import BLOB_ID
from flowactor.conversions import to_seconds
from flowactor.errors import FlowactorError, InvalidInput, NotFound, Unavailable
from flowactor.limits import BLOB_GRACE_SECONDS, NANOSECONDS
from flowactor.stores import Location, Store, StoredObject, read_object

BlobLocations = Blobs | Location | Sequence[Blobs | Location]

OWNER: Final = "owner"
IN_BACKUPS: Final = "in-backups"
LOCATION_ID: Final = "flowactor-location"
"""A random id in a store of backups. It tells apart equal paths on different machines."""
_CLOCK: Final = "flowactor-clock"
_UNFINISHED: Final = re.compile(rf"{BLOB_ID.pattern}\.partial-\d+")
_LIST_NAME: Final = re.compile(rf"{IN_BACKUPS}/[0-9a-f]{{32}}")


class _Doubt(Exception):
    """It is not certain which blobs are needed. The message says why."""


def checked_blobs(blobs: BlobLocations) -> tuple[Store, ...]:
    """Return the stores of one location or several.

    Raises:
        ConfigurationError: a location is malformed.
    """
    is_one = isinstance(blobs, str | os.PathLike) or not isinstance(blobs, Iterable)
    given: Any = [blobs] if is_one else blobs
    return tuple(map(store_of, given))


def checked_grace(grace: float | dt.timedelta | None) -> float:
    """Return the grace period in seconds, or raise ``InvalidInput``."""
    seconds = BLOB_GRACE_SECONDS if grace is None else to_seconds(grace)
    if type(seconds) not in (int, float) or not 0 <= seconds < math.inf:
        raise InvalidInput(
            f"blob_grace is {grace!r:.40}, but it must be a number of seconds or a timedelta,"
            " finite and not negative"
        )
    return seconds


class BlobCollector:
    """The collection that belongs to one backup. Call ``begin`` before the backup's cut, and
    ``collect`` once it is complete. Both block, and report errors only in the result.

    Args:
        backups: the store of the backup.
        stores: the stores of the blobs.
        grace_seconds: younger blobs stay.
        token: random hexadecimal digits.
        is_dry_run: only report what would be deleted.

    Attributes:
        is_cancelled: any thread may set it to stop the deletions.
    """

    def __init__(
        self,
        backups: Store,
        stores: Sequence[Store],
        grace_seconds: float,
        token: str,
        *,
        is_dry_run: bool,
    ) -> None:
        self.is_cancelled = False
        self._backups: Final = backups
        self._stores: Final = stores
        self._grace_ns: Final = round(grace_seconds * NANOSECONDS)
        self._token: Final = token
        self._is_dry_run: Final = is_dry_run
        self._began: Final[dict[Store, int | FlowactorError]] = {}

    def begin(self) -> None:
        """Read the clock of each store. The ages of blobs count up to this moment, because the
        backup does not see references that are recorded later.
        """
        for store in self._stores:
            try:
                if not self._is_dry_run and _read(self._backups, LOCATION_ID) is None:
                    self._backups.put(LOCATION_ID, self._token.encode())
                self._began[store] = self._now_ns(store)
            except FlowactorError as error:
                self._began[store] = error

    def collect(self, new: Backup) -> tuple[CollectedBlobs, ...]:
        """Delete what the backup ``new`` has made obsolete, in each store."""
        needed: set[str] | str
        try:
            needed = self._needed_here(new)
        except (_Doubt, FlowactorError) as doubt:
            needed = str(doubt)
        return tuple(self._collect_in(store, new, needed) for store in self._stores)

    def _now_ns(self, store: Store) -> int:
        """Return the time by the store's own clock, which dates its objects."""
        store.put(key := f"{_CLOCK}/{self._token}", b"")
        try:
            for found in store.list(_CLOCK):
                if found.key == key:
                    return found.modified_ns
        finally:
            store.delete(key)
        raise Unavailable(f"{store.where} does not list an object that was just written to it")

    def _needed_here(self, new: Backup) -> set[str]:
        """Return the ids in all backups at this location, of any cluster and in any subfolder."""
        store = self._backups
        now_ns, objects = self._now_ns(store), store.list()
        names = [
            found.key.removesuffix(f"/{MANIFEST}")
            for found in objects
            if found.key.endswith(f"/{MANIFEST}")
        ]
        for found in objects:
            name = found.key.partition("/")[0]
            is_recent = now_ns - found.modified_ns <= ABANDONED_SECONDS * NANOSECONDS
            if is_recent and cluster_in_name(name) and name not in names:
                raise _Doubt(
                    f"the backup {name} is in progress, or was interrupted less than an hour ago."
                    " A later backup will delete them"
                )
        needed = set(blob_ids_of(store, new))
        for name in names:
            if name == new.name or (self._is_dry_run and name in new.deleted):
                continue
            key = f"{name}/{MANIFEST}"
            try:
                kept = decode_manifest(name, read_object(store, key), f"{store.where}/{key}")
                needed.update(blob_ids_of(store, kept))
            except FlowactorError as error:
                raise _Doubt(
                    f"it is not known which blobs the backup {name} needs ({error}). If you do not"
                    " need that backup, delete its folder"
                ) from None
        return needed

    def _collect_in(self, store: Store, new: Backup, needed: set[str] | str) -> CollectedBlobs:
        """``needed`` has the ids that the backups here need, or the reason why they are unknown."""
        deleted: list[StoredObject] = []
        result = CollectedBlobs(store.where)
        try:
            obsolete, count = self._plan(store, new, needed)
            for found in obsolete:
                if self.is_cancelled:
                    break
                if not self._is_dry_run:
                    store.delete(found.key)
                deleted.append(found)
            result = evolve(result, kept=count - sum(_is_blob(found) for found in deleted))
        except (_Doubt, FlowactorError) as error:
            what = "some unreferenced blobs were not" if deleted else "no blobs were"
            result = evolve(result, warning=f"{what} deleted from {store.where}: {error}")
        names = tuple(found.key for found in deleted)
        return evolve(result, deleted=names, size_bytes=sum(found.size_bytes for found in deleted))

    def _plan(
        self, store: Store, new: Backup, needed: set[str] | str
    ) -> tuple[list[StoredObject], int]:
        """Return the objects to delete, and the number of blobs in the store."""
        location_id = (_read(self._backups, LOCATION_ID) or b"").decode(errors="replace")
        place = {"backups": self._backups.where, "location": location_id}
        own_list = f"{IN_BACKUPS}/{hashlib.sha256(_json(place)).hexdigest()[:32]}"
        if not self._is_dry_run:
            listed = None if isinstance(needed, str) else sorted(needed)
            store.put(own_list, _json({**place, "blobs": listed}))
        began_ns = self._began[store]
        if isinstance(began_ns, FlowactorError):
            raise began_ns
        if isinstance(needed, str):
            raise _Doubt(needed)
        self._check_owner(store, {"cluster": new.cluster, "origin": new.origin, **place})
        objects = store.list()
        for found in objects:
            if _LIST_NAME.fullmatch(found.key) and found.key != own_list:
                needed = needed | _needed_elsewhere(store, found.key)
        # Both clocks must agree that a blob is old, so that one wrong clock does no harm.
        old_ns = min(began_ns, new.time_ns) - self._grace_ns
        abandoned_ns = min(old_ns, began_ns - ABANDONED_SECONDS * NANOSECONDS)
        obsolete = [
            found
            for found in objects
            if (_is_blob(found) and found.key not in needed and found.modified_ns < old_ns)
            or (_UNFINISHED.fullmatch(found.key) and found.modified_ns < abandoned_ns)
        ]
        return obsolete, sum(map(_is_blob, objects))

    def _check_owner(self, store: Store, we: dict[str, str]) -> None:
        """Become the owner if there is none, or raise unless we are."""
        if _read(store, OWNER) is None:
            if self._is_dry_run:
                return
            store.put(OWNER, _json(we))
        owner = _document(_read(store, OWNER))
        if owner == we:
            return
        if owner.keys() != we.keys():
            problem = "its owner cannot be read"
        elif (owner["cluster"], owner["origin"]) != (we["cluster"], we["origin"]):
            problem = f"they belong to another cluster ({owner['cluster']}), which may still run"
        else:
            problem = f"the backups in another location ({owner['backups']}) collect them"
        raise _Doubt(f"{problem}. To collect them from here, delete {store.where}/{OWNER}")


def _needed_elsewhere(store: Store, key: str) -> set[str]:
    document = _document(_read(store, key))
    if not isinstance(listed := document.get("blobs"), list):
        raise _Doubt(
            f"it is not known which blobs the backups in {document.get('backups', 'another place')}"
            f" need. Take a backup there with the same blobs, or delete {store.where}/{key} if"
            " those backups are gone"
        )
    return set(map(str, listed))


def _is_blob(found: StoredObject) -> bool:
    return BLOB_ID.fullmatch(found.key) is not None


def _read(store: Store, key: str) -> bytes | None:
    try:
        return read_object(store, key)
    except NotFound:
        return None


def _document(data: bytes | None) -> dict[str, Any]:
    """Parse a JSON object. Anything else gives an empty one."""
    with suppress(ValueError):
        if isinstance(document := json.loads(data or b""), dict):
            return document
    return {}


def _json(document: object) -> bytes:
    return json.dumps(document, indent=1).encode() + b"\n"
