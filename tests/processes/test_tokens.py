"""Nodes with ``--tokens`` as real processes: an upgrade, and a machine with several cores."""

import tarfile

import pytest
import trio

import flowactor as fa
from flowactor.limits import LEVEL
from tests.processes.addresses import free_addresses
from tests.processes.nodes import ROOT, NodeProcess
from tests.released.releases import archive_of
from tests.security.token_files import token_file

pytestmark = [pytest.mark.processes, pytest.mark.long]

APP = "tests.processes.flows:app"


async def wait_for_level(address, level):
    with trio.fail_after(60):
        async with fa.connect(address, token="reader") as client:
            while (await client.cluster.view()).level < level:  # noqa: ASYNC110
                await trio.sleep(0.1)


async def test_a_rolling_upgrade_needs_no_new_options(tmp_path):
    """An old node joins an upgraded one without a token, and afterwards all confirm each other."""
    addresses = free_addresses(3)
    common = ["--tokens", str(token_file(tmp_path)), "--app", APP]
    nodes = [
        NodeProcess(
            ["--listen", address, "--data", str(tmp_path / str(number)), *common]
            + (["--join", addresses[0]] if number else ["--bootstrap"]),
            tmp_path / f"{number}.log",
        )
        for number, address in enumerate(addresses)
    ]

    async def restart(number, folder):
        """Start a node with the code in a folder, write through it, and return the level."""
        node = nodes[number]
        if node.is_alive:
            node.stop()
        node.environment = {"PYTHONPATH": f"{folder}:{ROOT}", "PYTHONSAFEPATH": "1"}
        node.start()
        async with fa.connect(addresses[number], token="operator") as client:
            await client.variable("last", int).set(number)
            return (await client.cluster.view()).level

    old, new = tmp_path / "released", ROOT
    with tarfile.open(archive_of("0.9.0")) as archive:
        archive.extractall(old, filter="data")
    try:
        for number, version in ((0, old), (1, old), (0, new), (2, old), (1, new)):
            assert await restart(number, version) < LEVEL
        await restart(2, new)
        await wait_for_level(addresses[0], LEVEL)
        assert await restart(0, new) == LEVEL
    finally:
        for node in nodes:
            node.close()
    assert "not confirmed" not in "".join(node.log_text() for node in nodes)


async def test_the_processes_of_a_machine_need_no_token(tmp_path):
    """The second process joins the first, and a client still needs a token at either port."""
    options = ["--listen", "127.0.0.1:0", "--data", str(tmp_path / "data"), "--bootstrap"]
    options += ["--cores", "2", "--tokens", str(token_file(tmp_path)), "--app", APP]
    node = NodeProcess(options, tmp_path / "log")
    try:
        node.start()
        async with fa.connect(node.ready["address"], token="reader") as client:
            first, second = (await client.cluster.view()).nodes
        for process in (first, second):
            async with fa.connect(process.address) as client:
                with pytest.raises(fa.Forbidden, match="requires a token"):
                    await client.list()
        assert node.stop() == 0
    finally:
        node.close()
