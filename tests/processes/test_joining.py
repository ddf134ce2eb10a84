"""A node that is killed while it joins is started again with the same command line."""

import pytest
import trio

from tests.processes.outside import moment

pytestmark = [pytest.mark.processes, pytest.mark.timeout(200)]


@pytest.mark.long
async def test_killed_while_it_joins(growing_cluster):
    """Kill -9 at several moments after the cluster has let the node in, each time with an empty
    directory: it starts again at once, and is still the node that was let in.
    """
    cluster = growing_cluster
    cluster.start(1)
    joiner = cluster.nodes[2]
    data = joiner.options[joiner.options.index("--data") + 1]
    async with cluster.client(1) as client:
        for number, seconds in enumerate((0, 0, 0.005, 0.02, 0.1, 0.4), start=2):
            joiner.options = [
                f"{data}-{number}" if o.startswith(data) else o for o in joiner.options
            ]
            joiner.spawn()
            while number not in {node.node for node in (await client.status()).nodes}:
                await moment()
            await trio.sleep(seconds)
            joiner.kill()
            joiner.start()
            assert cluster.node_id(2) == number
            # A restart can take so long that the node is suspected, and then it would not leave
            # gracefully.
            while any(
                n.liveness != "alive" for n in (await client.status()).nodes if n.node == number
            ):
                await moment()
            assert await client.cluster.remove(number)
            assert joiner.wait_end(30) == 0
