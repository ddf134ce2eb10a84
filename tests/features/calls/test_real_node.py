"""One node with real threads: careless code, the sync client, commands, pages and metrics."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import flowactor as fa
from tests.cli.conftest import Commands
from tests.features.calls import unruly
from tests.features.calls.unruly import Guarded
from tests.features.calls.workflows import WORKFLOWS, Account, Count, Purchase, flood, words
from tests.metrics.scraping import Scrape
from tests.web.conftest import visitor

__all__ = ["visitor"]

pytestmark = pytest.mark.processes


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    config = fa.NodeConfig(
        data=tmp_path_factory.mktemp("node"),
        listen="127.0.0.1:0",
        bootstrap=True,
        web="127.0.0.1:0",
        code_cpu_seconds=0.5,
    )
    app = fa.App([*WORKFLOWS, Guarded, unruly.in_thread, unruly.in_process])
    with fa.sync.Node(app, config) as running:
        yield running


@pytest.fixture(autouse=True)
def gates():
    for event in (unruly.ENTERED, unruly.RELEASED, unruly.STOPPED):
        event.clear()
    yield
    unruly.RELEASED.set()


@pytest.mark.long
@pytest.mark.parametrize(
    ("how", "text"),
    [
        pytest.param("blocks", r"unruly\.py", marks=pytest.mark.long),
        ("loops", r"unruly\.py"),
        ("exits", "SystemExit"),
        ("changes", "a validator must be read-only"),
        ("returns", "raise an error to refuse"),
    ],
)
def test_a_careless_validator_costs_only_its_update(node, how, text):
    """Other runs are served meanwhile. Its own run keeps its state and its owner."""
    run, other = node.client.start(Guarded.run), node.client.start(Account.run)
    with ThreadPoolExecutor() as pool:
        careless = pool.submit(run.update, Guarded.note, how)
        assert unruly.ENTERED.wait(30)
        assert other.update(Account.deposit) == 1
        assert how != "blocks" or not careless.done()
        with pytest.raises(fa.UpdateFailed, match=text):
            careless.result(30)
    assert run.update(Guarded.note, "well", timeout=30) == ["well"]
    assert run.describe().epoch == 1


@pytest.mark.long
def test_a_validator_that_blocks_after_the_log_holds_up_only_its_run(node):
    """The run can be terminated, which answers the caller."""
    run = node.client.get_handle("late")
    with ThreadPoolExecutor() as pool:
        careless = pool.submit(run.update, Guarded.note, "blocks", start=fa.call(Guarded.run))
        assert unruly.ENTERED.wait(30)
        assert node.client.start(Account.run).update(Account.deposit) == 1
        run.terminate()
        with pytest.raises(fa.UpdateFailed, match="terminated"):
            careless.result(30)


@pytest.mark.long
@pytest.mark.parametrize("step", ["in_thread", pytest.param("in_process", marks=pytest.mark.long)])
def test_plain_steps_report(node, step):
    """The silent attempt is replaced. A thread learns of it at its next heartbeat."""
    run = node.client.start(step)
    assert list(map(int, run.stream(words))) == list(range(1000))
    assert run.result() == 500
    unruly.RELEASED.set()
    assert step == "in_process" or unruly.STOPPED.wait(30)


@pytest.mark.long
def test_commands(node):
    """Each prints JSON, and ``show`` has what is pending."""
    command, client = Commands(node.address), node.client
    client.start(Account.run, id="a")
    for _ in range(2):
        answer = command.json("update", "a", "deposit", "5", "--id", "once")
        assert answer == {"id": "a", "update": "deposit", "value": 5}
    refused = command("update", "a", "withdraw", "9")
    assert (refused.exit_code, "OverdrawnError: 4" in refused.stderr) == (4, True)
    assert command("update", "a", "statement", "--timeout", "0.1").exit_code == 3
    assert command.json("show", "a")["updates"][0]["name"] == "statement"
    assert "pending updates" in command("show", "a").stdout

    purchase = client.start(Purchase.run, id="p")
    token = purchase.query(Purchase.token)
    assert command.json("show", "p")["promises"][0]["token"] == token
    assert token in command("show", "p").stdout
    assert "a promise of Decision" in command("result", "p", "--timeout", "0").stderr
    assert command("resolve", token, "7").exit_code == 4
    assert command.json("resolve", token, '{"approved": true, "by": "Ada"}')["changed"]
    assert command("reject", token).stdout == "p: promise was already answered\n"
    assert purchase.result() == "approved by Ada"

    client.start(flood.run, 3, 1, id="f")
    assert command("stream", "f", "words").stdout.split() == ['"0"', '"1"', '"2"']
    assert "the run has: 'words'" in command("stream", "f", "word").stderr
    assert command.json("stream", "f", "words", "--after", "2") == {"offset": 3, "value": "2"}
    assert command.json("show", "f")["streams"] == [{"name": "words", "dropped": 0, "last": 3}]


@pytest.mark.long
def test_pages_and_metrics(node, visitor):
    """The forms work, the panels show what is pending, and each event is counted once."""
    before, client = Scrape(visitor.get("/metrics").text), node.client
    account = client.start(Account.run, id="wa")
    page = visitor.send_form("/run?id=wa", action="update", update="deposit", arguments="5")
    assert "update completed" in page.text
    page = visitor.send_form("/run?id=wa", action="update", update="deposit", arguments="5000")
    assert "too much" in page.text
    with pytest.raises(fa.DeadlineExceeded):
        account.update(Account.statement, timeout=0.1)
    assert "Pending updates" in visitor.get("/run?id=wa").text
    for answer, status in (("resolve", "completed"), ("reject", "failed")):
        run = client.start(Purchase.run, id=answer)
        form = {"promise": run.query(Purchase.token), "value": '{"approved": true}'}
        assert form["promise"] in visitor.get(f"/run?id={answer}").text
        page = visitor.send_form(
            f"/run?id={answer}", f"/promise?id={answer}", answer=answer, **form
        )
        assert "promise answered" in page.text
        assert run.wait().status.value == status
    run = client.start(Count.run, id="wc")
    assert "6" in run.stream(words)
    page = visitor.get("/run?id=wc")
    run.terminate()
    assert "7 sent" in page.text
    assert "heartbeat <time" in page.text

    now = Scrape(visitor.get("/metrics").text)
    for name, labels, more in (
        ("updates_total", {"type": "Account", "outcome": "completed"}, 1),
        ("updates_pending", {}, 1),
        ("promises_total", {"outcome": "rejected"}, 1),
        ("stream_values_total", {}, 7),
    ):
        assert now(f"flowactor_{name}", **labels) - before(f"flowactor_{name}", **labels) == more
