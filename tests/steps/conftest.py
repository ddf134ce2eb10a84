"""A node in this process, with real threads and the real clock."""

from contextlib import asynccontextmanager
from functools import partial

import pytest

import flowactor as fa
from flowactor.observability import ObservedEvent
from flowactor.steps.attempts import stop_evidence
from tests.steps.pools import entered_pool


@pytest.fixture(autouse=True)
def short_wait_for_a_stop(monkeypatch):
    """Many of these tests let a process die, and no stop follows."""
    monkeypatch.setattr(stop_evidence, "_STOP_WAIT_SECONDS", 0.1)


@pytest.fixture(params=["embedded", "apart"])
def embedded(request):
    """Whether async bodies share the event loop of the test."""
    return request.param == "embedded"


@pytest.fixture
def events():
    """What the nodes of the test have reported."""
    found: list[ObservedEvent] = []
    return found


@pytest.fixture
def node_of(tmp_path, events):
    """Enters a node that is a cluster of one."""

    @asynccontextmanager
    async def enter(app: fa.App, *, embedded: bool, **settings):
        config = fa.NodeConfig(
            data=tmp_path, listen="127.0.0.1:0", bootstrap=True, on_event=events.append, **settings
        )
        async with fa.Node(app, config, embedded=embedded) as node:
            yield node

    return enter


@pytest.fixture
def pool_of(tmp_path, monkeypatch):
    """Enters a pool of processes, without a node."""
    return partial(entered_pool, tmp_path, monkeypatch)
