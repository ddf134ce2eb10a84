"""The dashboard of the last working node of three, in a real browser."""

import signal

import pytest
import trio

from tests.processes.cluster import Cluster
from tests.processes.tab import Tab, needs_browser

pytestmark = [pytest.mark.long, pytest.mark.processes, needs_browser]


def test_pages_name_the_lost_nodes_and_recover(tmp_path, starter):
    """One node is stopped. Another is suspended, and so keeps its connections."""
    cluster = Cluster(tmp_path, starter)
    cluster.nodes[1].options = ["--web", "127.0.0.1:0", *cluster.nodes[1].options]
    try:
        cluster.start(app="tests.web.workflows:app")
        trio.run(cluster.settle)
        site = f"http://{cluster.nodes[1].ready['web']}"
        with Tab(tmp_path / "browser") as tab:
            cluster.nodes[2].stop()
            cluster.nodes[3].send(signal.SIGSTOP)
            try:
                tab.open(f"{site}/")
                tab.see("has lost its majority: of its 3 voters nodes 2, 3 are silent", "#error")
                tab.open(f"{site}/cluster")
                tab.see("has lost its majority")
                assert tab.count("#nodes .status.failed") == 2
                tab.open(f"{site}/")
            finally:
                cluster.nodes[3].send(signal.SIGCONT)
            tab.see("No workflow has been started yet")
    finally:
        cluster.close()
