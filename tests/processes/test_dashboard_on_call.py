"""The way from the Overview to the repair of a stuck tenant, in a real browser."""

import pytest

import flowactor as fa
from tests.processes.tab import Tab, needs_browser
from tests.web.stuck_app import BROKEN, FILES, app, ingest

pytestmark = [pytest.mark.long, pytest.mark.processes, needs_browser]


def test_four_clicks_lead_to_the_tenant_the_traceback_and_the_repair(tmp_path):
    """Two runs retry a step, and hold the slots that the tenant's other runs wait for."""
    config = fa.NodeConfig(
        data=tmp_path / "data", listen="127.0.0.1:0", bootstrap=True, web="127.0.0.1:0"
    )
    BROKEN.add("hooli")
    with fa.sync.Node(app, config) as node, Tab(tmp_path / "browser") as tab:
        runs = []
        for number, tenant in enumerate(("acme", "hooli") * 5):
            with fa.context(tenant=tenant):
                name = f"file-{number}"
                runs.append(node.client.start(ingest, tenant, id=name, queue=FILES, key=tenant))
        tab.open(f"http://{node.web_address}/overview")
        tab.device(1100, 800)
        tab.see("key hooli", "#failing")
        tab.press("#failing .subject a")
        tab.see("2 failing runs of ingest", "h1")
        tab.press("td.id a")
        tab.see("hooli", "#head")
        tab.press("#waits summary.error")
        tab.see("raise ConnectionError", "#waits")
        tab.see("storing row 29 of hooli", "#waits")
        BROKEN.clear()  # the fix is deployed
        tab.press("#do-retry-now button")
        tab.see("completed", "#head .status")
        for run in runs[-2:]:  # the freed slot is enough for the runs that waited
            run.result(timeout=15)
        assert [error for error in tab.errors if "Failed to load resource" not in error] == []
