"""Steps do not see the context variables of the request that starts their node or worker."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager
from contextvars import ContextVar, copy_context

import pytest

import flowactor as fa
from flowactor.concurrency.bridge.inherited_context import InheritedContext

WHO = ContextVar("WHO", default="nobody")
POOL = ContextVar("POOL", default="closed")


@fa.step
def in_thread() -> str:
    return f"{WHO.get()} {POOL.get()}"


@fa.step
async def in_loop() -> str:
    return f"{WHO.get()} {POOL.get()}"


@fa.step(on="far")
def on_worker() -> str:
    return WHO.get()


@fa.workflow
async def both() -> list[str]:
    return [await in_thread(), await in_loop()]


@asynccontextmanager
async def lifespan():
    POOL.set("open")
    yield


@pytest.fixture
def config(tmp_path):
    return fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True, shared=True)


def as_user(name, function, *args):
    context = copy_context()
    context.run(WHO.set, name)
    return context.run(function, *args)


def test_only_the_creator_of_a_block_adds_variables():
    """A variable that is set after the creation counts only for the creator's own block."""

    def program():
        inherited = InheritedContext()
        WHO.set("later")
        assert inherited.for_start()[WHO] == "program"
        assert [inherited.for_block()[WHO] for _ in range(2)] == ["later"] * 2
        assert as_user("ann", inherited.for_block)[WHO] == "program"

    as_user("program", program)


@pytest.mark.parametrize("how", ["first use", pytest.param("start", marks=pytest.mark.long)])
def test_a_request_starts_a_sync_node(config, how):
    """Its steps see the variables of the node's creator."""
    node = as_user("program", fa.sync.Node, fa.App([both]), config)
    try:
        as_user("ann", node.client.status if how == "first use" else node.start)
        assert as_user("bob", node.client.execute, both) == ["program closed"] * 2
    finally:
        node.stop()


@pytest.mark.long
def test_a_request_enters_an_async_node(config):
    """Its steps still see what the lifespan has set."""
    app = fa.App([both], loop="asyncio", lifespan=lifespan)
    node = as_user("program", fa.Node, app, config)

    async def request():
        async with node:
            return await node.client.execute(both)

    assert as_user("ann", asyncio.run, request()) == ["program open"] * 2


@pytest.mark.long
@pytest.mark.parametrize("kind", [fa.sync.Worker, fa.Worker])
def test_a_request_starts_a_worker(config, kind):
    """Workers follow the same rule as nodes."""
    app = fa.App([on_worker], loop="asyncio")

    async def request():
        async with worker:
            return await asyncio.to_thread(node.client.execute, on_worker.run)

    with fa.sync.Node(app, config) as node, ExitStack() as stack:
        worker = as_user("program", lambda: kind(app, node.address, labels=["far"]))
        if kind is fa.Worker:
            assert as_user("ann", asyncio.run, request()) == "program"
        else:
            stack.callback(as_user("ann", worker.start).stop)
            assert node.client.execute(on_worker.run) == "program"


def test_a_thread_of_a_server_passes_on_nothing():
    """A view may create the node too, or import the module that creates it."""
    with ThreadPoolExecutor(1) as threads:
        inherited = threads.submit(as_user, "ann", InheritedContext).result()
    assert WHO not in inherited.for_start()


def test_a_request_on_the_main_thread_passes_on_nothing():
    """Gunicorn's default workers and uvicorn serve there. A lifespan is not a request."""

    def wsgi(environ, start_response):
        return InheritedContext()

    async def asgi(scope, receive, send):
        return InheritedContext()

    def serve(kind):
        return asyncio.run(asgi({"type": kind}, None, None))

    assert WHO not in as_user("ann", wsgi, {}, None).for_start()
    assert WHO not in as_user("ann", serve, "http").for_start()
    assert as_user("program", serve, "lifespan").for_start()[WHO] == "program"
