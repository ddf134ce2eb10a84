"""No page is disturbed by a long or odd text from a user."""

from dataclasses import dataclass
from urllib.parse import urlencode

import pytest

import flowactor as fa
from tests.processes.tab import Tab, needs_browser

ODD = "a\u202eb\nc" + "W" * 150
IS_TIDY = r"""document.documentElement.scrollWidth <= document.documentElement.clientWidth
    && !/[\u202a-\u202e\u2066-\u2069]/.test(document.title + document.body.textContent)"""


@fa.step(retry=fa.RetryPolicy(initial_interval=3600))
async def clean(text: str) -> None:
    fa.logger.warning("%s", text)
    raise KeyError(text, ValueError(text))


@fa.workflow
async def reject(text: str) -> None:
    raise ValueError(text)


@fa.workflow
async def ingest(text: str) -> None:
    await fa.variable(text, text)
    await fa.start_child(reject, text, id=f"child {text}")
    await clean.options(queue="steps", key=text)(text)


@fa.actor
@dataclass
class Room:
    key: str

    @fa.signal
    def post(self, text: str) -> None:
        raise ValueError(text)


@pytest.mark.long
@needs_browser
def test_pages_keep_their_width_and_direction(tmp_path):
    """The texts are ids, keys, attributes, notes, errors and log lines. A key can be reset."""
    queues = [fa.Queue("files", per_key=1), fa.Queue("steps")]
    app = fa.App([ingest, reject, Room], queues=queues)
    config = fa.NodeConfig(
        data=tmp_path / "data", listen="127.0.0.1:0", bootstrap=True, web="127.0.0.1:0"
    )
    with fa.sync.Node(app, config) as node, Tab(tmp_path) as tab:
        client, site = node.client, f"http://{node.web_address}"
        place = {"queue": "files", "key": ODD, "attributes": {"tenant": ODD}}
        first = client.start(ingest, ODD, id=ODD, **place)
        client.start(ingest, ODD, id="second", **place)
        client.get_actor(Room, ODD).signal(Room.post, ODD)
        client.queues.change("files", key=ODD, per_key=1)
        client.schedules.put(fa.Schedule("s", fa.call(reject, ODD), cron="@yearly"))
        client.schedules.pause("s", ODD)
        next(event for event in first.events() if event.kind == "attempt_failed")
        client.queues.pause("steps", ODD)
        pages = ["/overview", "/?columns=tenant", "/actors", "/queues", "/schedules"]
        pages += [f"/?{urlencode({'q': ODD[:100]})}", f"/history?{urlencode({'id': ODD})}"]
        pages += [f"/apply?{urlencode({'action': 'cancel', 'q': ODD})}"]
        ids = (ODD, "second", f"child {ODD}", f"Room/{ODD}")
        untidy = []
        for page in pages + [f"/run?{urlencode({'id': each})}" for each in ids]:
            tab.open(site + page)
            for width in (1000, 360):
                tab.device(width, 700)
                if not tab.evaluate(IS_TIDY):
                    untidy.append((page[:30], width))
        assert not untidy, str(untidy)
        tab.open(f"{site}/?status=failed")
        tab.see("ValueError", ".runs")
        tab.open(f"{site}/run?id=second")
        tab.see("per_key limit of 1", "#waits")
        tab.press(".holders")
        tab.see("1 run with @running_in=files", "h1")
        tab.open(f"{site}/queues")
        tab.press("[value=reset]")
        tab.until("!document.querySelector('[value=reset]')")
        assert client.queues.keys("files") == ()
