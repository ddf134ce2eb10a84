"""``flowactor node --cores``: a machine that half fails is safe."""

import json
import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
import trio

import flowactor as fa
from tests.processes import fragile
from tests.processes.containers import NEW_CONTAINER, first_child
from tests.processes.machine_faults import STOP_SECONDS, Life, cores_starter
from tests.processes.machines import Machine, has_ended, sale, settled, until
from tests.processes.outside import FOLDER

pytestmark = [pytest.mark.processes, pytest.mark.long, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def warm():
    with cores_starter() as starter:
        yield starter


@pytest.fixture
def machine(tmp_path, monkeypatch, warm):
    monkeypatch.setenv(FOLDER, str(tmp_path))
    made = Machine(tmp_path, "machine", "--app", f"{fragile.__name__}:app")
    made.starter = warm
    yield made
    made.close()


@pytest.mark.parametrize("seed", range(100))
async def test_generated_faults(tmp_path, monkeypatch, warm, seed):
    """No file and no run is lost, a failed start changes nothing, and the exit codes are true."""
    monkeypatch.setenv(FOLDER, str(tmp_path))
    await Life(seed, tmp_path, warm).run()


@pytest.mark.parametrize("how", ["suspended", "keeps the GIL"])
async def test_a_hung_process_is_killed_if_the_others_need_its_slots(machine, how):
    """Until it is dead, it keeps them."""
    machine.more += ("--bootstrap", "--slots", "2")
    await machine.run(2)
    victim = machine.process_of(1)
    async with fa.connect(machine.listen, request_timeout=3) as client:
        await settled(client, processes=2, groups=2, voters=1)
        with suppress(fa.DeadlineExceeded, fa.Unavailable), trio.fail_after(60):
            while True:
                await (await client.start(fragile.hang.run, victim, how)).result(timeout=2)
        runs = []
        while not runs:  # half of the runs belong to the hung process
            with suppress(fa.DeadlineExceeded, fa.Unavailable):
                runs.append(await client.start(fragile.hang.run, 0, how))
        await runs[0].result(timeout=60)
        assert has_ended(victim)
        assert "other processes wait for its slots" in machine.log_text()
        await settled(client, processes=2, groups=2, voters=1)


async def test_a_machine_with_a_hung_process_can_be_restarted(machine, tmp_path):
    """It is safe to stop exactly while the other two machines are running."""

    def other(name, **how):
        return fa.Node(
            fragile.app, fa.NodeConfig(data=tmp_path / name, listen="127.0.0.1:0", **how)
        )

    async with other("first", bootstrap=True) as first:
        machine.more += ("--join", first.address)
        async with other("second", join=(first.address,)):
            await machine.run(2)
            await settled(first.client, processes=4, groups=2, voters=3)
            os.kill(machine.process_of(1), signal.SIGSTOP)
            async with fa.connect(machine.listen) as client:
                with trio.fail_after(30):
                    while (await client.cluster.check_safe_to_stop()).reasons:  # noqa: ASYNC110
                        await trio.sleep(0.5)
        async with fa.connect(machine.listen) as client:
            assert {1, 2} <= set((await client.cluster.check_safe_to_stop()).groups)
        machine.send(signal.SIGTERM)
        assert await trio.to_thread.run_sync(machine.wait_end, STOP_SECONDS) == 5


async def test_a_new_machine_stays_if_its_second_process_cannot_join(machine, tmp_path):
    """The first process votes by then, and the other node would have no majority without it."""
    config = fa.NodeConfig(data=tmp_path / "first", listen="127.0.0.1:0", bootstrap=True)
    async with fa.Node(fragile.app, config) as first:
        machine.more += ("--join", first.address)
        blocker = machine.data / "core-2" / "joining"
        blocker.mkdir(parents=True)  # the process cannot store its request
        await machine.run(2)
        await until(lambda: "is started again in 2 s" in machine.log_text())
        assert await first.client.execute(sale, "a") == "a"
        blocker.rmdir()
        await settled(first.client, processes=3, groups=2, voters=2)


async def test_a_reader_that_stalls_blocks_nothing_and_gets_whole_lines(machine):
    """While the pipe is full, a killed process is restarted. The lines exceed ``PIPE_BUF``."""
    machine.more += ("--bootstrap",)
    os.mkfifo(machine.log)
    reading = os.open(machine.log, os.O_RDONLY | os.O_NONBLOCK)
    await machine.run(2)
    async with fa.connect(machine.listen) as client:
        await settled(client, processes=2, groups=2, voters=1)
        for number in range(12):
            await client.execute(fragile.chat.run, 10, 6000, id=f"chat-{number}")
        os.kill(victim := machine.process_of(1), signal.SIGKILL)
        await until(lambda: machine.process_of(1) not in {victim, None})
    os.set_blocking(reading, True)
    machine.send(signal.SIGTERM)
    with os.fdopen(reading) as pipe:
        lines = [json.loads(line) for line in await trio.to_thread.run_sync(pipe.readlines)]
    assert {line["core"] for line in lines if "chat" in line.get("message", "")} == {1, 2}
    assert "ProcessEnded" in [line["event"] for line in lines]
    assert machine.wait_end(STOP_SECONDS) == 0


async def test_orphans_are_reaped_in_a_container(tmp_path):
    """Steps still get the exit codes of their own programs, and a signal still stops the node."""
    if (await trio.run_process([*NEW_CONTAINER, "true"], check=False)).returncode:
        pytest.skip("this user may not create a process namespace")

    def start(given):
        line = [*NEW_CONTAINER, sys.executable, "-m", "flowactor", *given.arguments]
        streams = {"stdout": given.stdout, "stderr": given.stderr}
        return subprocess.Popen(line, cwd=given.cwd, env=given.environment, **streams)

    node = Machine(tmp_path, "machine", "--app", f"{fragile.__name__}:app", "--bootstrap")
    node.starter = start
    try:
        await node.run(1)
        init = first_child(node.running)
        async with fa.connect(node.listen) as client:
            assert [await client.execute(fragile.leave_orphan.run) for _ in range(3)] == [7] * 3
        children = Path(f"/proc/{init}/task/{init}/children")
        await until(lambda: len(children.read_text().split()) == 1)
        os.kill(init, signal.SIGTERM)
        assert node.wait_end() == 0
        assert "NodeStopped" in node.log_text()
    finally:
        node.close()
