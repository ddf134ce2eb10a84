"""Every kind of step has the links and the cache clients that a management command has."""

import threading

import pytest
import trio
from asgiref.sync import sync_to_async
from django.core.cache import caches
from django.core.cache.backends.locmem import LocMemCache
from django.test import override_settings
from django.urls import get_script_prefix

import flowactor as fa
from flowactor.ext.django import make_app

CONCURRENCY = 3
ALL_AT_WORK = threading.Barrier(CONCURRENCY)
CREATED = []


class CountedCache(LocMemCache):
    def __init__(self, *args):
        super().__init__(*args)
        self.user = None
        CREATED.append(self)


def look(backend) -> str:
    backend.user = fa.step_info().run_id
    ALL_AT_WORK.wait(60)
    return "own" if backend.user == fa.step_info().run_id else "shared"


@fa.step
def plain() -> str:
    return get_script_prefix() + look(caches["default"])


@fa.step
async def in_asyncio() -> str:
    return await sync_to_async(plain.function)()


@fa.step(loop="trio")
async def in_trio() -> str:
    return get_script_prefix() + await trio.to_thread.run_sync(look, caches["default"])


@pytest.mark.parametrize(
    ("make", "steps"), [(fa.App, [plain]), (make_app, [plain, in_asyncio, in_trio])]
)
def test_steps_have_the_prefix_and_pass_on_their_caches(databases, tmp_path, make, steps):
    """No two steps use a backend at once, and there are no more backends than concurrent steps."""
    CREATED.clear()
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with override_settings(
        FORCE_SCRIPT_NAME="/shop",
        CACHES={"default": {"BACKEND": f"{__name__}.CountedCache"}},
        FLOWACTOR={"databases": []},
    ):
        app = make(steps, queues=[fa.Queue("few", concurrency=CONCURRENCY)])
        with fa.sync.Node(app, config) as node:
            runs = [node.client.start(step.run, queue="few") for step in steps * 2 * CONCURRENCY]
            assert {run.result(60) for run in runs} == {"/shop/own"}
    assert len(CREATED) == CONCURRENCY
