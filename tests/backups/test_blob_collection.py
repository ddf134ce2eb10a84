"""Deleting unreferenced blobs: what must stay, what goes, and when nothing may be deleted."""

import json
import re
from contextlib import closing
from hashlib import blake2b
from itertools import count

import apsw
import pytest
from attrs import evolve

from flowactor.backups import parts
from flowactor.backups.blob_collection import LOCATION_ID, OWNER, BlobCollector, checked_grace
from flowactor.backups.blob_search import blob_ids_of, check_blobs_exist
from flowactor.backups.catalog import ABANDONED_SECONDS, find_backup
from flowactor.backups.writer import BackupWriter
from flowactor.blobs.authors import author_tag, signed_id
from flowactor.codec.blob_ids import find_blob_ids
from flowactor.errors import InvalidInput, StorageCorrupt
from flowactor.raft import Entry, EntryKind
from flowactor.storage import Image
from flowactor.stores import read_object
from tests.backups.clocked_store import START, Store

DAY = 86_400
TOKENS = count()
NOW = 100 * DAY
A, B, C, D = (f"fablob_{number:032x}" for number in range(4))


def state_with(*cells, deleted=()):
    """The file of a database that has these cells, and once had the ``deleted`` ones."""
    with closing(apsw.Connection(":memory:")) as connection:
        connection.execute("PRAGMA page_size = 512; PRAGMA secure_delete = OFF")
        connection.execute('CREATE TABLE "order" (key TEXT PRIMARY KEY, data BLOB) WITHOUT ROWID')
        for number, cell in enumerate((*cells, *deleted)):
            row = (cell, None) if isinstance(cell, str) else (str(number), cell)
            connection.execute('INSERT INTO "order" VALUES (?, ?)', row)
        for cell in deleted:
            connection.execute('DELETE FROM "order" WHERE data = ?', (cell,))
        return connection.serialize("main")


class Site:
    """A store of backups, and a store with four blobs that are 100 days old."""

    def __init__(self, blobs=None):
        self.backups, self.blobs, self.count = Store(), blobs or Store(), 0
        self.takes_over, self.ancestors = blobs is None, ()
        for blob_id in () if blobs else (A, B, C, D):
            self.blobs.put(blob_id, b"old")
        self.backups.seconds = self.blobs.seconds = NOW

    def writer(self, cluster="ours", origin="first", seconds=NOW):
        self.count += 1
        time_ns = seconds * 10**9 + self.count
        identity = {"cluster": cluster, "origin": origin, "token": f"{self.count:x}"}
        return BackupWriter(self.backups, time_ns=time_ns, level=6, **identity)

    async def write(self, *ids, state=None, logged=b"", keep=None, lists=True, **options):
        state = state or state_with(*ids)
        async with self.writer(**options) as writer:
            group = writer.group(0, START)
            await group.add_entries([Entry(3, 8, EntryKind(0), logged)])
            for offset in range(0, len(state), 1000):
                await group.add_state(state[offset : offset + 1000])
            await group.finish(Image(7, len(state), blake2b(state, digest_size=32).digest()), 8)
            found = blob_ids_of(self.backups, writer.draft()) if lists else None
            return await writer.commit(keep=keep, blob_ids=found)

    def begin(self, grace=7 * DAY, is_dry_run=False):
        options = {"takes_over": self.takes_over, "ancestors": self.ancestors}
        token = f"{next(TOKENS):x}"
        collector = BlobCollector(
            self.backups, [self.blobs], grace, token, is_dry_run=is_dry_run, **options
        )
        collector.begin()
        return collector

    async def sweep(self, *ids, grace=7 * DAY, **options):
        collector = self.begin(grace)
        (result,) = collector.collect(await self.write(*ids, **options))
        collector.end()
        self.takes_over = False
        return result

    async def refuses(self, reason, **options):
        before = self.left()
        result = await self.sweep(**options)
        assert result.warning.startswith("no blobs were deleted from memory: ")
        assert reason in result.warning
        assert (result.deleted, self.left()) == ((), before)
        return result.warning

    def left(self):
        return [found.key for found in self.blobs.list() if found.key.startswith("fablob_")]


@pytest.fixture
def site():
    return Site()


async def test_ids_across_overflow_pages_and_parts_are_found(site, monkeypatch):
    """An id is found at every offset of a long cell, although the file has some only in pieces."""
    monkeypatch.setattr(parts, "PART_BYTES", 1000)
    ids = [f"fablob_{number:032x}" for number in range(0, 1100, 3)]
    state = state_with(
        *(bytes(3 * n) + x.encode() + bytes(1100 - 3 * n) for n, x in enumerate(ids))
    )
    assert len(find_blob_ids(state)) < len(ids)
    assert (await site.write(state=state)).blob_ids == tuple(ids)


async def test_keys_and_log_entries_count_but_deleted_rows_do_not(site):
    """A zero byte in a text does not hide an id, and free pages do not keep a blob alive."""
    state = state_with(f"\0{A}", deleted=[bytes(2000) + 30 * C.encode()])
    assert C in find_blob_ids(state)
    result = await site.sweep(state=state, logged=b"\xff" + B.encode())
    assert (result.deleted, result.size_bytes, result.kept, result.warning) == ((C, D), 6, 2, "")
    assert site.left() == [A, B]
    assert find_backup(site.backups).blob_ids == (A, B)


async def test_a_blob_stays_until_its_last_backup_is_pruned(site):
    """Each kept backup remains usable."""
    await site.sweep(A, B, keep=2)
    await site.sweep(A, keep=2)
    assert site.left() == [A, B]
    await site.sweep(A, keep=2)
    assert site.left() == [A]


async def test_every_backup_at_the_location_counts(site):
    """That includes those without a list of blobs, of other clusters, and in other folders."""
    await site.write(A, lists=False)
    await site.write(B, cluster="theirs")
    moved = await site.write(C, lists=False)
    for found in site.backups.list(moved.name):
        key = found.key.replace(moved.name, "archive/new-year")
        site.backups.put(key, read_object(site.backups, found.key))
        site.backups.delete(found.key)
    assert (await site.sweep()).deleted == (D,)


@pytest.mark.parametrize("file", ["manifest.json", "group-0/state-000000"])
async def test_an_unreadable_backup_prevents_all_deletions(site, file):
    """Nobody knows what it refers to, and it may still be repaired."""
    old = await site.write(A, lists=False)
    site.backups.put(f"{old.name}/{file}", b"{}")
    await site.refuses(f"which blobs the backup {old.name} needs")


async def test_a_backup_in_progress_prevents_all_deletions(site):
    """Its cut may be earlier than ours. An abandoned one stops counting after an hour."""
    async with site.writer(cluster="theirs") as other:
        await other.announce()
        await site.refuses(f"{other.name} is in progress")
        site.backups.seconds += ABANDONED_SECONDS + 1
        assert len((await site.sweep()).deleted) == 4


async def test_a_backup_that_was_overtaken_keeps_what_the_newer_one_needs(site):
    """The newer backup has pruned it before it collects."""
    collector, older = site.begin(), await site.write(A)
    await site.write(B, keep=1)
    assert "does not list the new backup" in collector.collect(older)[0].warning
    assert site.left() == [A, B, C, D]


@pytest.mark.parametrize("other", [{"cluster": "restored"}, {"origin": "founded again"}], ids=str)
async def test_only_the_owner_deletes(site, other):
    """Another cluster takes over only when an operator says so."""
    await site.sweep(A, B, C, D)
    assert json.loads(read_object(site.blobs, OWNER))["cluster"] == "ours"
    for found in site.backups.list():
        if found.key != LOCATION_ID:
            site.backups.delete(found.key)
    await site.refuses("another cluster (ours)", **other)
    site.takes_over = True
    assert (await site.sweep(A, **other)).deleted == (B, C, D)


@pytest.mark.parametrize("content", [b"", b"[]", b"\xff", b'{"cluster": "ours"}'])
async def test_an_unreadable_owner_is_respected(site, content):
    """It is not overwritten either."""
    site.blobs.put(OWNER, content)
    site.takes_over = False
    await site.refuses("owner cannot be read")
    assert read_object(site.blobs, OWNER) == content


async def test_backups_at_a_second_location_keep_their_blobs(site):
    """That location deletes nothing, even with the same path, and the owner respects its list."""
    second = Site(site.blobs)
    await site.sweep(A, B, C, D, keep=1)
    await second.refuses("another location", state=state_with(B))
    assert (await site.sweep(A, keep=1)).deleted == (C, D)
    second.backups.put("broken/manifest.json", b"")
    await second.refuses("the backup broken")
    warning = await site.refuses("Take a backup there", keep=1)
    site.blobs.delete(warning.partition("delete memory/")[2].split()[0])
    assert (await site.sweep(A, keep=1)).deleted == (B,)


async def test_foreign_objects_are_never_deleted(site):
    """Only an exact id at the top of the store is a blob."""
    foreign = ["notes.txt", f"{A}.bak", f"{A}0", A[:-1], A.upper(), f"thumbs/{A}", f"x{A}"]
    site.blobs.seconds = 0
    for key in foreign:
        site.blobs.put(key, b"")
    site.blobs.seconds = NOW
    assert (await site.sweep()).deleted == (A, B, C, D)
    assert set(foreign) < {found.key for found in site.blobs.list()}


async def test_the_grace_period_ends_before_the_cut(site):
    """A blob that has only become old during a slow backup may have a newer reference."""
    site.blobs.seconds = NOW - 7 * DAY + 1
    site.blobs.put(A, b"young")
    site.blobs.seconds = NOW
    collector = site.begin()
    site.blobs.put(B, b"stored after the cut")
    site.blobs.seconds = site.backups.seconds = NOW + 30 * DAY
    collector.collect(await site.write(seconds=NOW + 30 * DAY))
    assert site.left() == [A, B]


@pytest.mark.parametrize(("store", "cluster"), [(30, 0), (0, 30), (-30, 0), (0, -30)])
async def test_one_wrong_clock_deletes_no_young_blob(site, store, cluster):
    """Either clock jumps by some days just after the blob was stored."""
    site.blobs.put(A, b"young")
    site.blobs.seconds += store * DAY
    await site.sweep(seconds=NOW + cluster * DAY)
    assert site.left() == [A]


async def test_an_unfinished_upload_gets_at_least_an_hour(site):
    """A short grace period does not break a slow upload, and abandoned ones are deleted."""
    for name, age in ((f"{A}.partial-1", ABANDONED_SECONDS + 1), (f"{B}.partial-1", 60)):
        site.blobs.seconds = NOW - age
        site.blobs.put(name, b"")
    site.blobs.seconds = NOW
    result = await site.sweep(A, B, C, D, grace=1)
    assert (result.deleted, result.kept) == ((f"{A}.partial-1",), 4)


async def test_a_dry_run_changes_nothing(site):
    """It does not become the owner, and disregards the backups that would be pruned."""
    old, new = await site.write(B), await site.write(A)
    before = site.blobs.list(), site.backups.list()
    collector = site.begin(is_dry_run=True)
    (result,) = collector.collect(evolve(new, deleted=(old.name,)))
    collector.end()
    assert result.deleted == (B, C, D)
    assert (site.blobs.list(), site.backups.list()) == before


async def test_failures_and_cancellation_stop_the_deletions(site):
    """The result lists exactly what is gone."""
    site.blobs.deletes_left = 0
    await site.refuses("the store is down")
    site.blobs.seconds += ABANDONED_SECONDS + 1
    site.blobs.deletes_left = 2  # the first is for the announcement that has expired
    result = await site.sweep()
    assert (result.deleted, site.left()) == ((A,), [B, C, D])
    assert "some unreferenced blobs were not deleted" in result.warning
    site.blobs.deletes_left = 100
    site.blobs.seconds += ABANDONED_SECONDS + 1
    collector = site.begin()
    collector.is_cancelled = True
    (result,) = collector.collect(await site.write())
    assert (result.deleted, result.warning) == ((), "")


async def test_missing_blobs_are_named(site):
    """A blob may be in any of the stores."""
    backup, second = await site.write(A, B, lists=False), Store()
    site.blobs.delete(B)
    with pytest.raises(StorageCorrupt, match=f"1 of the 2 blobs .*{B}"):
        check_blobs_exist(site.backups, backup, [site.blobs])
    second.put(B, b"")
    assert check_blobs_exist(site.backups, backup, [site.blobs, second]) == 2


@pytest.mark.parametrize("grace", [-1, float("nan"), float("inf"), "7d", True])
def test_an_invalid_grace_period_is_refused(grace):
    """None of these may end up as no grace period at all."""
    with pytest.raises(InvalidInput, match="blob_grace"):
        checked_grace(grace)


async def test_a_cluster_deletes_what_it_wrote_and_inherits_only_on_request(site):
    """A rehearsed restore leaves production's blobs alone, and nobody deletes a stranger's."""
    authors = [
        ("first", "ours"),
        ("first", "production"),
        ("first", "sibling"),
        ("staging", "ours"),
    ]
    own, inherited, *foreign = (signed_id("0" * 32, author_tag(*each)) for each in authors)
    site.blobs.seconds = 0
    for blob_id in (own, inherited, *foreign):
        site.blobs.put(blob_id, b"")
    site.blobs.seconds, site.takes_over, site.ancestors = NOW, False, ["production"]
    result = await site.sweep(A)
    assert result.deleted == (own,)
    assert re.search("4 unreferenced .* restored from .* --take-over-blobs", result.warning)
    site.takes_over = True
    assert (await site.sweep(A)).warning == ""
    assert set(site.left()) == {A, *foreign}


async def test_a_backup_elsewhere_is_safe_from_its_beginning(site):
    """It is the first at its location, its cut is earlier, and it has not listed its blobs yet."""
    second = Site(site.blobs)
    collector, earlier = second.begin(), await second.write(B)
    await site.refuses("another backup is in progress")
    collector.collect(earlier)
    collector.end()
    assert (await site.sweep()).deleted == (A, C, D)


@pytest.mark.parametrize("hidden", ["everything", "the end", "lists", "announcements"])
async def test_an_incomplete_listing_prevents_all_deletions(site, monkeypatch, hidden):
    """A gateway's maintenance page reads as an empty listing, or as the end of a long one."""
    await site.write(A)
    store = site.backups if hidden in ("everything", "the end") else site.blobs
    asked = {"lists": "in-backups", "announcements": "in-progress"}.get(hidden, "")
    whole = store.list

    def partly(folder=""):
        return whole(folder)[: int(hidden == "the end") if folder == asked else None]

    monkeypatch.setattr(store, "list", partly)
    await site.refuses("does not list an object")
