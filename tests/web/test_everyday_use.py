"""What an operator reads and does on the pages for runs, queues, schedules and actors."""

import html
from datetime import date
from urllib.parse import urlencode

import pytest
import trio

import flowactor as fa
from flowactor.cluster.api.access import Access
from flowactor.extending import OutboxReport, report_outbox
from flowactor.observability.events import AccountActed
from flowactor.security import Account, Role
from flowactor.web.refusals import in_form_words
from tests.cluster.harness import cluster
from tests.web.conftest import Forms, confirmation
from tests.web.counting_app import BROKEN, MAILS, Approval, Job, Render, Shelf, Tally, app
from tests.web.reading import browser, form_of, get, links, section, words

pytestmark = pytest.mark.long


@pytest.fixture(autouse=True)
def repaired_afterwards():
    yield
    BROKEN.clear()


async def failed_job(client, name):
    BROKEN.add(name)
    run = await client.start(Job.run, name, id=name)
    await run.wait()
    return run


async def send(http, page, action, **typed):
    address, fields = await form_of(http, page, action)
    return await http.post(address, data=fields | typed)


async def test_idle_actors_keep_their_type_in_use(tmp_path, autojump_clock):
    """Deleted actors do not, and their pages do not call them running."""
    async with cluster(tmp_path, app, 1, seconds=3000) as group:
        client = group.client(1)
        for key in "abc":
            await client.get_actor(Shelf, key).update(Shelf.fill, 1)
        await client.get_actor(Shelf, "c").delete()
        await trio.sleep(900)
        await client.get_actor(Shelf, "b").update(Shelf.fill, 1)
        assert (await client.get_actor(Shelf, "a").describe()).reason == "idle"
        assert "Shelf actor 2 0" in words(await get(client, "/versions"))
        head = words(section(await get(client, "/run?id=Shelf/c"), "head"))
        assert "deleted" in head
        assert "running" not in head
        await group.stop(1)
        group.members[1].app = fa.App([Tally])
        await group.start(1)
        await trio.sleep(10)
        assert "No live node has the code of Shelf, so" in await get(group.client(1), "/versions")


async def test_reminders_without_their_code_are_a_problem(tmp_path, autojump_clock, monkeypatch):
    """Idle actors without reminders, and deleted ones, do not count."""
    async with cluster(tmp_path, app, 1, seconds=3000) as group:
        client = group.client(1)
        for key in "abc":
            await client.get_actor(Shelf, key).update(Shelf.fill, 1)
        await client.get_actor(Shelf, "c").delete()
        await client.get_actor(Shelf, "d").update(Shelf.slow_note)
        await trio.sleep(900)
        assert (await client.status()).problems == ()
        await group.stop(1)
        group.members[1].app = fa.App([Tally])
        await group.start(1)
        await trio.sleep(10)
        client = group.client(1)
        (problem,) = (await client.status()).problems
        assert (problem.kind, problem.name, problem.count) == ("code_missing", "Shelf", 2)
        problems = section(await get(client), "problems")
        assert "Shelf has 2 idle actors with reminders" in words(problems)
        assert "/flows/versions" in links(problems)
        monkeypatch.setattr("flowactor.cluster.group.stranded_actors.EXAMINED_MAX", 1)
        assert "Shelf has up to" in (await client.status()).problems[0].summary


async def test_a_refused_answer_to_a_promise_keeps_its_form(tmp_path, autojump_clock):
    """The form is open, has the reason and the value, and can be corrected."""
    async with cluster(tmp_path, app, 1) as group, browser(group.client(1)) as http:
        run = await group.client(1).start(Approval.run, id="a")
        await trio.sleep(1)
        page = await http.get("/run?id=a")
        for value, status in (("{no json", 400), ('"<b>"', 400), ("7", 200)):
            address, fields = next(x for x in Forms(page.text).found if "promise" in x[1])
            page = await http.post(address, data=fields | {"answer": "resolve", "value": value})
            assert page.status_code == status
            if status == 400:
                form = page.text.partition("<details open>")[2].partition("</details>")[0]
                assert "refusal" in form
                assert page.text.count('role="alert"') == 1
                assert (await http.get(address)).status_code == 200  # the page refreshes itself
                assert f'value="{value}"' in html.unescape(form)
                assert "<b>" not in form
        assert await run.result() == 7


async def test_an_old_count_of_an_outbox_is_not_shown_as_current(tmp_path, autojump_clock):
    """An unchanged report is renewed. One that repeats earlier numbers is never current."""
    async with cluster(tmp_path, app, 1) as group:
        client = group.client(1)

        async def shown(report=None):
            if report is not None:
                now = group.node(1).group.clock.now_ns() / 1e9
                await report_outbox(client, "shop", report, now)
            return words(section(await get(client), "problems"))

        assert "3 waiting" in await shown(OutboxReport(3))
        await trio.sleep(31)
        assert "waiting rows is unknown. The last count, 31" in await shown()
        assert "3 waiting" in await shown(OutboxReport(3))
        assert "unknown. The last count was 3" in await shown(OutboxReport(3, is_counted=False))


async def test_the_entries_of_an_actor_have_pages(tmp_path, autojump_clock):
    """Each collection shows its own entries."""
    async with cluster(tmp_path, app, 1) as group:
        client = group.client(1)
        await client.get_actor(Shelf, "a").update(Shelf.fill, 25)
        first = section(await get(client, "/run?id=Shelf/a"), "entries")
        assert "notes 0 \"filled\" stock 'item-00' 100" in words(first)
        assert words(first).endswith("'item-19' 119 Next entries")
        last = words(section(await get(client, links(first)[-1]), "entries"))
        assert "stock 'item-20' 120" in last
        assert last.endswith("'item-24' 124 First entries")


async def test_a_bulk_retry_reaches_the_statuses_that_the_filter_names(tmp_path, autojump_clock):
    """Runs that have been retried are not counted again, and failing runs are never closed."""
    async with cluster(tmp_path, app, 1) as group, browser(client := group.client(1)) as http:
        await client.start(Tally.run, id="late", timeout=1)
        await (await client.start(Tally.run, id="dropped")).cancel()
        await (await failed_job(client, "job")).fork()
        await trio.sleep(5)
        for query in ("q=status=timed_out", "status=cancelled"):
            assert "action=fork" in (await http.get(f"/?{query}")).text
            address, fields = confirmation((await http.get(f"/apply?action=fork&{query}")).text)
            assert "1: forked" in (await http.post(address, data=fields)).text
            assert "confirmed" not in (await http.get(f"/apply?action=fork&{query}")).text
        assert await client.select(status="failed").count() == 2
        assert ": 1 failed run<" in (await http.get("/apply?action=fork")).text
        for action in ("fork", "delete"):
            assert (await http.get(f"/apply?action={action}&status=failing")).status_code == 400


async def test_repaired_by_names_the_retry_that_completed(tmp_path, autojump_clock):
    """The first retry has failed too."""
    async with cluster(tmp_path, app, 1) as group:
        client = group.client(1)
        origin = await failed_job(client, "job")
        await (second := await origin.fork()).wait()
        BROKEN.clear()
        await (third := await second.fork()).wait()
        head = section(await get(client, f"/run?id=job&run={origin.run_id}"), "head")
        assert third.run_id in head
        assert second.run_id not in head
        assert 'data-live="3000"' in head
        listed = await get(client, "/?status=failed")
        assert listed.count(f"repaired by run {third.run_id[:8]}") == 2


async def test_a_failed_run_is_started_again_under_its_id(tmp_path, autojump_clock):
    """Without that choice, the form leads to the failed run."""
    async with cluster(tmp_path, app, 1) as group, browser(client := group.client(1)) as http:
        await failed_job(client, "job")
        BROKEN.clear()
        typed = {"arg.name": "job", "option.id": "job"}
        assert "was started before" in (await send(http, "/start?type=Job", None, **typed)).text
        await send(http, "/start?type=Job", None, **typed, **{"option.if_closed": '"retry"'})
        assert await client.get_handle("job").result() == "job"


async def test_an_id_that_looks_like_a_search_is_found(tmp_path, autojump_clock):
    """A search that finds runs keeps its meaning."""
    async with cluster(tmp_path, app, 1) as group, browser(client := group.client(1)) as http:
        ids = ("order=7", "order=81", "order=82", "status=it's", "YQ==")
        for each in ids:
            await client.start(Tally.run, id=each)
        for each in ids:
            assert (await http.get("/", params={"q": each})).url.params["id"] == each
        assert "2 runs" in (await http.get("/?q=order=8")).text
        await client.start(Tally.run, id="tagged", attributes={"order": 7})
        assert ">tagged<" in (await http.get("/?q=order=7")).text


async def test_a_refused_form_is_shown_again_with_its_input(tmp_path, autojump_clock):
    """Its menu is open, and the reason names the form's fields."""
    async with cluster(tmp_path, app, 1) as group, browser(client := group.client(1)) as http:
        await failed_job(client, "job")
        await client.schedules.put(fa.Schedule("s", fa.call(Job.run, "<mine>"), every=20))
        assert 'Arguments ["<mine>"]' in words((await http.get("/schedules")).text)
        days = {"start": "2001-01-01", "end": "2001-02-01"}
        for page, action, typed, menu, reason in (
            ("/run?id=job", "fork", {"before": "nope"}, "do-fork", "nope"),
            ("/queues", "change", {"key": "k", "per_key": "x"}, "change-key-mails", "“Per key” is"),
            ("/queues", "change", {"rate": "5/0s"}, "change-mails", "Rate"),
            ("/schedules", "backfill", days, "backfill-s", "more than 10,000 times"),
        ):
            answer = await send(http, page, action, **typed)
            assert answer.status_code == 400
            form = answer.text.partition(f'id="{menu}" open>')[2].partition("</form>")[0]
            assert reason in words(form)
            assert all(f'value="{value}"' in form for value in typed.values())
        assert (await client.queues.describe(MAILS)).queue == MAILS


@pytest.mark.parametrize(
    ("message", "reworded"),
    [
        ("it's done: pass before='a#1'", "it's done: pass “Before step” set to 'a#1'"),
        ("choose it with before=", "choose it with “Before step”"),
        ("with repair='x', or --repair on the command line", "with “Repair step” set to 'x'"),
        ("rate_per_key is 'per_key before='", "“Rate per key” is 'per_key before='"),
    ],
)
def test_a_refusal_names_fields_instead_of_arguments(message, reworded):
    """What the user has typed stays as it is."""
    assert in_form_words(message) == reworded


async def test_a_backfill_is_counted_first_and_can_be_stopped(tmp_path, autojump_clock):
    """Its open run continues, and the schedule stays."""
    async with cluster(tmp_path, app, 1) as group, browser(client := group.client(1)) as http:
        await client.schedules.put(fa.Schedule("s", fa.call(Tally.run), every=20), paused=True)
        page = await send(http, "/schedules", "backfill", start="2001-01-01", end="2001-01-01")
        assert "Start 4,320 runs" in page.text
        assert (await client.schedules.describe("s")).buffered == 0
        address, fields = confirmation(page.text)
        await http.post(address, data=fields)
        await trio.sleep(5)
        assert "4,319 more times" in (await http.get("/schedules")).text
        assert "more times" not in (await send(http, "/schedules", "stop-backfill")).text
        assert await client.select(status="running").cancel() == 1
        await trio.sleep(5)
        assert (await client.schedules.describe("s")).started == 1


async def test_a_backfill_cannot_be_stopped_during_an_upgrade(tmp_path, autojump_clock):
    """An older node may be executing the schedule."""
    async with cluster(tmp_path, app, 1, level=12) as group:
        client = group.client(1)
        await client.schedules.put(fa.Schedule("s", fa.call(Tally.run), cron="@yearly"))
        await client.schedules.backfill("s", date(2000, 1, 1), date(2002, 1, 1))
        assert "Stop the backfill" not in await get(client, "/schedules")
        with pytest.raises(fa.Refused, match="needs level 13"):
            await client.schedules.stop_backfill("s")


async def test_a_queue_without_a_worker_says_so(tmp_path, autojump_clock):
    """Its limit is reached only because the runs with its slots cannot continue."""
    async with cluster(tmp_path, app, 1) as group:
        client = group.client(1)
        for _ in range(3):
            await client.start(Render.run, queue=MAILS)
        await trio.sleep(30)
        page = words(await get(client, "/queues"))
        assert "There is no worker with the label gpu" in page
        assert "no key 1 2 no worker" in page
        assert "manage.py flowactor worker --label gpu" in page


async def test_a_resume_is_audited_as_a_resume(tmp_path, autojump_clock):
    """Queues and schedules use one update for both."""
    events = []
    async with cluster(tmp_path, app, 1) as group:
        serve = group.client(1)._sender._channel.request
        client = fa.Client(Access(Account("olga", Role.OPERATOR), serve, events.append))
        await group.client(1).schedules.put(fa.Schedule("s", fa.call(Tally.run), every=9000))
        await trio.sleep(1)
        for subjects, name in ((client.queues, "mails"), (client.schedules, "s")):
            await subjects.pause(name)
            await subjects.resume(name)
    actions = [each.target.split()[-1] for each in events if isinstance(each, AccountActed)]
    assert actions == ["pause", "resume"] * 2


async def test_small_things_are_said_rightly(tmp_path, autojump_clock):
    """A single run, a delayed run, and a search that keeps the filters of its list."""
    async with cluster(tmp_path, app, 1) as group:
        client = group.client(1)
        await client.start(Tally.run, id="later", delay=9000)
        assert "1 run open" in await get(client, "/cluster")
        filters = {"status": "running", "type": "Tally"}
        page = html.unescape(await get(client, f"/?{urlencode(filters)}"))
        assert "due " in section(page, "runs")
        search = page.partition('role="search"')[2].partition("</form>")[0]
        assert all(f'name="{name}" value="{value}"' in search for name, value in filters.items())
