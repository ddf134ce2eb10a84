"""The actors of variables: updaters take turns, and idle actors end."""

from contextlib import AsyncExitStack

import pytest
import trio

import flowactor as fa
from flowactor.cluster.runs.variable_actors import VariableActors
from flowactor.limits import UPDATE_TURN_SECONDS
from flowactor.machine.replies import Written
from flowactor.machine.requests import WriteVariable
from flowactor.protocol.requests import Request
from tests.cluster.harness import Cluster, cluster

APP = fa.App([])


class Increment:
    """The function of an update. Each call is followed by one write."""

    def __init__(self) -> None:
        self.calls = 0

    def __call__(self, value: int | None) -> int:
        self.calls += 1
        return (value or 0) + 1


def actors(c: Cluster, number: int) -> VariableActors:
    return c.node(number)._assembly.runtimes[1].variables


def remote(c: Cluster, name: str, *numbers: int, **options):
    addresses = ",".join(c.members[number].address for number in numbers)
    return fa.connect(addresses, transport=c.wires.transport(name), **options)


async def update_all(clients, function) -> None:
    async with trio.open_nursery() as nursery:
        for client in clients:
            nursery.start_soon(client.variable("v", int).update, function)


async def take_turn(client: fa.Client, ticket: str = "stuck") -> None:
    """Begin an update that never writes, as a client does that hangs or dies."""
    await client._sender.begin_update("v", ticket)


@pytest.mark.parametrize(
    ("connections", "updates"),
    [
        (0, 20),
        pytest.param(1, 50, marks=pytest.mark.long),
        pytest.param(20, 100, marks=pytest.mark.long),
    ],
)
async def test_each_update_takes_one_write(tmp_path, autojump_clock, connections, updates):
    """Concurrent updates through one follower do not conflict, from local or remote clients."""
    async with cluster(tmp_path, APP) as c, AsyncExitStack() as stack:
        node, increment = c.leader() % 3 + 1, Increment()
        clients = [
            await stack.enter_async_context(remote(c, f"client {number}", node))
            for number in range(connections)
        ] or [c.client(node)]
        await update_all(clients * (updates // len(clients)), increment)
        assert (await c.client(1).variable("v", int).get(), increment.calls) == (updates, updates)
        assert not clients[0]._sender._updaters


@pytest.mark.long
async def test_updates_through_all_nodes(tmp_path, autojump_clock):
    """No update is lost, and each one conflicts with at most one updater on every other node."""
    async with cluster(tmp_path, APP) as c:
        increment = Increment()
        await update_all([c.client(number) for number in c.running] * 20, increment)
        assert await c.client(1).variable("v", int).get() == 60
        assert increment.calls <= 3 * 60


@pytest.mark.long
@pytest.mark.parametrize(("stuck", "turns"), [(1, 1), (100, 7)])
async def test_stuck_updaters_lose_their_turn(tmp_path, autojump_clock, stuck, turns):
    """The delay grows with the logarithm of their number, and their late writes are refused."""
    async with cluster(tmp_path, APP, 1) as c, trio.open_nursery() as nursery:
        client, started = c.client(1), trio.current_time()
        for number in range(stuck):
            nursery.start_soon(take_turn, client, str(number))
        await trio.sleep(0.01)
        assert await client.variable("v", int).update(Increment()) == 1
        assert trio.current_time() - started <= turns * UPDATE_TURN_SECONDS + 0.05
        assert not await client.variable("v", int).compare_and_set(0, 99)


@pytest.mark.long
async def test_a_frozen_client_delays_others_once(tmp_path, autojump_clock):
    """A client that stops responding with many updates in progress has few places in the queue."""
    async with cluster(tmp_path, APP, 1) as c, remote(c, "frozen", 1) as frozen:
        increment = Increment()

        def freeze(value):
            c.wires.cut(["frozen"], [c.members[1].address])
            return increment(value)

        async with trio.open_nursery() as nursery:
            for _ in range(50):
                nursery.start_soon(frozen.variable("v", int).update, freeze)
            await c.until(lambda: increment.calls)
            started = trio.current_time()
            await update_all([c.client(1)] * 50, increment)
            assert trio.current_time() - started < 3 * UPDATE_TURN_SECONDS
            assert increment.calls <= 55
            nursery.cancel_scope.cancel()
        c.heal()


@pytest.mark.long
@pytest.mark.parametrize("is_remote", [False, True])
async def test_failed_and_cancelled_updaters_delay_nobody(tmp_path, autojump_clock, is_remote):
    """An updater gives up its turn when its function raises, and its place when it is cancelled."""
    async with cluster(tmp_path, APP, 1) as c, remote(c, "client", 1) as connected:
        variable = (connected if is_remote else c.client(1)).variable("v", int)
        started = trio.current_time()
        for _ in range(3):
            with pytest.raises(ZeroDivisionError):
                await variable.update(lambda _: 1 // 0)
        await take_turn(c.client(1))
        with trio.move_on_after(0.01) as waiting:
            await variable.update(Increment())
        assert waiting.cancelled_caught
        await trio.sleep(0.01)
        await variable.set(10)  # this ends the turn
        assert await variable.update(Increment()) == 11
        assert trio.current_time() - started < UPDATE_TURN_SECONDS / 2


@pytest.mark.long
async def test_a_turn_does_not_expire_during_its_write(tmp_path, autojump_clock):
    """A slow commit does not cause conflicts."""
    async with cluster(tmp_path, APP) as c, trio.open_nursery() as nursery:
        node, calls = c.leader(), []
        await c.client(node).variable("v", int).set(0)
        await take_turn(c.client(node))
        waiter = actors(c, node).begin_update("v", "next")
        c.isolate(node)

        async def write():
            calls.append(await c.client(node).variable("v", int).compare_and_set(1, 1))

        nursery.start_soon(write)
        await trio.sleep(3 * UPDATE_TURN_SECONDS)
        assert not waiter.done
        c.heal()
        await waiter.wait()
        await c.until(lambda: calls == [True])


@pytest.mark.long
async def test_waiting_updaters_share_one_timeout(tmp_path, autojump_clock):
    """Without a majority, all updates fail after the request timeout, not one after another."""
    async with cluster(tmp_path, APP) as c, remote(c, "client", 1, request_timeout=2) as client:
        errors = []

        async def update():
            with pytest.raises((fa.Unavailable, fa.DeadlineExceeded)) as raised:
                await client.variable("v", int).update(Increment())
            errors.append(raised.value.outcome_unknown)

        c.isolate(1)
        with trio.fail_after(3):
            async with trio.open_nursery() as nursery:
                for _ in range(20):
                    nursery.start_soon(update)
        assert errors == [False] * 20
        c.heal()


@pytest.mark.long
async def test_updaters_fail_over(tmp_path, autojump_clock):
    """Updates that are waiting at a node continue at another node when the first one dies."""
    async with cluster(tmp_path, APP) as c, remote(c, "client", 1, 2) as client:
        increment = Increment()

        def crash_once(value):
            if value == 5:
                c.kill(1)
            return increment(value)

        await update_all([client] * 20, crash_once)
        assert await client.variable("v", int).get() == 20


@pytest.mark.long
async def test_a_write_that_arrives_twice(tmp_path, autojump_clock):
    """Both copies of a request get the one outcome."""
    async with cluster(tmp_path, APP, 1) as c:
        sender, answers = c.client(1)._sender, []
        await c.client(1).variable("v", int).set(1)
        request = Request(0, 1000, sender._session.id, 2, 2, WriteVariable("v", b"\x02"))

        async def send():
            answers.append(await sender._channel.request(request))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(send)
            nursery.start_soon(send)
        assert answers == [Written(2), Written(2)]


@pytest.mark.long
async def test_an_actor_lives_while_its_variable_is_in_use(tmp_path, autojump_clock):
    """Pending writes, watches and turns each keep an actor, and nothing is left afterwards."""
    async with cluster(tmp_path, APP) as c:
        client, in_use = c.client(1), actors(c, 1)
        for number in range(20):
            await client.variable(f"v{number}", int).set(1)
            await client.variable(f"v{number}", int).update(Increment())
            await client.variable(f"w{number}", int).read()
        await trio.sleep(UPDATE_TURN_SECONDS + 0.01)
        assert len(in_use) == 0
        async with trio.open_nursery() as nursery:
            watch = client.variable("watched", int).watch()
            await anext(watch)
            nursery.start_soon(anext, watch)
            await take_turn(client)
            await trio.sleep(0.01)
            c.isolate(1)
            nursery.start_soon(client.variable("written", int).set, 1)
            await trio.sleep(0.01)
            assert sorted(in_use._actors) == ["v", "watched", "written"]
            nursery.cancel_scope.cancel()
        await trio.sleep(UPDATE_TURN_SECONDS)
        assert (len(in_use), len(c.node(1).group._proposals)) == (0, 0)
        c.heal()
