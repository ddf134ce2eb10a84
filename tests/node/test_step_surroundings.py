"""Every step sees the program's variables, the lifespan's variables and the resources, however its
node or worker is hosted and whenever the node has joined."""

import asyncio
from contextlib import asynccontextmanager
from contextvars import ContextVar, copy_context

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import InlineDisk, TrioClock
from tests.cluster.wires import Wires

PROGRAM = ContextVar("PROGRAM", default="unset")
REGION = ContextVar("REGION", default="unset")


@asynccontextmanager
async def lifespan():
    token = REGION.set("eu")
    try:
        yield "pool"
    finally:
        REGION.reset(token)


def surroundings():
    seen = f"{PROGRAM.get()} {REGION.get()} {fa.resources(str)}"
    PROGRAM.set("left by a step")
    REGION.set("left by a step")
    return seen


@fa.step(on="far")
def in_thread() -> str:
    return surroundings()


@fa.step(on="far", loop="trio")
async def in_trio() -> str:
    return surroundings()


@fa.step(on="far", loop="asyncio")
async def in_asyncio() -> str:
    return surroundings()


STEPS = [in_thread, in_trio, in_asyncio]


@fa.workflow
async def everywhere() -> set[str]:
    return {await step() for step in STEPS * 2}


def host(kind, async_class, sync_class, create, use):
    """Create a node or worker in a program of this kind, and return ``use(node or worker)``."""

    async def main(to_thread):
        async with create(async_class) as hosted:
            return await to_thread(use, hosted)

    def program():
        PROGRAM.set("shop")
        if kind == "sync":
            with create(sync_class) as hosted:
                return use(hosted)
        if kind == "asyncio":
            return asyncio.run(main(asyncio.to_thread))
        return trio.run(main, trio.to_thread.run_sync)

    return copy_context().run(program)


def execute(address):
    with fa.sync.connect(address) as client:
        return client.execute(everywhere)


@pytest.fixture
def other_node(tmp_path):
    config = fa.NodeConfig(data=tmp_path / "other", listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([everywhere]), config) as node:
        yield node


@pytest.mark.long
@pytest.mark.parametrize("loop", ["trio", "asyncio"])
@pytest.mark.parametrize("kind", ["sync", "asyncio", "trio", "command"])
def test_the_steps_of_a_node(tmp_path, kind, loop):
    """The kinds of the program, of the app and of the step make no difference."""
    app = fa.App([everywhere], loop=loop, lifespan=lifespan)
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True, labels=["far"])
    options = {"embedded": False} if kind == "command" else {}

    def create(node_class):
        return node_class(app, config, **options)

    seen = host(kind, fa.Node, fa.sync.Node, create, lambda node: execute(node.address))
    assert seen == {"shop eu pool"}


@pytest.mark.long
@pytest.mark.parametrize("loop", ["trio", "asyncio"])
@pytest.mark.parametrize("kind", ["sync", "asyncio", "trio"])
def test_the_steps_of_a_worker(other_node, kind, loop):
    """Workers follow the same rule as nodes."""
    app = fa.App(STEPS, loop=loop, lifespan=lifespan)

    def create(worker_class):
        return worker_class(app, other_node.address, labels=["far"])

    seen = host(kind, fa.Worker, fa.sync.Worker, create, lambda _: execute(other_node.address))
    assert seen == {"shop eu pool"}


@pytest.mark.long
def test_the_steps_of_a_node_that_has_just_joined(tmp_path):
    """Its replica is opened by a callback of the real disk. Only this node has the workflow."""
    first = fa.NodeConfig(data=tmp_path / "1", listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([]), first) as founder:
        second = fa.NodeConfig(
            data=tmp_path / "2", listen="127.0.0.1:0", join=[founder.address], labels=["far"]
        )

        def create(node_class):
            return node_class(fa.App([everywhere], lifespan=lifespan), second)

        def use(node):
            with fa.sync.connect(node.address) as client:
                for _ in range(600):
                    # It registers its workflows as a learner, but they count only once it votes.
                    is_registered = "everywhere" in str(client.status().nodes)
                    if is_registered and not client.cluster.check_ready().reasons:
                        break
                    trio.run(trio.sleep, 0.1)
            return execute(node.address)

        assert host("sync", fa.Node, fa.sync.Node, create, use) == {"shop eu pool"}


@pytest.mark.parametrize("loop", ["trio", "asyncio"])
async def test_the_steps_under_virtual_time(autojump_clock, tmp_path, loop):
    """Tests see what production sees."""
    PROGRAM.set("shop")
    app = fa.App([everywhere], loop=loop, lifespan=lifespan)
    config = fa.NodeConfig(
        data=tmp_path, listen="memory:1", bootstrap=True, insecure=True, labels=["far"]
    )
    world = fa.World(clock=TrioClock(), transport=Wires().transport("memory:1"), disk=InlineDisk)
    async with fa.Node(app, config, world) as node:
        assert await node.client.execute(everywhere) == {"shop eu pool"}
