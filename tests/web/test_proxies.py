"""The dashboard behind a reverse proxy, and what it accepts before a login."""

import re
import socket
from types import SimpleNamespace

import httpx
import pytest
import trio

import flowactor as fa
from flowactor.cluster.api.access import Access
from flowactor.limits import WEB_HEAD_BYTES_MAX, WEB_HEADERS_MAX, WEB_LOGIN_FORM_BYTES_MAX
from flowactor.security import Account, Role, Tokens
from tests.web.conftest import FORM, Visitor
from tests.web.workflows import Order, app

TOKENS = Tokens.line_of("word", Account("ada", Role.ADMIN))
LINKS = re.compile(r'(?:href|src|action)="([^"#][^"]*)"')


def config(folder, **more):
    (folder / "tokens").write_text(TOKENS)
    settings = {"listen": "127.0.0.1:0", "web": "127.0.0.1:0", "tokens": folder / "tokens", **more}
    return fa.NodeConfig(data=folder / "data", bootstrap=True, **settings)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("site")
    with fa.sync.Node(app, config(folder)) as node:
        run = node.client.start(Order.run, "good", id="order")
        yield SimpleNamespace(address=node.web_address, tokens=folder / "tokens", run=run)


@pytest.fixture
def visitor(site):
    site.tokens.write_text(TOKENS)
    with Visitor(base_url=f"http://{site.address}", timeout=30, trust_env=False) as visiting:
        yield visiting


def log_in(visitor, path="/login", **fields):
    """Log in, and then send the cookies whatever their path and scheme are, as a proxy does."""
    visitor.cookies.clear()
    page = visitor.get(path)
    form_cookie = page.headers["set-cookie"].partition(";")[0]
    form = {"form_token": FORM.search(page.text)[1], "token": "word", **fields}
    answer = visitor.post(path, data=form, headers={"cookie": form_cookie})
    assert answer.status_code == 303
    visitor.headers["cookie"] = f"{form_cookie}; {answer.headers['set-cookie'].partition(';')[0]}"
    return answer


def connect(site):
    host, port = site.address.split(":")
    return socket.create_connection((host, int(port)), timeout=30)


@pytest.mark.long
@pytest.mark.parametrize(
    ("headers", "is_secure"),
    [
        ({}, False),
        ({"x-forwarded-proto": "http"}, False),
        ({"x-forwarded-proto": "https"}, True),
        ({"x-forwarded-proto": "HTTPS, http"}, True),
        ({"forwarded": 'for=client;proto="https", for=proxy;proto=http'}, True),
        ({"origin": "https://flow.example", "host": "flow.example"}, True),
        ({"origin": "https://flow.example", "x-forwarded-host": "flow.example"}, True),
        ({"origin": "https://flow.example", "forwarded": "host=flow.example"}, True),
    ],
)
def test_the_login_cookie_is_secure_if_the_browser_uses_https(visitor, headers, is_secure):
    """The login works, and its cookie is Secure, however the proxy reports scheme and host."""
    visitor.headers.update(headers)
    assert ("Secure" in log_in(visitor).headers["set-cookie"]) == is_secure


@pytest.mark.long
def test_a_forwarded_host_grants_no_access(node):
    """A dashboard without a login still answers only to the names of this machine."""
    headers = {"host": "rebound.example", "x-forwarded-host": "localhost"}
    assert httpx.get(f"http://{node.web_address}/", headers=headers).status_code == 421


@pytest.mark.long
@pytest.mark.parametrize("prefix", ["/ops/flows", "/cluster"])
@pytest.mark.parametrize("is_stripped", [True, False])
def test_everything_stays_below_the_prefix(visitor, prefix, is_stripped):
    """Links, redirects and cookies have the prefix, whether or not the proxy strips it."""
    visitor.headers["x-forwarded-prefix"] = f"{prefix}/"
    sent = "" if is_stripped else prefix
    assert visitor.get(f"{sent}/cluster").headers["location"] == f"{prefix}/login?next=%2Fcluster"
    answer = log_in(visitor, f"{sent}/login", next="/run?id=order")
    assert answer.headers["location"] == f"{prefix}/run?id=order"
    assert f"Path={prefix}/;" in answer.headers["set-cookie"]
    links = {
        link
        for page in ("/", "/run?id=order", "/cluster")
        for link in LINKS.findall(visitor.get(sent + page).raise_for_status().text)
    }
    assert {link for link in links if not link.startswith(f"{prefix}/")} == set()
    style = next(link for link in links if link.endswith(".css"))
    assert visitor.get(sent + style.removeprefix(prefix)).status_code == 200
    assert visitor.get(f"{sent}/queues/?a=b").headers["location"] == f"{prefix}/queues?a=b"


@pytest.mark.parametrize("prefix", ["//other.example", "/a/../b", "/a;Domain=x", "/\\x", '/"'])
def test_a_prefix_is_a_plain_path(visitor, prefix):
    """Anything else could make links or cookies lead elsewhere."""
    answer = visitor.get("/", headers={"x-forwarded-prefix": prefix})
    assert (answer.status_code, "plain path" in answer.text) == (400, True)


@pytest.mark.long
def test_the_prefix_can_be_a_setting(tmp_path):
    """It is for proxies that add no header, and probes keep their own paths."""
    with (
        fa.sync.Node(app, config(tmp_path, web_prefix="flows/")) as node,
        Visitor(base_url=f"http://{node.web_address}", trust_env=False) as visitor,
    ):
        assert visitor.get("/flows").headers["location"] == "/flows/"
        assert visitor.send_form("/flows/login", token="word").url.path == "/flows/"
        assert visitor.get("/health").status_code == 200
    for wrong in ({"web_prefix": "https://flow.example"}, {"web_prefix": "/flows", "web": None}):
        with (
            pytest.raises(fa.ConfigurationError, match="web_prefix"),
            fa.sync.Node(app, config(tmp_path, **wrong)),
        ):
            pass


@pytest.mark.long
@pytest.mark.parametrize("known", ["", "/api"])
async def test_a_mounted_dashboard_has_the_prefix_once(tmp_path, known):
    """The server of the service may or may not know the prefix as its root path."""
    from fastapi import FastAPI  # slow to import

    async with fa.Node(app, config(tmp_path, web=None)) as node:
        service = FastAPI()
        service.mount("/flows", fa.web.asgi(node.client, allow=lambda _: True))
        async with httpx.AsyncClient(
            transport=httpx.ASGITransport(service, root_path=known)
        ) as web:
            page = await web.get(f"http://x{known}/flows/", headers={"x-forwarded-prefix": "/api"})
    assert {link[:11] for link in LINKS.findall(page.text)} == {"/api/flows/"}


@pytest.mark.parametrize(
    "opening",
    [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"GET /login HTTP/1.1\r\nHost: x\r\nUpgrade: h2c\r\nHTTP2-Settings: \r\n\r\n",
    ],
)
def test_a_connection_carries_one_request_at_a_time(site, opening):
    """Both ways to begin HTTP/2 get an ordinary HTTP/1.1 answer."""
    with connect(site) as wire:
        wire.sendall(opening)
        assert re.match(rb"HTTP/1\.1 [234]", wire.recv(100))


@pytest.mark.parametrize(
    ("headers", "body_bytes", "status"),
    [
        ("", WEB_LOGIN_FORM_BYTES_MAX + 1, b"400"),
        ("a: b\r\n" * WEB_HEADERS_MAX, 0, b"431"),
        (f"Cookie: {'a' * WEB_HEAD_BYTES_MAX}\r\n", 0, b"431"),
    ],
    ids=["form", "many headers", "long header"],
)
def test_a_large_login_is_refused_before_it_ends(site, headers, body_bytes, status):
    """The node does not keep it while it waits for the rest."""
    head = f"POST /login HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000\r\n{headers}\r\n"
    with connect(site) as wire:
        wire.sendall(head.encode() + b"a" * body_bytes)
        assert wire.recv(100).split()[1] == status


@pytest.mark.long
def test_a_long_address_does_not_prevent_the_login(visitor):
    """The login form would be too large with it, so the browser is not sent back there."""
    assert visitor.get("/?q=" + "/" * 6000).headers["location"] == "/login"


@pytest.mark.long
def test_a_token_that_is_revoked_during_a_page_gets_no_page(site, visitor, monkeypatch):
    """The visitor is sent to the login instead."""
    request = Access.request

    async def revoking(access, sent):
        await trio.Path(site.tokens).write_text("")
        return await request(access, sent)

    log_in(visitor)
    monkeypatch.setattr(Access, "request", revoking)
    assert visitor.get("/cluster").headers["location"].startswith("/login")


@pytest.mark.long
def test_a_token_that_is_revoked_during_a_form_changes_nothing(site, visitor):
    """The form began to arrive while the token was valid."""
    log_in(visitor)
    form = f"form_token={FORM.search(visitor.get('/').text)[1]}&action=terminate"
    head = f"POST /run?id=order HTTP/1.1\r\nHost: x\r\nCookie: {visitor.headers['cookie']}\r\n"
    with connect(site) as wire:
        wire.sendall(f"{head}Content-Length: {len(form)}\r\n\r\n".encode())
        visitor.get("/")  # the node has begun the earlier request when it answers this one
        site.tokens.write_text("")
        wire.sendall(form.encode())
        assert b"location: /login" in wire.recv(4000)
    assert site.run.describe().status.is_open
