"""Three processes change from plain connections to TLS as ``docs/operating/security.md`` says,
under load.
"""

import json
import re
import time

import httpx
import pytest
import trio

import flowactor as fa
from flowactor.security import Account, Role
from flowactor.security.authority import Authority
from tests.docs.procedures import procedures

pytestmark = [pytest.mark.processes, pytest.mark.long]


class Load:
    """Counts in a variable of the cluster. Any error fails the test."""

    def __init__(self, cluster) -> None:
        self.cluster, self.count, self.tls, self.is_over = cluster, 0, None, False

    async def run(self) -> None:
        while not self.is_over:
            async with self.cluster.client(tls=(tls := self.tls)) as client:
                counter = client.variable("count", int)
                while tls == self.tls and not self.is_over:
                    assert not self.count or await counter.get() == self.count
                    await counter.set(self.count + 1)
                    self.count += 1
                    await trio.sleep(0.05)

    async def goes_on(self) -> None:
        goal = self.count + 3
        await self.cluster.until("more writes", lambda: self.count >= goal)

    async def restart(self, node, options) -> None:
        """While the node is down, the other two must reach each other."""
        assert await trio.to_thread.run_sync(node.stop) == 0
        await self.goes_on()
        node.options = options
        await trio.to_thread.run_sync(node.start)
        await self.goes_on()


def options_of_step(number, certs):
    """The options that a step of the page names, with a node's own certificate directory."""
    step = procedures()["security.md#switching-a-running-cluster-to-tls"].steps[number - 1]
    return [
        str(certs) if word == "certs" else word for word in re.search("`(.*?)`", step)[1].split()
    ]


async def test_a_cluster_changes_to_tls_without_stopping(new_cluster, tmp_path):
    """No request fails. Then certificates are renewed and revoked without a restart."""
    cluster, load, now = new_cluster, Load(new_cluster), time.time_ns()
    authority = Authority.create(tmp_path / "ca", "test", 365, now)

    def issue(name, role=Role.NODE, days=30):
        return authority.issue(tmp_path / name, Account(name, role), days=days, now_ns=now)

    issue("shop", Role.OPERATOR)
    eve, more = issue("eve", Role.READER), ["--audit", str(tmp_path / "audit")]
    await cluster.settle()
    plain = {number: [*node.options, *more] for number, node in cluster.nodes.items()}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(load.run)
        for number, node in cluster.nodes.items():
            issue(f"n{number}")
            tls = options_of_step(2, tmp_path / f"n{number}")
            await load.restart(node, [*plain[number], *tls])
        load.tls = tmp_path / "shop"
        await load.goes_on()
        for number, node in cluster.nodes.items():
            tls = options_of_step(4, tmp_path / f"n{number}")
            await load.restart(node, [*plain[number], *tls, "--metrics", "127.0.0.1:0"])
        with pytest.raises(fa.Unavailable, match="connect with a certificate"):
            async with cluster.client(connect_timeout=1):
                pass

        async with cluster.client(1, tls=tmp_path / "eve", request_timeout=2) as client:
            await client.status()
            authority.revoke([eve.serial], "eve", now)
            expiry = f"expiry_timestamp_seconds {issue('n1', days=60).expires_ns // 10**9}"
            url = f"http://{cluster.nodes[1].ready['metrics']}/metrics"
            with httpx.Client(trust_env=False) as http:
                await cluster.until("the renewal", lambda: expiry in http.get(url).text)
            with pytest.raises(fa.Unavailable, match="not revoked"):
                await client.status()
        await load.goes_on()
        load.is_over = True
    accounts = [json.loads(x)["account"] for x in (tmp_path / "audit").read_text().splitlines()]
    assert list(dict.fromkeys(accounts)) == ["anonymous", "shop"]
