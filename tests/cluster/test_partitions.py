"""Network partitions: the minority commits nothing and serves no stale data, the majority
continues.
"""

import pytest
import trio

import flowactor as fa
from flowactor.observability.events import LeaderChanged, RunEnded
from tests.cluster.harness import OUTSIDE, cluster
from tests.cluster.workflows import Chain


@fa.workflow(version=1)
class Noted:
    def __init__(self) -> None:
        self.text = ""

    async def run(self) -> None:
        await fa.sleep_forever()

    @fa.signal
    def note(self, text: str) -> None:
        self.text = text

    @fa.query
    def latest(self) -> str:
        return self.text


APP = fa.App([Chain, Noted])
silent = pytest.mark.parametrize("silent", [True, False], ids=["silent", "broken"])


@pytest.mark.long
async def test_timeout_without_a_leader_names_the_cause(tmp_path, autojump_clock):
    """Changes, starts and reads at a node that knows no leader fail with an error that says which
    nodes to check.
    """
    async with cluster(tmp_path, APP) as c:
        alone = next(number for number in c.running if number != c.leader())
        c.isolate(alone)
        await c.until(lambda: not c.node(alone).group.leader, "it knows no leader")
        client = fa.Client(c.client(alone)._sender._channel, request_timeout=5)
        others = ", ".join(str(number) for number in c.running if number != alone)
        text = (
            f"^node {alone} knows no leader of group 1, and hears nothing from {others} among its 3"
            " members; check that these nodes are running"
        )
        with pytest.raises(fa.DeadlineExceeded, match=text):
            await client.start(Noted.run)
        with pytest.raises(fa.DeadlineExceeded, match=text):
            await client.variable("limit", int).set(1)
        with pytest.raises(fa.Unavailable, match=text):
            await client.get_handle("nobody").describe()


@pytest.mark.long
@silent
async def test_minority_leader_serves_nothing_stale(tmp_path, autojump_clock, silent):
    """A leader that is cut off from its followers accepts no write and no linearizable read, while
    the others elect a new leader and continue. After the partition all states are equal.
    """
    async with cluster(tmp_path, APP) as c:
        old = c.leader()
        variable = c.client(old).variable("limit", int)
        await variable.set(1)
        c.isolate(old, silent=silent)
        await c.until(lambda: c.leader() not in {0, old}, "another leader")
        await c.client(c.leader()).variable("limit", int).set(2)

        lonely = fa.Client(c.client(old)._sender._channel, request_timeout=5)
        with pytest.raises((fa.Unavailable, fa.DeadlineExceeded)):
            await lonely.variable("limit", int).get()
        with pytest.raises((fa.Unavailable, fa.DeadlineExceeded)) as caught:
            await lonely.variable("limit", int).set(3)
        assert not caught.value.outcome_unknown, "not even a session could be opened"
        with pytest.raises((fa.Unavailable, fa.DeadlineExceeded)):
            await lonely.list()
        assert not c.node(old).group.is_leader, "it has stepped down"

        c.heal()
        assert await variable.get() == 2
        await variable.set(4)
        assert await c.client(c.leader()).variable("limit", int).get() == 4
        await c.converge()


@pytest.mark.long
@silent
async def test_write_through_a_partition_happens_once(tmp_path, autojump_clock, silent):
    """A write to a leader that is cut off is repeated after the partition, and applied once."""
    async with cluster(tmp_path, APP) as c:
        old = c.leader()
        other = next(number for number in c.running if number != old)
        counter = c.client(old).variable("counter", int)
        assert await counter.set(1) == 1
        c.isolate(old, silent=silent)
        versions: list[int] = []

        async def write() -> None:
            versions.append(await counter.set(2))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            await c.until(lambda: c.leader() not in {0, old}, "another leader")
            c.heal()
        held = await c.client(other).variable("counter", int).read()
        assert versions == [2]
        assert (held.value, held.version) == (2, 2)


@pytest.mark.long
async def test_no_commit_without_quorum(tmp_path, autojump_clock):
    """Without its followers a leader commits nothing. When one follower is back the run continues,
    and no recorded step is executed again.
    """
    async with cluster(tmp_path, APP) as c:
        leader = c.leader()
        run = await c.client(leader).start(Chain.run, 20)
        await c.until(lambda: OUTSIDE.count("count") == 5, "five steps")
        followers = [number for number in c.running if number != leader]
        c.kill(*followers)
        await c.dead(*followers)
        group = c.node(leader).group
        before = group.progress().commit_index
        await trio.sleep(10)
        assert group.progress().commit_index <= before + 1, (
            "at most the entry that both had acknowledged"
        )
        assert not c.seen(RunEnded)
        assert OUTSIDE.count("count") <= 6
        await c.start(followers[0])
        again = c.client(followers[0]).get_handle(run.id, result_type=int)
        assert await again.result() == sum(range(20))
        assert len(OUTSIDE.keys("count")) == 20
        assert OUTSIDE.count("count") <= 21
        await c.start(followers[1])
        await c.settle()
        await c.converge()


@pytest.mark.long
async def test_stopped_leader_is_replaced(tmp_path, autojump_clock):
    """If a follower stops, the leader stays. If the leader stops, another one has all committed
    data, and the run continues.
    """
    async with cluster(tmp_path, APP) as c:
        leader = c.leader()
        follower = next(number for number in c.running if number != leader)
        await c.client(follower).variable("kept", str).set("data")
        run = await c.client(leader).start(Chain.run, 30)
        await c.until(lambda: OUTSIDE.count("count") >= 3, "three steps")
        await c.stop(follower)
        await trio.sleep(3)
        assert c.leader() == leader
        await c.start(follower)
        await c.settle()
        await c.stop(leader)
        await c.until(lambda: c.leader() not in {0, leader}, "another leader")
        assert await c.client(follower).variable("kept", str).get() == "data"
        again = c.client(follower).get_handle(run.id, result_type=int)
        assert await again.result() == sum(range(30))
        assert len(OUTSIDE.keys("count")) == 30


@pytest.mark.long
async def test_returning_follower_does_not_depose_the_leader(tmp_path, autojump_clock):
    """A follower that returns after a long partition catches up in the leader's term."""
    async with cluster(tmp_path, APP) as c:
        leader, changes = c.leader(), len(c.seen(LeaderChanged))
        away = next(number for number in c.running if number != leader)
        c.isolate(away)
        await trio.sleep(20)
        assert await c.client(leader).execute(Chain.run, 3) == 3
        c.heal()
        await c.settle()
        await c.converge()
        assert c.leader() == leader
        others = [
            event
            for event in c.seen(LeaderChanged)[changes:]
            if event.group == 1 and event.leader not in {0, leader}
        ]
        assert others == []


@pytest.mark.long
async def test_followers_need_no_connection_to_each_other(tmp_path, autojump_clock):
    """Two followers that cannot reach each other both follow the leader."""
    async with cluster(tmp_path, APP) as c:
        leader = c.leader()
        one, two = [number for number in c.running if number != leader]
        c.wires.cut([f"memory:{one}"], [f"memory:{two}"])
        for number in (one, two, leader):
            assert await c.client(number).execute(Chain.run, 3) == 3
        assert c.leader() == leader
        c.heal()


@pytest.mark.long
async def test_deaf_leader_is_replaced(tmp_path, autojump_clock):
    """Rule *check_quorum_steps_down*: a leader that can send but not receive steps down, and does
    not disturb the election of another one. After the partition it follows.
    """
    async with cluster(tmp_path, APP) as c:
        deaf = c.leader()
        others = [number for number in c.running if number != deaf]
        c.silence(others, [deaf])
        run = await c.client(others[0]).start(Chain.run, 10)
        assert await run.result() == 45
        assert c.leader() != deaf
        assert not c.node(deaf).group.is_leader
        terms = c.node(others[0]).group.status.term
        await trio.sleep(20)
        assert c.node(others[0]).group.status.term == terms, "its campaigns do not raise the term"
        c.heal()
        await c.converge()
        assert await c.client(deaf).get_handle(run.id).result() == 45


@pytest.mark.long
async def test_mute_leader_is_replaced(tmp_path, autojump_clock):
    """A leader that can receive but not send is replaced, and follows the new leader."""
    async with cluster(tmp_path, APP) as c:
        mute = c.leader()
        others = [number for number in c.running if number != mute]
        c.silence([mute], others)
        run = await c.client(others[0]).start(Chain.run, 10)
        assert await run.result() == 45
        await c.until(lambda: c.node(mute).group.leader == c.leader(), "it follows the new leader")
        assert c.leader() in others
        c.heal()
        await c.converge()


@pytest.mark.long
async def test_deposed_leader_serves_no_runs(tmp_path, autojump_clock):
    """A leader that does not know yet that it was replaced refuses to describe, list and query
    runs, because the others may have changed them.
    """
    async with cluster(tmp_path, APP) as c:
        old = c.leader()
        run = await c.client(old).start(Noted.run, id="noted")
        await run.signal(Noted.note, "before")
        await c.converge()
        c.isolate(old)
        await c.until(lambda: c.leader() not in {0, old}, "another leader")
        elsewhere = c.client(c.leader()).get_handle("noted")
        await elsewhere.signal(Noted.note, "after")
        assert await elsewhere.query(Noted.latest) == "after"
        lonely = fa.Client(c.client(old)._sender._channel, request_timeout=3)
        seen = lonely.get_handle("noted")
        for ask in (
            seen.describe,
            seen.history,
            lambda: seen.query(Noted.latest),
            lambda: seen.signal(Noted.note, "lost"),
            lonely.list,
        ):
            with pytest.raises((fa.Unavailable, fa.DeadlineExceeded)):
                await ask()
        c.heal()
        assert await c.client(old).get_handle("noted").query(Noted.latest) == "after"


@pytest.mark.long
async def test_runs_survive_flapping_connections(tmp_path, autojump_clock):
    """Connections are cut and restored twelve times. All runs return the right result, every step
    is recorded once, and all states are equal in the end.
    """
    async with cluster(tmp_path, APP) as c:
        runs = [await c.client(n).start(Chain.run, 40, id=f"run-{n}") for n in (1, 2, 3)]
        for number in range(12):
            c.isolate(1 + number % 3, silent=number % 2 == 0)
            await trio.sleep(0.3 + 0.2 * (number % 5))
            c.heal()
            await trio.sleep(0.4)
        for run in runs:
            assert await run.result() == sum(range(40))
            completed = [e.detail for e in await run.history() if e.kind == "step_completed"]
            assert len(completed) == len(set(completed)) == 40
        await c.settle()
        await c.converge()
        assert len(OUTSIDE.keys("count")) == 120
        assert all(member.failure is None for member in c.members.values())


@pytest.mark.long
@pytest.mark.parametrize("rounds", [6])
async def test_leader_kill_loop(tmp_path, autojump_clock, rounds):
    """The leader is killed repeatedly under load. No acknowledged write is lost, every run returns
    the right result, and no step is executed more often than it had attempts.
    """
    async with cluster(tmp_path, APP) as c:
        written = 0
        runs = []
        for round_ in range(rounds):
            for number in c.running:
                runs.append(await c.client(number).start(Chain.run, 8, id=f"{round_}-{number}"))
                await c.client(number).variable(f"key {written}", int).set(written)
                written += 1
            await trio.sleep(0.12 * (1 + round_ % 3))
            leader = await c.settle()
            c.kill(leader)
            await c.dead(leader)
            await c.until(c.leader, "another leader")
            await c.start(leader)
            await c.settle()
        client = c.client(1)
        for run in runs:
            assert await client.get_handle(run.id, result_type=int).result() == 28
        for number in range(written):
            assert await client.variable(f"key {number}", int).get() == number
        for key in OUTSIDE.keys("count"):
            attempts = [attempt for _, attempt, of in OUTSIDE.done if of == key]
            assert len(attempts) <= max(attempts)
        assert len(OUTSIDE.keys("count")) == 8 * len(runs)
        await c.converge()
