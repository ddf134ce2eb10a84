"""Deletes the blobs that no kept backup refers to. In any doubt, it deletes nothing and says why.

The clusters that a cluster was restored from are its *ancestors*. A blob that a node writes has an
*author tag* in its id, which is a digest of the cluster origin and the cluster id.

Next to the blobs, a store has these objects::

    owner               the cluster that has taken over the store, and the location of its backups
    in-progress/TOKEN   announces a backup whose blobs are not listed yet
    in-backups/DIGEST   for each location of backups, the blobs that its backups refer to

A blob is deleted only if all of these conditions hold. A change must preserve each of them
(``tests/backups/test_blob_collection.py``):

- Its name is exactly an id, at the top of the store. Other objects may share the location.
- No backup at this location refers to it, whatever its cluster or subfolder, and no list in
  ``in-backups/`` names it. A backup whose manifest has no ``blob_ids`` is read and searched for
  ids.
- It was older than the grace period before the cut, by the store's clock and by the cluster's. Its
  reference may be recorded after the cut, and one wrong clock must do no harm.
- No other backup is in progress here, or is announced in ``in-progress/``, because an unfinished
  backup may have an earlier cut.
- The listings of the backups, of ``in-progress/`` and of ``in-backups/`` each have an object that
  was just written, and every manifest and list can be read. A gateway's maintenance page reads as
  an empty listing, or as the end of a long one.
- ``owner`` names this cluster, its origin and this location, or does not exist. A restored copy
  does not know what the original still needs.
- Its id has this cluster's tag (``blobs.authors``), because a cluster that never takes a backup
  leaves no other trace in the store. An owner also deletes blobs with an ancestor's tag, or without
  a tag.

A location is identified by its URL and by the random id in its object ``flowactor-location``,
because the same path on two machines holds different backups. The remains of an interrupted upload
to a directory are deleted after the grace period, but never within an hour.

The stores have no locks. So only an operator writes ``owner``, and a backup that finds a newer one
after publishing its list marks that list as unknown. An announcement is renewed every ten minutes,
and expires after an hour.

**Why backups collect blobs.** References travel through children, messages, forks, actors and
variables in different groups. Only a backup sees all of them at one instant. So none of these
features needs a rule for blobs, and every kept backup stays usable.

**Rejected alternatives.** Counting references would need a replicated rule in each feature, and
messages between groups. Deleting a blob with the run that stored it would break forks and children.
Moving large values to a store automatically would make every replay and standby fetch them.

**Costs.** Without backups, no blob is deleted, and blobs from clients and workers stay until an
operator takes the store over. A reference that is kept only outside the cluster, or that a program
has compressed or encoded itself, is not seen. Each manifest lists all ids, at about 45 bytes for
each blob.
"""

import datetime as dt
import hashlib
import json
import math
import os
import re
import threading
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, Final

from attrs import evolve

from flowactor._support.conversions import to_seconds
from flowactor._support.thread_errors import keep_running
from flowactor.backups.blob_search import blob_ids_of
from flowactor.backups.catalog import ABANDONED_SECONDS
from flowactor.backups.manifest import (
    MANIFEST,
    Backup,
    CollectedBlobs,
    cluster_in_name,
    decode_manifest,
)
from flowactor.blobs.authors import author_of, author_tag
from flowactor.blobs.blobs import Blobs, store_of
from flowactor.codec.blob_ids import BLOB_ID
from flowactor.errors import FlowactorError, InvalidInput, NotFound, Unavailable
from flowactor.limits import BLOB_GRACE_SECONDS, NANOSECONDS
from flowactor.stores import Location, Store, StoredObject, read_object

BlobLocations = Blobs | Location | Sequence[Blobs | Location]

OWNER: Final = "owner"
IN_BACKUPS: Final = "in-backups"
LOCATION_ID: Final = "flowactor-location"
"""A random id in a store of backups. It tells apart equal paths on different machines."""
_LAST_FOLDER: Final = "zz-flowactor-listing"
_IN_PROGRESS: Final = (
    "is in progress, or was interrupted less than an hour ago. A later backup will delete them"
)
_TAKE_OVER: Final = (
    "Once no other cluster uses this store, take it over by making one backup with"
    " --take-over-blobs (take_over_blobs=True)"
)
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
    """The collection that belongs to one backup. Call ``begin`` before the backup's cut,
    ``collect`` once it is complete, and ``end`` in any case. They block, and report errors only in
    the result.

    Args:
        backups: the store of the backup.
        stores: the stores of the blobs.
        grace_seconds: younger blobs stay.
        token: random hexadecimal digits.
        is_dry_run: only report what would be deleted.
        takes_over: become the owner of the stores.
        ancestors: the ids of the clusters that this one was restored from.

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
        takes_over: bool = False,
        ancestors: Sequence[str] = (),
    ) -> None:
        self.is_cancelled = False
        self._backups: Final = backups
        self._stores: Final = stores
        self._grace_ns: Final = round(grace_seconds * NANOSECONDS)
        self._token: Final = token
        self._is_dry_run: Final = is_dry_run
        self._takes_over: Final = takes_over
        self._ancestors: Final = ancestors
        self._announced: Final = {store: Announcement(store, token) for store in stores}
        # Each store's own time at ``begin``, or the error that ``begin`` got from it.
        self._began: Final[dict[Store, int | FlowactorError]] = {}
        # The names of the backups that ``_needed_here`` has listed.
        self._counted: frozenset[str] = frozenset()

    def begin(self) -> None:
        """Announce the backup in each store, and read the store's clock. The ages of blobs count up
        to this moment, because the backup does not see references that are recorded later.
        """
        for store, announcement in self._announced.items():
            try:
                self._began[store] = announcement.publish()
                if not self._is_dry_run and _read(self._backups, LOCATION_ID) is None:
                    self._backups.put(LOCATION_ID, self._token.encode())
            except FlowactorError as error:
                self._began[store] = error

    def end(self) -> None:
        """Withdraw the announcements."""
        for announcement in self._announced.values():
            announcement.withdraw()

    def collect(self, new: Backup) -> tuple[CollectedBlobs, ...]:
        """Delete what the backup ``new`` has made obsolete, in each store."""
        needed: set[str] | str  # the ids of the needed blobs, or the reason why they are unknown
        try:
            needed = self._needed_here(new)
        except (_Doubt, FlowactorError) as doubt:
            needed = str(doubt)
        return tuple(self._collect_in(store, new, needed) for store in self._stores)

    def _list_backups(self) -> frozenset[str]:
        """Return the names of all backups at this location, of any cluster and in any subfolder.

        An object that sorts after them proves that the listing is complete, and tells the time.
        """
        store = self._backups
        key = f"{_LAST_FOLDER}/{self._token}"
        store.put(key, b"")
        try:
            objects = store.list()
        finally:
            store.delete(key)
        now_ns = listed(store, objects, key).modified_ns
        names = frozenset(
            found.key.removesuffix(f"/{MANIFEST}")
            for found in objects
            if found.key.endswith(f"/{MANIFEST}")
        )
        for found in objects:
            name = found.key.partition("/")[0]
            is_recent = now_ns - found.modified_ns <= ABANDONED_SECONDS * NANOSECONDS
            if is_recent and cluster_in_name(name) and name not in names:
                raise _Doubt(f"the backup {name} {_IN_PROGRESS}")
        return names

    def _needed_here(self, new: Backup) -> set[str]:
        """Return the ids in all backups at this location."""
        store = self._backups
        self._counted = self._list_backups()
        if not self._is_dry_run and new.name not in self._counted:
            raise _Doubt(
                f"{store.where} does not list the new backup. A newer one may have replaced it"
            )
        needed = set(blob_ids_of(store, new))
        for name in sorted(self._counted):
            # In a dry run, ``new.deleted`` names the backups that a real run would have pruned.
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
            obsolete, blob_count, warning = self._plan(store, new, needed)
            for found in obsolete:
                if self.is_cancelled:
                    break
                if not self._is_dry_run:
                    store.delete(found.key)
                deleted.append(found)
            kept = blob_count - sum(_is_blob(found) for found in deleted)
            result = evolve(result, kept=kept, warning=warning)
        except (_Doubt, FlowactorError) as error:
            what = "some unreferenced blobs were not" if deleted else "no blobs were"
            result = evolve(result, warning=f"{what} deleted from {store.where}: {error}")
        names = tuple(found.key for found in deleted)
        return evolve(result, deleted=names, size_bytes=sum(found.size_bytes for found in deleted))

    def _plan(
        self, store: Store, new: Backup, needed: set[str] | str
    ) -> tuple[list[StoredObject], int, str]:
        """Return the objects to delete, the number of blobs in the store, and a warning.

        Except in a dry run, this also publishes this location's list, and takes the store over if
        that was requested. It raises ``_Doubt`` if nothing may be deleted.
        """
        location_id = (_read(self._backups, LOCATION_ID) or b"").decode(errors="replace")
        destination = {"backups": self._backups.where, "location": location_id}
        as_owner = {"cluster": new.cluster, "origin": new.origin, **destination}
        own_list = f"{IN_BACKUPS}/{hashlib.sha256(_json(destination)).hexdigest()[:32]}"
        # Publish before raising any doubt, because backups at other locations rely on this list.
        if not self._is_dry_run:
            self._publish(store, own_list, destination, needed)
            if self._takes_over:
                store.put(OWNER, _json(as_owner))
        began_ns = self._began[store]
        if isinstance(began_ns, FlowactorError):
            raise began_ns
        if isinstance(needed, str):
            raise _Doubt(needed)
        is_owner = self._takes_over or _is_owner(store, as_owner)
        # In this order, because a backup publishes its list before it withdraws its announcement.
        if self._announced[store].has_rivals():
            raise _Doubt(f"another backup {_IN_PROGRESS}")
        lists = store.list(IN_BACKUPS)
        if not self._is_dry_run:
            listed(store, lists, own_list)  # raises if the listing is incomplete
        for found in lists:
            if _LIST_NAME.fullmatch(found.key) and found.key != own_list:
                needed = needed | _needed_elsewhere(store, found.key)
        return self._find_obsolete(store, new, needed, began_ns, is_owner=is_owner)

    def _find_obsolete(
        self, store: Store, new: Backup, needed: set[str], began_ns: int, *, is_owner: bool
    ) -> tuple[list[StoredObject], int, str]:
        """Find old blobs that are not ``needed``, and abandoned uploads. Returns like ``_plan``.

        This listing need not be complete, because a blob that it omits is merely kept.
        """
        # Both clocks must agree that a blob is old, so that one wrong clock does no harm.
        # ``began_ns`` is the store's time, and ``new.time_ns`` is the cluster's.
        old_ns = min(began_ns, new.time_ns) - self._grace_ns
        abandoned_ns = min(old_ns, began_ns - ABANDONED_SECONDS * NANOSECONDS)
        objects = store.list()
        unneeded = [
            found
            for found in objects
            if _is_blob(found) and found.key not in needed and found.modified_ns < old_ns
        ]
        obsolete, warning = self._select_own(store, new, unneeded, is_owner=is_owner)
        obsolete += [
            found
            for found in objects
            if _UNFINISHED.fullmatch(found.key) and found.modified_ns < abandoned_ns
        ]
        return obsolete, sum(map(_is_blob, objects)), warning

    def _publish(
        self, store: Store, key: str, destination: dict[str, str], needed: set[str] | str
    ) -> None:
        """Tell other locations which blobs the backups here need, or that this is unknown."""
        unknown = _json({**destination, "blobs": None})
        if isinstance(needed, str):
            store.put(key, unknown)
            return
        store.put(key, _json({**destination, "blobs": sorted(needed)}))
        is_current = False
        try:
            is_current = self._list_backups() <= self._counted
        finally:
            if not is_current:  # it may have overwritten the list of a newer backup
                store.put(key, unknown)
        if not is_current:
            raise _Doubt(
                "another backup has finished in the meantime. A later backup will delete them"
            )

    def _select_own(
        self, store: Store, new: Backup, blobs: list[StoredObject], *, is_owner: bool
    ) -> tuple[list[StoredObject], str]:
        """Return the blobs that this cluster may delete, and why an owner could delete more."""
        own = {author_tag(new.origin, new.cluster)}
        # The empty tag is for blobs that were not written by a node.
        inherited = {"", *(author_tag(new.origin, each) for each in self._ancestors)}
        authors = [author_of(found.key) for found in blobs]
        allowed = own | inherited if is_owner else own
        selected = [found for found, by in zip(blobs, authors, strict=True) if by in allowed]
        owner_only = sum(by in inherited - allowed for by in authors)
        if not owner_only:
            return selected, ""
        user = "the cluster that it was restored from" if self._ancestors else "another cluster"
        return selected, (
            f"{owner_only} unreferenced blobs in {store.where} were kept, because this cluster's"
            f" nodes did not write them, and {user} may need them. {_TAKE_OVER}"
        )


def _is_owner(store: Store, we: dict[str, str]) -> bool:
    """Return False if the store has no owner, and raise if it has another one.

    ``we`` is the content that the object ``owner`` has if this cluster and location own the store.
    """
    if (data := _read(store, OWNER)) is None:
        return False
    owner = _document(data)
    if owner == we:
        return True
    if owner.keys() != we.keys():
        problem = "its owner cannot be read"
    elif (owner["cluster"], owner["origin"]) != (we["cluster"], we["origin"]):
        problem = f"they belong to another cluster ({owner['cluster']}), which may still be running"
    else:
        problem = f"the backups in another location ({owner['backups']}) collect them"
    raise _Doubt(f"{problem}. {_TAKE_OVER}")


def _needed_elsewhere(store: Store, key: str) -> set[str]:
    """Return the blob ids in another location's list, or raise ``_Doubt`` if they are unknown."""
    document = _document(_read(store, key))
    if not isinstance(ids := document.get("blobs"), list):
        raise _Doubt(
            f"it is not known which blobs the backups in {document.get('backups', 'another place')}"
            f" need. Take a backup there with the same blobs, or delete {store.where}/{key} if"
            " those backups are gone"
        )
    return set(map(str, ids))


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


# -- announcements ---------------------------------------------------------------------------------
#
# Tells everybody who shares a store of blobs that a backup is in progress. All methods block.
#
# A backup needs the blobs that were in use at its cut, but it can list them only when it is
# complete. In between, no other backup may delete blobs, wherever that backup is stored.

IN_PROGRESS: Final = "in-progress"
RENEW_SECONDS: Final = ABANDONED_SECONDS / 6


def listed(store: Store, listing: Iterable[StoredObject], key: str) -> StoredObject:
    """Return an object that was just written, or raise ``Unavailable`` if the listing lacks it."""
    for found in listing:
        if found.key == key:
            return found
    raise Unavailable(f"{store.where} does not list an object that was just written to it")


class Announcement:
    """An object that exists while a backup is in progress. It expires unless it is renewed."""

    def __init__(self, store: Store, token: str) -> None:
        self._store: Final = store
        self._key: Final = f"{IN_PROGRESS}/{token}"
        self._withdrawn: Final = threading.Event()
        self._lock: Final = threading.Lock()  # a late renewal must not follow the withdrawal

    def publish(self) -> int:
        """Create the object, and return the time by the store's own clock."""
        self._put()
        if self._store.blocks:  # other stores live in tests, whose time may be virtual
            threading.Thread(
                target=keep_running, args=(self._renew,), name="backup", daemon=True
            ).start()
        return listed(self._store, self._store.list(IN_PROGRESS), self._key).modified_ns

    def has_rivals(self) -> bool:
        """True if another backup is in progress. This deletes announcements that have expired."""
        self._put()
        announcements = self._store.list(IN_PROGRESS)
        now_ns = listed(self._store, announcements, self._key).modified_ns
        expired = [
            each
            for each in announcements
            if now_ns - each.modified_ns > ABANDONED_SECONDS * NANOSECONDS
        ]
        for each in expired:
            self._store.delete(each.key)
        return len(announcements) - len(expired) > 1  # one of them is this announcement

    def withdraw(self) -> None:
        """Delete the object. If that fails, it expires."""
        self._withdrawn.set()
        with self._lock, suppress(FlowactorError):
            self._store.delete(self._key)

    def _put(self) -> None:
        with self._lock:
            if not self._withdrawn.is_set():
                self._store.put(self._key, b"")

    def _renew(self) -> None:
        while not self._withdrawn.wait(RENEW_SECONDS):
            with suppress(FlowactorError):
                self._put()
