"""Forms that are sent twice, and confirmations that no longer cover their selection."""

import pytest
import trio

import flowactor as fa
from flowactor.client.selection import Selection
from flowactor.limits import LEVEL
from tests.cluster.harness import cluster
from tests.web.conftest import Forms, confirmation
from tests.web.counting_app import BROKEN, Job, Shelf, Tally, app
from tests.web.reading import browser, form_of, words


async def test_concurrent_requests_share_one_response(tmp_path, autojump_clock):
    """The second waits for the first. The same form from a newer page acts again."""
    async with cluster(tmp_path, app, 1) as group, browser(client := group.client(1)) as http:
        await client.schedules.put(fa.Schedule("s", fa.call(Tally.run), cron="@yearly"))
        reached = []

        async def send(address, fields):
            reached.append((await http.post(address, data=fields)).url)

        for runs in (1, 2):
            form = await form_of(http, "/schedules", "trigger")
            async with trio.open_nursery() as nursery:
                for _ in range(3):
                    nursery.start_soon(send, *form)
            assert len(set(reached)) == (await client.schedules.describe("s")).started == runs


@pytest.mark.long
async def test_a_repeat_through_another_node_has_no_effect(tmp_path, autojump_clock):
    """The dashboards share nothing but the cluster, and still lead to the same page."""
    async with cluster(tmp_path, app, 3) as group, browser(client := group.client(1)) as first:
        await client.schedules.put(fa.Schedule("s", fa.call(Job.run, "s"), cron="@yearly"))
        run = await client.start(Tally.run, id="tally")
        BROKEN.add("job")
        await (await client.start(Job.run, "job", id="job")).wait()
        BROKEN.clear()
        shelf = client.get_actor(Shelf, "a")
        await shelf.signal(Shelf.crash)

        async def send_to_both(page, action=None, **typed):
            address, fields = await form_of(first, page, action)
            answers = [await first.post(address, data=fields | typed)]
            await trio.sleep(10)
            async with browser(group.client(2), first.cookies) as second:
                answers.append(await second.post(address, data=fields | typed))
            assert [each.status_code for each in answers] == [200, 200], words(answers[1].text)
            await trio.sleep(10)
            return [each.url for each in answers]

        for page, action, typed in (
            ("/schedules", "trigger", {}),
            ("/apply?action=signal&q=tally", "signal", {"signal": "bump"}),
            ("/apply?action=update&q=tally", "update", {"update": "add"}),
            ("/call?id=tally&kind=signal", None, {}),
            ("/call?id=tally&kind=update", None, {}),
            ("/start?type=Job", None, {"arg.name": "new", "option.id": "new"}),
            ("/run?id=new", "delete", {}),
            ("/run?id=tally", "pause", {}),
            ("/run?id=tally", "resume", {}),
            ("/run?id=Shelf/a", "redeliver", {}),
        ):
            assert len(set(await send_to_both(page, action, **typed))) == 1, page
        forks = await send_to_both("/run?id=job", "fork")
        assert forks[0].params["run"] == forks[1].params["run"]
        assert await run.query(Tally.count) == 4
        assert (await client.schedules.describe("s")).started == 1


async def test_a_form_without_an_answer_can_be_sent_again(tmp_path, autojump_clock):
    """The page for a pending update repeats its submission, and so gets the answer."""
    async with cluster(tmp_path, app, 1) as group, browser(group.client(1)) as http:
        form = await form_of(http, "/call?actor=Shelf&kind=update&name=slow_note", None)
        for status in (202, 200):
            address, fields = form
            page = await http.post(address, data=fields | {"option.key": "a"})
            assert page.status_code == status
            form = Forms(page.text).found[-1]
        assert "Result 1" in words(page.text)


@pytest.mark.parametrize("level", [LEVEL, pytest.param(12, marks=pytest.mark.long)])
async def test_a_bulk_action_asks_again_if_other_runs_match(tmp_path, autojump_clock, level):
    """Older runs begin to match, in addition to the confirmed run or in its place."""
    async with cluster(tmp_path, app, 1, level=level) as group:
        client = group.client(1)
        *older, newest = [await client.start(Tally.run, id=f"run-{n}") for n in range(4)]
        await newest.pause()
        async with browser(client) as http:
            page = await http.get("/apply?action=terminate&q=paused=true")
            await newest.resume()
            for matching, count in ((older[:1], "1 run"), (older, "3 runs")):
                for run in matching:
                    await run.pause()
                address, fields = confirmation(page.text)
                page = await http.post(address, data=fields | {"reason": "my reason"})
                assert "nothing was changed" in page.text
                assert f"Terminate: {count}<" in page.text
                assert 'value="my reason"' in page.text
                assert await client.select(status="terminated").count() == 0
            await older[0].resume()  # fewer runs need no new confirmation
            address, fields = confirmation(page.text)
            assert "Done: 2 of 2 runs" in (await http.post(address, data=fields)).text


async def test_the_cluster_checks_the_confirmed_number(tmp_path, autojump_clock, monkeypatch):
    """A run begins to match after the client's own check, and before the runs are listed."""
    async with cluster(tmp_path, app, 1) as group, browser(client := group.client(1)) as http:
        older, newer = [await client.start(Tally.run, id=name) for name in ("older", "newer")]
        await newer.pause()
        with pytest.raises(fa.InvalidInput, match="more runs match now than the 1"):
            await client.select().begin("terminate", at_most=1)
        address, fields = confirmation(
            (await http.get("/apply?action=terminate&q=paused=true")).text
        )
        count = Selection.count

        async def then_another(self):
            number = await count(self)
            await older.pause()
            return number

        monkeypatch.setattr(Selection, "count", then_another)
        page = words((await http.post(address, data=fields)).text)
        assert "than the 1 that you confirmed, so nothing was changed" in page
        assert "Terminate: 2 runs" in page
        assert await client.select(status="terminated").count() == 0
