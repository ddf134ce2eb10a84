"""Bursts of large values need a bounded amount of memory, and enter the log once."""

import tracemalloc
from dataclasses import dataclass, field

import pytest
import trio

import flowactor as fa
from flowactor.cluster.group import large_operations
from flowactor.cluster.runs import large_values, next_activation, replay_history
from flowactor.cluster.runs.pending_proposals import PendingProposals
from flowactor.cluster.user_code import InlineCode
from flowactor.limits import LARGE_BYTES_MIN, RESEND_SECONDS
from flowactor.machine import Machine
from flowactor.storage import DirectoryDisk
from flowactor.storage.workers import InlineWorker
from tests.cluster.group.stalling_disks import Stall, StallingWorker
from tests.cluster.harness import OUTSIDE, TrioClock, cluster
from tests.cluster.wires import WiredConnection

SIZE = 2 * LARGE_BYTES_MIN
LINE = fa.Queue("line", concurrency=1)


def value(number):
    return bytes([number]) * SIZE


@fa.step
async def produce_large(number: int) -> bytes:
    OUTSIDE.bump("produce")
    await OUTSIDE.gate("produce")
    return value(number)


@fa.workflow
async def fetches_large(number: int) -> bool:
    return await produce_large(number) == value(number)


@fa.workflow
class KeepsLarge:
    def __init__(self) -> None:
        self.seen: list[int] = []

    @fa.signal
    def add(self, data: bytes) -> None:
        self.seen.append(data[-1])

    async def run(self, data: bytes, signals: int) -> list[int]:
        await fa.wait_condition(lambda: len(self.seen) >= signals)
        return [data[-1], *self.seen]


@fa.actor
@dataclass
class Uploads:
    key: str
    seen: list[int] = field(default_factory=list)

    @fa.signal
    async def add(self, data: bytes) -> None:
        await produce_large(0)
        self.seen.append(data[-1])

    @fa.update
    def list_all(self) -> list[int]:
        return self.seen


APP = fa.App([fetches_large, KeepsLarge, Uploads], queues=[LINE], release=1)


@pytest.fixture(autouse=True)
def _small_limits(monkeypatch):
    """Two values may be in flight, and four may wait for the state file or for an activation."""
    for module in (large_operations, large_values, next_activation):
        monkeypatch.setattr(module, "LARGE_IN_FLIGHT_BYTES_MAX", 5 * SIZE // 2)
    monkeypatch.setattr(large_operations, "UNSTORED_BYTES_MAX", 4 * SIZE)
    monkeypatch.setattr(large_values, "RESULTS_WAITING_BYTES_MAX", 4 * SIZE)


def stalling(worker, stalls):
    """Return a disk factory on which the ``worker`` of each node in ``stalls`` can hang."""

    class Disk(DirectoryDisk):
        def worker(self, name):
            stall = stalls.get(int(name.split()[1])) if name.endswith(worker) else None
            return StallingWorker(stall) if stall else InlineWorker()

    return Disk


def log_bytes(c, number):
    return c.node(number)._replicas.writer.statistics().bytes


def write_values(nursery, client, count):
    for number in range(count):
        nursery.start_soon(client.variable(f"v{number}", bytes).set, value(number))


@pytest.mark.long
@pytest.mark.parametrize("through", ["leader", "follower"])
async def test_slow_commits_cause_no_copies(tmp_path, autojump_clock, through):
    """While disks hang, few results are in the log, and in the end each is there once."""
    stall = Stall()
    async with cluster(tmp_path, APP, disk=stalling("log", dict.fromkeys((1, 2, 3), stall))) as c:
        leader = c.leader()
        client = c.client(leader if through == "leader" else leader % 3 + 1)
        runs = [await client.start(fetches_large, number) for number in range(6)]
        await c.until(lambda: OUTSIDE.count("produce") == 6)
        stall.hangs = True
        OUTSIDE.open("produce")
        await trio.sleep(8)
        stall.release()
        assert log_bytes(c, leader) < 3 * SIZE
        assert [await run.result() for run in runs] == [True] * 6
        assert 6 * SIZE < log_bytes(c, leader) < 7 * SIZE


@pytest.mark.long
async def test_a_lost_large_operation_is_sent_again(tmp_path, autojump_clock):
    """Dropping repetitions does not lose an operation whose first copy never arrived."""
    async with cluster(tmp_path, APP) as c:
        follower = c.leader() % 3 + 1
        variable, group = c.client(follower).variable("v", bytes), c.node(follower).group
        await variable.set(b"")
        send, lost = group._send, []
        group._send = lambda peer, message: send(peer, message) if lost else lost.append(message)
        with trio.fail_after(5):
            await variable.set(value(1))
        assert len(lost[0].operations[0]) > SIZE


@pytest.mark.long
@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_the_log_waits_for_the_state_file(tmp_path, autojump_clock, role):
    """A node whose state file hangs applies only a few large entries, and causes no election."""
    stalls = {number: Stall() for number in (1, 2, 3)}
    async with cluster(tmp_path, APP, disk=stalling("state", stalls)) as c:
        leader = c.leader()
        slow, term = (
            leader if role == "leader" else leader % 3 + 1,
            c.node(leader).group.status.term,
        )
        stalls[slow].hangs = True
        async with trio.open_nursery() as nursery:
            write_values(nursery, c.client(leader), 16)
            await trio.sleep(5)
            machine = c.node(slow).group.machine
            applied = sum(machine.variable(f"v{number}").version for number in range(16))
            await c.client(leader).variable("small", int).set(1)
            stalls[slow].release()
        assert 4 <= applied <= 8
        await c.converge()
        assert c.node(leader).group.status.term == term


async def test_steps_wait_while_results_pile_up(tmp_path, autojump_clock, monkeypatch):
    """No step starts while too many bytes of results are not recorded."""
    monkeypatch.setattr(large_operations, "UNSTORED_BYTES_MAX", 0)  # no large operation passes
    async with cluster(tmp_path, APP, 1) as c:
        OUTSIDE.open("produce")
        runs = []
        for number in range(8):
            runs.append(await c.client(1).start(fetches_large, number))
            await trio.sleep(0.1)
        assert OUTSIDE.count("produce") == 4
        actors = c.node(1).instances._actors.values()
        assert sum(actor._proposed is not None for actor in actors) == 2
        monkeypatch.setattr(large_operations, "UNSTORED_BYTES_MAX", 4 * SIZE)
        assert [await run.result() for run in runs] == [True] * 8


@pytest.mark.long
async def test_arguments_of_queued_runs_stay_on_disk(tmp_path, autojump_clock):
    """They leave memory, a restart does not keep them, and each run still gets its own."""
    async with cluster(tmp_path, APP, 1) as c:
        for number in range(20):
            await c.client(1).start(
                KeepsLarge.run, value(number), int(not number), id=f"w{number}", queue=LINE
            )
        await trio.sleep(2)
        group = c.node(1).group
        events = [event for run in group.machine.runs.values() for event in run.inbox.values()]
        assert len(events) == 19
        assert not any(isinstance(event.arguments, bytes) for event in events)
        tracemalloc.start()
        restored = Machine((1,), group.state)
        kept, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        assert kept < 5 * SIZE
        assert peak < 19 * SIZE
        assert restored.digest() == group.machine.digest()
        await c.stop()
        await c.start()
        await c.client(1).get_handle("w0").signal(KeepsLarge.add, b"!")
        for number in range(1, 20):
            assert await c.client(1).get_handle(f"w{number}").result() == [number]


@pytest.mark.parametrize("needed", [1, 10], ids=["ends early", "reads all"])
async def test_a_backlog_of_signals_is_read_in_parts(tmp_path, autojump_clock, needed):
    """They arrive in order, and a run can end although its first activation lacks some of them."""
    async with cluster(tmp_path, APP, 1) as c:
        run = await c.client(1).start(KeepsLarge.run, b"\0", needed, delay=5)
        for number in range(1, 11):
            await run.signal(KeepsLarge.add, value(number))
        result = await run.result()
        assert result == list(range(len(result)))
        assert len(result) > needed
        assert c.node(1).group.machine.find("", run.run_id).position == (5 if needed == 10 else 1)


async def test_proposals_back_off(autojump_clock):
    """The interval between repetitions doubles up to a limit, and a new leader resets it."""
    times = []
    proposals = PendingProposals(lambda _: times.append(trio.current_time()), TrioClock())
    proposals.add("key", b"")
    for second in range(1, 27):
        await trio.sleep(1)
        proposals.repeat(0 if second == 25 else RESEND_SECONDS)
    assert times == [0, 1, 3, 7, 15, 23, 25, 26]


@pytest.mark.long
@pytest.mark.parametrize("through", ["leader", "follower"])
async def test_a_slow_network_causes_no_election(tmp_path, autojump_clock, monkeypatch, through):
    """Each large frame takes two seconds, and heartbeats wait behind it."""
    receive = WiredConnection.receive

    async def receive_slowly(connection):
        frame = await receive(connection)
        for _ in range(40 if len(frame) >= SIZE else 0):
            await trio.sleep(0.05)
            connection.on_progress()
        return frame

    monkeypatch.setattr(WiredConnection, "receive", receive_slowly)
    monkeypatch.setattr(WiredConnection, "on_progress", None, raising=False)
    async with cluster(tmp_path, APP) as c:
        leader = c.leader()
        term = c.node(leader).group.status.term
        async with trio.open_nursery() as nursery:
            for number in c.running:
                if (number == leader) == (through == "leader"):
                    write_values(nursery, c.client(number), 1)
        assert {c.node(number).group.status.term for number in c.running} == {term}


@pytest.mark.long
async def test_large_frames_do_not_hide_a_silent_leader(tmp_path, autojump_clock):
    """They may belong to another group, so they delay an election only for a few seconds."""
    async with cluster(tmp_path, APP) as c:
        leader, began = c.leader(), trio.current_time()
        c.isolate(leader)
        while c.leader() in (leader, 0) and trio.current_time() < began + 10:
            for number in set(c.running) - {leader}:
                c.node(number)._parts._on_receiving(leader)
            await trio.sleep(0.1)
        assert 5 <= trio.current_time() - began < 10
        c.heal()


async def test_a_replay_reads_few_large_rows_at_once(tmp_path, autojump_clock, monkeypatch):
    """The engine does nothing else while it reads a page of a history."""
    monkeypatch.setattr(replay_history, "PAGE_BYTES_MAX", 2 * SIZE)
    async with cluster(tmp_path, APP, 1) as c:
        run = await c.client(1).start(KeepsLarge.run, b"\0", 99)
        for number in range(10):
            await run.signal(KeepsLarge.add, value(number))
        await trio.sleep(2)
        pages = replay_history.HistoryPages(c.node(1).group, run.run_id, InlineCode())
        assert sum(len(row[-1]) for row in pages._page) < 3 * SIZE
        assert sum(map(len, pages)) > 10 * SIZE


async def test_an_actor_works_off_a_large_backlog(tmp_path, autojump_clock):
    """A handler gets the result of its step, although more messages wait than fit in with it."""
    async with cluster(tmp_path, APP, 1) as c:
        actor = c.client(1).get_actor(Uploads, "a")
        for number in range(6):
            await actor.signal(Uploads.add, value(number))
        OUTSIDE.open("produce")
        with trio.fail_after(10):
            assert await actor.update(Uploads.list_all) == list(range(6))
