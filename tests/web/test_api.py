"""The HTTP API of a node, and of a service that mounts it."""

import asyncio
import json
import socket
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import AsyncExitStack
from itertools import count, islice
from queue import SimpleQueue
from types import SimpleNamespace

import httpx
import pytest
import trio

import flowactor as fa
from flowactor.machine.interaction.promises import token_of
from flowactor.observability.events import AccountActed, AccountRefused
from flowactor.security import Account, Role
from flowactor.security.tokens import Tokens, add_token, new_token
from flowactor.web.server import bind, serving
from tests.web.api_app import app

ORDER = "/workflows/Order"
LAMP = {"name": "lamp", "cents": 100}
_numbers = count()

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """A node with tokens and webhooks."""
    folder, events = tmp_path_factory.mktemp("api"), SimpleQueue()
    (folder / "tokens").touch()
    config = fa.NodeConfig(
        data=folder / "data",
        listen="127.0.0.1:0",
        bootstrap=True,
        web="127.0.0.1:0",
        tokens=folder / "tokens",
        api=True,
        webhooks=True,
        on_event=events.put,
    )

    def caller(role, *types):
        token = new_token(f"{next(_numbers):064x}")
        add_token(config.tokens, Tokens.line_of(token, Account(role.value, role, types)))
        headers = {"authorization": f"Bearer {token}"}
        return httpx.Client(base_url=url, headers=headers, timeout=30, verify=False)

    with fa.sync.Node(app, config) as node:
        url = f"http://{node.web_address}/api"
        yield SimpleNamespace(caller=caller, url=url, tokens=config.tokens, events=events)


@pytest.fixture
def http(site):
    """An operator, whose requests are about a new id."""
    with site.caller(Role.OPERATOR) as client:
        client.params = {"id": f"shop/{next(_numbers)}?ä"}
        yield client


def problem(response, status, kind):
    """The detail of an error response."""
    found = response.json()
    assert (response.status_code, found["status"], found["type"]) == (status, status, kind), found
    assert response.headers["content-type"] == "application/problem+json"
    return found["detail"]


def events_of(response):
    fields = {}
    for line in response.iter_lines():
        name, _, value = line.partition(": ")
        fields[name or "comment"] = value
        if not line:
            yield fields
            fields = {}


def values_of(response):
    return (event for event in events_of(response) if "data" in event)


def test_an_order_from_start_to_end(site, http):
    """Starts and updates are repeatable, the stream resumes, and a webhook needs no login."""
    first, again = (http.post(f"{ORDER}/start", json={"items": [LAMP], "fee": 5}) for _ in "12")
    assert (first.status_code, again.status_code) == (201, 200)
    assert first.json()["run_id"] == again.json()["run_id"]
    problem(http.post(f"{ORDER}/start", json={"items": []}), 409, "AlreadyExists")
    for path, key in 2 * [("updates/add", "a"), ("signals/gift", "b")]:
        sent = http.post(f"{ORDER}/{path}", json={"item": LAMP}, headers={"Idempotency-Key": key})
        assert sent.json() in ({"result": 2}, {"id": http.params["id"]})
    assert http.get(f"{ORDER}/result", params={"wait": 0.01}).status_code == 202
    with http.stream("GET", "/stream", params={"name": "news"}) as response:
        live = values_of(response)
        assert next(live)["data"] == '"slow"'
        http.post(f"{ORDER}/signals/close", json={})
        event = next(live)
    hook = f"{site.url}/promises/{json.loads(event['data'])}"
    assert "expected str" in problem(httpx.post(hook, json=7, verify=False), 400, "InvalidInput")
    assert httpx.post(hook, json="ann", verify=False).json()["changed"]
    ended = http.get(f"{ORDER}/result", params={"wait": 30}).json()
    assert (ended["status"], ended["result"]["cents"]) == ("completed", 305)
    rest = http.get("/stream", params={"name": "news"}, headers={"Last-Event-ID": "1"})
    assert [each.get("id") or each["event"] for each in values_of(rest)] == ["2", "end"]
    problem(http.post(f"{ORDER}/signals/close", json={}), 409, "AlreadyClosed")


BAD_INPUT = [
    ("Order/start", b'{"items": [{"name": "a", "cents": "1"}]}', "$.items[0].cents"),
    ("Order/start", b'{"items": [{"name": "a"}]}', "cents"),
    ("Order/start", b'{"items": [], "speed": "warp"}', "$.speed"),
    ("Order/start", b'{"items": [], "fees": 1}', "'fees'"),
    ("Order/start", b'{"items": [{"name": "\\ud800", "cents": 1}]}', "name"),
    ("Order/start", b'{"items": [{"$type": 5}]}', "$.items[0]"),
    ("Order/start", b"{}", "$.items"),
    ("Order/start", b"[[]]", "by name"),
    ("Order/start", b"{", "not JSON"),
    ("Order/start", b"\xff", "not UTF-8"),
    ("Order/start", b'{"items": ' + b"[" * 500 + b"]" * 500 + b"}", "$.items"),
    ("Order/start", b"[" * 50_000, "nested"),
    ("Order/start?delay=soon", b'{"items": []}', "delay"),
    ("Order/start?if_running=no", b'{"items": []}', "if_running"),
    ("Order/start?timout=5", b'{"items": []}', "timout"),
    ("Order/start?id=", b'{"items": []}', "parameter id"),
    ("Order/updates/add?id=a&id=b", b"{}", "parameter id"),
    ("Order/updates/add", b"{}", "parameter id"),
    ("Order/updates/add?id=missing", b'{"item": 3}', "$.item"),
    ("register/start", b'{"customer": {"name": ""}}', "$.customer.name"),
    ("register/start", b'{"customer": {"name": "a", "photo": "?"}}', "$.customer.photo"),
    ("register/start", b'{"customer": {"$type": "date", "$value": "2030-01-01"}}', "$.customer"),
]


def test_a_refused_request_is_read_to_its_end(site):
    """Otherwise its connection would be closed while the caller still sends, or sends again."""
    with site.caller(Role.READER) as reader:
        sent = [reader.post(f"{ORDER}/start", json={"items": "x" * 1_000_000}) for _ in range(3)]
    assert [each.status_code for each in sent] == [403] * 3
    assert len({each.extensions["network_stream"] for each in sent}) == 1


def test_bad_input_names_its_field(http):
    """And it starts nothing."""
    http.params = {}
    before = http.get("/runs").json()["total"]
    for path, body, named in BAD_INPUT:
        sent = http.post(
            f"/workflows/{path}", content=body, headers={"content-type": "application/json"}
        )
        assert (sent.status_code, sent.json()["outcome_unknown"]) == (400, False), path
        assert named in sent.json()["detail"], sent.text
    assert http.get("/runs").json()["total"] == before


def test_requests_of_the_wrong_form_are_problems_too(http, monkeypatch):
    """No answer below /api is a page of the dashboard."""
    monkeypatch.setattr("flowactor.web.http_api.application.API_BODY_BYTES_MAX", 10)
    problem(http.post(f"{ORDER}/start", json={"items": [LAMP]}), 413, "TooLarge")
    problem(http.post(f"{ORDER}/start", data={"items": "[]"}), 415, "NotJson")
    problem(http.get(f"{ORDER}/start"), 405, "MethodNotAllowed")
    assert "/api/openapi.json" in problem(http.get("/workflows/No%0Ape"), 404, "NotFound")
    problem(http.get("/stream", params={"name": "news"}), 404, "NotFound")
    upgrade = {"connection": "upgrade", "upgrade": "websocket", "sec-websocket-version": "13"}
    upgrade["sec-websocket-key"] = "A" * 22 + "=="
    assert http.get("/stream", headers=upgrade).status_code == 403


def test_errors_of_the_workflow_s_code(http):
    """A refusal and a failed query are 422, and a failed run is a result."""
    http.post(f"{ORDER}/start", json={"items": []})
    refused = http.post(f"{ORDER}/updates/add", json={"item": LAMP | {"cents": -1}})
    assert "a negative price" in problem(refused, 422, "UpdateFailed")
    failed = http.post(f"{ORDER}/queries/share", json={"people": 0})
    assert "ZeroDivisionError" in problem(failed, 422, "QueryFailed")
    http.params = {"id": "nobody"}
    http.post("/workflows/register/start", json={"customer": {"name": "nobody"}})
    ended = http.get("/workflows/register/result", params={"wait": 30}).json()
    assert (ended["status"], ended["failure"]["message"]) == ("failed", "no such person")
    assert http.get("/run").json()["failure"] == ended["failure"]


def test_a_model_comes_back_as_it_was_sent(http):
    """Bytes are base64 in both directions, and other fields have Pydantic's forms."""
    customer = {"name": "ann", "photo": "/w==", "patience": "PT90S", "since": "2030-01-01"}
    http.post("/workflows/register/start", json={"customer": customer})
    result = http.get("/workflows/register/result", params={"wait": 30}).json()["result"]
    assert result == customer | {"patience": "PT1M30S"}
    assert http.post("/workflows/register/start", json={"customer": result}).status_code == 200


def test_a_route_reaches_only_runs_of_its_type(http):
    """Both types have a signal close."""
    http.post(f"{ORDER}/start", json={"items": []})
    sent = http.post("/workflows/Form/signals/close", json={})
    assert "is a run of Order" in problem(sent, 404, "NotFound")
    problem(http.get("/workflows/Form/result"), 404, "NotFound")


def test_a_priority_needs_a_queue(http):
    """No schema can say so, so the status differs from that of a request against the schema."""
    sent = http.post(f"{ORDER}/start", json={"items": []}, params={"priority": 1})
    assert "queue" in problem(sent, 409, "ParameterConflict")


def test_controls_and_lists(http):
    """Each control has a route, and a list continues after its last run."""
    ids = [f"page:{number}" for number in range(3)]
    for each in ids:
        http.post("/workflows/Form/start", json={}, params={"id": each})
    http.params = {"id": ids[0]}
    assert http.post("/run/pause", json={"reason": "lunch"}).json()["changed"]
    assert http.get("/run").json()["pause_note"] == "lunch"
    assert "$.reason" in problem(http.post("/run/cancel", json={"reason": 1}), 400, "InvalidInput")
    problem(http.post("/run/delete", json={}), 409, "Refused")
    assert http.post("/run/terminate", json={}).json() == {"id": ids[0], "changed": True}
    http.params = {"q": "type=Form", "limit": 2}
    first = http.get("/runs").json()
    second = http.get("/runs", params={"after": first["next"]}).json()
    assert sorted(run["id"] for run in first["runs"] + second["runs"]) == ids
    assert (first["total"], second["next"]) == (3, None)


def test_an_actor_is_named_by_its_key(http):
    """The routes of all runs know it as TYPE/KEY."""
    http.params = {"id": "alice"}
    assert http.post("/actors/Counter/updates/add", json={}).json() == {"result": 1}
    assert http.post("/actors/Counter/queries/value", json={}).json() == {"result": 1}
    assert http.get("/run", params={"id": "Counter/alice"}).json()["variables"] == {"count": 1}
    cancelled = http.post("/run/cancel", json={}, params={"id": "Counter/alice"})
    assert "never ends" in problem(cancelled, 409, "Refused")
    assert http.post("/actors/Counter/delete", json={}).json()["changed"]
    assert http.post("/actors/Counter/queries/value", json={}).json() == {"result": 0}


def test_the_context_header(http):
    """It reaches the run, and a wrong one is named."""
    for wrong in ("acme", "null", '{"tenant": 1}', '{"a": "\\ud800"}', f'{{"a": "{"x" * 3000}"}}'):
        sent = http.post("/workflows/tenant/start", json={}, headers={"Flowactor-Context": wrong})
        assert "Flowactor-Context" in problem(sent, 400, "InvalidInput")
    header = {"Flowactor-Context": '{"tenant": "bäcker"}'.encode()}
    http.post("/workflows/tenant/start", json={}, headers=header)
    ended = http.get("/workflows/tenant/result", params={"wait": 30}).json()
    assert ended["result"] == {"tenant": "bäcker"}


def test_roles_are_those_of_the_client_protocol(site, http):
    """A cookie does not count, a foreign page is refused, and the audit log has it all."""
    start = {"url": f"{ORDER}/start", "json": {"items": []}, "params": http.params}
    with site.caller(Role.READER) as reader, site.caller(Role.OPERATOR, "Form") as limited:
        assert "role operator" in problem(reader.post(**start), 403, "Forbidden")
        problem(http.post(**start, headers={"origin": "https://other.example"}), 403, "Forbidden")
        assert http.post(**start, headers={"origin": site.url.removesuffix("/api")}).is_success
        assert reader.post(f"{ORDER}/queries/total", json={}, params=http.params).is_success
        problem(limited.post(**start), 403, "Forbidden")
        problem(limited.get("/run", params=http.params), 403, "Forbidden")
        paths = limited.get("/openapi.json").json()["paths"]
        assert {path.split("/")[2] for path in paths if "/workflows/" in path} == {"Form"}
        token, login = reader.headers.pop("authorization").split()[1], f"{site.url[:-4]}/login"
        reader.get(login)
        form = {"token": token, "form_token": reader.cookies["flowactor_form"]}
        assert reader.post(login, data=form).status_code == 303
        refused = reader.get("/runs")
    problem(refused, 401, "Unauthenticated")
    assert refused.headers["www-authenticate"] == "Bearer"
    seen = [site.events.get() for _ in range(site.events.qsize())]
    audit = {(type(x), x.account) for x in seen if "HTTP API" in getattr(x, "remote", "")}
    assert audit >= {(AccountActed, "operator"), (AccountRefused, "reader")}


def test_a_quiet_stream_has_comments(http, monkeypatch):
    """Proxies would otherwise close it."""
    monkeypatch.setattr("flowactor.web.http_api.events.API_KEEPALIVE_SECONDS", 0.01)
    http.post(f"{ORDER}/start", json={"items": []})
    with http.stream("GET", "/stream", params={"name": "quiet"}) as response:
        events = events_of(response)
        assert ["data" in next(events) for _ in range(3)] == [False] * 3


def test_streams_and_waits_end_with_their_token(site, http):
    """They end long before the next comment or the end of the wait, and so do their connections."""
    http.post(f"{ORDER}/start", json={"items": []})
    with (
        http.stream("GET", "/stream", params={"name": "quiet"}, timeout=3) as stream,
        ThreadPoolExecutor() as pool,
    ):
        events = events_of(stream)
        assert "data" not in next(events)
        waiting = pool.submit(http.get, f"{ORDER}/result", params={"wait": 60}, timeout=3)
        assert not wait([waiting], 0.1).done
        site.tokens.write_text("")
        [last] = islice(events, 2)
    assert (last["event"], json.loads(last["data"])["status"]) == ("error", 401)
    assert "revoked" in problem(waiting.result(), 401, "Unauthenticated")
    assert {each.headers["connection"] for each in (stream, waiting.result())} == {"close"}


def test_a_made_up_webhook_token_reveals_nothing(site, http):
    """The answer is the same for any run and any body, and comes before the body is read."""
    http.post(f"{ORDER}/start", json={"items": []})
    http.post("/workflows/tenant/start", json={}, params={"id": "ended"})
    http.get("/workflows/tenant/result", params={"id": "ended", "wait": 30})
    ids = (http.params["id"], "ended", "missing", "Counter/a", "x" * 5000)
    tokens = ["nonsense", *(token_of(each, "ab" * 16) for each in ids)]
    with httpx.Client(base_url=f"{site.url}/promises/", verify=False) as anybody:
        answers = [anybody.post(token, json=body) for token in tokens for body in (1, "ann")]
        for path in (f"{tokens[1]}/", f"../promise/{tokens[1]}"):
            problem(anybody.post(path, json=1), 401, "Unauthenticated")
    assert len({problem(each, 404, "NotFound") for each in answers}) == 1
    assert b" 404 " in first_line(site, f"/api/promises/{tokens[1]}", 8_000_000)
    assert "has ended" in problem(http.post(f"/promises/{tokens[2]}", json=1), 409, "AlreadyClosed")
    logged = [repr(site.events.get()) for _ in range(site.events.qsize())]
    assert any("/promise/{token}" in line for line in logged)
    assert not any("ab" * 16 in line for line in logged)


def first_line(site, path, length):
    """The status of a request without a login, whose body is never sent."""
    url = httpx.URL(site.url)
    with socket.create_connection((url.host, url.port), 1) as wire:
        wire.sendall(
            f"POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
            f"Content-Length: {length}\r\n\r\n".encode()
        )
        return wire.recv(100)


def test_an_id_that_is_not_utf8_is_refused(site, http):
    """Each such byte would become U+FFFD, so different ids would reach the same actor."""
    http.params = {}
    for key in ("%ff", "%fe", "%ed%a0%bd"):
        sent = http.post(f"/actors/Counter/queries/value?id={key}", json={})
        assert "UTF-8" in problem(sent, 400, "InvalidInput")
    assert http.post("/actors/Counter/queries/value?id=%ef%bf%bd", json={}).is_success


def test_the_document_has_the_app_s_types(http):
    """Handlers have their docstrings, and only webhooks need no token."""
    document = http.get("/openapi.json").json()
    assert (document["info"]["title"], document["servers"]) == ("shop", [{"url": "/api"}])
    start = document["paths"][f"{ORDER}/start"]["post"]["requestBody"]
    schema = start["content"]["application/json"]["schema"]
    assert schema["required"] == ["items"]
    assert schema["properties"]["fee"] == {"type": "integer", "default": 0}
    assert document["components"]["schemas"]["Item"]["required"] == ["name", "cents"]
    add = document["paths"][f"{ORDER}/updates/add"]["post"]
    assert add["summary"] == "Add an item, and return their number."
    assert document["paths"]["/promises/{token}"]["post"]["security"] == []


def test_a_service_mounts_the_api(tmp_path):
    """Under asyncio: the service's context wins, and a run's own version decides the types."""
    from fastapi import FastAPI  # slow to import

    async def call():
        config = fa.NodeConfig(listen="127.0.0.1:0", data=tmp_path, bootstrap=True)
        async with fa.Node(app, config) as node, fa.connect(node.address) as client:
            service = FastAPI()
            service.mount(
                "/v1",
                fa.web.api(client, app, origins=["https://shop.example"], allow=lambda _: True),
            )

            @service.middleware("http")
            async def log_in(request, call_next):
                with fa.context(tenant="acme"):
                    return await call_next(request)

            headers = {"origin": "https://shop.example"}
            headers["flowactor-context"] = '{"tenant": "other", "request": "7"}'
            async with httpx.AsyncClient(
                transport=httpx.ASGITransport(service),
                base_url="http://shop.test/v1",
                headers=headers,
                params={"id": "a"},
            ) as http:
                await http.post("/workflows/tenant/start", json={})
                ended = (await http.get("/workflows/tenant/result", params={"wait": 30})).json()
                assert ended["result"] == {"tenant": "acme", "request": "7"}
                assert "event: end" in (await http.get("/stream", params={"name": "news"})).text
                assert (await http.get("/openapi.json")).json()["servers"] == [{"url": "/v1"}]
                await client.start("Form", id="old", version=1)
                sent = await http.post(
                    "/workflows/Form/queries/echo",
                    json={"text": "x" * 99_999},
                    params={"id": "old"},
                )
                assert sent.json() == {"result": "x" * 99_999}
            with pytest.raises(fa.ConfigurationError, match=r"your fa\.App"):
                fa.web.api(client, [])

    asyncio.run(call())


def test_the_api_and_webhooks_are_off_by_default(tmp_path):
    """Without webhooks, the token of a promise is not enough."""
    (tmp_path / "tokens").touch()
    settings = {"listen": "127.0.0.1:0", "bootstrap": True, "tokens": tmp_path / "tokens"}
    for api, status in ((False, 303), (True, 401)):
        config = fa.NodeConfig(data=tmp_path / "data", web="127.0.0.1:0", api=api, **settings)
        with fa.sync.Node(app, config) as node:
            sent = httpx.post(f"http://{node.web_address}/api/promises/a_b", json=1, verify=False)
            assert sent.status_code == status
    for wrong in ({"api": True}, {"webhooks": True, "web": "127.0.0.1:0"}):
        with (
            pytest.raises(fa.ConfigurationError, match="HTTP API"),
            fa.sync.Node(app, fa.NodeConfig(data=tmp_path / "data", **settings, **wrong)),
        ):
            pass


async def test_idle_connections_end_before_streams(monkeypatch):
    """The stream has the oldest connection."""
    monkeypatch.setattr("flowactor.web.connections.WEB_CONNECTIONS_MAX", 2)
    more = trio.Event()

    async def page(scope, receive, send):
        is_stream = scope["path"] == "/stream"
        await send({"type": "http.response.start", "status": 200})
        if is_stream:
            await more.wait()
        await send({"type": "http.response.body", "body": b"done"})

    async with (
        serving(lambda: page, bind("127.0.0.1:0", "a page")) as address,
        AsyncExitStack() as closing,
    ):
        streams, port = [], int(address.rpartition(":")[2])
        for path in (b"/stream", b"/", b"/"):
            streams.append(await trio.open_tcp_stream("127.0.0.1", port))
            closing.push_async_exit(streams[-1])
            await streams[-1].send_all(b"GET %s HTTP/1.1\r\nhost: a\r\n\r\n" % path)
            received = await streams[-1].receive_some()
            while path == b"/" and not received.endswith(b"0\r\n\r\n"):
                received += await streams[-1].receive_some()
        assert await streams[1].receive_some() == b""
        more.set()
        assert b"done" in await streams[0].receive_some()
