"""Each page and action of the dashboard in a real browser, on three processes with a login."""

from urllib.parse import urlencode

import pytest
import trio

import flowactor as fa
from flowactor.security import Account, Role
from flowactor.security.tokens import Tokens
from tests.processes.cluster import Cluster
from tests.processes.tab import Tab, needs_browser
from tests.web.workflows import MARKUP, Broken, Fickle, Order, Sum

pytestmark = [pytest.mark.processes, needs_browser]

ACCOUNTS = {
    "acts": Account(MARKUP, Role.OPERATOR),
    "looks": Account("rita", Role.READER, ["Order"]),
}


@pytest.fixture(scope="module")
def nodes(tmp_path_factory, starter):
    folder = tmp_path_factory.mktemp("dashboard")
    tokens = folder / "tokens"
    tokens.write_text("".join(Tokens.line_of(*each) for each in ACCOUNTS.items()))
    cluster = Cluster(folder, starter)
    cluster.token = "acts"
    for node in cluster.nodes.values():
        node.options = ["--web", "127.0.0.1:0", "--tokens", str(tokens), *node.options]
    try:
        cluster.start(app="tests.web.workflows:app")
        trio.run(cluster.settle)
        yield cluster
    finally:
        cluster.close()


@pytest.fixture(scope="module")
def client(nodes):
    with fa.sync.connect(",".join(nodes.addresses.values()), token="acts") as connected:
        yield connected


@pytest.fixture(scope="module")
def browser(tmp_path_factory, nodes):
    with Tab(tmp_path_factory.mktemp("browser")) as tab:
        tab.open(address(nodes, "/"))
        log_in(tab, "acts")
        tab.see("No workflow has been started yet")
        yield tab


@pytest.fixture
def tab(browser):
    """No script fails, and nothing breaks the content policy."""
    browser.device(1000, 700)
    browser.errors.clear()
    yield browser
    assert [error for error in browser.errors if "Failed to load resource" not in error] == []


def address(nodes, path, node=2, **query):
    return f"http://{nodes.nodes[node].ready['web']}{path}?{urlencode(query)}"


def log_in(tab, token):
    tab.fill("[name=token]", token)
    tab.enter()


def reach(run, kind):
    next(event for event in run.events() if event.kind == kind)


def see_markup(tab, *selectors):
    for selector in selectors:
        tab.see(MARKUP[:18], selector)
    assert tab.count("img") == 0


@pytest.mark.long
def test_a_failing_run_is_retried_and_signalled(nodes, client, tab):
    """Its page follows it to its end. Markup stays text in every place."""
    run = client.start(Order.run, MARKUP, id=MARKUP)
    reach(run, "attempt_failed")
    tab.open(address(nodes, "/", node=run.describe().owner % 3 + 1, status="failing"))
    see_markup(tab, ".id a", ".note", ".who")
    tab.press(".id a")
    see_markup(tab, "h1", "#waits", "#data", "#variables .name", "#logs", "#history")
    assert tab.text("#logs").count("ordered") == 1
    tab.press("#waits summary")
    tab.see("in charge", ".traceback")
    tab.press("#do-retry-now button")
    tab.see("steps are retried now")
    tab.press("#do-signal")
    tab.fill("[name='arg.text']", MARKUP)
    tab.press("#send")
    tab.see("completed", ".status")
    assert (tab.count(".bar.failed"), tab.count(".bar.done"), tab.count("circle")) == (1, 1, 1)
    tab.press(".timeline .step summary")
    see_markup(tab, ".said", ".attempts", "#data .columns > :last-child")


@pytest.mark.long
@pytest.mark.parametrize(("action", "end"), [("cancel", "cancelled"), ("terminate", "terminated")])
def test_a_run_is_ended_with_a_reason(nodes, client, tab, action, end):
    """The reason is in its history, and the action in the audit log."""
    client.start(Order.run, "good", id=action)
    tab.open(address(nodes, "/run", id=action))
    tab.press(f"#do-{action} summary")
    tab.fill(f"#do-{action} [name=reason]", MARKUP)
    tab.enter()
    tab.see(end, ".status")
    see_markup(tab, "#history")
    nodes.nodes[2].wait_log(f'(dashboard)", "request": "{action} run", "target": "{action}"')


@pytest.mark.long
def test_keys_lead_through_a_list_that_changes(nodes, client, tab):
    """A new run appears by itself, and the focus stays on its run."""
    for name in ("key-b", "key-c"):
        client.start(Broken.run, MARKUP, id=name)
    tab.open(address(nodes, "/cluster"))
    tab.key("/")
    tab.type("key-")
    tab.enter()
    tab.see("2 runs whose id begins with “key-”")
    for key in "jjk":
        tab.key(key)
    client.start(Broken.run, "x", id="key-a")
    tab.see("key-a", "tbody tr")
    tab.see("All 3", ".filters")
    tab.enter()
    tab.see("key-b", "h1")
    see_markup(tab, "#failure")


@pytest.mark.long
def test_an_action_reaches_the_runs_that_were_confirmed(nodes, client, tab):
    """It leaves out runs that have ended, and those that start after the count."""
    runs = [client.start(Order.run, "good", id=f"all-{number}") for number in range(36)]
    runs[0].terminate()
    tab.open(address(nodes, "/", q="all-", type="Order", since="1h"))
    tab.press("#bulk summary")
    tab.press("#bulk a[href*=terminate]")
    tab.see("Terminate: 35 open runs of Order from the last hour")
    client.start(Order.run, "good", id="all-late")
    tab.press(".confirm button")
    tab.see("Done: 35 of 35 runs")
    assert tab.evaluate("document.querySelector('progress').value") == 35
    left = client.select(id_prefix="all-", status="running")
    assert [run.workflow_id for run in left] == ["all-late"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("action", "event"),
    [("retry-now", "step_completed"), ("signal", "signal_received"), ("cancel", "cancelled")],
)
def test_other_actions_on_a_filter(nodes, client, tab, action, event):
    """They reach each failing run."""
    runs = [client.start(Order.run, "bad", id=f"{action}/{number}") for number in range(2)]
    for run in runs:
        reach(run, "attempt_failed")
    tab.open(address(nodes, "/apply", action=action, status="failing", q=f"{action}/"))
    if action == "signal":
        tab.fill("[name=signal]", "note")
        tab.fill("[name=arguments]", '"hello"')
    tab.press(".confirm button")
    tab.see("Done: 2 of 2 runs")
    for run in runs:
        reach(run, event)


@pytest.mark.long
def test_every_page_fits_a_phone_in_the_dark(nodes, client, tab):
    """Long texts do not widen it, and it loads nothing from another host."""
    long = MARKUP + "w" * 150
    reach(client.start(Order.run, long, id=long), "attempt_failed")
    client.execute(Sum.run, 1, id="sum")
    tab.device(375, 700, "dark")
    for path, query, text in (
        ("/", {"q": long[:-1]}, "1 run whose"),
        ("/", {"type": long}, "No run fits"),
        ("/run", {"id": long}, "Waits for"),
        ("/run", {"id": "sum"}, "Graph"),
        ("/run", {"id": long[:-1]}, "Not found"),
        ("/history", {"id": long}, "attempt failed"),
        ("/apply", {"action": "signal", "q": long}, "1 open run"),
        ("/cluster", {}, "B free"),
        ("/overview", {"period": "1h"}, "No queues are declared"),
        ("/login", {"next": long}, "Token"),
    ):
        tab.open(address(nodes, path, **query))
        tab.see(text)
        assert tab.count("img") == 0
        assert tab.evaluate("document.documentElement.scrollWidth") == 375, (path, query)
        assert tab.evaluate("getComputedStyle(document.body).backgroundColor") == "rgb(20, 23, 27)"
        hosts = "performance.getEntriesByType('resource').map(each => new URL(each.name).host)"
        assert set(tab.evaluate(hosts)) == {nodes.nodes[2].ready["web"]}


@pytest.mark.long
def test_a_reader_of_one_type_logs_in(nodes, client, tab):
    """The login leads to the page that was asked for. It offers no action, and no other type."""
    client.start(Order.run, "good", id="seen")
    client.start(Broken.run, "x", id="unseen")
    tab.open(address(nodes, "/"))
    tab.press(".who button")
    tab.see("Log in", "h1")
    tab.open(address(nodes, "/run", id="seen"))
    log_in(tab, "wrong")
    tab.see("No account has this token")
    log_in(tab, "looks")
    tab.see("seen", "h1")
    assert tab.count(".actions") == 0
    assert tab.evaluate("document.cookie") == ""
    tab.open(address(nodes, "/run", id="unseen"))
    tab.see("rita has access only to Order")
    tab.open(address(nodes, "/login"))
    log_in(tab, "acts")
    tab.see("operator", ".who")


@pytest.mark.long
def test_a_node_dies_and_its_run_is_resumed(nodes, client, tab, tmp_path):
    """Its own page says so; those of the others show the node, and both owners of the run."""
    for node in (1, 3):  # these logins leave the one to node 2 alone
        tab.open(address(nodes, "/", node=node))
        log_in(tab, "acts")
        tab.see("operator", ".who")
    flag = tmp_path / "flag"
    run = client.start(Fickle.run, str(flag))
    reach(run, "timer_armed")
    owner = run.describe().owner
    tab.open(address(nodes, "/cluster", node=owner))
    tab.until("document.querySelectorAll('.disk meter').length == 3")
    assert tab.text("#nodes").count("in step") == 3
    tab.open(address(nodes, "/run", node=owner, id=run.id))
    flag.touch()
    nodes.nodes[owner].kill()
    tab.see("No answer from the node")
    tab.open(address(nodes, "/cluster", node=owner % 3 + 1))
    tab.see("no answer", f"#nodes tbody tr:nth-child({owner})")
    tab.open(address(nodes, "/run", node=owner % 3 + 1, id=run.id))
    tab.see("parked", ".status")
    flag.unlink()
    tab.press("#do-resume button")
    tab.see("resumed", ".said")
    tab.see("running", ".status")
    assert tab.count(".bar.owner") >= 2
    nodes.nodes[(owner + 1) % 3 + 1].kill()
    tab.open(address(nodes, "/cluster", node=owner % 3 + 1))
    assert tab.text("#nodes").count("no answer") == 2, "this page needs no majority"
    nodes.start()
