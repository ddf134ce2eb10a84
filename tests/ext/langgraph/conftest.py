import pytest

import flowactor as fa
from flowactor.ext.langgraph import GraphThread


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    """A node that stores threads."""
    config = fa.NodeConfig(
        data=tmp_path_factory.mktemp("node"), listen="127.0.0.1:0", bootstrap=True
    )
    with fa.sync.Node(fa.App([GraphThread]), config) as node:
        yield node.address
