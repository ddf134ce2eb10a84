"""Every form of the dashboard that changes something, double-clicked in a real browser.

The node withholds its response to the first click until the second one arrives, so the browser
always sends the form twice. The test fails if a template has a form that no case has sent.
"""

import re
import threading
from pathlib import Path

import anyio
import jinja2
import pytest

import flowactor as fa
from flowactor.client.schedules import Schedules
from flowactor.cluster.api.access import Access
from flowactor.security import Account, Role
from flowactor.security.tokens import Tokens
from flowactor.web import rendering
from flowactor.web.routes import PAGES
from flowactor.web.site import _Answering
from tests.processes.tab import PATIENCE_SECONDS, Tab, needs_browser
from tests.web.counting_app import BROKEN, MAILS, Approval, Job, Shelf, Tally, app

pytestmark = [pytest.mark.long, pytest.mark.processes, needs_browser]

TEMPLATES = Path(rendering.__file__).parent / "templates"
POSTING_FORM = re.compile(r"<form\b(?=[^>]*method=.?post)", re.IGNORECASE)


def with_sources(name):
    """A template in which each form that posts has an attribute with its file and line."""
    text = (TEMPLATES / name).read_text()

    def tagged(form):
        return f'<form data-source="{name}:{text.count(chr(10), 0, form.start()) + 1}"'

    return POSTING_FORM.sub(tagged, text)


class Clicker:
    """Sends forms twice, and checks that the second request changes nothing."""

    def __init__(self, node, tab, changes):
        self.client, self.tab, self.site = node.client, tab, f"http://{node.web_address}"
        self.sources, self.paths = set(), set()
        self.responses = []
        self.has_acted = threading.Event()
        self._changes = changes

    def open(self, address, *menus, **fields):
        self.tab.open(self.site + address)
        for menu in menus:
            self.tab.press(f"{menu} summary")
        for name, text in fields.items():
            self.tab.fill(f"{menus[-1] if menus else 'main'} [name='{name}']", text)

    def twice(self, button, shown):
        """Double-click a button, and wait for the page with the text ``shown``."""
        tab = self.tab
        tab.middle_of(button)
        tab.evaluate("refresh = async () => {}; update = () => {}")  # the button must stay in place
        tab.settle()
        x, y = tab.middle_of(button)
        source, path = tab.evaluate(
            f"(form => [form.dataset.source, new URL(form.getAttribute('action') ?? '', location)"
            f".pathname])(document.querySelector({button!r}).form)"
        )
        self.sources.add(source)
        self.paths.add(path)
        self.responses.clear()
        self.has_acted.clear()
        tab.evaluate("window.isOld = true")
        tab.click_at(x, y, 1)
        assert self.has_acted.wait(PATIENCE_SECONDS), tab.text()
        count = len(self._changes)
        tab.click_at(x, y, 2)
        tab.until("!window.isOld")
        tab.see(shown)
        first, second = self.responses
        assert (first.status_code, first.body) == (second.status_code, second.body)
        # A login is checked each time, so each of its responses has its own cookie.
        assert first.raw_headers == second.raw_headers or path == "/login"
        assert self._changes[count:] == []


@pytest.fixture
def clicker(tmp_path, monkeypatch):
    environment = rendering.TEMPLATES.overlay(loader=jinja2.FunctionLoader(with_sources))
    monkeypatch.setattr("flowactor.web.visit.TEMPLATES", environment)
    (tmp_path / "tokens").write_text(Tokens.line_of("word", Account("olga", Role.OPERATOR)))
    config = fa.NodeConfig(
        data=tmp_path / "data",
        listen="127.0.0.1:0",
        bootstrap=True,
        web="127.0.0.1:0",
        tokens=tmp_path / "tokens",
    )
    changes = []
    serve, answer = Access.request, _Answering._checked

    async def noting(self, request):
        if request.sequence:  # only changes have one
            changes.append(request.body)
        return await serve(self, request)

    async def withholding(self, visit, token):
        response = await answer(self, visit, token)
        if visit.request.method != "POST":
            return response
        clicking.responses.append(response)
        clicking.has_acted.set()
        with anyio.move_on_after(PATIENCE_SECONDS):
            while len(clicking.responses) == 1:  # noqa: ASYNC110
                await anyio.sleep(0.01)
        return response

    monkeypatch.setattr(Access, "request", noting)
    monkeypatch.setattr(_Answering, "_checked", withholding)
    with fa.sync.Node(app, config) as node, Tab(tmp_path / "browser") as tab:
        tab.device(1100, 900)
        clicking = Clicker(node, tab, changes)
        yield clicking
    BROKEN.clear()


def calls(clicker):
    clicker.open("/start?type=Tally")
    clicker.twice("#send", "started")
    (run,) = clicker.client.list().runs
    clicker.open(f"/call?id={run.workflow_id}&kind=signal")
    clicker.twice("#send", "signal recorded")
    clicker.open(f"/call?id={run.workflow_id}&kind=update")
    clicker.twice("#send", "Result")
    assert clicker.tab.text("#result pre") == "2"
    assert clicker.client.get_handle(run.workflow_id).query(Tally.count) == 2


def controls(clicker):
    clicker.client.start(Tally.run, id="held")
    clicker.open("/run?id=held", "#do-pause")
    clicker.twice("#do-pause button", "held: paused")
    clicker.twice("#do-resume button", "held: resumed")
    BROKEN.add("job")
    clicker.client.start(Job.run, "job", id="job").wait()
    BROKEN.clear()
    clicker.open("/run?id=job", "#do-fork")
    clicker.twice("#do-fork button", "job: forked")
    assert clicker.client.select(id_prefix="job").count() == 2
    clicker.tab.see("completed", "#head .status")
    clicker.tab.press("#do-delete summary")
    clicker.twice("#do-delete button", "job: the run and its history were deleted")


def promises(clicker):
    for name in ("typed", "rejected", "raw"):
        run = clicker.client.start(Approval.run, id=name)
        next(event for event in run.events() if "promise" in event.kind)
        clicker.open(f"/run?id={name}")
        if name == "raw":
            clicker.tab.press(".promise summary")
            clicker.tab.fill(".promise [name=value]", "7")
            clicker.twice(".promise [value=resolve]", "promise answered")
        else:
            clicker.tab.press(".promise .button")
            clicker.tab.fill("[name='arg.value']", "7")
            clicker.twice("#send" if name == "typed" else "#reject button", "promise answered")


def failed_messages(clicker):
    shelf = clicker.client.get_actor(Shelf, "a")
    shelf.signal(Shelf.crash)
    shelf.update(Shelf.fill, 0)  # the signal has failed
    clicker.open("/run?id=Shelf/a")
    clicker.twice(".failed-message form > button", "redelivered")
    shelf.update(Shelf.fill, 0)  # the redelivered message has failed again
    (message,) = shelf.failed_messages()
    clicker.open("/run?id=Shelf/a", f"#discard-{message.number}")
    clicker.twice(f"#discard-{message.number} button", "discarded")


def bulk_actions(clicker):
    runs = [clicker.client.start(Tally.run, id=f"many-{number}") for number in range(3)]
    for action, name in (("signal", "bump"), ("update", "add")):
        clicker.open(f"/apply?action={action}&q=many-", **{action: name})
        clicker.twice(".confirm button", "Done: 3 of 3 runs")
    assert [run.query(Tally.count) for run in runs] == [2, 2, 2]


def queues(clicker):
    clicker.open("/queues", "#pause-mails")
    clicker.twice("#pause-mails button", "Resume")
    assert clicker.tab.evaluate("location.hash") == "#queue-mails"
    clicker.twice("#resume-mails button", "Pause…")
    clicker.open("/queues", "#change-mails", rate="5/1s")
    clicker.twice("#change-mails button", "5/1s")
    clicker.open("/queues", "#change-key-mails", key="acme ", per_key="7")
    clicker.twice("#change-key-mails button", "acme")
    assert [each.key for each in clicker.client.queues.keys(MAILS)] == ["acme"]
    clicker.twice("#key-mails-acme button", "Change limits")


def schedules(clicker):
    client = clicker.client
    client.schedules.put(fa.Schedule("yearly", fa.call(Tally.run), cron="@yearly"))
    clicker.open("/schedules")
    clicker.twice("#trigger-yearly button", "yearly@")
    clicker.open("/schedules", "#backfill-yearly")
    for name, day in (("start", "2020-01-01"), ("end", "2022-01-01")):
        clicker.tab.evaluate(f"document.querySelector('[name={name}]').value = '{day}'")
    clicker.twice("#backfill-yearly button", "Backfill yearly: 3 runs")
    assert client.schedules.backfill_left("yearly") == 0
    clicker.twice(".confirm button", "Times to backfill: 3")
    clicker.open("/schedules")
    clicker.tab.see("A backfill has 3 more times")  # they wait for the triggered run
    clicker.twice("#stop-backfill-yearly button", "Start a run now")
    view = client.schedules.describe("yearly")
    assert (view.started, view.buffered) == (1, 0)


def lost_answer(clicker):
    """The page for an unknown outcome repeats the form, and so its submission."""
    trigger = Schedules.trigger

    async def losing_the_answer(self, schedule):
        await trigger(self, schedule)
        raise fa.Unavailable("the answer was lost")

    clicker.open("/schedules")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Schedules, "trigger", losing_the_answer)
        clicker.responses[:] = [None]  # so that the next response is not withheld
        clicker.tab.press("#trigger-yearly button")
        clicker.tab.see("the answer was lost")
    clicker.twice("#again button", "yearly@")
    assert clicker.client.schedules.describe("yearly").started == 2


def test_the_script_keeps_forms_and_keys_working(tmp_path):
    """A live update keeps a form's token, arrow keys and Back send nothing, and "/" finds the
    search box behind its hidden fields.
    """
    config = fa.NodeConfig(
        data=tmp_path / "data", listen="127.0.0.1:0", bootstrap=True, web="127.0.0.1:0"
    )
    with fa.sync.Node(app, config) as node, Tab(tmp_path / "browser") as tab:
        site = f"http://{node.web_address}"
        tab.open(f"{site}/start?type=Tally")
        tab.press("#call [name=edit]:not(#as-json)")
        tab.fill("[name='arg.tags.0']", "tag")
        tab.press("#send")
        tab.see("started", ".said")
        token = "document.querySelector('[name=once]').value"
        assert tab.evaluate(token) == tab.evaluate(f"refresh().then(() => {token})")
        tab.evaluate("history.back()")
        tab.see("Start Tally", "h1")
        tab.open(f"{site}/?status=running&columns=tenant")
        tab.evaluate("window.isOld = true; document.querySelector('select[name=type]').focus()")
        for _ in range(2):
            for kind in ("keyDown", "keyUp"):
                arrow = {"key": "ArrowDown", "windowsVirtualKeyCode": 40}
                tab.command("Input.dispatchKeyEvent", type=kind, **arrow)
            tab.settle()
        assert tab.evaluate("window.isOld")
        tab.enter()
        tab.see("0 running runs of Job", "h1")
        tab.key("/")
        tab.type("order")
        tab.enter()
        tab.see("0 running runs of Job whose id begins with “order”", "h1")


def test_every_form_that_is_sent_twice_takes_effect_once(clicker):
    """The second request gets the first one's response. No form and no route is left out."""
    clicker.open("/login", token="word")
    clicker.twice(".login button", "olga")
    for case in (calls, controls, promises, failed_messages, bulk_actions, queues, schedules):
        case(clicker)
    lost_answer(clicker)
    clicker.twice(".who button", "Log in")
    names = (str(path.relative_to(TEMPLATES)) for path in TEMPLATES.rglob("*.html"))
    forms = {
        each for name in names for each in re.findall('data-source="(.*?)"', with_sources(name))
    }
    assert clicker.sources == forms, "add a case for each new form"
    assert clicker.paths == {page.path for page in PAGES if page.method == "POST"}
