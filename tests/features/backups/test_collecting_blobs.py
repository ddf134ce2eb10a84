"""Backups of a real node keep every blob that it refers to, and delete the others."""

import os
from contextlib import suppress
from dataclasses import dataclass, field

import pytest
import trio

import flowactor as fa
from flowactor.backups.catalog import list_backups
from flowactor.security.keys import KeyRing
from flowactor.stores import MemoryStore, open_store
from tests.cluster.harness import cluster
from tests.stores.s3 import s3, s3_server  # noqa: F401


@fa.actor
@dataclass
class BlobShelf:
    files: fa.Map[str, fa.Blob[str]] = field(default_factory=fa.Map)

    @fa.update
    async def add(self, blob: fa.Blob[str]) -> None:
        self.files["only"] = blob


@fa.workflow
async def hold_blob(blob: fa.Blob[str], padding: str = "") -> None:
    pass


APP = fa.App([BlobShelf, hold_blob])


def ids(store):
    return {found.key for found in store.list() if found.key.startswith("fablob_")}


async def test_runs_actors_and_variables_keep_their_blobs(tmp_path, autojump_clock):
    """A deleted run loses its blob, and a dry run predicts that without changing anything."""
    backups, files = MemoryStore(), MemoryStore(lambda: round(trio.current_time() * 1e9))
    blobs = fa.Blobs(files)
    run, actor, variable, dropped = [await blobs.put(text) for text in "abcd"]
    async with cluster(tmp_path, APP, 1) as c:
        client = c.client(1)
        await client.execute(hold_blob, run, "x" * 20_000)
        await client.execute(hold_blob, dropped, id="dropped")
        await client.get_actor(BlobShelf, "shelf").update(BlobShelf.add, actor)
        await client.variable("newest", fa.Blob[str]).set(variable)
        old = await client.backup(backups)
        await client.get_handle("dropped").delete()
        await trio.sleep(5)
        assert (await client.backup(MemoryStore(), blobs=blobs, dry_run=True)).collected[
            0
        ].kept == 4
        before = backups.list(), files.list()
        options = {"keep": 1, "blobs": [blobs], "blob_grace": 1, "take_over_blobs": True}
        dry = await client.backup(backups, dry_run=True, **options)
        assert (backups.list(), files.list()) == before
        real = await client.backup(backups, **options)
    assert (dry.deleted, dry.collected) == (real.deleted, real.collected)
    assert (real.deleted, real.collected[0].deleted) == ((old.name,), (dropped.id,))
    assert ids(files) == set(real.blob_ids) == {run.id, actor.id, variable.id}


async def test_encrypted_references_keep_their_blobs(tmp_path, autojump_clock):
    """Each blob here has a single reference, which is inside an encrypted value."""
    blobs = fa.Blobs(files := MemoryStore())
    ring = KeyRing(bytes(32)).add("k1", bytes(32)).use("k1")

    @fa.step
    async def store_blob() -> fa.Blob[str]:
        return await blobs.put("result")

    @fa.step(retry=fa.FAIL_ON_ERROR)
    async def fail_with_blob() -> None:
        raise ValueError((await blobs.put("error")).id)

    @fa.workflow
    async def make_blobs(given: fa.Blob[str]) -> None:
        await store_blob()
        with suppress(Exception):
            await fail_with_blob()

    run, actor, variable, dropped = [await blobs.put(text) for text in "abcd"]
    async with cluster(tmp_path, fa.App([BlobShelf, make_blobs]), 1, ring=ring) as c:
        client = c.client(1)
        await client.execute(make_blobs, run)
        await client.get_actor(BlobShelf, "shelf").update(BlobShelf.add, actor)
        await client.variable("newest", fa.Blob[str]).set(variable)
        backup = await client.backup(MemoryStore(), blobs=blobs)
    assert backup.keys == ("k1",)
    assert len(backup.blob_ids) == 5
    assert set(backup.blob_ids) == ids(files) - {dropped.id}


async def test_a_backup_is_visible_before_its_first_part(tmp_path, autojump_clock):
    """A concurrent backup must know that it cannot delete blobs yet."""
    seen = []

    class Watched(MemoryStore):
        def put(self, key, data):
            if "/group-" in key:
                seen.append(list_backups(self).incomplete)
            super().put(key, data)

    async with cluster(tmp_path, APP, 1) as c:
        backup = await c.client(1).backup(Watched())
    assert seen[0] == (backup.name,)


@pytest.mark.long
async def test_scheduled_backups_collect(tmp_path, autojump_clock):
    """With virtual time, that is limited to stores in memory."""
    files = MemoryStore(lambda: round(trio.current_time() * 1e9))

    @fa.step
    async def litter() -> None:
        await fa.Blobs(files).put("unreferenced")

    for number, blobs in enumerate(([fa.Blobs(files), tmp_path / "real"], fa.Blobs(files))):
        backups = fa.Backups(MemoryStore(), every=5, blobs=blobs, blob_grace=1)
        async with cluster(
            tmp_path / str(number), fa.App([litter], backups=backups), 1, seed=number
        ) as c:
            before = ids(files)
            await c.client(1).execute(litter.run)
            await trio.sleep(12)
    assert ids(files) == before != set(), "the second cluster deletes only its own blob"
    assert not (tmp_path / "real").exists()


@pytest.mark.long
@pytest.mark.parametrize("options", [{}, {"compress": True}], ids=["plain", "compressed"])
def test_collecting_in_s3(tmp_path, s3, options):  # noqa: F811
    """A real server dates the blobs, and a reference counts inside an envelope too."""
    bucket = s3.new_bucket()
    kept, dropped = map(fa.Blobs(folder := s3.folder / bucket / "files").put_sync, "ab")
    for blob in (kept, dropped):
        os.utime(folder / blob.id, (1, 1))
    young = fa.Blobs(url := f"s3://{bucket}/files").put_sync("c")
    config = fa.NodeConfig(data=tmp_path / "data", listen="127.0.0.1:0", bootstrap=True, **options)
    with fa.sync.Node(APP, config) as node:
        node.client.execute(hold_blob, kept, "x" * 20_000)
        assert not node.client.backup(
            f"s3://{bucket}/backups", blobs=url, take_over_blobs=True
        ).warning
    assert ids(open_store(url)) == {kept.id, young.id}
