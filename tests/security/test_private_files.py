"""Who can read the data directories, backups and exports that flowactor creates."""

import os
import stat

import pytest

import flowactor as fa
from flowactor.cli.commands.export import written
from flowactor.storage import DirectoryDisk
from flowactor.stores.directory import DirectoryStore


@fa.workflow
async def diagnose(text: str) -> str:
    return text


@pytest.fixture(autouse=True)
def usual_umask():
    before = os.umask(0o022)
    yield
    os.umask(before)


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


def modes_below(folder):
    """The different modes of the files, and of the directories."""
    paths = list(folder.rglob("*"))
    files = {mode_of(path) for path in paths if path.is_file()}
    return files, {mode_of(path) & 0o777 for path in paths if path.is_dir()}


def prepared(path, mode):
    path.mkdir()
    path.chmod(mode)
    return path


def fill(folder):
    """Create a file in each way that a node, a store and an export do."""
    disk = DirectoryDisk(folder)
    database = disk.connect("state.db")
    database.execute("PRAGMA journal_mode = WAL; CREATE TABLE rows (value)").fetchall()
    disk.open("plain").close()
    disk.map("mapped", 8).release()
    DirectoryStore(folder).put("backup/parts/1", b"secret")
    with written(folder / "history.jsonl") as stream:
        stream.write(b"secret")
    modes = modes_below(folder)  # while SQLite's temporary files exist
    database.close()
    disk.close()
    return modes


@pytest.mark.long
@pytest.mark.parametrize("shared", [False, True])
def test_a_node_and_its_backups_are_private(tmp_path, shared):
    """Nothing that a running node has created gives any right to other users."""
    home = prepared(tmp_path / "home", 0o755)
    config = fa.NodeConfig(
        data=home / "a/data", listen="127.0.0.1:0", bootstrap=True, shared=shared
    )
    with fa.sync.Node(fa.App([diagnose]), config) as node:
        node.client.execute(diagnose, "a private diagnosis")
        node.client.backup(str(home / "backups"))
        assert modes_below(home) == ({0o600}, {0o700})
    assert mode_of(home) == 0o755


def test_a_new_directory_is_private(tmp_path):
    """This holds even if everybody can read its parent."""
    folder = prepared(tmp_path / "home", 0o755) / "new"
    assert fill(folder) == ({0o600}, {0o700})
    assert mode_of(folder) == 0o700


@pytest.mark.parametrize(
    ("mode", "umask", "files", "directories"),
    [
        (0o2770, 0o022, 0o660, 0o770),
        (0o2770, 0o077, 0o660, 0o770),
        (0o750, 0o022, 0o640, 0o750),
        (0o755, 0o022, 0o640, 0o750),
        (0o777, 0o000, 0o660, 0o770),
        (0o755, 0o077, 0o600, 0o700),
    ],
)
def test_a_prepared_directory_passes_on_the_rights_of_its_group(
    tmp_path, mode, umask, files, directories
):
    """It keeps its own mode. The umask counts only if the directory is open to everybody."""
    folder = prepared(tmp_path / "volume", mode)
    os.umask(umask)
    assert fill(folder) == ({files}, {directories})
    assert mode_of(folder) == mode


def test_a_new_directory_on_a_shared_volume_is_shared_too(tmp_path):
    """Kubernetes prepares only the root of a volume."""
    folder = prepared(tmp_path / "volume", 0o2770) / "node/data"
    assert fill(folder) == ({0o660}, {0o770})
    assert mode_of(folder) == 0o2770


def test_new_files_belong_to_the_group_of_their_directory(tmp_path):
    """Without the setgid bit, the system would give the rights to the user's primary group."""
    groups = {4242} if os.geteuid() == 0 else set(os.getgroups()) - {os.getegid()}
    if not groups:
        pytest.skip("this user has only one group")
    folder = prepared(tmp_path / "backups", 0o750)
    os.chown(folder, -1, min(groups))
    DirectoryStore(folder).put("backup/manifest", b"secret")
    assert {path.stat().st_gid for path in folder.rglob("*")} == {min(groups)}
    assert modes_below(folder) == ({0o640}, {0o750})


def test_existing_files_keep_their_modes(tmp_path):
    """An operator may have chosen them."""
    (tmp_path / "plain").touch(0o644)
    fill(tmp_path)
    assert mode_of(tmp_path / "plain") == 0o644
