"""Every port and route of a node, against a foreign web page, no token and a reader's token.

The ports are found among the sockets of this process, and the routes in the running applications.
So a new one is tested without a change here, or fails these tests until it is listed.
"""

import http.client
import os
import re
import select
import socket
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import get_args

import attrs
import httpx
import pytest
from starlette.applications import Starlette
from starlette.routing import Mount

import flowactor as fa
from flowactor.client.connection.connect import dial_one_cluster
from flowactor.cluster.api.access import Access
from flowactor.cluster.api.anonymous import serve_anonymous
from flowactor.machine.interaction.promises import parse_token
from flowactor.observability import ignore
from flowactor.protocol.requests import Body, Request
from flowactor.protocol.selection import Criteria
from flowactor.protocol.workers import WORKER_FACT, WORKER_PROTOCOL
from flowactor.security import EVERYTHING, Account, Role
from flowactor.transport.addresses import parse_address
from flowactor.transport.websocket import WebSocketTransport
from flowactor.web import server
from tests.security.token_files import token_file

pytestmark = pytest.mark.long

FOREIGN = {"Origin": "https://news.example"}
FOREIGN_ADMIN = FOREIGN | {"Authorization": "Bearer admin"}
PROBES = {("GET", "/health"), ("GET", "/ready"), ("GET", "/safe-to-stop")}
LOGIN = {("GET", "/login"), ("POST", "/login"), ("POST", "/logout")}
ASSETS = ("GET", "/static/{digest}/{name}")
WEBHOOK = ("POST", "/api/promises/{token}")
PUBLIC = {*PROBES, *LOGIN, ASSETS, WEBHOOK}
"""The only routes at the dashboard's address that need no token."""
QUERY = re.compile(r"/api/\w+/\w+/queries/\w+")
"""These are sent with POST, but change nothing."""
LISTENING = {
    "transport/system.py": "the node's port, and the Unix socket of a shared node",
    "web/server.py": "the dashboard's port and the metrics port",
    "cli/cores/process.py": "only finds free ports",
    "cli/dev/command.py": "only finds free ports",
}


@fa.step
def send_link(token: str) -> str:
    fa.logger.warning("sent %s", token)
    return token


@fa.workflow
class Purchase:
    token = ""

    async def run(self) -> bool:
        approval = fa.promise(bool)
        self.token = await send_link(approval.token)
        return await approval

    @fa.signal
    def note(self) -> None:
        pass

    @fa.update
    def change(self) -> None:
        pass

    @fa.query
    def link(self) -> str:
        return self.token


def listening_ports():
    """The TCP ports on which this process listens."""
    ports = set()
    for entry in Path("/dev/fd").iterdir():
        with suppress(OSError):  # it has been closed, or is not a socket
            if entry.is_socket():
                with socket.socket(fileno=os.dup(int(entry.name))) as sock:
                    is_tcp = sock.family in (socket.AF_INET, socket.AF_INET6)
                    if is_tcp and sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
                        ports.add(sock.getsockname()[1])
    return ports


def routes_of(application):
    """The method and the path of each route of an application inside its middleware."""
    while not isinstance(application, Starlette):
        application = application._app
    routes = set()
    for route in application.routes:
        if isinstance(route, Mount):
            operations = route.app._operations.values()
            routes |= {(each.method, route.path + each.path) for each in operations}
            routes.add(("GET", f"{route.path}/openapi.json"))
        else:
            routes |= {(method, route.path) for method in route.methods - {"HEAD"}}
    return routes


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """A node with tokens and all its ports, and a run that waits for a promise."""
    folder, routes = tmp_path_factory.mktemp("site"), {}
    serving = server.serving

    def noting_routes(build, listener, *more):
        routes[listener.getsockname()[1]] = routes_of(build())
        return serving(build, listener, *more)

    config = fa.NodeConfig(
        data=folder / "data",
        bootstrap=True,
        listen="127.0.0.1:0",
        web="127.0.0.1:0",
        metrics="127.0.0.1:0",
        api=True,
        webhooks=True,
        tokens=token_file(folder),
    )
    before = listening_ports()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(server, "serving", noting_routes)
        with fa.sync.Node(fa.App([Purchase]), config) as node:
            run = node.client.start(Purchase, id="laptop")
            next(event for event in run.events() if event.kind == "step_completed")
            [metrics_port] = routes.keys() - {port_of(node.web_address)}
            metrics_address = f"127.0.0.1:{metrics_port}"
            yield SimpleNamespace(
                node=node,
                run=run,
                token=run.describe().calls.promises[0].token,
                ports=listening_ports() - before,
                web=routes[port_of(node.web_address)],
                metrics_address=metrics_address,
                metrics=routes[port_of(metrics_address)],
            )
            assert run.describe().status.is_open


def port_of(address):
    return parse_address(address)[1]


class Caller(httpx.Client):
    """Sends a plausible request to any route, with a token both as a login and as a header."""

    def __init__(self, site, token=""):
        super().__init__(base_url=f"http://{site.node.web_address}", timeout=30)
        page = self.get("/login").text
        self.asset = re.search(r'"(/static/[^"]+)"', page)[1]
        self.promise = site.token
        if token:
            assert self.send_to("POST", "/login", token=token).status_code == 303
            self.headers["Authorization"] = f"Bearer {token}"

    def send_to(self, method, path, headers=None, **fields):
        if (method, path) == ASSETS:
            return self.get(self.asset, headers=headers)
        if (method, path) == WEBHOOK:  # a value of the wrong type leaves the promise open
            return self.post(path.format(token=self.promise), json="maybe", headers=headers)
        if path.startswith("/api/"):
            query = {} if path.endswith(("/runs", ".json")) else {"id": "laptop"}
            query |= {"name": "none", "follow": "false"} if path == "/api/stream" else {}
            body = {} if method == "POST" else None
            return self.request(method, path, params=query, json=body, headers=headers)
        query = {} if path == "/apply" else {"id": "laptop", "kind": "signal"}
        form = {"form_token": self.cookies["flowactor_form"], "action": "cancel", **fields}
        data = form if method == "POST" else None
        return self.request(method, path, params=query, data=data, headers=headers)


def test_all_ports_are_known(site):
    """The tests below cover each port that a node opens, and no other module opens one."""
    addresses = (site.node.address, site.node.web_address, site.metrics_address)
    assert site.ports == set(map(port_of, addresses))
    package = Path(fa.__file__).parent
    listens = re.compile(
        r"create_server\(|start_server\(|tcp_listeners\(|serve_tcp|sock\w*\.listen\("
    )
    found = {path for path in package.rglob("*.py") if listens.search(path.read_text())}
    assert found == {package / name for name in LISTENING}
    assert site.web > PUBLIC | {("GET", "/metrics"), ("POST", "/api/run/cancel")}


# -- the dashboard's port and the metrics port ----------------------------------------------------


def test_no_route_answers_a_foreign_page(site):
    """Not even with an admin's login and a valid form."""
    with closing(Caller(site, "admin")) as admin:
        answers = {route: admin.send_to(*route, FOREIGN) for route in sorted(site.web)}
    assert {route for route, answer in answers.items() if answer.status_code != 403} == set()


def test_a_link_on_a_foreign_page_leads_to_the_dashboard(site):
    """A browser may name the origin after the redirect of a single sign-on."""
    with closing(Caller(site, "reader")) as reader:
        assert reader.get("/", headers=FOREIGN | {"Sec-Fetch-Mode": "navigate"}).is_success


def test_only_the_public_routes_answer_without_a_token(site):
    """All others ask for a login."""

    def asks_for_login(answer):
        return answer.status_code == 401 or answer.headers.get("location", "").startswith("/login")

    with closing(Caller(site)) as nobody:
        answers = {route: nobody.send_to(*route) for route in sorted(site.web)}
    assert {route for route, answer in answers.items() if not asks_for_login(answer)} == PUBLIC


@pytest.mark.parametrize(("headers", "status"), [({}, 401), (FOREIGN_ADMIN, 403)])
def test_a_refusal_waits_for_a_body_that_is_sent_separately(site, monkeypatch, headers, status):
    """A body that arrives at a closed socket resets the connection, and the refusal is lost."""
    monkeypatch.setattr("flowactor.web.connections._BODY_SECONDS", 30)
    with closing(http.client.HTTPConnection(site.node.web_address, timeout=30)) as connection:
        connection.request("POST", "/api/run/cancel", headers=headers | {"Content-Length": "2"})
        assert select.select([connection.sock], [], [], 0.05) == ([], [], [])
        connection.send(b"{}")
        assert connection.getresponse().status == status


def test_a_refusal_does_not_delay_the_next_request(site, monkeypatch):
    """The API must not wait for a body that the server has already read on its behalf."""
    monkeypatch.setattr("flowactor.web.http_api.application._DISCARD_SECONDS", 3600)
    with closing(http.client.HTTPConnection(site.node.web_address, timeout=20)) as connection:
        for _ in range(2):
            connection.request("POST", "/api/run/cancel", b"{}", FOREIGN_ADMIN)
            response = connection.getresponse()
            assert (response.status, bool(response.read())) == (403, True)


def test_a_reader_changes_nothing_and_sees_no_token_on_any_route(site):
    """An admin does see the token, so these requests reach the places that have it."""
    _, key = parse_token(site.token)
    routes = sorted(site.web - LOGIN - {WEBHOOK})
    reads = [route for route in routes if route[0] == "GET" or QUERY.fullmatch(route[1])]
    with closing(Caller(site, "admin")) as admin:
        showing = {route[1] for route in reads if key in admin.send_to(*route).text}
    assert showing >= {"/run", "/api/run", "/api/workflows/Purchase/queries/link"}
    with closing(Caller(site, "reader")) as reader:
        answers = {route: reader.send_to(*route) for route in routes}
    assert [route for route in routes if key in answers[route].text] == []
    assert [
        route for route in routes if route not in reads and answers[route].status_code != 403
    ] == []
    assert all(
        answers[route].is_success
        for route in reads
        if route[1] in {*showing, "/metrics"} - {"/answer"}
    )


def test_the_metrics_port_needs_no_token_but_refuses_pages(site):
    """It has no pages of its own, so even its own address is a foreign origin."""
    assert site.metrics == {*PROBES, ("GET", "/metrics")}
    url = f"http://{site.metrics_address}"
    with httpx.Client(base_url=url, timeout=30) as anybody:
        for _, path in sorted(site.metrics):
            assert anybody.get(path).status_code in {200, 503}
            assert anybody.get(path, headers=FOREIGN).status_code == 403
            assert anybody.get(path, headers={"Origin": url}).status_code == 403


def test_a_metrics_port_on_loopback_refuses_public_names(site):
    """After DNS rebinding, a page's requests have no origin, but name the page's host."""
    with httpx.Client(base_url=f"http://{site.metrics_address}", timeout=30) as anybody:
        for host in ("evil.example:7481", "localhost.evil.example", "a.internal.evil.example"):
            for _, path in sorted(site.metrics):
                assert anybody.get(path, headers={"Host": host}).status_code == 421
        for host in ("localhost:7481", "[::1]:7481", "127.0.0.1", "host.docker.internal:7481"):
            assert anybody.get("/metrics", headers={"Host": host}).status_code == 200


# -- the node's port ------------------------------------------------------------------------------


def handshake(address, origin, host):
    """Return the status with which a node answers the opening of a WebSocket."""
    headers = {
        "Host": host,
        "Origin": origin,
        "Connection": "Upgrade",
        "Upgrade": "websocket",
        "Sec-WebSocket-Key": "A" * 22 + "==",
        "Sec-WebSocket-Version": "13",
    }
    connection = http.client.HTTPConnection(address, timeout=30)
    try:
        connection.request("GET", "/flowactor", headers=headers)
        return connection.getresponse().status
    finally:
        connection.close()


@pytest.mark.parametrize(
    ("origin", "host", "status"),
    [
        ("https://news.example", "127.0.0.1:PORT", 403),
        ("http://127.0.0.1:1", "127.0.0.1:PORT", 403),  # another server on this machine
        ("http://news.example:PORT", "news.example:PORT", 403),  # DNS rebinding
        ("null", "127.0.0.1:PORT", 403),
        ("", "127.0.0.1:PORT", 403),
        ("http://[", "127.0.0.1:PORT", 403),
        ("http://127.0.0.1:PORT", "127.0.0.1:PORT", 101),
        ("http://localhost:PORT", "localhost:PORT", 101),
        ("http://192.0.2.1:80", "192.0.2.1:80", 101),  # a forwarded port
    ],
)
def test_the_nodes_port_accepts_only_itself_as_an_origin(site, origin, host, status):
    """Clients, workers and peers all begin with this handshake."""
    address = site.node.address
    headers = (each.replace("PORT", str(port_of(address))) for each in (origin, host))
    assert handshake(address, *headers) == status


def test_the_advertised_name_is_an_own_origin(tmp_path):
    """Some libraries send the name by which a worker connects."""
    name = "Flows.internal:7400"
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", advertise=name, bootstrap=True)
    with fa.sync.Node(fa.App([]), config) as node:
        assert handshake(node.address, f"http://{name}", name) == 101


def test_a_client_without_a_token_can_only_probe(site):
    """The error says what to do."""
    with fa.sync.connect(site.node.address) as nobody:
        assert not nobody.cluster.check_ready().reasons
        for attempt in (nobody.status, nobody.list, nobody.get_handle("laptop").terminate):
            with pytest.raises(fa.Forbidden, match=r"requires a token.*FLOWACTOR_TOKEN"):
                attempt()


@pytest.mark.parametrize(
    ("token", "refusal"), [("", "requires a token"), ("reader", "needs the role worker")]
)
async def test_a_worker_needs_a_workers_token(site, token, refusal):
    """It is refused in the greeting, before it could get the arguments of a step."""
    facts = {WORKER_FACT: WORKER_PROTOCOL} | ({"token": token} if token else {})
    with pytest.raises(fa.Refused, match=refusal):
        await dial_one_cluster(WebSocketTransport(), {}, facts)(site.node.address)


async def test_each_kind_of_request_is_checked():
    """Without a token only the probes reach the node, and with a reader's token only reads."""

    async def reaching_node(account, through):
        reached = set()

        async def serve(request):
            reached.add(type(request.body))
            raise EOFError

        for kind in get_args(Body):
            required = [x.name for x in attrs.fields(kind) if x.default is attrs.NOTHING]
            request = Request(
                0,
                1000,
                "",
                0,
                0,
                kind(**{name: Criteria() if name == "criteria" else "" for name in required}),
            )
            with suppress(EOFError):
                await through(Access(account, serve, ignore), request)
        return reached

    probes = await reaching_node(EVERYTHING, lambda x, y: serve_anonymous(x, lambda: False, y))
    assert {kind.__name__ for kind in probes} == {"CheckReady", "CheckSafeToStop"}
    reads = await reaching_node(Account("rita", Role.READER), Access.request)
    assert reads == {kind for kind in get_args(Body) if kind.needs is Role.READER}
