"""What the dashboard and the HTTP API of a node with keys show to each role."""

import httpx
import pytest

import flowactor as fa
from flowactor.cluster.api.access import Access
from flowactor.observability.events import AccountRefused
from flowactor.security import Account, Role
from flowactor.security.keys import Keys
from flowactor.web import histories
from flowactor.web.visitors import NodeVisitors
from tests.features.sealing import vaults
from tests.features.sealing.vaults import APP, K1, ONLY_K2, SECRET

PAGES = (
    "/",
    "/overview",
    "/actors",
    "/queues",
    "/schedules",
    "/run?id=pay",
    "/history?id=pay",
    "/run?id=failed",
    "/run?id=SealedVault/v",
)


@pytest.mark.long
def test_only_operators_see_values(tmp_path, monkeypatch):
    """Every page works for a reader, and neither pages nor the API show that reader a value."""
    account = [Account("rita", Role.READER)]
    for name in ("account_of", "caller_of"):
        monkeypatch.setattr(NodeVisitors, name, lambda *_: account[0])
    monkeypatch.setattr(vaults, "OUTAGE", {"down"})
    monkeypatch.setattr(histories, "_SHORT_EVENTS_MAX", 0)
    keys, refusals = Keys(K1), []
    monkeypatch.setattr(Access, "_emit", lambda _, event, body, why: refusals.append((event, why)))
    config = fa.NodeConfig(
        data=tmp_path, listen="127.0.0.1:0", bootstrap=True, web="127.0.0.1:0", api=True
    )
    with (
        fa.sync.Node(APP, config, fa.World(keys=keys)) as node,
        httpx.Client(base_url=f"http://{node.web_address}", timeout=30, trust_env=False) as web,
    ):
        client = node.client
        assert next(client.start(vaults.SealedPayment.run, SECRET, id="pay").stream(vaults.NOTES))
        client.start(vaults.SealedSaga.run, SECRET, id="failed").wait()
        client.get_actor(vaults.SealedVault, "v").update(vaults.SealedVault.put, SECRET)
        client.schedules.put(fa.Schedule("s", fa.call(vaults.SealedChild.run, SECRET), every=1e6))
        result = "/api/workflows/SealedSaga/result?id=failed"
        for path in (*PAGES, "/api/run?id=failed", "/api/run?id=SealedVault/v", "/api/runs"):
            page = web.get(path)
            assert (path, page.status_code, SECRET in page.text) == (path, 200, False)
        assert AccountRefused not in dict(refusals)  # each refresh would add to the audit log
        page = web.get("/run?id=pay").text
        assert "$sealed" in page
        assert 'id="do-query"' not in page
        assert web.get("/call?id=pay").status_code == 403
        assert web.get(result).status_code == 403
        assert web.get("/api/stream?id=pay&name=notes").status_code == 403
        assert AccountRefused in dict(refusals)
        account[0] = Account("otto", Role.OPERATOR)
        keys.ring = ONLY_K2
        assert "$sealed" in web.get("/run?id=failed").text
        keys.ring = K1
        assert "$sealed" not in web.get("/run?id=failed").text
        assert 'id="do-query"' in web.get("/run?id=pay").text
        for path in (*PAGES[-4:], result):
            assert SECRET in web.get(path).text, path
