"""``backup`` on each kind of client, with real threads, sockets and directories."""

import asyncio
import threading

import pytest

import flowactor as fa
from flowactor.backups.catalog import list_backups
from flowactor.stores import open_store


@pytest.mark.long
def test_each_client_backs_up_and_reports_in_its_own_thread(tmp_path):
    """Embedded, sync and asyncio clients make backups, and get progress in their thread."""
    threads, folder = [], tmp_path / "backups"

    def progress(done, total):
        if done == total:
            threads.append(threading.current_thread())

    async def from_asyncio(address):
        async with fa.connect(address) as client:
            return await client.backup(folder, keep=2, progress=progress)

    config = fa.NodeConfig(data=tmp_path / "data", listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([]), config) as node, fa.sync.connect(node.address) as remote:
        made = [
            node.client.backup(folder, progress=progress),
            remote.backup(str(folder), progress=progress),
            asyncio.run(from_asyncio(node.address)),
        ]
    assert threads == [threading.current_thread()] * 3
    kept = {backup.name for backup in list_backups(open_store(folder)).backups}
    assert kept == {backup.name for backup in made[1:]}
