"""The server of the dashboard: where it listens, and whom it answers."""

import asyncio
import re

import httpx
import pytest
from fastapi import FastAPI

import flowactor as fa


@fa.workflow(version=1)
class Greet:
    async def run(self, name: str) -> str:
        return f"hello {name}"


def config(folder, web):
    return fa.NodeConfig(listen="127.0.0.1:0", data=folder, bootstrap=True, web=web)


async def test_a_node_serves_the_dashboard(tmp_path):
    """The page lists a run, and is not for names that another site may give to this machine."""
    async with fa.Node(fa.App([Greet]), config(tmp_path, "127.0.0.1:0")) as node:
        await node.client.execute(Greet.run, "<b>you</b>", id="<i>greeting</i>")
        async with httpx.AsyncClient(base_url=f"http://{node.web_address}") as browser:
            page = await browser.get("/")
            assert "&lt;i&gt;greeting&lt;/i&gt;" in page.text
            assert "<i>" not in page.text
            assert "'unsafe-inline'" not in page.headers["content-security-policy"]
            refused = await browser.get("/", headers={"host": "rebound.example"})
            assert refused.status_code == 421
            assert "greeting" not in refused.text


async def test_addresses_that_cannot_be_used_are_refused(tmp_path):
    """The error names the address before the node serves."""
    with pytest.raises(fa.ConfigurationError, match=r"has no login.*0\.0\.0\.0:7480"):
        fa.Node(fa.App([Greet]), config(tmp_path, "0.0.0.0:7480"))
    async with fa.Node(fa.App([Greet]), config(tmp_path / "1", "127.0.0.1:0")) as node:
        taken = node.web_address
        with pytest.raises(fa.ConfigurationError, match=f"cannot listen on {taken}"):
            async with fa.Node(fa.App([Greet]), config(tmp_path / "2", taken)):
                pass


def test_a_service_mounts_the_dashboard(tmp_path):
    """Under asyncio and below a path: all links stay there, and forms work."""

    async def visit():
        async with fa.Node(fa.App([Greet]), config(tmp_path, None)) as node:
            await node.client.execute(Greet.run, "you", id="greeting")
            service = FastAPI()
            service.mount("/flows", fa.web.asgi(node.client))
            transport = httpx.ASGITransport(service)
            async with httpx.AsyncClient(transport=transport, base_url="http://shop.test") as http:
                links = re.findall(r'(?:href|src)="(/[^"]*)"', (await http.get("/flows/")).text)
                assert any("id=greeting" in link for link in links)
                for link in links:
                    assert (await http.get(link.replace("&amp;", "&"))).status_code == 200, link
                form = {"action": "cancel", "form_token": http.cookies["flowactor_form"]}
                assert "Done: 0 of 0" in (await http.post("/flows/apply", data=form)).text

    asyncio.run(visit())
