"""The server of the dashboard: where it listens, and whom it answers."""

import asyncio
import re
from contextlib import AsyncExitStack

import attrs
import httpx
import pytest
import trio
from starlette.responses import PlainTextResponse

import flowactor as fa
from flowactor.web.server import bind, serving
from tests.web.greeting import Greet


def config(folder, web):
    return fa.NodeConfig(listen="127.0.0.1:0", data=folder, bootstrap=True, web=web)


@pytest.mark.long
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


@pytest.mark.long
async def test_addresses_that_cannot_be_used_are_refused(tmp_path):
    """The error names the address before the node serves."""
    with pytest.raises(fa.ConfigurationError, match=r"has no login.*0\.0\.0\.0:7480"):
        fa.Node(fa.App([Greet]), config(tmp_path, "0.0.0.0:7480"))
    async with fa.Node(fa.App([Greet]), config(tmp_path / "1", "127.0.0.1:0")) as node:
        taken = node.web_address
        with pytest.raises(fa.ConfigurationError, match=f"cannot listen on {taken}"):
            async with fa.Node(fa.App([Greet]), config(tmp_path / "2", taken)):
                pass


@pytest.mark.long
def test_a_service_mounts_the_dashboard(tmp_path):
    """Under asyncio and below a path: all links stay there, and forms work."""
    from fastapi import FastAPI  # slow to import

    async def visit():
        async with fa.Node(fa.App([Greet]), config(tmp_path, None)) as node:
            await node.client.execute(Greet.run, "you", id="greeting")
            service = FastAPI()
            service.mount("/flows", fa.web.asgi(node.client, allow=lambda _: True))
            transport = httpx.ASGITransport(service)
            async with httpx.AsyncClient(transport=transport, base_url="http://shop.test") as http:
                links = re.findall(r'(?:href|src)="(/[^"]*)"', (await http.get("/flows/")).text)
                assert any("id=greeting" in link for link in links)
                for link in links:
                    assert (await http.get(link.replace("&amp;", "&"))).status_code == 200, link
                form = {"action": "cancel", "form_token": http.cookies["flowactor_form"]}
                form["confirmed"] = "0"
                assert (
                    "Done: 0 of 0"
                    in (await http.post("/flows/apply", data=form, follow_redirects=True)).text
                )

    asyncio.run(visit())


async def connect(address):
    return await trio.open_tcp_stream("127.0.0.1", int(address.rpartition(":")[2]))


MALFORMED = [
    b"GET / HTTP/1.1\r\nhost: a\r\nupgrade: h2c\r\nhttp2-settings: \xff\r\n\r\n",
    b"GET / HTTP/1.1\r\nhost: a\r\nupgrade: websocket\r\nconnection: upgrade, \xff\r\n\r\n",
]


@pytest.mark.long
async def test_a_malformed_request_ends_only_its_connection(tmp_path):
    """Hypercorn raises on these. The address of the metrics needs no certificate."""
    both = attrs.evolve(config(tmp_path, "127.0.0.1:0"), metrics="127.0.0.1:0")
    async with fa.Node(fa.App([Greet]), both) as node, httpx.AsyncClient(trust_env=False) as http:
        for address in (node.metrics_address, node.web_address):
            for request in MALFORMED:
                async with await connect(address) as stream:
                    await stream.send_all(request)
                    await stream.receive_some()
            assert (await http.get(f"http://{address}/health")).status_code == 200


@pytest.mark.long
async def test_a_visitor_who_does_not_read_cannot_keep_the_server():
    """Hypercorn shields its writes from cancellation."""
    page = PlainTextResponse(bytes(20_000_000))
    async with serving(lambda: page, bind("127.0.0.1:0", "a page")) as address:
        stream = await connect(address)
        await stream.send_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
        await stream.receive_some(1)
    async with stream:
        assert sum([len(part) async for part in stream]) < len(page.body)


@pytest.mark.long
async def test_too_many_connections_end_the_oldest(monkeypatch):
    """They would use up the file descriptors of the node. A probe still gets in."""
    monkeypatch.setattr("flowactor.web.connections.WEB_CONNECTIONS_MAX", 2)

    async def page(scope, receive, send):
        await send({"type": "http.response.start", "status": 200})
        await trio.sleep_forever()

    async with (
        serving(lambda: page, bind("127.0.0.1:0", "a page")) as address,
        AsyncExitStack() as closing,
    ):
        streams = []
        for _ in range(3):
            streams.append(await closing.enter_async_context(await connect(address)))
            await streams[-1].send_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
            assert b" 200 " in await streams[-1].receive_some()
        assert await streams[0].receive_some() == b""


@pytest.mark.parametrize("connect", [fa.connect, fa.sync.connect])
def test_only_an_open_async_client_can_be_mounted(connect):
    """The mistake shows when the service starts, not with the first visitor."""
    with pytest.raises(fa.ConfigurationError, match="in the lifespan"):
        fa.web.asgi(connect("127.0.0.1:7400"))
