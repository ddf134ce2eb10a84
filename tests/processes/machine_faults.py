"""A machine with ``--cores`` lives through faults that a seed chooses.

It founds a cluster or joins up to two other nodes, serves, restarts with another number of cores,
and stops or leaves. Its processes are real. The other nodes run in the test's own process, which is
cheaper. The seed decides the faults and their moments, but timing still varies between runs.

``python -m tests.processes.machine_faults FIRST COUNT`` runs a range of seeds, continues after
failures, and keeps the folders of those that fail.
"""

# ruff: noqa: T201

import gc
import json
import logging
import os
import shutil
import signal
import socket
import sys
import tempfile
import time
import traceback
from contextlib import AsyncExitStack, contextmanager, suppress
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from random import Random

import trio

import flowactor as fa
from flowactor.cli.cores.supervisor import ECHO_SECONDS
from flowactor.transport.addresses import parse_address, shifted
from tests.processes import fragile
from tests.processes.machines import Machine, Sales, free_ports, has_ended, settled, until
from tests.processes.nodes import ROOT
from tests.processes.outside import FOLDER
from tests.processes.warm import warm_starter

STOP_SECONDS = 30
"""The documented 15 seconds, with a margin for a busy computer."""
LEAVE_SECONDS = 60
SLOTS_PER_MOVE = 512
"""With the default, moving slots takes most of the CPU time of a seed."""
NOTES = "notes.txt"
"""An operator's file in the directory of each process."""
FAULTS = {
    "join": ("kill", "suspend", "port", "port", "lifespan"),
    "serve": ("kill", "suspend", "broken code"),
    "rest": ("port", "forget", "forget", "nest", "swap"),
    "change": ("kill", "suspend", "kill supervisor"),
    "end": ("kill", "kill", "hang", "restarting", "second signal"),
}


@dataclass(frozen=True)
class Plan:
    """``faults`` has the fault of some phases; ``others`` is the number of other machines."""

    others: int
    cores: tuple[int, int]
    leaves: bool
    faults: dict[str, str]

    @classmethod
    def draw(cls, random):
        others, cores = random.choice((0, 1, 1, 2)), random.choice(((2, 1), (2, 2), (2, 3), (3, 2)))
        phases = random.sample(list(FAULTS), 3)
        faults = {phase: random.choice(FAULTS[phase]) for phase in FAULTS if phase in phases}
        return cls(others, cores, bool(others) and random.random() < 0.8, faults)


def cores_starter():
    return warm_starter(ROOT, "tests.processes.warm_cores")


def tree(path):
    """Everything at and below a path, with the digests of the files. Merely reading a database
    changes its index in ``-shm``.
    """
    found = (path, *path.rglob("*")) if path.exists() else ()
    return {
        x: x.is_file() and x.suffix != ".db-shm" and sha256(x.read_bytes()).hexdigest()
        for x in found
    }


def assert_same(before, after):
    changed = sorted(x for x in {*before, *after} if before.get(x) != after.get(x))
    assert not changed, f"these files have changed: {changed}"


def send(pid, number):
    with suppress(ProcessLookupError):
        os.kill(pid, number)


class Life:
    """One seed."""

    def __init__(self, seed, folder, starter):
        self.random, self.folder = Random(seed), folder
        self.plan = Plan.draw(self.random)
        self.sales = Sales(folder, sellers=1, pause_seconds=0.5)
        self.machine = Machine(folder, "machine")
        self.machine.starter = starter
        self.others, self.kept, self.suspended = [], {}, []
        self.cores, self.options = self.plan.cores[0], ["--app", f"{fragile.__name__}:app"]

    async def run(self):
        async with AsyncExitStack() as stack:
            stack.callback(self._clean_up)
            for number in range(self.plan.others):
                seeds = tuple(other.address for other in self.others)
                place = {"data": self.folder / f"other-{number}", "listen": "127.0.0.1:0"}
                config = fa.NodeConfig(**place, bootstrap=not seeds, join=seeds)
                self.others.append(await stack.enter_async_context(fa.Node(fragile.app, config)))
            if self.others:
                self.client = self.others[0].client
                self.options += ["--join", self.others[0].address]
                await settled(self.client, len(self.others), 1, len(self.others))
                await self.client.cluster.configure(slots_per_move=SLOTS_PER_MOVE)
            else:
                self.options += ["--bootstrap"]
            await self._join()
            if not self.others:
                self.client = await stack.enter_async_context(fa.connect(self.machine.listen))
                await self.client.cluster.configure(slots_per_move=SLOTS_PER_MOVE)
            async with self.sales.running(self.client):
                await self._settle()
                await self._serve()
                await self._rest()
                await self._change()
                await self._end()
            await self.sales.check(self.client, was_suspended=bool(self.suspended))
        assert_same(self.kept, {path: tree(path).get(path) for path in self.kept})
        for line in self.machine.log_text().split("\n")[:-1]:
            assert line.startswith("{") and json.loads(line), f"a torn line: {line}"  # noqa: PT018

    def _clean_up(self):
        for pid in self.suspended:
            if not has_ended(pid):
                send(pid, signal.SIGCONT)
        self.machine.close()

    # -- the phases -------------------------------------------------------------------------------

    async def _join(self):
        """A start that fails leaves the cluster and the disk as they were."""
        fault = self.plan.faults.get("join")
        if fault == "port":
            with self._port_taken():
                await self._refused({4})
        elif fault == "lifespan":
            with self._file(fragile.FIXED_PORT, str(parse_address(free_ports())[1])):
                await self._refused({1, 4, 5})
        self._spawn()
        await self._strike(fault)
        await self._ready()

    async def _serve(self):
        """The command outlives each of its processes, even if they cannot start for a while."""
        fault = self.plan.faults.get("serve")
        if fault == "broken code":
            with self._file(fragile.BROKEN):
                await self._strike("kill")
                await self._while_alive(lambda: "half of the files" in self.machine.log_text())
        await self._strike(fault)
        await self.sales.more()
        await self._settle()
        for path in self.machine.data.glob("core-*") if self.random.random() < 0.5 else ():
            (path / NOTES).write_text("do not delete")
            self.kept |= tree(path / NOTES)
        assert await self._stop(STOP_SECONDS) == 0

    async def _rest(self):
        """While the machine is down, the operator makes a mistake, and corrects it."""
        fault, data = self.plan.faults.get("rest"), self.machine.data
        own = data / f"core-{self.random.randint(2, self.cores)}"
        away = self.folder / own.name
        if fault == "port":
            with self._port_taken():
                await self._refused({4})
        elif fault == "swap":
            wrong = data / "core-9"
            own.rename(wrong)
            await self._refused({4})
            wrong.rename(own)
        elif fault == "nest":
            own.rename(away)
            own.mkdir()
            shutil.move(away, own)
            await self._refused({4})
            (own / own.name).rename(away)
            away.replace(own)
        elif fault == "forget":
            own.rename(away)
            await self._start_without(own)
            was_moved_to = Path(shutil.move(away, own))  # like mv, it moves into a directory
            if was_moved_to != own:
                self.kept.pop(own / NOTES, None)
                self.kept |= tree(was_moved_to)

    async def _start_without(self, missing):
        """Only with three machines do the groups have a majority without the directory."""
        if len(self.others) < 2:
            await self._refused({4}, may_have_run=bool(self.others))
            assert not missing.exists(), "the refused start has created the missing directory"
            return
        self._spawn()
        await self._ready()
        await self._while_alive((missing / "log.db").exists)
        await self._settle()
        assert await self._stop(STOP_SECONDS) == 0

    async def _change(self):
        """Surplus processes hand over their data, and then delete their own files."""
        fault, before = self.plan.faults.get("change"), self.cores
        self.cores = self.plan.cores[1]
        self.options += ["--leave"] * self.plan.leaves
        self._spawn()
        await self._strike(fault, max(before, self.cores))
        await self._ready()
        await self._settle()
        surplus = self.machine.data / f"core-{self.cores + 1}"
        await self._while_alive(lambda: not (surplus / "identity.db").exists())
        await self._while_alive(lambda: {*tree(surplus)} <= {surplus, *self.kept})
        await self.sales.more()

    async def _end(self):
        """The command always ends. With ``--leave``, code 0 means that the machine has left."""
        fault, machine = self.plan.faults.get("end"), self.machine
        victim = machine.process_of(self.random.randrange(self.cores)) or machine.running.pid
        if victim == machine.running.pid and fault != "second signal":
            fault = None  # it has no supervisor
        if fault == "hang":
            self._suspend(victim)
        elif fault == "restarting":
            send(victim, signal.SIGKILL)
            await trio.sleep(self.random.uniform(0, 0.2))
        machine.send(signal.SIGTERM)
        await trio.sleep(self.random.uniform(0.005, 0.05))
        if fault == "kill":
            send(victim, signal.SIGKILL)
        elif fault == "second signal":
            await trio.sleep(ECHO_SECONDS)
            machine.send(signal.SIGTERM)
        code = await self._wait_end(LEAVE_SECONDS if self.plan.leaves else STOP_SECONDS)
        assert code in ({0, 3, 5} if fault else {0}), f"exit code {code}"
        if self.plan.leaves and code == 0:
            with trio.move_on_after(5):  # this node may learn it a moment later
                await until(self._has_left)
            assert self._has_left(), "exit code 0, but the machine has not left"
        elif self.plan.leaves:
            await self._finish_leaving()
        elif len(self.others) < 2:
            self._spawn()
            await self._ready()

    async def _finish_leaving(self):
        """With the same directory, a machine can always complete what was interrupted."""
        for _ in range(3):
            if self._has_left():
                return
            self._spawn()
            await until(lambda: self.machine.is_ready or not self.machine.is_alive)
            await self._stop(LEAVE_SECONDS)
        assert self._has_left(), "the machine cannot leave any more"

    # -- faults -----------------------------------------------------------------------------------

    async def _strike(self, fault, processes=None):
        """Hit a process after some time, or after some lines of the log, which come in bursts."""
        if fault not in {"kill", "suspend", "kill supervisor"}:
            return
        machine, random = self.machine, self.random
        index, lines = random.randrange(processes or self.cores), random.choice((0, 1, 3, 6, 10))
        seconds, pause = random.uniform(0, 0.05 if lines else 0.3), random.uniform(0.5, 4)
        wanted = machine.log_text().count("\n") + lines
        await self._while_alive(lambda: machine.process_of(0))
        with trio.move_on_after(1 if machine.is_ready else 6):
            while machine.log_text().count("\n") < wanted:  # noqa: ASYNC110
                await trio.sleep(0.01)
        await trio.sleep(seconds)
        if fault == "kill supervisor":
            children = machine.processes()
            machine.kill()
            await until(lambda: all(map(has_ended, children)))
            self._spawn()
        elif (pid := machine.process_of(index)) and fault == "kill":
            send(pid, signal.SIGKILL)
            await until(lambda: pid not in machine.processes())
        elif pid:
            self._suspend(pid)
            await trio.sleep(pause)
            send(pid, signal.SIGCONT)

    def _suspend(self, pid):
        self.suspended.append(pid)
        send(pid, signal.SIGSTOP)

    def _port_taken(self):
        address = shifted(self.machine.listen, self.random.randint(0, self.cores - 1) or 1)
        return socket.create_server(parse_address(address))

    @contextmanager
    def _file(self, name, content=""):
        (self.folder / name).write_text(content)
        yield
        (self.folder / name).unlink()

    # -- the machine ------------------------------------------------------------------------------

    def _spawn(self):
        self.machine.more = self.options
        self.machine.configure(self.cores).spawn()

    async def _refused(self, codes, *, may_have_run=False):
        """Start in vain. Only if the cluster must be asked first may the files have changed."""
        files, members = tree(self.machine.data), self._members()
        self._spawn()
        code = await self._wait_end(LEAVE_SECONDS)
        assert code in codes, f"exit code {code}"
        assert self._members() == members, "the failed start has changed the members"
        if not may_have_run:
            assert_same(files, tree(self.machine.data))

    def _members(self):
        nodes = self.others[0].controller.topology.nodes if self.others else {}
        return {node.id for node in list(nodes.values()) if not node.state.is_gone}

    def _has_left(self):
        return len(self._members()) == len(self.others)

    async def _while_alive(self, condition):
        await until(lambda: condition() or not self.machine.is_alive)
        assert self.machine.is_alive, f"it ended with code {self.machine.running.poll()}"

    async def _ready(self):
        await self._while_alive(lambda: self.machine.is_ready)

    async def _settle(self):
        """Wait until the cluster has its shape, and each process says that it is ready."""
        others = len(self.others)
        await settled(self.client, others + self.cores, self.cores, others + 1)
        with trio.fail_after(LEAVE_SECONDS):
            while not await self._is_ready():  # noqa: ASYNC110
                await trio.sleep(0.4)

    async def _is_ready(self):
        assert self.machine.is_alive, f"it ended with code {self.machine.running.poll()}"
        with suppress(fa.Unavailable, fa.DeadlineExceeded):
            async with fa.connect(self.machine.listen) as client:
                return not (await client.cluster.check_ready()).reasons
        return False

    async def _stop(self, seconds):
        self.machine.send(signal.SIGTERM)
        return await self._wait_end(seconds)

    async def _wait_end(self, seconds):
        with trio.move_on_after(seconds):
            await until(lambda: not self.machine.is_alive)
        return self.machine.wait_end(0)


def main(first, count, starter):
    """Returns the number of seeds that have failed."""
    failed = []
    gc.freeze()
    for seed in range(first, first + count):
        folder, began = Path(tempfile.mkdtemp(prefix=f"machine-{seed}-")), time.monotonic()
        os.environ[FOLDER] = str(folder)
        form = "%(asctime)s %(message)s"
        logging.basicConfig(filename=folder / "others.log", format=form, level="INFO", force=True)
        life = Life(seed, folder, starter)
        try:
            trio.run(life.run)
        except Exception:  # noqa: BLE001
            failed.append(seed)
            (folder / "error.txt").write_text(traceback.format_exc())
        else:
            shutil.rmtree(folder)
        outcome = f"FAILED, see {folder}" if seed in failed else "ok"
        print(
            f"seed {seed}: {outcome} in {time.monotonic() - began:.0f} s; {life.plan}", flush=True
        )
    print(f"{count - len(failed)} of {count} seeds are clean; failed: {failed}")
    return len(failed)


if __name__ == "__main__":
    with cores_starter() as warm:
        sys.exit(bool(main(int(sys.argv[1]), int(sys.argv[2]), warm)))
