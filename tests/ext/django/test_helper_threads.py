"""A connection that an attempt opens in another thread belongs to that attempt alone."""

import asyncio
import contextvars
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from multiprocessing.pool import ThreadPool

import anyio.to_thread
import pytest
import trio
from asgiref.sync import sync_to_async
from django.db import connections, transaction

import flowactor as fa
from flowactor.ext.django.hook import OwnConnections
from flowactor.orms.django import budget
from tests.ext.django.setups import POOL
from tests.waiting import until

pytestmark = pytest.mark.processes

ONCE = fa.FAIL_ON_ERROR
POOLS, BODIES, FRESH = {}, [], ['"$user", public', False, False]


def query(text):
    with connections["postgres"].cursor() as cursor:
        cursor.execute(text)
        return cursor.fetchone()[0] if cursor.description else None


def leave_things_behind():
    connections["postgres"].chosen_tenant = "ann"
    query("SET search_path = ann")
    query("SELECT pg_advisory_lock(7)")
    transaction.atomic("postgres").__enter__()
    query("SELECT 1")


def look():
    connection = connections["postgres"]
    path = query("SHOW search_path")
    return [path, connection.in_atomic_block, hasattr(connection, "chosen_tenant")]


def open_iterator():
    """Open a cursor on the server, as ``QuerySet.iterator`` does."""
    cursor = connections["postgres"].chunked_cursor()
    cursor.execute("SELECT 1")
    return cursor


def is_locked():
    with closing(connections["postgres"]):  # the pool has only one connection
        return query("SELECT count(*) > 0 FROM pg_locks WHERE locktype = 'advisory' AND objid = 7")


async def directly(function):
    return function()


WAYS = {
    "to_thread": ("asyncio", asyncio.to_thread),
    "run_in_executor": ("asyncio", lambda f: asyncio.get_running_loop().run_in_executor(None, f)),
    "sync_to_async": ("asyncio", lambda f: sync_to_async(f)()),
    "insensitive": ("asyncio", lambda f: sync_to_async(f, thread_sensitive=False)()),
    "anyio": ("asyncio", anyio.to_thread.run_sync),
    "trio": ("trio", trio.to_thread.run_sync),
    "trio_loop": ("trio", directly),
    "executor": ("plain", lambda f: POOLS["executor"].submit(f).result()),
    "thread_pool": ("plain", lambda f: POOLS["pool"].apply_async(func=f).get()),
    "thread_pool_map": ("plain", lambda f: POOLS["pool"].map(lambda _: f(), [0])[0]),
    "asyncio_run": ("plain", lambda f: asyncio.run(sync_to_async(f)())),
}


@fa.step(retry=ONCE)
def plain() -> list | None:
    return BODIES[0]()


@fa.step(retry=ONCE, loop="asyncio")
async def in_asyncio() -> list | None:
    return await BODIES[0]()


@fa.step(retry=ONCE, loop="trio")
async def in_trio() -> list | None:
    return await BODIES[0]()


STEPS = {"plain": plain, "asyncio": in_asyncio, "trio": in_trio}


@fa.workflow
async def crowd(count: int) -> list[list | None]:
    return list(await fa.gather(*(in_asyncio() for _ in range(count))))


@pytest.fixture(scope="module", params=[False, True], ids=["plain_app", "with_hook"])
def node(request, databases, tmp_path_factory):
    app = fa.App([*STEPS.values(), crowd], around=[OwnConnections()] * request.param)
    config = fa.NodeConfig(data=tmp_path_factory.mktemp("n"), listen="127.0.0.1:0", bootstrap=True)
    with (
        ThreadPoolExecutor(1) as POOLS["executor"],
        ThreadPool(1) as POOLS["pool"],
        fa.sync.Node(app, config) as node,
    ):
        yield node
    connections.close_all()


def run(node, kind, body):
    BODIES[:] = [body]
    return node.client.execute(STEPS[kind].run)


@pytest.mark.parametrize("changes", [{}, POOL], ids=["spares", "pool"])
@pytest.mark.parametrize("way", WAYS)
def test_nothing_passes_through_a_helper_thread(node, configure, way, changes):
    """The locks are released when the attempt ends, and the next attempt starts afresh."""
    configure("postgres", changes)
    kind, call = WAYS[way]
    run(node, kind, lambda: call(leave_things_behind))
    until(lambda: not is_locked())
    assert run(node, kind, lambda: call(look)) == FRESH
    until(lambda: not budget._BUDGETS["postgres"].holders)


def test_the_calls_of_one_attempt_share_their_session(node):
    """So does the initializer of a pool that the attempt creates."""

    def body():
        with ThreadPoolExecutor(1, initializer=leave_things_behind) as pool:
            return [pool.submit(look).result() for _ in range(2)]

    assert run(node, "plain", body) == [["ann", True, True]] * 2


def test_the_program_keeps_its_own_connection_in_a_shared_pool(node):
    """An attempt neither sees nor resets it."""
    pool = POOLS["executor"]
    pool.submit(query, "SET search_path = site").result()
    assert run(node, "plain", lambda: pool.submit(look).result()) == FRESH
    assert pool.submit(look).result()[0] == "site"
    pool.submit(connections.close_all).result()


@pytest.mark.parametrize("has_pool", [True, False])
def test_work_that_outlives_its_attempt_keeps_its_session(node, has_pool):
    """The session is given up when that work ends."""
    has_begun, may_continue, seen = threading.Event(), threading.Event(), []

    def background():
        leave_things_behind()
        has_begun.set()
        may_continue.wait(60)
        seen.extend(look())

    def body():
        if has_pool:
            POOLS["executor"].submit(background)
        else:
            threading.Thread(target=contextvars.copy_context().run, args=[background]).start()
        has_begun.wait(60)

    run(node, "plain", body)
    may_continue.set()
    until(lambda: not is_locked())
    assert seen == ["ann", True, True]


def test_a_task_that_outlives_its_attempt_keeps_its_session_between_calls(node):
    """The session is given up when that task is gone."""
    may_begin, tasks, seen = threading.Event(), set(), []

    async def background():
        await asyncio.to_thread(may_begin.wait, 60)
        await sync_to_async(leave_things_behind)()
        seen.extend(await sync_to_async(look)())

    async def body():
        tasks.add(task := asyncio.create_task(background()))
        task.add_done_callback(tasks.discard)

    run(node, "asyncio", body)
    may_begin.set()
    assert until(lambda: seen) == ["ann", True, True]
    until(lambda: not is_locked())


def test_an_open_iterator_survives_the_call_of_another_attempt(node):
    """Both attempts use the same thread."""

    def in_pool(function, *arguments):
        return POOLS["executor"].submit(function, *arguments).result()

    def body():
        cursor = in_pool(open_iterator)
        assert run(node, "plain", lambda: in_pool(look)) == FRESH
        row = in_pool(cursor.fetchone)
        in_pool(cursor.close)
        return list(row)

    assert run(node, "plain", body) == [1]


@pytest.mark.parametrize("has_iterated", [False, True])
def test_attempts_that_overlap_in_few_threads_need_few_connections(node, has_iterated):
    """All 150 have queried before any of them ends, and the server allows only 100 connections."""
    everyone = []

    async def body():
        everyone[:] = everyone or [asyncio.Barrier(150)]
        await asyncio.to_thread(query, "SET search_path = ann")
        if has_iterated:
            await asyncio.to_thread(lambda: open_iterator().close())
        await everyone[0].wait()
        await asyncio.to_thread(query, "SELECT 1")

    BODIES[:] = [body]
    assert node.client.execute(crowd, 150) == [None] * 150


def test_a_step_that_holds_the_share_of_a_pool_can_wait_for_another(node, configure, monkeypatch):
    """The other step connects outside the pool, so nothing is taken from the site."""
    configure("postgres", POOL)
    monkeypatch.setattr(budget, "_STARVED_SECONDS", 0.1)

    def child():
        return [look(), connections["postgres"].pool is None]

    def parent():
        query("SELECT 1")
        BODIES[:] = [child]
        return node.client.start(plain.run).result(20)

    assert run(node, "plain", parent) == [FRESH, True]
    until(lambda: not budget._BUDGETS["postgres"].holders)
