"""Columns, searches and the page of actors in a real browser."""

import pytest

import flowactor as fa
from tests.features.search.workflows import Parcel, Shelf, app
from tests.processes.tab import Tab, needs_browser

pytestmark = [pytest.mark.long, pytest.mark.processes, needs_browser]


def test_columns_ranges_and_actors_in_a_browser(tmp_path):
    """A search keeps the chosen columns, and an action on actors reaches only those found."""
    config = fa.NodeConfig(
        data=tmp_path / "data", listen="127.0.0.1:0", bootstrap=True, web="127.0.0.1:0"
    )
    with fa.sync.Node(app, config) as node, Tab(tmp_path / "browser") as tab:
        for kg in (9, 10, 11):
            node.client.start(Parcel.run, "wait", id=f"parcel-{kg}", attributes={"kg": kg})
            node.client.get_actor(Shelf, str(kg)).update(Shelf.touch)
        tab.open(f"http://{node.web_address}/")
        tab.device(1000, 700)
        tab.see("3 runs", "h1")
        for selector in ("#columns summary", "#columns [value=kg]", "#columns button"):
            tab.press(selector)
        tab.see("kg", "th.attribute")
        tab.fill(".search [name=q]", "kg>9")
        tab.enter()
        tab.see("2 runs with kg>9", "h1")
        tab.press("td.attribute a")
        tab.see("1 run with kg=11", "h1")
        tab.press(".top a[href='/actors']")
        tab.see("3 actors of Shelf", "h1")
        tab.fill("[name=key]", "1")
        tab.enter()
        tab.see("2 actors of Shelf whose key begins with", "h1")
        for selector in ("#bulk summary", "#bulk a[href*=pause]", ".confirm button"):
            tab.press(selector)
        tab.see("Done: 2 of 2 actors")
        paused = {run.workflow_id for run in node.client.select(paused=True)}
        assert paused == {"Shelf/10", "Shelf/11"}
        assert [error for error in tab.errors if "Failed to load resource" not in error] == []
