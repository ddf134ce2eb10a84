"""The page of a run with many steps or children, its fork button, and its values."""

import html
import re

import pytest

import flowactor as fa
from flowactor.cluster.service import views
from flowactor.web import histories, panels
from tests.processes.tab import Tab, needs_browser
from tests.web.large_runs import (
    Album,
    Photo,
    Thumbnails,
    app,
    collect_likes,
    print_photos,
    publish_photo,
    shrink_one,
)

pytestmark = pytest.mark.long
COVER, BROKEN = Photo(number=1), Photo(number=107)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """Replaces the node of the other tests."""
    data = tmp_path_factory.mktemp("node")
    config = fa.NodeConfig(data=data, listen="127.0.0.1:0", bootstrap=True, web="127.0.0.1:0")
    with fa.sync.Node(app, config) as running:
        yield running


def reach(run, kind, count=1):
    found = (event for event in run.events() if event.kind == kind)
    for _ in range(count):
        next(found)


def link(page, pattern):
    return html.unescape(re.search(pattern, page)[1])


def test_counts_cover_the_whole_run(node, visitor, monkeypatch):
    """They span pages of the history, follow new events, and start again with a new history."""
    monkeypatch.setattr(histories, "PAGE_ITEMS_MAX", 70)
    run = node.client.start(Album.run, COVER, id="steps")
    run.signal(Album.add, 110)
    reach(run, "step_completed", 109)
    reach(run, "step_failed")
    page = visitor.get("/run?id=steps").text
    assert "109 of 110 done, 1 failed" in page
    assert "photo 107 is not a JPEG file" in page
    assert page.count('class="step"') == 20
    last = visitor.get(link(page, 'rel="last" href="(.*?)"')).text
    assert last.count('class="step"') == 10
    assert 'class="group step" open' in last
    run.signal(Album.add, 5)
    reach(run, "step_completed", 114)
    assert "114 of 115 done, 1 failed" in visitor.get("/run?id=steps").text
    run.signal(Album.add, -1)
    next(event for event in run.events() if event.detail == "continued as new")
    run.signal(Album.add, 6)
    run.signal(Album.add, 0)
    run.result(timeout=30)
    page = visitor.get("/run?id=steps").text
    assert "6 of 6 done" in page
    assert page.index("<h3>Result") < page.index('id="timeline"')
    assert "$type" not in page


def test_a_late_page_of_a_known_history_is_read_directly(node, visitor, monkeypatch):
    """The page is the same as before, but the events at the beginning are not read again."""
    monkeypatch.setattr(histories, "PAGE_ITEMS_MAX", 70)
    run = node.client.start(Album.run, COVER, id="late-page")
    run.signal(Album.add, 106)
    run.signal(Album.add, 0)
    run.result(timeout=30)
    addresses = [f"/history?id=late-page&skip={skip}" for skip in (0, 69, 70, 71, 200, 9000)]

    def tables():
        return [re.findall("<tr.*?</tr>", visitor.get(each).text, re.DOTALL) for each in addresses]

    before = tables()
    assert all(before[:-1])
    visitor.get("/run?id=late-page")
    assert tables() == before
    page_at, places = histories._page_at, []

    async def noting(handle, place, limit):
        places.append(place)
        return await page_at(handle, place, limit)

    monkeypatch.setattr(histories, "_page_at", noting)
    visitor.get("/history?id=late-page&skip=200")
    assert places
    assert (0, 0) not in places


def test_pending_steps_and_log_lines_are_folded(node, visitor):
    """Steps that wait for a retry are one row beside the timer, and older lines are hidden."""
    reach(node.client.start(print_photos.run, 25, id="pending"), "attempt_failed", 25)
    page = visitor.get("/run?id=pending").text
    assert page.count('title="25 retrying"') == 2
    assert page.count('<tr id="wait-') == 20
    assert re.search(r"</span> <span class=.error.>[^<]+</span></summary>", page)
    assert ">in 3 d<" in page
    assert "10 earlier lines" in page


def test_children_are_grouped_by_type(node, visitor):
    """The timeline and the list of children both count them."""
    run = node.client.start(Album.run, COVER, True, id="children")
    run.signal(Album.add, 22)
    run.signal(Album.add, 0)
    run.result(timeout=30)
    page = visitor.get("/run?id=children").text
    assert page.count('title="22 of 22 done"') == 2
    assert page.count('<tr id="member-') == 20
    assert "not shown" not in page


def test_many_promises_have_pages(node, visitor, monkeypatch):
    """The view of a run has only the oldest promises, so the page says how many there are."""
    monkeypatch.setattr(views, "_ITEMS_MAX", 12)
    reach(node.client.start(collect_likes.run, 15, id="likes"), "promise_created", 15)
    page = visitor.get("/run?id=likes").text
    assert page.count('class="promise" id=') == 10
    assert "the oldest 12 of 15 open promises" in page
    assert "12 open" not in page


def test_a_group_in_the_graph_links_to_its_steps(node, visitor):
    """The link opens their row in the timeline."""
    node.client.start(Thumbnails.run, COVER, id="graph").wait(30)
    address = link(visitor.get("/run?id=graph").text, r'<a href="([^"]*)">\s*<g class="done"')
    anchor = address.partition("#")[2]
    assert f'id="{anchor}" class="group step" open' in visitor.get(address).text


def test_only_a_run_with_the_query_is_asked_for_its_graph(node, visitor, monkeypatch):
    """The query would replay the whole history."""
    monkeypatch.delattr(panels, "graph_of")
    node.client.start(shrink_one.run, COVER, id="no-graph").wait(30)
    assert visitor.get("/run?id=no-graph").status_code == 200


def test_a_saga_shows_its_compensations(node, visitor):
    """Only the compensation is marked, and the fork's button says where it will start."""
    node.client.start(publish_photo.run, BROKEN, id="saga").wait(30)
    page = visitor.get("/run?id=saga").text
    assert re.findall(r">undo</span> (\w+)", page) == ["remove_upload"]
    assert "Retry from the first compensated step" in page


def test_the_fork_button_says_what_it_does(node, visitor):
    """It speaks of a failed step only if there is one."""
    node.client.start(shrink_one.run, BROKEN, id="failed").wait(30)
    node.client.start(shrink_one.run, COVER, id="completed").wait(30)
    node.client.start(Album.run, COVER, id="terminated").terminate()
    cancelled = node.client.start(Album.run, COVER, id="cancelled")
    cancelled.cancel()
    cancelled.wait(30)
    for name, title in {
        "failed": "Retry from the failed step",
        "completed": "Run again from a step",
        "terminated": "Continue where it stopped",
        "cancelled": "Continue from before the cancellation",
    }.items():
        page = visitor.get(f"/run?id={name}").text
        assert link(page, r'id="do-fork">\s*<summary class="button">(.*?)…') == title


def test_large_values_get_a_page_of_their_own(node, visitor):
    """The run's page does not hold all of them in memory, but links to the rest."""
    node.client.start(publish_photo.run, Photo(number=-1), 3, id="large").wait(30)
    address = link(visitor.get("/run?id=large").text, r'href="(/history[^"]*)">Show 1.5 MB')
    assert "xxxxx" in visitor.get(address).text
    assert visitor.get(address + "1").status_code in (400, 404)


@needs_browser
def test_an_open_group_stays_open(node, tmp_path):
    """It survives live updates, paging and a reload, and the closed page is short."""
    run = node.client.start(Album.run, COVER, id="live")
    run.signal(Album.add, 30)
    with Tab(tmp_path) as tab:
        tab.device(1200, 800)
        tab.open(f"http://{node.web_address}/run?id=live")
        tab.see("30 of 30 done", "#timeline")
        assert tab.evaluate("document.body.scrollHeight") < 1600
        tab.press(".group.step > summary")
        run.signal(Album.add, 15)
        tab.see("1–20 of 45", "#timeline")  # noqa: RUF001
        tab.command("Page.reload")
        tab.see("1–20 of 45", "#timeline")  # noqa: RUF001
        tab.press(".group.step [rel=next]")
        tab.see("21–40 of 45", "#timeline")  # noqa: RUF001
        assert not tab.errors
