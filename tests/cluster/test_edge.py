"""Requests and answers of a node: queries, relays, pages of events, and slow clients."""

import tracemalloc
from random import Random

import pytest
import trio
from attrs import evolve

import flowactor as fa
from flowactor.cluster.api.client_connection import serve_client
from flowactor.cluster.peers.connections import PeerConnections
from flowactor.cluster.peers.failure_detector import FailureDetector
from flowactor.cluster.peers.wall_clocks import WallClocks
from flowactor.codec import encode_payload
from flowactor.codec.records import encode, join
from flowactor.errors import InternalError, Refused, Unavailable
from flowactor.identity import RunId
from flowactor.limits import CLIENT_REQUESTS_MAX, LEVEL, OLDEST_LEVEL
from flowactor.machine.replies import Done, Rejected
from flowactor.machine.requests import SignalRun
from flowactor.observability.connection_events import RequestFailed
from flowactor.observability.events import LinkDown, LinkUp
from flowactor.protocol.requests import (
    DescribeCluster,
    GetHistory,
    GetResult,
    PayloadAnswer,
    Query,
    ReadVariable,
    Request,
    Response,
    StartJson,
)
from flowactor.protocol.selection import Criteria, SelectRuns
from flowactor.transport import message_batches as frames
from flowactor.transport.hello import Hello, with_facts
from tests.cluster.harness import TrioClock, cluster


class OwnError(fa.NonRetryableError):
    """A user's subclass of a flowactor error."""


@fa.workflow(version=1)
class Asked:
    async def run(self, seconds: float) -> int:
        await fa.sleep(seconds)
        return 1

    @fa.query
    def look(self) -> int:
        return 5

    @fa.query
    def stumble(self, how: str) -> int:
        if how == "assert":
            raise AssertionError("user's own")
        if how == "own":
            raise OwnError("user's own")
        if how == "exit":
            raise SystemExit("user's own")
        raise KeyError("user's own")


@fa.workflow(version=1, standby="cold")
class Cold(Asked):
    async def run(self, seconds: float) -> int:
        await fa.sleep(seconds)
        return 1


@fa.workflow(version=1)
class Other:
    async def run(self) -> int:
        return 1


@fa.workflow(version=1)
class Counting:
    def __init__(self) -> None:
        self.count = 0

    async def run(self, times: int, each: int) -> int:
        value = await fa.variable("value", 0)
        for _ in range(times):
            for number in range(each):
                await value.set(number)
            await fa.sleep(1)
        await fa.wait_condition(lambda: self.count > 1)
        return 1

    @fa.signal
    def poke(self) -> None:
        self.count += 1


class Pipe:
    """A connection to a peer that the test plays: ``feed`` sends a message, ``heard`` has the
    replies.
    """

    remote = "peer"

    def __init__(self, *, reads: bool = True) -> None:
        self.heard: list[bytes] = []
        self.reads = trio.Event()
        if reads:
            self.reads.set()
        self._sender, self._receiver = trio.open_memory_channel(100)

    def feed(self, *messages: object) -> None:
        self._sender.send_nowait(join([encode(message) for message in messages]))

    def hang_up(self) -> None:
        self._sender.close()

    async def receive(self) -> bytes:
        try:
            return await self._receiver.receive()
        except trio.EndOfChannel:
            raise Unavailable("gone") from None

    async def send(self, frame: bytes) -> None:
        await self.reads.wait()
        self.heard.append(frame)

    async def aclose(self, reason: str = "") -> None:
        self.hang_up()
        await trio.lowlevel.checkpoint()


def ask(number: int, timeout_ms: int = 10_000) -> Request:
    return Request(number, timeout_ms, "", 0, 0, DescribeCluster())


def wait_for_end(number: int, wait_ms: int = 10_000) -> Request:
    return Request(number, wait_ms, "", 0, 0, GetResult("run", "", wait_ms))


# -- a bug in a query, or in the node, is the trouble of one request -----------------------------


@pytest.mark.long
@pytest.mark.parametrize("how", ["assert", "own", "key"])
@pytest.mark.parametrize("seconds", [0.1, 1000.0], ids=["closed", "open"])
async def test_query_error_reaches_only_its_caller(tmp_path, autojump_clock, how, seconds):
    """The error of a query method arrives as ``QueryFailed`` with its type and text: in process,
    over the network, and relayed by a node without the code.
    """
    code, none = fa.App([Asked]), fa.App([Other])
    async with cluster(tmp_path, {1: code, 2: none, 3: none}) as c:
        run = await c.client(1).start(Asked.run, seconds)
        await trio.sleep(1)
        wired = fa.connect("memory:2", transport=c.wires.transport("client"))
        async with wired as client:
            for asker in (c.client(1), c.client(2), client):
                handle = asker.get_handle(run.id)
                with pytest.raises(fa.QueryFailed, match=r"query stumble: .*Error: .*user's own"):
                    await handle.query(Asked.stumble, how)
                assert await handle.query(Asked.look) == 5
        assert c.running == [1, 2, 3]
        assert not c.seen(RequestFailed)


async def test_query_that_exits_does_not_stop_the_node(tmp_path, autojump_clock):
    """A query method that calls ``sys.exit()`` ends with an error."""
    async with cluster(tmp_path, fa.App([Asked]), size=1) as c:
        run = await c.client(1).start(Asked.run, 0.1)
        await run.result()
        with pytest.raises(fa.QueryFailed, match="SystemExit: user's own"):
            await run.query(Asked.stumble, "exit")


async def test_unexpected_error_fails_one_request(autojump_clock):
    """An exception in one request, or an answer that cannot be encoded, is reported and refuses
    that request. The connection stays.
    """
    pipe, events = Pipe(), []

    async def serve(request: Request) -> object:
        await trio.lowlevel.checkpoint()
        if request.number == 1:
            raise KeyError("a bug")
        return Rejected("Unavailable", 5) if request.number == 2 else Done()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve_client, pipe, serve, events.append)
        pipe.feed(ask(1), ask(2), ask(3))
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    answers = {response.number: response.answer for response in answers_of(pipe)}
    assert answers.pop(3) == Done()
    assert [(answer.code, answer.outcome_unknown) for answer in answers.values()] == [
        (InternalError.__name__, True)
    ] * 2
    assert [event.request for event in events] == ["DescribeCluster"] * 2
    assert any("KeyError: 'a bug'" in event.error for event in events)


# -- who is asked --------------------------------------------------------------------------------


@pytest.mark.long
async def test_closed_cold_run_is_queried_on_any_node(tmp_path, autojump_clock):
    """Once a cold run is closed, any node with its code replays the history, whether or not the
    owner is alive.
    """
    async with cluster(tmp_path, fa.App([Cold])) as c:
        owner, other = (number for number in c.running if number != c.leader())
        run = await c.client(owner).start(Cold.run, 0.1)
        await run.result()
        assert await c.client(other).get_handle(run.id).query(Cold.look) == 5
        c.kill(owner)
        with trio.fail_after(5):
            assert await c.client(other).get_handle(run.id).query(Cold.look) == 5


@pytest.mark.long
async def test_relay_tries_the_next_node(tmp_path, autojump_clock):
    """If this node lacks the code and the first node with it is unavailable or breaks the
    connection, the next one is asked.
    """
    code, none = fa.App([Asked]), fa.App([Other])
    async with cluster(tmp_path, {1: code, 2: code, 3: none}) as c:
        run = await c.client(1).start(Asked.run, 1000.0)
        await c.converge()
        router = c.client(3)._sender._channel
        service = router._service(1)
        for trouble in (Unavailable("the link broke"), Rejected("Unavailable", "diverged")):
            peers = Scripted(trouble)
            service.context = evolve(service.context, peers=peers)
            query = Query(run.id, "", "look", encode_payload([], None, ""))
            assert await router.request(Request(1, 5000, "", 0, 0, query)) == PayloadAnswer(b"\x05")
            assert peers.asked == [1, 2]


@pytest.mark.long
@pytest.mark.parametrize("unknown", [False, True])
async def test_refusal_says_whether_the_outcome_is_known(tmp_path, autojump_clock, unknown):
    """A change that reached no log is refused as not applied. If a node that broke the connection
    had it, the outcome is unknown, even if another node refuses it.
    """
    code, none = fa.App([Asked]), fa.App([Other])
    async with cluster(tmp_path, {1: code, 2: code, 3: none}) as c:
        broken = Unavailable("broke off")
        broken.outcome_unknown = unknown
        router = c.client(3)._sender._channel
        service = router._service(1)
        start = StartJson("id", RunId("run"), "Asked", 1, "[1]")
        for then in (broken, Rejected("InvalidInput", "no")):
            service.context = evolve(service.context, peers=Scripted(broken, then))
            answer = await router.request(Request(1, 5000, "", 0, 0, start))
            assert answer.outcome_unknown is unknown
        c.isolate(3)
        await c.until(lambda: not c.node(3).group.leader)
        signal = SignalRun("nobody", "", "x", b"")
        refused = await router.request(Request(1, 1000, "", 0, 0, signal))
        assert (refused.code, refused.outcome_unknown) == ("Unavailable", False)


class Scripted:
    """Connected peers that give these answers, one after another, and then 5."""

    def __init__(self, *script: object) -> None:
        self.script = list(script)
        self.asked: list[int] = []

    def connected(self, peer: int) -> bool:
        return True

    def is_alive(self, peer: int) -> bool:
        return True

    async def relay(self, peer: int, request: Request) -> object:
        await trio.lowlevel.checkpoint()
        self.asked.append(peer)
        said = self.script.pop(0) if self.script else PayloadAnswer(b"\x05")
        if isinstance(said, Exception):
            raise said
        return said


# -- links ---------------------------------------------------------------------------------------


def links_of(node, observer):
    """The peer connections of a node that never connects by itself."""
    return PeerConnections(
        node=node,
        hello=Hello,
        transport=None,
        random=Random(1),
        receive=lambda *_: None,
        failure_detector=FailureDetector(TrioClock(), tuple, lambda *_: None),
        clocks=WallClocks(node, TrioClock(), observer),
        refusal=lambda _: None,
        on_greeted=lambda _: None,
        on_removed=lambda _: None,
        on_versions=lambda _: None,
        observer=observer,
    )


async def test_old_peer_gets_no_new_requests():
    """The old peer would close the connection, which all groups share."""
    links = links_of(2, lambda _: None)
    links.set_members({1: "a:1", 2: "b:2"})
    peer = Pipe()
    later = Request(0, 1000, "", 0, 0, SelectRuns(Criteria(id_suffix="7"), 1, 1))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(links.use_incoming, 1, peer, None)
        await trio.testing.wait_all_tasks_blocked()
        links.greeted(with_facts(Hello(node=1), level=OLDEST_LEVEL))
        heard = len(peer.heard)
        with pytest.raises(
            Refused, match=f"needs level {LEVEL}, node 1 knows level {OLDEST_LEVEL}"
        ):
            await links.relay(1, later)
        await trio.testing.wait_all_tasks_blocked()
        assert len(peer.heard) == heard
        links.greeted(with_facts(Hello(node=1), level=LEVEL))
        nursery.start_soon(links.relay, 1, later)
        await trio.testing.wait_all_tasks_blocked()
        assert len(peer.heard) == heard + 1
        nursery.cancel_scope.cancel()


async def test_relayed_request_fails_when_the_peer_reconnects(autojump_clock):
    """A peer that connects again has lost the requests of its earlier connection. The caller learns
    at once that the outcome is unknown.
    """
    events = []
    links = links_of(2, events.append)
    links.set_members({1: "a:1", 2: "b:2"})
    first, second = Pipe(), Pipe()

    async def serve(request: Request) -> object:
        raise AssertionError("neither connection delivers a request")

    async def ask_peer() -> None:
        with pytest.raises(Unavailable) as caught:
            await links.relay(1, ask(1))
        assert caught.value.outcome_unknown

    async with trio.open_nursery() as nursery:
        nursery.start_soon(links.use_incoming, 1, first, serve)
        await trio.testing.wait_all_tasks_blocked()
        async with trio.open_nursery() as asking:
            asking.start_soon(ask_peer)
            await trio.testing.wait_all_tasks_blocked()
            nursery.start_soon(links.use_incoming, 1, second, serve)
            asking.cancel_scope.deadline = trio.current_time() + 1
        assert not asking.cancel_scope.cancelled_caught
        assert links.connected(1)
        with trio.move_on_after(1):
            await links.relay(1, ask(2))
        assert len(second.heard) == 1
        nursery.cancel_scope.cancel()
    assert [type(event) for event in events] == [LinkUp, LinkDown, LinkUp, LinkDown]


# -- pages of events -----------------------------------------------------------------------------


@pytest.mark.long
async def test_events_continue_after_rows_without_events(tmp_path, autojump_clock, monkeypatch):
    """However many rows have no event to show, the streams of all runs and of one run pass them."""
    monkeypatch.setattr("flowactor.client.streams.PAGE_EVENTS_MAX", 10)
    async with cluster(tmp_path, fa.App([Counting]), size=1) as c:
        client = c.client(1)
        runs = [await client.start(Counting.run, 0, 0, id=f"run {n}") for n in range(60)]
        watched = runs[0].events()
        async with trio.open_nursery() as nursery:
            for run in runs:
                nursery.start_soon(run.signal, Counting.poke)
        await client.start(Counting.run, 0, 0, id="later")
        await runs[0].signal(Counting.poke)
        kinds = [event.kind async for event in watched]
        assert kinds[-1] == "completed"
        seen = []
        with trio.fail_after(5):
            async for event in client.events():
                seen.append((event.index, event.ordinal))
                if event.workflow_id == "later":
                    break
        assert seen == sorted(set(seen))


@pytest.mark.long
@pytest.mark.parametrize("limit", [1, 7, 1000])
async def test_history_pages(tmp_path, autojump_clock, limit):
    """Pages of any size together have the whole history, even if a page ends between the commands
    of an activation. Each page reads only the rows that it shows.
    """
    async with cluster(tmp_path, fa.App([Counting]), size=1) as c:
        run = await c.client(1).start(Counting.run, 20, 5)
        await trio.sleep(30)
        whole = await run.history()
        assert sum(event.kind == "variable_set" for event in whole) == 101
        router, events, place = c.client(1)._sender._channel, [], (0, 0)
        decoded = count_decoded_rows(c.node(1).group.state)
        while (page := await router.request(history_of(run, limit, place))).events:
            assert len(page.events) <= limit
            events += page.events
            place = page.next_after, page.next_offset
        assert tuple(events) == whole
        assert place[1] == 0
        begin = len(decoded)
        page = await router.request(history_of(run, 1000, (place[0] - 3, 0)))
        assert page.events == whole[-len(page.events) :]
        assert sum(decoded[begin:]) == 3
        assert (await run.history(limit=5)) == whole[-5:]


def history_of(run, limit: int, place: tuple[int, int]) -> Request:
    number, offset = place
    return Request(1, 5000, "", 0, 0, GetHistory(run.id, "", number, limit, offset=offset))


def count_decoded_rows(state) -> list[int]:
    """Count the history rows that each query returns from now on."""
    counts, select = [], state.select

    def counting(sql: str, parameters: tuple = ()) -> list:
        rows = select(sql, parameters)
        counts.append(len(rows))
        return rows

    state.select = counting
    return counts


# -- a client that does not read -----------------------------------------------------------------


@pytest.mark.long
async def test_client_that_does_not_read_has_limited_requests(autojump_clock):
    """A request counts until its answer is sent. A client that reads again gets all answers."""
    pipe, served = Pipe(reads=False), []

    async def serve(request: Request) -> object:
        await trio.lowlevel.checkpoint()
        served.append(request.number)
        return Done()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve_client, pipe, serve)
        for frame in range(6):
            pipe.feed(*(ask(frame * 1000 + number) for number in range(1000)))
        await trio.testing.wait_all_tasks_blocked()
        assert len(served) == CLIENT_REQUESTS_MAX
        pipe.reads.set()
        await trio.testing.wait_all_tasks_blocked()
        assert sorted(r.number for r in answers_of(pipe)) == list(range(6000))
        nursery.cancel_scope.cancel()


@pytest.mark.long
async def test_waits_do_not_delay_other_requests(autojump_clock):
    """A client waits for the ends of more runs than it may have concurrent requests. Its other
    requests are served at once, and each wait is answered once, even if all end together.
    """
    waits = 2 * CLIENT_REQUESTS_MAX
    pipe, ended = Pipe(), trio.Event()

    async def serve(request: Request) -> object:
        if request.body.wait_ms:
            await ended.wait()
        return Done()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve_client, pipe, serve)
        pipe.feed(*(wait_for_end(number) for number in range(waits)))
        pipe.feed(wait_for_end(waits, wait_ms=0))
        await trio.testing.wait_all_tasks_blocked()
        assert [answer.number for answer in answers_of(pipe)] == [waits]
        ended.set()
        await trio.testing.wait_all_tasks_blocked()
        assert sorted(answer.number for answer in answers_of(pipe)) == list(range(waits + 1))
        nursery.cancel_scope.cancel()


@pytest.mark.long
async def test_answers_have_limited_memory(autojump_clock, monkeypatch):
    """The answers for a client that does not read take a limited number of bytes. When it reads
    again, it gets each answer once.
    """
    monkeypatch.setattr(
        "flowactor.cluster.api.client_connection.CLIENT_ANSWER_BYTES_MAX", 1_000_000
    )
    pipe, calls = Pipe(reads=False), 0

    async def serve(request: Request) -> object:
        nonlocal calls
        calls += 1
        await trio.lowlevel.checkpoint()
        return PayloadAnswer(bytes(100_000))

    tracemalloc.start()
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve_client, pipe, serve)
            pipe.feed(*map(ask, range(300)))
            await trio.testing.wait_all_tasks_blocked()
            held, peak = tracemalloc.get_traced_memory()
            assert held < peak < 5_000_000
            assert calls == 300
            pipe.reads.set()
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
    finally:
        tracemalloc.stop()
    assert sorted(r.number for r in answers_of(pipe)) == list(range(300))


def answers_of(pipe: Pipe) -> list[Response]:
    return [response for frame in pipe.heard for response in frames.unpack(frame, Response)]


# -- reads without a leader ----------------------------------------------------------------------


@pytest.mark.long
async def test_expired_reads_are_dropped(tmp_path, autojump_clock):
    """A node without a leader keeps no reads whose clients have given up."""
    async with cluster(tmp_path, fa.App([Asked])) as c:
        c.isolate(3)
        await c.until(lambda: not c.node(3).group.leader)
        router = c.client(3)._sender._channel
        read = Request(1, 1000, "", 0, 0, ReadVariable("x"))
        async with trio.open_nursery() as nursery:
            for _ in range(20):
                nursery.start_soon(router.request, read)
            await trio.sleep(0.5)
            assert c.node(3).group._reads.has_new
        await trio.sleep(0.5)
        assert not c.node(3).group._reads.has_new
