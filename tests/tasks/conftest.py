"""Runs the app of ``shop`` on a node in the test's process."""

from contextlib import contextmanager

import pytest

import flowactor as fa
from tests.tasks import shop


@contextmanager
def running(app, data):
    """Run a node that ``enqueue`` reaches."""
    config = fa.NodeConfig(data=data, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(app, config) as node, pytest.MonkeyPatch.context() as patch:
        patch.setenv("FLOWACTOR_CONNECT", node.address)
        yield node


@pytest.fixture
def node(tmp_path):
    shop.EVENTS.clear()
    shop.GATE.clear()
    with running(shop.app, tmp_path) as node:
        yield node
        shop.GATE.set()
