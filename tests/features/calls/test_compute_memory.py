"""``fa.compute`` does not accumulate the functions of finished runs."""

import functools
import gc
import weakref

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import cluster

pytestmark = pytest.mark.long

DOCUMENTS = weakref.WeakSet()


class Document:
    def __init__(self):
        DOCUMENTS.add(self)

    def pages(self):
        return 1


async def count_pages():
    document = Document()

    async def nested() -> int:
        return document.pages()

    functions = [nested, lambda: document.pages() + 1, functools.partial(Document.pages, document)]
    return [await fa.compute(f"pages {n}", function) for n, function in enumerate(functions)]


@fa.step
async def in_a_step() -> list[int]:
    return await count_pages()


@fa.workflow
async def in_both_places() -> list[int]:
    return await count_pages() + await in_a_step()


async def test_the_data_of_a_closure_is_freed(tmp_path, autojump_clock):
    """Each call creates a new function, so a cache of functions would grow with every run."""
    async with cluster(tmp_path, fa.App([in_both_places]), 1) as c:
        for _ in range(5):
            assert await c.client(1).execute(in_both_places) == [1, 2, 1] * 2
        await trio.sleep(0.1)
        gc.collect()
        assert len(DOCUMENTS) <= 1  # the latest function is freed by the next call
