"""The hook in the Sentry guide, with a transport that keeps events instead of sending them."""

import logging

import pytest
import sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration
from sentry_sdk.transport import Transport

import flowactor as fa
from tests.docs.blocks import DOCS, files_of


class Kept(Transport):
    def __init__(self):
        super().__init__()
        self.events = []

    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            self.events.append(event)


@pytest.fixture
def events():
    transport = Kept()
    sentry_sdk.init(
        dsn="http://key@127.0.0.1/1",
        transport=transport,
        default_integrations=False,
        integrations=[LoggingIntegration(event_level=logging.ERROR)],
        spotlight=False,
    )
    yield transport.events
    sentry_sdk.get_client().close()
    sentry_sdk.get_global_scope().set_client(None)


@fa.step(retry=fa.RetryPolicy(initial_interval=0.01))
def charge() -> None:
    if fa.step_info().attempt == 1:
        raise ConnectionError("the bank does not answer")
    if fa.step_info().attempt == 2:
        raise fa.RetryAfter(0)


@fa.step(retry=fa.RetryPolicy(initial_interval=0.01), loop="asyncio")
async def notify() -> None:
    if fa.step_info().attempt == 1:
        raise TimeoutError("no mail server")


@fa.workflow
class Checkout:
    async def run(self) -> None:
        await charge()
        with fa.context(tenant=None):
            await notify()
        raise LookupError("sold out")

    @fa.query
    def ping(self) -> None:
        pass


def test_failed_attempts_and_runs_are_reported_once(events, tmp_path):
    """Each event has its own tags. Neither polling nor a replay reports anything."""
    recipe = {}
    exec(files_of(DOCS / "integrations/sentry.md")["sentry_hook.py"], recipe)
    app = fa.App([Checkout], around=[recipe["report_to_sentry"]])
    with fa.sync.Node(
        app, fa.NodeConfig(data=tmp_path, bootstrap=True, listen="127.0.0.1:0")
    ) as node:
        with fa.context(tenant="acme"):
            run = node.client.start(Checkout.run, id="order-1")
        with pytest.raises(fa.WorkflowFailed, match="sold out"):
            run.result()
        run.query(Checkout.ping)  # replays the closed run
    reported = [(each["exception"]["values"][-1]["type"], each.get("tags")) for each in events]
    assert reported == [
        ("ConnectionError", {"tenant": "acme", "workflow_id": "order-1", "step": "charge"}),
        ("TimeoutError", {"workflow_id": "order-1", "step": "notify"}),
        ("LookupError", None),
    ]
    assert events[-1]["extra"]["context"] == {"tenant": "acme"}
