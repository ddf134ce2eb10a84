"""``flowactor backup`` with ``--blobs``."""

import os

import pytest

import flowactor as fa
from flowactor.security.key_file import format_ring
from flowactor.security.keys import KeyRing


@fa.workflow
async def return_blob(blob: fa.Blob[str]) -> fa.Blob[str]:
    return blob


@pytest.mark.long
def test_blobs_are_shown_collected_and_verified(command, tmp_path, monkeypatch):
    """A reference in an encrypted value counts, and no output has its key."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "keys").touch(0o600)
    (tmp_path / "keys").write_bytes(format_ring(KeyRing(bytes(32)).add("k1", bytes(32)).use("k1")))
    kept, dropped = map(fa.Blobs("files").put_sync, ("kept", "dropped"))
    for blob in (kept, dropped):
        os.utime(tmp_path / "files" / blob.id, (1, 1))
    config = fa.NodeConfig(data="data", listen="127.0.0.1:0", bootstrap=True, keys="keys")
    with fa.sync.Node(fa.App([return_blob]), config) as node:
        node.client.execute(return_blob, kept, id="run")
        connect = ("--connect", node.address)
        for words in (("show", "run"), ("show", "run", "--json"), ("result", "run")):
            shown = command(*words, *connect).stdout
            assert (kept.id[:15] in shown, kept.key[10:20] in shown) == (True, False)
        create = ("backup", "create", "backups", "--blobs", "files", *connect)
        assert command(*create, "--blob-grace", "-1").exit_code == 2
        assert "--take-over-blobs" in command(*create, "--dry-run").stderr
        owning = (*create, "--take-over-blobs")
        assert f"would delete {dropped.id}" in command(*owning, "--dry-run").stdout
        assert command.json("backup", "list", "backups")["backups"] == []
        (collected,) = command.json(*owning, "--blob-grace", "30d")["collected"]
        assert (collected["deleted"], collected["kept"]) == ([dropped.id], 1)
        (tmp_path / "files" / "owner").write_text("?")
        assert "warning: no blobs were deleted" in command(*create).stderr
    verify = ("backup", "verify", "backups", "--blobs", "files")
    assert command.json(*verify)["blobs"] == 1
    (tmp_path / "files" / kept.id).unlink()
    assert kept.id in command.json(*verify, code=1)["message"]
