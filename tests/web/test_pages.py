"""The pages as a browser without a script sees them."""

import pytest

from tests.web.workflows import MARKUP, Broken, Long, Order, Sum


@pytest.mark.long
def test_texts_of_users_stay_texts(node, visitor):
    """Markup in an id, an argument, a variable, a signal, a reason and an error is shown as it was
    written.
    """
    order = node.client.start(Order.run, MARKUP, id=MARKUP)
    order.signal(Order.note, MARKUP)
    order.cancel(MARKUP)
    broken = node.client.start(Broken.run, MARKUP)
    order.wait(30)
    broken.wait(30)
    shown = [visitor.get("/"), visitor.get("/run", params={"id": MARKUP})]
    shown += [visitor.get("/run", params={"id": broken.id}), visitor.get("/run?id=" + MARKUP[:20])]
    for page in shown:
        assert "&lt;img src=x" in page.text
        assert "<img" not in page.text


@pytest.mark.long
def test_a_run_shows_what_it_waits_for(node, visitor):
    """A failing step is there with its traceback, and can be retried at once."""
    order = node.client.start(Order.run, "slow card", id="waiting")
    for event in order.events():
        if event.kind == "attempt_failed":
            break
    page = visitor.get("/run?id=waiting").text
    assert "ConnectionError: no answer for slow card" in page
    assert "in charge" in page
    assert "Retry now" in page
    page = visitor.send_form("/run?id=waiting", action="retry-now").text
    assert "waiting: steps are retried now" in page
    for event in order.events():
        if event.kind == "step_completed":
            break
    page = visitor.send_form(
        "/run?id=waiting", action="signal", signal="note", arguments='"thanks"'
    ).text
    assert "signal recorded" in page
    assert "thanks" in order.result(timeout=30)


@pytest.mark.long
def test_actions_that_cannot_work_say_why(node, visitor):
    """The answer of the cluster is shown: for a wrong signal, and for a run that has ended."""
    node.client.start(Order.run, "good", id="steady")
    page = visitor.send_form("/run?id=steady", action="signal", signal="nope")
    assert page.status_code == 400
    assert "note" in page.text.partition('role="alert"')[2].partition("</p>")[0]
    visitor.send_form("/run?id=steady", action="terminate", reason="enough")
    assert "enough" in visitor.get("/run?id=steady").text
    assert visitor.get("/run?id=nobody").status_code == 404


@pytest.mark.long
def test_forms_of_other_sites_are_refused(node, visitor):
    """Neither a form without the random text nor one from another origin changes a run."""
    run = node.client.start(Order.run, "good", id="guarded")
    visitor.get("/")
    form = {"action": "terminate", "form_token": "guess"}
    assert visitor.post("/run?id=guarded", data=form).status_code == 403
    form["form_token"] = visitor.cookies["flowactor_form"]
    foreign = {"origin": "https://elsewhere.example"}
    assert visitor.post("/run?id=guarded", data=form, headers=foreign).status_code == 403
    assert run.describe().status.is_open
    assert visitor.post("/run?id=guarded", data=form).status_code == 303
    assert not run.describe().status.is_open


@pytest.mark.long
def test_the_list_is_filtered_and_has_pages(node, visitor):
    """Status and type narrow the list, an id leads to its run, and older runs have a page."""
    run = node.client.start(Broken.run, "1", id="broken-1")
    run.wait(30)
    failed = visitor.get("/?status=failed&type=Broken").text
    assert "broken-1" in failed
    assert 'class="type">Order' not in failed
    for name in (run.id, run.run_id):
        assert (
            visitor.get(f"/?q={name}").headers["location"] == f"/run?id=broken-1&run={run.run_id}"
        )
    assert "No run fits" in visitor.get("/?q=no-such-run").text
    for number in range(51):
        node.client.start(Broken.run, str(number), id=f"many-{number}")
    first = visitor.get("/?type=Broken").text
    older = first.partition('rel="next" href="')[2].partition('"')[0].replace("&amp;", "&")
    assert "many-50" in first
    assert "many-0<" not in first
    assert "many-0<" in visitor.get(older).text


@pytest.mark.long
def test_an_action_on_all_runs_of_a_filter(node, visitor):
    """The page counts the runs, the answer tells the progress, and other runs stay as they are."""
    orders = [node.client.start(Order.run, "good", id=f"bulk-{n}") for n in range(3)]
    total = node.client.list(status=orders[0].describe().status, type=Order).total
    page = "/apply?action=terminate&status=running&type=Order"
    assert f"{total} running runs of Order" in visitor.get(page).text
    done = visitor.send_form(page)
    assert f"Done: {total} of {total} runs" in done.text
    assert f"{total}: terminated" in done.text
    assert not any(order.describe().status.is_open for order in orders)


@pytest.mark.long
def test_an_action_on_all_runs_says_which_refused_it(node, visitor):
    """A misspelt signal is an error, and not a run that has gone."""
    node.client.start(Order.run, "good", id="deaf")
    done = visitor.send_form("/apply?action=signal&q=deaf", action="signal", signal="nope").text
    assert "1 failed" in done
    assert "nope" in done


@pytest.mark.long
def test_a_long_history_has_pages(node, visitor):
    """The run shows its input and its newest steps; the pages have every event once."""
    run = node.client.start(Long.run, 213, id="long")
    run.wait(60)
    page = visitor.get("/run?id=long").text
    assert "<h3>Input</h3><pre>213</pre>" in page
    assert "Show all from the beginning" in page
    assert "bar cancelled" not in page
    first, second, last = (visitor.get(f"/history?id=long&skip={n}").text for n in (0, 200, 400))
    assert (first + second + last).count('class="kind"') == len(run.history())
    assert "skip=200" in first
    assert 'rel="next"' not in last


@pytest.mark.long
def test_a_graph_is_drawn(node, visitor):
    """Its nodes are there with their state; the page of another run has no drawing."""
    node.client.start(Sum.run, 4, id="sum").wait(30)
    assert '<g class="done">' in visitor.get("/run?id=sum").text
    node.client.start(Broken.run, "x", id="no-graph").wait(30)
    assert "<g class=" not in visitor.get("/run?id=no-graph").text


@pytest.mark.long
@pytest.mark.parametrize(
    ("page", "status"),
    [
        ("/cluster", 200),
        ("/nowhere", 404),
        ("/?status=odd", 400),
        ("/?since=ever", 400),
        ("/?run=1&after=x", 400),
        ("/?run=1&after=9999999999999999999", 400),
        ("/run", 404),
        ("/apply?action=cancel&status=failed", 400),
    ],
)
def test_other_pages(visitor, page, status):
    """The cluster has a page, and wrong addresses get one that leads back."""
    answer = visitor.get(page)
    assert answer.status_code == status
    assert 'href="/"' in answer.text
