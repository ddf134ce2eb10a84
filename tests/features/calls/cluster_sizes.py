"""Marks that choose the size of a test's cluster, and handles to a run through each node."""

import pytest

ONE = pytest.mark.simulated(nodes=1)
SIZES = pytest.mark.parametrize("size", [pytest.param(1, marks=ONE), 3])


async def handles(cluster, workflow_id):
    return [(await cluster.client_of(node)).get_handle(workflow_id) for node in cluster.serving]
