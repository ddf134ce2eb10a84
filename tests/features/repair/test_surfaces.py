"""Repair on the command line and in the dashboard."""

import html
import os
import pty
import re
import subprocess
import sys
from contextlib import suppress

import pytest

import flowactor as fa
from flowactor.cli.commands import bulk
from tests.cli.conftest import Commands
from tests.features.repair import closing_jobs, invoice_jobs, payment_jobs, sagas
from tests.features.repair.retrying import wait_for_question
from tests.features.repair.workflows import APP, BROKEN, Line
from tests.web.conftest import Visitor


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    config = fa.NodeConfig(
        data=tmp_path_factory.mktemp("node"),
        listen="127.0.0.1:0",
        bootstrap=True,
        web="127.0.0.1:0",
    )
    with fa.sync.Node(APP, config) as running:
        yield running


def fail(node, *ids):
    BROKEN.add("b")
    for name in ids:
        node.client.start(Line.run, ["a", "b"], id=name, attributes={"tenant": "acme"}).wait(30)
    BROKEN.clear()


@pytest.mark.long
def test_commands_count_ask_and_report(node):
    """Without a terminal, nothing happens until ``--yes``. Forks keep their attributes."""
    command = Commands(node.address)
    fail(node, "cli-1", "cli-2", "cli-3")
    assert command.json("fork", "cli-1")["id"] == "cli-1"
    assert "fork of   cli-1" in command("show", "cli-1").stdout
    assert "would fork 3 runs" in command("fork", "--where", "id_prefix=cli").stderr
    report = command.json("fork", "--where", "id_prefix=cli", "--yes")
    assert (report["changed"], report["unchanged"]) == (2, 1)
    assert "2 of 3 runs changed" in command("bulk", report["operation"]).stdout
    assert node.client.search("id_prefix=cli tenant=acme").count() == 6
    command.json("start", "Line", "[[]]", "--id", "late", "--version", "1", "--delay", "600")
    assert command.json("pause", "--where", "id_prefix=late", "--reason", "why", "--yes")["changed"]
    assert command.json("show", "late")["pause_note"] == "why"
    refused = command("signal-all", "paused=true", "nope", "--yes")
    assert (refused.exit_code, "1 refused" in refused.stdout) == (4, True)
    assert command.json("start", "Line", "[[]]", "--id", "late", "--if-running", "replace")[
        "created"
    ]
    assert [command("pause", *more).exit_code for more in ((), ("x", "--where", "a=b"))] == [2, 2]
    assert command.json("cancel", "--where", "tenant=nobody")["operation"] is None
    assert "empty" in command("terminate", "--where", "", "--yes").stderr


@pytest.mark.long
def test_signal_all_and_retry_now_reach_their_runs(node):
    """Delayed runs get the signal once each, and begin at once: one by its id, two by a search."""
    command = Commands(node.address)
    runs = [node.client.start(Line.run, ["a"], id=f"slow-{n}", delay=600) for n in range(3)]
    report = command.json("signal-all", "id_prefix=slow", "note", '"n"', "--yes")
    assert (report["total"], report["changed"], report["refused"]) == (3, 3, 0)
    assert command.json("retry-now", "slow-0")["changed"]
    runs[0].wait(30)
    done = command("retry-now", "--where", "id_prefix=slow", "--yes")
    assert (done.exit_code, "2 of 2 runs changed" in done.stdout) == (0, True)
    assert [sorted(run.result(30)) for run in runs] == [["a", "n"]] * 3


@pytest.mark.long
@pytest.mark.parametrize(("typed", "code"), [(b"\n", 4), (b"\x04", 4), (b"Y\n", 0)])
def test_a_terminal_is_asked_before_anything_changes(node, typed, code):
    """Only a yes is a yes; an empty line and Ctrl-D are not."""
    run = node.client.start(Line.run, [], id=f"asked-{typed.hex()}", delay=600)
    words = ["pause", "--where", f"id_prefix={run.id}", "--connect", node.address]
    keyboard, terminal = pty.openpty()
    with subprocess.Popen(
        [sys.executable, "-m", "flowactor", *words], stdin=terminal, stderr=subprocess.PIPE
    ) as process:
        try:
            assert process.stderr.readline().decode() == f"pause 1 run ({run.id})? [y/N]\n"
            assert not run.describe().paused
            os.write(keyboard, typed)
            assert (process.wait(60), run.describe().paused) == (code, code == 0)
        finally:
            process.kill()
            os.close(keyboard)
            os.close(terminal)
            run.terminate()


@pytest.mark.long
@pytest.mark.parametrize("late", ["older", "newer"])
def test_a_yes_covers_no_more_runs_than_its_question(node, late):
    """While the user reads it, an older run begins to match, or a new one starts."""
    older, asked = (node.client.start(Line.run, [], id=f"{late}-{n}", delay=600) for n in "ab")
    asked.pause()
    words = ["terminate", "--where", f"id_prefix={late} paused=true", "--connect", node.address]
    keyboard, terminal = pty.openpty()
    with subprocess.Popen(
        [sys.executable, "-m", "flowactor", *words], stdin=terminal, stderr=subprocess.PIPE
    ) as process:
        try:
            assert process.stderr.readline().decode().startswith("terminate 1 run")
            other = older
            if late == "newer":
                other = node.client.start(Line.run, [], id="newer-c", delay=600)
            other.pause()
            os.write(keyboard, b"y\n")
            assert (process.wait(60) == 0) == (late == "newer")
            assert other.describe().status.is_open
            assert asked.describe().status.is_open == (late == "older")
        finally:
            process.kill()
            os.close(keyboard)
            os.close(terminal)
            node.client.select(id_prefix=late).terminate()


@pytest.mark.long
def test_the_dashboard_forks_pauses_and_resumes(node):
    """The report of an action has an address of its own."""
    fail(node, "web-1", "web-2")
    node.client.start(Line.run, [], id="held", delay=600)
    with Visitor(base_url=f"http://{node.web_address}", timeout=30) as visitor:
        assert "Fork of" in visitor.send_form("/run?id=web-1", action="fork").text
        done = visitor.send_form("/apply?action=fork&q=web", action="fork")
        node.client.get_bulk(done.url.params["id"]).wait()
        assert "Done: 1 of 1" in visitor.get(done.url).text
        assert ">paused</span>" in visitor.send_form("/run?id=held", action="pause").text
        assert "held: resumed" in visitor.send_form("/run?id=held", action="resume").text


@pytest.mark.long
def test_doubtful_calls_are_decided_by_command_and_on_the_page(tmp_path):
    """Both work for one run and for many."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True, web="127.0.0.1:0")
    with fa.sync.Node(invoice_jobs.APP, config) as node:
        command, client = Commands(node.address), node.client

        def asks(name, call):
            run = client.get_handle(name)
            for _ in range(600):
                if run.describe().reason.startswith(f"the retry needs a decision about {call}\n"):
                    return True
                with suppress(fa.DeadlineExceeded):
                    run.wait(0.02)
            return False

        BROKEN.add("a")
        for name in ("cli", "web", "plain"):
            client.start(invoice_jobs.invoices, list("abcd"), id=name).wait(30)
        BROKEN.clear()
        command.json("fork", "plain", "--matching", "arguments")
        client.get_handle("plain").result(30)
        command.json("fork", "cli")
        assert asks("cli", "next_number")
        assert not command.json("reuse", "cli", "--call", "pay")["changed"]
        assert command.json("rerun", "cli")["changed"]
        assert asks("cli", "next_number#1")
        assert command.json("reuse", "--where", "id_prefix=cli", "--remaining", "--yes")["changed"]
        with Visitor(base_url=f"http://{node.web_address}", timeout=30) as visitor:
            visitor.send_form("/run?id=web", action="fork")
            assert asks("web", "next_number")
            page = visitor.get("/run?id=web").text
            assert ('value="next_number#0"' in page, "do-resume" in page) == (True, False)
            visitor.send_form("/run?id=web", action="rerun", call="next_number#0")
            assert asks("web", "next_number#1")
            stale = visitor.send_form("/run?id=web", action="rerun", call="next_number#0")
            assert "no such call is waiting" in stale.text
            visitor.send_form("/apply?action=reuse&q=web", action="reuse", option="remaining")
        for name in ("cli", "web"):
            numbers = client.get_handle(name).result(30)
            assert sorted(numbers, key=numbers.get) == list("bcda")


@pytest.mark.long
def test_lists_say_what_has_become_of_a_failed_run(node):
    """It is repaired once its latest fork has completed. A new start only replaces it."""
    command = Commands(node.address)
    fail(node, "fixed", "anew")
    first = node.client.get_handle("fixed").describe().run_id
    node.client.execute(Line.run, [], id="anew", if_closed="replace")
    assert "failed, replaced" in command("list", "id_prefix=anew").stdout
    BROKEN.add("b")
    second = command.json("retry", "fixed")["run_id"]
    node.client.get_handle("fixed").wait(30)
    BROKEN.clear()
    assert "failed, retried" in command("list", "id_prefix=fixed").stdout
    third = command.json("retry", "fixed")["run_id"]
    node.client.get_handle("fixed").result(30)
    runs = command.json("list", "id_prefix=fixed")["runs"]
    assert {run["run_id"]: (run.get("replaced_by"), run.get("fork_status")) for run in runs} == {
        first: (second, "completed"),
        second: (third, "completed"),
        third: (None, None),
    }
    lines = command("list", "--status", "failed").stdout.splitlines()
    assert any("failed, repaired" in line and third in line for line in lines)
    with Visitor(base_url=f"http://{node.web_address}", timeout=30) as visitor:
        assert f'run={third}">repaired by run' in visitor.get("/?status=failed").text


@pytest.mark.long
def test_import_reports_each_run_and_goes_on_after_a_refusal(node, tmp_path):
    """A folder with a deleted run, one that is there, an open one, and a damaged file."""
    command = Commands(node.address)
    fail(node, "gone", "there")
    node.client.start(Line.run, [], id="open", delay=600)
    command.json("export", "gone", "there", "open", "--folder", str(tmp_path))
    (tmp_path / "bad.history.jsonl").write_bytes(b"\x89PNG")
    command.json("delete", "gone")
    done = command("import", str(tmp_path))
    assert (done.exit_code, done.stdout) == (4, "1 imported, 1 unchanged, 2 refused\n")
    assert "bad.history.jsonl: this is not an exported history" in done.stderr
    (run,) = command.json("import", str(*tmp_path.glob("gone*")))["runs"]
    assert (run["id"], run["outcome"]) == ("gone", "unchanged")
    with Visitor(base_url=f"http://{node.web_address}", timeout=30) as visitor:
        assert "Fork of" in visitor.send_form("/run?id=gone", action="fork").text


@pytest.mark.long
def test_commands_and_the_dashboard_fork_a_saga_before_its_compensated_steps(tmp_path):
    """This holds for one run and for a selection."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True, web="127.0.0.1:0")
    with (
        fa.sync.Node(sagas.APP, config) as own,
        Visitor(base_url=f"http://{own.web_address}", timeout=30) as visitor,
    ):
        command = Commands(own.address)
        ways = {
            "one": lambda: command.json("fork", "one"),
            "many": lambda: command.json("fork", "--where", "id_prefix=many", "--yes"),
            "page": lambda: visitor.send_form("/run?id=page", action="fork"),
        }
        for name, fork in ways.items():
            sagas.EFFECTS.clear()
            sagas.DOWN.add("ship")
            own.client.start(sagas.Order.run, "branches", id=name).wait(30)
            sagas.DOWN.clear()
            fork()
            own.client.get_handle(name).result(30)
            sagas.assert_everything_once()


@pytest.mark.long
def test_a_fork_with_another_id_marks_its_origin(node):
    """A later fork that fails does not undo the repair."""
    command = Commands(node.address)
    fail(node, "marked")
    origin, seen = node.client.get_handle("marked"), []
    for name in ("copy-1", "copy-2", "copy-3"):
        BROKEN.update("b" * (name != "copy-2"))
        origin.fork("@failure", id=name).wait(30)
        BROKEN.clear()
        (run,) = command.json("list", "id_prefix=marked")["runs"]
        seen.append((run["fork_id"], run["fork_status"]))
    assert seen == [("copy-1", "failed"), ("copy-2", "completed"), ("copy-2", "completed")]
    assert "repaired  by copy-2" in command("show", "marked").stdout
    with Visitor(base_url=f"http://{node.web_address}", timeout=30) as visitor:
        assert "repaired by copy-2</a>" in visitor.get("/?status=failed").text
        assert "Repaired by" in visitor.get("/run?id=marked").text


@pytest.mark.long
def test_the_dashboard_and_a_terminal_ask_about_closing_calls(tmp_path, monkeypatch):
    """The dialog lists the calls beforehand. A command without a terminal does not ask."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True, web="127.0.0.1:0")
    with fa.sync.Node(closing_jobs.APP, config) as node:
        command = Commands(node.address)
        client = node.client
        closing_jobs.BROKEN.add("b")
        for name in ("cron", "terminal", "web"):
            client.start(closing_jobs.nightly, "publish", id=name).wait(30)
        for name in ("news-cli", "news-web"):
            client.start(closing_jobs.newsletter, "own", id=name).wait(30)
        client.start(closing_jobs.fill_seats, id="seats").wait(30)
        closing_jobs.BROKEN.clear()
        command.json("retry", "cron")
        command.json("retry", "news-cli", "--repair", "load")
        monkeypatch.setattr(bulk, "is_terminal", lambda _: True)
        command.json("retry", "terminal")
        with Visitor(base_url=f"http://{node.web_address}", timeout=30) as visitor:
            page = html.unescape(visitor.get("/run?id=web").text)
            assert dict(re.findall(r'id="retry-(\w+)".*?<code>(.*?)</code>', page, re.DOTALL)) == {
                "kept": "load('a')",
                "repeated": "load('b')",
                "reused": "load('c')",
                "closing": "publish('sales')",
            }
            visitor.send_form("/run?id=web", action="fork")
            assert "repair=load" in visitor.get("/run?id=news-web").text
            assert "retry-repeated" in visitor.get("/run?id=news-web&retry=1&repair=load").text
            visitor.send_form("/run?id=news-web", action="fork", repair="load")
            visitor.send_form("/run?id=seats", action="fork")
            assert "its end" in wait_for_question(client.get_handle("seats"))
            page = visitor.get("/run?id=seats").text
            assert ("Complete anyway" in page, "do-rerun" in page) == (True, False)
            visitor.send_form("/run?id=seats", action="reuse", call="its end#0")
        for name in ("terminal", "cron", "web"):
            assert "about publish" in wait_for_question(client.get_handle(name))
        for name in ("news-cli", "news-web", "seats"):
            client.get_handle(name).result(30)


@pytest.mark.long
def test_the_keys_are_kept_unless_new_ones_are_chosen(tmp_path, monkeypatch):
    """That holds with and without a terminal, for one run and for many."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True, web="127.0.0.1:0")
    payment_jobs.KEYS.clear()
    monkeypatch.setitem(payment_jobs.ERRORS, "bob", TimeoutError)
    with fa.sync.Node(payment_jobs.APP, config) as node:
        command, client = Commands(node.address), node.client
        client.start(payment_jobs.payments, "single", id="pay").wait(30)
        for is_attended, option in ((False, "--keys=keep"), (True, "--keys=new")):
            monkeypatch.setattr(bulk, "is_terminal", lambda _, answer=is_attended: answer)
            for words in (["pay"], ["--where", "id_prefix=pay", "--yes"], ["pay", option]):
                assert command("retry", *words).exit_code == 0
                client.get_handle("pay").wait(30)
        assert payment_jobs.choices_seen() == ("keep",) * 5 + ("new",)
        with Visitor(base_url=f"http://{node.web_address}", timeout=30) as visitor:
            for address in ("/run?id=pay", "/apply?action=fork&q=pay"):
                assert 'name="keys" value="keep" checked' in visitor.get(address).text
                for keys in ("keep", "new"):
                    done = visitor.send_form(address, action="fork", keys=keys)
                    client.get_handle(done.url.params["id"]).wait(30)
                    client.get_handle("pay").wait(30)
        assert payment_jobs.choices_seen()[6:] == ("keep", "new") * 2
