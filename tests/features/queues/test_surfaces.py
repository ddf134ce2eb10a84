"""Queues and schedules in the sync client, commands, pages, metrics, rights and the plugin."""

from functools import partial

import pytest

import flowactor as fa
from flowactor.security import Account, Role
from flowactor.testing import Scenario, check
from tests.cli.conftest import Commands
from tests.features.queues.jobs import Caller, Echo, Job, Report, app, app_with
from tests.security.access_checks import access
from tests.web.conftest import Visitor


@pytest.fixture
def node(tmp_path):
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True, web="127.0.0.1:0")
    with fa.sync.Node(app, config) as running:
        yield running


@pytest.mark.long
def test_commands(node):
    """Each one, and a mistake of each kind."""
    command = Commands(node.address)
    assert command.json("queues", "pause", "q", "--note", "wait")["changed"]
    command.json("start", "Job", "0", "--id", "j", "--queue", "q", "--key", "k", "--priority", "-2")
    assert "in q with the key k: the queue is paused: wait" in command("show", "j").output
    assert "queued" in command("list", "queue=q").output
    assert command.json("list")["runs"][0]["queued_in"] == "q"
    changed = command.json("queues", "change", "q", "--rate", "5/m", "--per-key", "none")
    assert (changed["rate"], changed["per_key"]) == ({"count": 5, "per": 60}, None)
    assert (changed["waiting"], changed["concurrency"]) == (1, 3)
    assert command.json("queues", "list") == {"queues": [changed]}
    assert "paused: wait" in command("queues", "list").output
    assert "100/60s" in command("queues", "change", "q", "--rate", "5").output
    assert command("queues", "resume", "q").output == "q: resumed\n"

    made = command.json("schedules", "put", "s", "Report", "0", "--cron", "@yearly", "--paused")
    assert (made["type"], made["arguments"], made["next"]) == ("Report", [0], None)
    run = command.json("schedules", "trigger", "s")
    assert run["id"] in command("schedules", "show", "s").output
    assert command.json("schedules", "backfill", "s", "2020-01-01", "2021-01-01")["times"] == 2
    nightly = ("Report", "--cron", "0 2 * * *", "--timezone", "Asia/Tokyo", "--until", "2024-03-04")
    assert command.json("schedules", "put", "s", *nightly)["until"] == "2024-03-04T14:59:59Z"
    said = command("schedules", "backfill", "s", "2024-03-03", "2024-03-04").output
    assert "2\nfirst 2024-03-03T02:00:00+09:00, last 2024-03-04T02:00:00+09:00" in said
    for action in ("resume", "pause", "delete"):
        assert command.json("schedules", action, "s")["changed"]
    assert command.json("schedules", "list") == {"schedules": []}
    assert "90s, 10m" in command("schedules", "put", "s", "Report", "--every", "often").output


@pytest.mark.long
def test_the_limits_of_a_key(node):
    """The commands and the page set, show and reset them."""
    command, queues = Commands(node.address), node.client.queues
    changed = command.json("queues", "change", "q", "--rate-per-key", "5/m")
    assert changed["rate_per_key"] == {"count": 5, "per": 60}
    (key,) = command.json("queues", "change", "q", "--key", "pro", "--per-key", "9")["keys"]
    assert (key["key"], key["per_key"], key["changed"]) == ("pro", 9, ["per_key"])
    assert "5/60s" in command("queues", "keys", "q", "--prefix", "p").output
    assert "was not held back" in command("queues", "resume", "q", "--key", "pro").output
    assert command.json("queues", "reset", "q", "--key", "pro")["changed"]
    with Visitor(base_url=f"http://{node.web_address}", timeout=30) as visitor:
        send = partial(visitor.send_form, "/queues?name=q", key="<pro>")
        assert "&lt;pro&gt;" in send(action="change", per_key="", rate_per_key="none").text
        assert queues.keys("q") == (fa.QueueKeyView("<pro>", 1, None, ("rate_per_key",), 0, None),)
        assert "&lt;pro&gt;" not in visitor.get("/queues?key=other").text
        send(action="reset")
    assert command.json("queues", "keys", "q") == {"keys": []}


@pytest.mark.long
def test_a_step_that_waits_in_a_queue_is_shown(node):
    """By the command, the page of its run, and the error of a caller who stops waiting."""
    node.client.queues.pause("q")
    run = node.client.start(Caller.run, id="c")
    while not node.client.queues.describe("q").waiting:
        run.describe()
    assert "waiting in the queue q as acme" in Commands(node.address)("show", "c").output
    with pytest.raises(fa.DeadlineExceeded, match="attempt 1 is waiting in the queue q"):
        run.result(timeout=0.01)
    with Visitor(base_url=f"http://{node.web_address}", timeout=30) as visitor:
        assert "with the key <code>acme</code>" in visitor.get("/run?id=c").text
        node.client.queues.resume("q")
        run.result()
        assert "waits in a queue" in visitor.get("/run?id=c").text


@pytest.mark.long
def test_the_actors_behind_them_lose_nothing(node):
    """Without its actor, a queue would leave its runs waiting for ever."""
    client, command = node.client, Commands(node.address)
    client.schedules.put(fa.Schedule("s", fa.call(Report.run), cron="@yearly"))
    client.queues.pause("q")
    run = client.start(Echo.run, "late", queue="q")
    for actor in ("flowactor.Queue/q", "flowactor.Schedule/s"):
        for action in ("delete", "skip"):
            assert f"cannot {action} {actor!r}" in command(action, actor).output
    with pytest.raises(fa.DeadlineExceeded, match="it is waiting in queue q"):
        run.result(timeout=0.01)
    client.queues.resume("q")
    assert run.result()[0] == "late"
    assert not client.schedules.describe("s").paused


@pytest.mark.long
def test_wrong_durations_and_callbacks_change_nothing(node):
    """They are refused before the request."""
    client = node.client
    client.queues.pause("q")
    run = client.start(Echo.run, "late", queue="q")
    for mistake, text in (
        (lambda: client.start(Echo.run, "a", delay="5"), "is not a valid duration"),
        (lambda: client.start(Echo.run, "a", timeout="5"), "is not a valid duration"),
        (lambda: client.debounce(Echo.run, "a", id="x", quiet="5"), "'5'"),
        (lambda: run.result(timeout="5"), "is not a valid duration"),
        (lambda: client.select().pause(progress=True), "must be a function"),
    ):
        with pytest.raises(fa.InvalidInput, match=text):
            mistake()
    assert [view.paused for view in client.select()] == [False]


@pytest.mark.long
def test_later_starts_take_json_like_start(node):
    """A debounce and a schedule convert their arguments, and refuse those that do not fit."""
    command, good = Commands(node.address), '["2026-03-04", "aGk="]'
    debounce = ("debounce", "Stamp", "--id", "x", "--quiet")
    put = ("schedules", "put", "s", "Stamp", "--cron", "@yearly")
    first = command.json(*debounce, "600", '["2026-01-01", ""]', "--queue", "q")
    assert first["id"] in command(*debounce, "600", good).output
    for words in ((*debounce, "0"), put):
        assert "$.day" in command(*words, '["soon", ""]').output
    ended = command.json(*debounce, "600", good, "--at-latest", "0", "--wait")
    assert (ended["id"], ended["result"]) == (first["id"], "04 hi")
    command.json(*put, good)
    assert node.client.schedules.trigger("s").result() == "04 hi"


@pytest.mark.long
def test_pages_and_metrics(node):
    """What the forms do is seen by the sync client."""
    client = node.client
    client.schedules.put(fa.Schedule("s", fa.call(Report.run, queue="q"), cron="@yearly"))
    with Visitor(base_url=f"http://{node.web_address}", timeout=30) as visitor:
        for page in ("/queues?name=q", "/schedules?name=s"):
            assert "&lt;why&gt;" in visitor.send_form(page, action="pause", note="<why>").text
        visitor.send_form("/queues?name=q", action="change", concurrency="7", per_key="")
        assert client.queues.describe("q").queue == fa.Queue("q", concurrency=7)
        assert "queue q" in visitor.send_form("/schedules?name=s", action="trigger").text
        assert client.queues.describe("q").waiting == 1
        metrics = visitor.get("/metrics").text
        assert 'flowactor_queue_runs{queue="q",state="waiting"} 1' in metrics
        assert 'flowactor_schedule_times_total{schedule="s",outcome="started"} 1' in metrics
        for page in ("/queues?name=q", "/schedules?name=s"):
            assert ">active<" in visitor.send_form(page, action="resume").text
        for text in ("early", "late"):
            run = client.debounce(Echo.run, text, id="x", quiet=600)
        assert "<pre>&#34;late&#34;</pre>" in visitor.get(f"/run?id={run.id}").text


@pytest.mark.long
def test_the_page_backfills(node):
    """It leads to the runs. Times that are none, or that have no run between them, are refused."""
    node.client.schedules.put(fa.Schedule("s", fa.call(Report.run), cron="@yearly"))
    with Visitor(base_url=f"http://{node.web_address}", timeout=30) as visitor:
        backfill = partial(visitor.send_form, "/schedules?name=s", action="backfill")
        assert "is not a valid time" in backfill(start="soon", end="2021-01-01T00:00").text
        assert "is after its end" in backfill(start="2022-01-01", end="2021-01-01T00:00").text
        assert "in the years 1900" in backfill(start="0001-01-01T00:00+05", end="2021-01-01").text
        assert "no past time" in backfill(start="2020-02-01T00:00", end="2020-03-01T00:00").text
        assert not node.client.schedules.describe("s").started
        page = visitor.confirm(backfill(start="2019-06-01T00:00", end="2020-01-01T00:00").text)
        assert any("s@2020-01-01" in visitor.get(page.url).text for _ in range(2_000))
        when = {"cron": "0 2 * * *", "timezone": "Asia/Tokyo"}
        node.client.schedules.put(fa.Schedule("s", fa.call(Report.run), **when))
        page = backfill(start="2024-03-01", start_time="02:01", end="2024-03-03", end_time="")
        page = visitor.confirm(page.text)
        assert "is 2024-03-02T02:00:00+09:00, and the last is 2024-03-03T02:00:00" in page.text


async def test_an_account_starts_only_its_own_types(autojump_clock, nodes):
    """Not through a queue, a debounce or a schedule. A reader only looks."""
    schedule = fa.Schedule("s", fa.call(Report.run), cron="@yearly")
    async with nodes(schedule) as c:
        types = ("Echo", "flowactor.Schedule", "flowactor.Debounce")
        clerk = fa.Client(access(c.node(1), account=Account("clerk", Role.OPERATOR, types)))
        reader = fa.Client(access(c.node(1), account=Account("reader", Role.READER)))
        assert (await clerk.execute(Echo.run, "a", queue="q"))[0] == "a"
        assert (await (await clerk.debounce(Echo.run, "b", id="x", quiet=1)).result())[0] == "b"
        assert len(await reader.queues.list() + await reader.schedules.list()) == 2
        await clerk.debounce("Echo", "c", id="x", quiet=1)
        job = fa.call(Job.run).to_bytes()
        for client in (clerk, reader):
            for attempt in (
                client.start(Job.run, queue="q"),
                client.debounce(Job.run, id="x", quiet=1),
                client.debounce("Job", id="x", quiet=1),
                client.queues.pause("q"),
                client.schedules.put(schedule),
                client.schedules.trigger("s"),
            ):
                with pytest.raises(fa.Forbidden):
                    await attempt
        with pytest.raises(fa.UpdateFailed, match="cannot start Job"):
            await clerk.get_actor("flowactor.Debounce", "Echo/x").update("call", job, 0, None)
        assert await reader.select(type=[Job, Report]).count() == 0


@pytest.fixture
def flowactor_app():
    start = fa.call(Report.run, queue="q")
    return app_with(fa.Schedule("s", start, cron="0 2 * * *", timezone="Europe/Paris"))


@pytest.mark.long
async def test_three_nights_in_the_plugin(simulated_cluster):
    """Skipped time misses nothing."""
    for text in "ab":
        run = await simulated_cluster.client.debounce(Echo.run, text, id="x", quiet=3600, queue="q")
    await simulated_cluster.sleep(days=3)
    assert (await run.result())[0] == "b"
    assert await simulated_cluster.client.search("schedule=s status=completed").count() == 3


@pytest.mark.long
def test_a_simulation_ends_although_a_schedule_keeps_it_busy():
    """Its queue needs longer than a recovery may take without progress."""

    def all_have_run(world):
        assert len([end for end in world.results.values() if isinstance(end, tuple)]) >= 25

    busy = fa.Schedule("s", fa.call(Job.run, 4, queue="q"), every=0.2, overlap="allow_all")
    app = app_with(busy, concurrency=1)
    check(Scenario(app=app, seed=1, nodes=1, seconds=8.0, invariants=(all_have_run,)))


@pytest.mark.long
def test_bounds_and_prefixes_of_schedules(node):
    """The command sets and shows the bounds. It and the page list schedules by prefix."""
    command, put = Commands(node.address), ("Report", "0", "--cron", "@daily")
    bounds = ("--since", "2090-01-01", "--until", "2091-01-01", "--runs", "3")
    made = command.json("schedules", "put", "acme.new", *put, *bounds, "--skip", "2090-01-01")
    assert (made["next"], made["until"]) == ("2090-01-02T00:00:00Z", "2091-01-01T23:59:59Z")
    assert (made["skip"], made["runs"], made["runs_left"]) == (["2090-01-01"], 3, 3)
    assert "3 of 3 runs left; not on 2090-01-01" in command("schedules", "show", "acme.new").output
    ended = command("schedules", "put", "old", *put, "--until", "2020-01-01").output
    assert (ended.count("ended"), ended.count("active")) == (1, 0)
    listed = command.json("schedules", "list", "--prefix", "acme.")["schedules"]
    assert listed == [made]
    with Visitor(base_url=f"http://{node.web_address}", timeout=30) as visitor:
        page = visitor.get("/schedules").text
        assert (page.count(">ended</span>"), page.count(">active</span>")) == (1, 1)
        page = visitor.send_form("/schedules?name=acme.new&prefix=acme.", action="pause").text
        assert "3 of 3 runs left" in page
        assert "schedule-old" not in page


@pytest.mark.long
def test_the_page_marks_a_schedule_that_no_app_declares(tmp_path):
    """A node with an empty app leaves it in place."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True, web="127.0.0.1:0")
    schedule = fa.Schedule("yearly", fa.call(Report.run), cron="@yearly")
    for given, is_marked in ((fa.App([Report], schedules=[schedule]), False), (fa.App([]), True)):
        with (
            fa.sync.Node(given, config) as running,
            Visitor(base_url=f"http://{running.web_address}", timeout=30) as visitor,
        ):
            page = visitor.get("/schedules").text
        assert ('id="undeclared-yearly"' in page) == is_marked
