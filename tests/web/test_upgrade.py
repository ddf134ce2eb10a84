"""The pages of an upgraded node, while others are still old."""

import httpx
import pytest
import trio

import flowactor as fa
from flowactor.identity import slot_of
from flowactor.limits import LEVEL
from tests.cluster.harness import cluster
from tests.web.greeting import Greet


@pytest.mark.long
async def test_one_upgraded_replica_of_each_group_is_enough(tmp_path, autojump_clock):
    """Node 4 has no replica of the run's group, whose first members cannot answer it."""
    async with cluster(tmp_path, fa.App([Greet]), 4, level=3) as group:
        admin = group.client(1)
        target = await admin.cluster.create([1, 2, 3])
        await admin.cluster.move([slot_of("greeting")], target)
        await admin.execute(Greet.run, "you", id="greeting")
        for number in (3, 4):
            await group.stop(number)
            group.members[number].level = LEVEL
            await group.start(number)
            await trio.sleep(5)
        assert target not in group.node(4).groups
        transport = httpx.ASGITransport(fa.web.asgi(group.client(4), allow=lambda _: True))
        async with httpx.AsyncClient(transport=transport, base_url="http://shop.test") as http:
            for page in ("/cluster", "/run?id=greeting", "/apply?action=cancel", "/"):
                answer = await http.get(page)
                assert answer.status_code == 200, (page, answer.text)
            assert "greeting" in answer.text
