"""Searches by range, parent and error type, in the client and on the pages of the dashboard."""

import html
import re
from datetime import UTC, datetime, timedelta

import httpx
import pytest
import trio

import flowactor as fa
from flowactor.client.search import parse_terms
from flowactor.identity import slot_of
from flowactor.limits import LEVEL, OLDEST_LEVEL
from flowactor.protocol.bulk import StartBulk
from flowactor.protocol.selection import Criteria, SelectRuns
from flowactor.protocol.validation import check_level
from flowactor.web.pages import actors, run_list
from tests.cluster.harness import cluster
from tests.features.search.workflows import Parcel, Shelf
from tests.web.conftest import confirmation

NOW = datetime(2026, 3, 1, tzinfo=UTC)


@fa.workflow
async def truckload(parcels: int) -> None:
    for number in range(parcels):
        how, attributes = "wait" if number else "fail", {"kg": 4 * number}
        await fa.start_child(Parcel.run, how, id=f"parcel-{number}", attributes=attributes)
    await fa.sleep_forever()


APP = fa.App([truckload, Parcel, Shelf])


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("a>=1 a<2.5", fa.Range(ge=1, lt=2.5)),
        ("'a>-1e3'", fa.Range(gt=-1000.0)),
        ("a<=pear", fa.Range(le="pear")),
        ("a>'010'", fa.Range(gt="010")),
        ("a>'2026-03-01 02:00+02:00'", fa.Range(gt=NOW)),
        ("a>now-2h attr.a<=now", fa.Range(gt=NOW - timedelta(hours=2), le=NOW)),
        ("a=b>c", "b>c"),
    ],
)
def test_terms_become_ranges(text, wanted):
    """Quotes around a number make it a string."""
    assert parse_terms(text, NOW) == {"attributes": {"a": wanted}}


@pytest.mark.parametrize(
    ("text", "said"),
    [
        *((f"a>{bound}", "valid bound") for bound in ("", "1,000", "2h", "2026-13-01", "today")),
        ("a<now-2", "valid bound"),
        ("a > 3", "without spaces"),
        ("a>1 a<x", "not a number and a string"),
        ("a>1 a>2", "already has this bound"),
        ("a>1 a>=2", "only one lower bound"),
        ("a>1 a=2", "twice"),
        ("a=2 a>1", "twice"),
        ("version>2", "attr.version>"),
        ("@parent>2", "only attributes have ranges"),
        ("@parent=", "not a valid search term"),
        ("@parents=a", "one of: .*@parent, @error_type"),
    ],
)
def test_bad_ranges_are_refused(text, said):
    """A typing error must not select other runs than were meant."""
    with pytest.raises(fa.InvalidInput, match=said):
        parse_terms(text, NOW)


@pytest.mark.parametrize("bounds", [{}, {"gt": None}, {"lt": True}, {"ge": NOW.date()}])
def test_a_range_needs_a_valid_bound(bounds):
    """Without one, it would select all runs."""
    with pytest.raises(fa.InvalidInput, match="bound"):
        fa.Range(**bounds)


async def ids(selection):
    return sorted([run.workflow_id async for run in selection])


def browser_of(client):
    transport = httpx.ASGITransport(fa.web.asgi(client, allow=lambda _: True))
    return httpx.AsyncClient(
        transport=transport, base_url="http://shop.test", follow_redirects=True
    )


def listed(page):
    assert page.status_code == 200, page.text
    return re.findall(r'<td class="id"><a [^>]*>([^<]*)', page.text)


def link(page, text):
    return html.unescape(re.search(rf'href="([^"]*)">{text}', page.text)[1])


@pytest.mark.long
async def test_searches_and_actions_span_groups(autojump_clock, tmp_path):
    """Children that moved are found, and ``parent=`` finds only an attribute of that name."""
    async with cluster(tmp_path, APP, 1) as c:
        client = c.client(1)
        await client.start(truckload, 5, id="truck")
        await client.start(Parcel.run, "wait", id="other", attributes={"parent": "truck", "kg": 9})
        await trio.sleep(1)
        moved = [slot_of("parcel-0"), slot_of("parcel-3")]
        await client.cluster.move(moved, await client.cluster.create([1]))
        await trio.sleep(5)
        parcels = [f"parcel-{number}" for number in range(5)]
        assert await ids(client.select(parent="truck")) == parcels
        assert await ids(client.search("@parent=truck")) == parcels
        assert await ids(client.search("parent=truck")) == ["other"]
        assert await ids(client.search("error_type=ValueError")) == []
        assert await ids(client.search("attr.parent=truck")) == ["other"]
        assert await ids(client.select(error_type=ValueError)) == ["parcel-0"]
        assert await ids(client.search("@error_type=ValueError kg<1")) == ["parcel-0"]
        heavy = client.select(parent="truck", attributes={"kg": fa.Range(ge=8)})
        first = await heavy.page(2)
        rest = await heavy.page(after=first.runs[-1])
        assert sorted(run.workflow_id for run in first.runs + rest.runs) == parcels[2:]
        async with httpx.AsyncClient(
            transport=httpx.ASGITransport(fa.web.api(client, APP, allow=lambda _: True))
        ) as http:
            found = (await http.get("http://shop.test/runs", params={"q": "kg>8 kg<16"})).json()
            assert sorted(run["id"] for run in found["runs"]) == ["other", "parcel-3"]
        assert await heavy.terminate() == 3
        assert await ids(client.select(status="terminated")) == parcels[2:]
        await client.get_handle("parcel-3").delete()
        assert await client.select(parent="truck").count() == 4
        for wrong in (
            {"parent": ""},
            {"error_type": 3},
            {"attributes": {"kg": fa.Range(gt=1e999)}},
        ):
            with pytest.raises(fa.InvalidInput):
                client.select(**wrong)


@pytest.mark.long
async def test_older_nodes_never_get_the_new_criteria(autojump_clock, tmp_path, monkeypatch):
    """A bulk action is refused, because an older node might carry it out."""

    async def refuse(*_, **__):
        raise fa.Refused("node 2 is too old")

    async with cluster(tmp_path, APP, 1, level=OLDEST_LEVEL) as c:
        client = c.client(1)
        await client.start(Parcel.run, "wait", attributes={"kg": 1})
        for criteria in (Criteria(id_suffix="7"), Criteria(without_successor=True)):
            selection = fa.Selection(client._sender, criteria)
            with pytest.raises(fa.Refused, match=rf"a search .* needs level {LEVEL}"):
                await selection.terminate()
            for body in (SelectRuns(criteria, 1, 1), StartBulk("", "", criteria, "cancel")):
                with pytest.raises(fa.Refused, match="upgrade all nodes"):
                    check_level(body, OLDEST_LEVEL, "node 2")
        assert await client.search("parent=truck error_type=ValueError").terminate() == 0
        assert await client.select(status="running").count() == 1
        async with browser_of(client) as http:
            monkeypatch.setattr(fa.Selection, "page", refuse)
            assert "<h1>The cluster refused this request" in (await http.get("/?q=kg>5")).text


@pytest.mark.long
async def test_actors_have_their_own_page(autojump_clock, tmp_path, monkeypatch):
    """Each page acts only on what it lists. The client lists both."""
    for module in (actors, run_list):
        monkeypatch.setattr(module, "ROWS", 2)
    async with cluster(tmp_path, APP, 1) as c, browser_of(c.client(1)) as http:
        client = c.client(1)
        assert "first message" in (await http.get("/actors")).text
        for key in ("b/2", "a", "b/1"):
            await client.get_actor(Shelf, key).update(Shelf.touch)
        assert "3 actors of Shelf" in (await http.get("/")).text
        await client.start(Parcel.run, "wait", id="parcel")
        assert await client.select(status="running").count() == (await client.list()).total == 4
        runs = await http.get("/")
        assert listed(runs) == ["parcel"]
        assert "Running <b>1</b>" in runs.text
        first = await http.get("/?type=Shelf")
        assert listed(first) + listed(await http.get(link(first, "Next"))) == ["a", "b/1", "b/2"]
        assert "<h1>Shelf/a</h1>" in (await http.get("/?q=Shelf/a")).text
        some = await http.get(link(await http.get("/?q=Shelf/b"), "2 actors"))
        assert listed(some) == ["b/1", "b/2"]
        assert listed(await http.get("/actors?key=c")) == []
        for page, paused in ((runs, ["parcel"]), (some, ["Shelf/b/1", "Shelf/b/2", "parcel"])):
            address, fields = confirmation((await http.get(link(page, "Pause"))).text)
            await http.post(address, data=fields)
            assert await ids(client.select(paused=True)) == paused
        for path in ("/actors?status=odd", "/apply?action=pause&key=b", "/?columns=<", "/?q=a>1,0"):
            assert (await http.get(path)).status_code == 400, path


@pytest.mark.long
async def test_columns_stay_in_the_address(autojump_clock, tmp_path, monkeypatch):
    """They survive paging and a change of the status. A value links to the runs that have it."""
    monkeypatch.setattr(run_list, "ROWS", 2)
    async with cluster(tmp_path, APP, 1) as c, browser_of(c.client(1)) as http:
        await c.client(1).start(truckload, 4)
        await trio.sleep(1)
        page = await http.get("/?q=kg>=0&columns=kg&columns=absent&columns=")
        for path in (link(page, "Next page"), link(page, "Failed"), "/?q=kg=12&columns=kg,absent"):
            other = await http.get(path)
            assert re.findall(r'<th class="attribute">(\w+)', other.text) == ["kg", "absent"]
        assert listed(other) == ["parcel-3"]
        assert '<a href="/?q=kg%3D12&amp;columns=kg%2Cabsent" title="12">12</a>' in other.text
        due = NOW + timedelta(microseconds=123_456)
        await c.client(1).start(Parcel.run, "wait", id="due", attributes={"due": due})
        page = await http.get("/?columns=due")
        address = re.search(r'href="([^"]*)" title="2026-03-01 00:00:00 UTC"', page.text)[1]
        assert listed(await http.get(html.unescape(address))) == ["due"]


def test_a_date_in_a_search_stands_for_its_whole_day():
    """Each moment of the day is inside ``<=`` and ``>=``, and outside ``<`` and ``>``."""
    first = datetime(2026, 3, 1, tzinfo=UTC)
    last = datetime(2026, 3, 1, 23, 59, 59, 999_999, UTC)
    found = parse_terms("a>=2026-03-01 a<=2026-03-01 b<2026-03-01 b>2026-03-01", first)
    assert found["attributes"] == {
        "a": fa.Range(ge=first, le=last),
        "b": fa.Range(lt=first, gt=last),
    }
