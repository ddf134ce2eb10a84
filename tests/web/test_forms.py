"""The forms that are generated from types, used as a browser without JavaScript uses them."""

import datetime as dt
import html
import json
import re
from decimal import Decimal
from html.parser import HTMLParser

import httpx
import pytest
import trio

import flowactor as fa
from flowactor.cluster.api.access import Access
from flowactor.observability.events import AccountActed
from flowactor.security import Account, Role
from flowactor.security.tokens import Tokens
from tests.cluster.harness import cluster
from tests.processes.tab import Tab, needs_browser
from tests.web.conftest import Visitor
from tests.web.typed_app import Card, Fulfilment, Line, Purse, Sale, Speed, Verdict, app

pytestmark = pytest.mark.long

SALE = Sale(email="a@b", lines=[Line(sku="tea", price=Decimal(2))], payment=Card(number="4242"))
FILLED = {
    "arg.sale.email": "ann@example.com",
    "arg.sale.lines.0.sku": "tea",
    "arg.sale.lines.0.price": "12.50",
    "arg.sale.payment.0.number": "4242",
}
ACCOUNTS = {
    "acts": Account("olga", Role.OPERATOR),
    "looks": Account("rita", Role.READER),
    "limited": Account("lena", Role.OPERATOR, ["Purse"]),
}


class Form(HTMLParser):
    """The form ``#call`` of a page: where it goes, and what a browser would send."""

    def __init__(self, response):
        super().__init__()
        self.response, self.text = response, html.unescape(response.text)
        self.action, self.values, self.names = "", {}, set()
        self._is_inside, self._tag, self._name = False, "", ""
        self.feed(response.text)

    def handle_starttag(self, tag, attrs):
        given, self._tag = dict(attrs), tag
        if tag == "form":
            self._is_inside = given.get("id") == "call"
            self.action = given["action"] if self._is_inside else self.action
        elif self._is_inside and tag in ("input", "select", "textarea"):
            self.names.add(name := given["name"])
            self._name = name
            is_box = given.get("type") in ("radio", "checkbox")
            if tag == "input" and (not is_box or "checked" in given):
                self.values[name] = given.get("value", "")
        elif tag == "option" and ("selected" in given or self._name not in self.values):
            self.values[self._name] = given["value"]

    def handle_data(self, data):
        if self._is_inside and self._tag == "textarea":
            self.values[self._name], self._tag = data.removeprefix("\n"), ""

    @property
    def errors(self):
        """The first error next to each field."""
        return dict(re.findall(r'id="([^"]+):notes">\s*<p class="error">(.*?)</p>', self.text))

    @property
    def result(self):
        return json.loads(re.search(r'id="result".*?<pre>(.*?)</pre>', self.text, re.DOTALL)[1])

    def send(self, client, changes=(), **more):
        """Fill in fields that the form has, and post it. ``edit`` is another button."""
        assert dict(changes).keys() <= self.names, self.text
        sent = {**self.values, **dict(changes), **more}
        return client.post(self.action, data=sent, follow_redirects=True)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    folder = tmp_path_factory.mktemp("forms")
    (folder / "tokens").write_text("".join(Tokens.line_of(*each) for each in ACCOUNTS.items()))
    config = fa.NodeConfig(
        data=folder / "data",
        listen="127.0.0.1:0",
        bootstrap=True,
        web="127.0.0.1:0",
        tokens=folder / "tokens",
    )
    with fa.sync.Node(app, config) as running:
        yield running


@pytest.fixture(scope="module")
def visitor(node):
    with Visitor(base_url=f"http://{node.web_address}", timeout=30) as visiting:
        visiting.send_form("/login", token="acts")
        yield visiting


def fill(visitor, address, *steps):
    """Open a form, and send it once for each step. Returns the last page."""
    form = Form(visitor.get(address))
    for step in map(dict, steps):
        more = {"edit": step.pop("edit")} if "edit" in step else {}
        form = Form(form.send(visitor, step, **more))
    return form


def started(node, page):
    assert page.response.url.path == "/run", page.errors or page.text
    return node.client.get_handle(page.response.url.params["id"])


def test_a_nested_model_is_entered_field_by_field(node, visitor):
    """Rows are added and removed, members of unions are chosen, and empty fields get defaults."""
    assert 'href="/start?type=Fulfilment"' in visitor.get("/start").text
    page = fill(
        visitor,
        "/start?type=Fulfilment",
        {**FILLED, "edit": "add:arg.sale.lines"},
        {"edit": "add:arg.sale.lines"},
        {"arg.sale.lines.2.sku": "cup", "edit": "remove:arg.sale.lines.1"},
        {"arg.sale.address": "0", "arg.sale.payment": "1", "edit": "add:arg.sale.labels"},
        {
            "option.id": "nested",
            "arg.sale.lines.2.price": "0.1000000000000000000001",
            "arg.sale.address.0.street": " Main St ",
            "arg.sale.address.0.postalCode": "01234",
            "arg.sale.speed": "2",
            "arg.sale.is_gift": "true",
            "arg.sale.deliver_by": "2030-07-01T09:30",
            "arg.sale.deliver_by:zone": "Europe/Berlin",
            "arg.sale.labels.0:key": "a.b",
            "arg.sale.labels.0": "7",
        },
    )
    assert "nested: started" in page.text
    sale = started(node, page).query(Fulfilment.current)
    prices = [(line.sku, str(line.price)) for line in sale.lines]
    assert prices == [("tea", "12.50"), ("cup", "0.1000000000000000000001")]
    assert (sale.address.street, sale.address.postal_code) == (" Main St ", "01234")
    assert (sale.payment.days, sale.speed, sale.is_gift) == (30, Speed.EXPRESS, True)
    assert sale.deliver_by == dt.datetime(2030, 7, 1, 7, 30, tzinfo=dt.UTC)
    assert sale.labels == {"a.b": 7}
    assert not {"note", "reference"} & sale.model_fields_set


def test_all_errors_are_next_to_their_fields(node, visitor):
    """Constraints, validators and typing mistakes are reported together, and the input stays."""
    wrong = {
        "option.id": "wrong",
        "arg.sale.email": "<nobody>",
        "arg.sale.lines.0.quantity": "many",
        "arg.sale.lines.1.sku": "x",
        "arg.sale.lines.1.price": "-1",
        "arg.sale.payment.0.number": "1",
        "arg.sale.address.0.street": "Main St",
        "arg.sale.address.0.postalCode": "1",
        "arg.sale.deliver_by": "2030-10-27T02:30",
        "arg.sale.deliver_by:zone": "Europe/Berlin",
    }
    first = {**FILLED, "arg.sale.address": "0", "edit": "add:arg.sale.lines"}
    page = fill(visitor, "/start?type=Fulfilment", first, wrong)
    expected = {
        "arg.sale.email": "an email address needs an @",
        "arg.sale.lines.0.quantity": "Enter a whole number",
        "arg.sale.lines.1.sku": "String should have at least 3",
        "arg.sale.lines.1.price": "Input should be greater than or equal to 0",
        "arg.sale.payment.0.number": "String should have at least 4",
        "arg.sale.address.0.postalCode": "String should match",
        "arg.sale.deliver_by": "The clocks in Europe/Berlin skip or repeat",
    }
    assert page.errors.keys() == expected.keys()
    assert all(page.errors[name].startswith(text) for name, text in expected.items())
    assert page.response.status_code == 400
    assert wrong.items() <= page.values.items()
    assert "<nobody>" not in page.response.text
    page = fill(visitor, "/start?type=Fulfilment", {**FILLED, "arg.sale.is_gift": "true"})
    assert page.errors == {"arg.sale": "a gift needs an address"}
    with pytest.raises(fa.NotFound):
        node.client.get_handle("wrong").describe()


def test_equal_keys_of_a_dict_are_an_error(visitor):
    """The keys 1 and 01 are the same integer, so one of the two rows would be lost."""
    rows = {"arg.stock.0:key": "1", "arg.stock.0": "5", "arg.stock.1:key": "01", "arg.stock.1": "6"}
    add = {"edit": "add:arg.stock"}
    page = fill(visitor, "/start?type=Assorted", add, add, {"arg.text": "a", **rows})
    assert page.errors == {"arg.stock.1:key": "this is the same key as '1'"}


@pytest.mark.parametrize(
    ("blank", "note"), [("default", "none given"), ("none", None), ("empty", "")]
)
def test_an_empty_field_has_three_meanings(node, visitor, blank, note):
    """The user chooses among the default, None and an empty string."""
    page = fill(visitor, "/start?type=Fulfilment", {**FILLED, "arg.sale.note:blank": blank})
    assert started(node, page).query(Fulfilment.current).note == note


OTHER_TYPES = {
    "attrs": (
        [{"arg.window": "0"}, {"arg.window.0.opens": "09:30", "arg.window.0.length": "1.5h"}],
        "Window(opens=datetime.time(9, 30), length=datetime.timedelta(seconds=5400))",
    ),
    "recursive": (
        [
            {"arg.tree": "0"},
            {"edit": "add:arg.tree.0.children"},
            {"arg.tree.0.children.0.size:blank": "none"},
        ],
        "Tree(size=5, children=[Tree(size=None, children=[])])",
    ),
    "twins": (
        [
            {"arg.home": "0"},
            {"arg.home.0.pet": "1", "arg.home.0.since": "0"},
            {"arg.home.0.pet.1.name": "Rex", "arg.home.0.since.0": "2030-01-31"},
        ],
        "Home(pet=Dog(name='Rex'), since=datetime.date(2030, 1, 31))",
    ),
    "lists": (
        [{"arg.kennel": "0"}, {"arg.kennel.0.pets": "1"}, {"arg.kennel.0.pets.1.0.name": "Rex"}],
        "Kennel(pets=[Dog(name='Rex')], stay='')",
    ),
    "duration": (
        [{"arg.kennel": "0"}, {"arg.kennel.0.stay": "0"}, {"arg.kennel.0.stay.0": "2d"}],
        "Kennel(pets=None, stay=datetime.timedelta(days=2))",
    ),
    "typed-dict": ([{"arg.tag": "0"}, {"arg.tag.0.number": "7"}], "{'number': 7}"),
    "naive": (
        [{"arg.when": "2030-01-31T09:30", "arg.when:zone": ""}],
        "datetime.datetime(2030, 1, 31, 9, 30)",
    ),
    "string": ([{"arg.either": "1"}, {"arg.either.1": "5"}], "'5'"),
    "date": ([{"arg.either": "2"}, {"arg.either.2": "2030-01-31"}], "datetime.date(2030, 1, 31)"),
    "tuple": ([{"arg.pair": "0"}, {"arg.pair.0.0": "1", "arg.pair.0.1": "2"}], "(1, 2.0)"),
    "any": ([{"arg.extra": '{"a": [1]}', "arg.mode": '"b"'}], "{'a': [1]} 'b'"),
}


@pytest.mark.parametrize("case", OTHER_TYPES)
def test_other_types_arrive_as_they_were_entered(node, visitor, case):
    """The chosen member of a union counts, even if another one would take the same JSON."""
    (*edits, last), expected = OTHER_TYPES[case]
    steps = [*({"edit": "show"} | each for each in edits), {"arg.text": "t", **last}]
    page = fill(visitor, "/start?type=Assorted", *steps)
    assert started(node, page).result() == f"'t' {expected}"


def test_a_required_string_is_empty_only_on_request(node, visitor):
    """A forgotten field is an error, which then offers the empty string."""
    page = fill(visitor, "/start?type=Assorted", {"arg.extra": "{"})
    assert page.errors.keys() == {"arg.text", "arg.extra"}
    page = Form(page.send(visitor, {"arg.text:blank": "empty", "arg.extra": ""}))
    assert started(node, page).result() == "''"


def test_json_does_not_drop_an_invalid_field(visitor):
    """The JSON would lack the field, which would then get its default."""
    step = {**FILLED, "arg.sale.lines.0.quantity": "1,000", "edit": "json"}
    page = fill(visitor, "/start?type=Fulfilment", step)
    assert list(page.errors) == ["arg.sale.lines.0.quantity"]
    assert page.values["arg.sale.lines.0.quantity"] == "1,000"


def test_json_continues_from_the_fields(node, visitor):
    """It starts with what was entered, and its errors name their paths."""
    page = fill(visitor, "/start?type=Fulfilment", {**FILLED, "edit": "json"})
    text = page.values["arguments"]
    page = Form(page.send(visitor, {"arguments": text.replace("tea", "t")}))
    assert page.errors["arguments"].startswith("sale.lines[0].sku: ")
    page = Form(page.send(visitor, {"arguments": "{"}))
    assert ("not JSON" in page.text, page.values["arguments"]) == (True, "{")
    page = Form(page.send(visitor, {"arguments": text}))
    assert started(node, page).query(Fulfilment.current).email == "ann@example.com"


def test_a_form_that_is_sent_twice_acts_once(node, visitor):
    """That holds for a start with a random default, a signal and an update. Other values count."""
    form = Form(visitor.get("/start?type=Fulfilment"))
    run, again = (started(node, Form(form.send(visitor, FILLED))) for _ in range(2))
    assert run.id == again.id
    taken = Form(form.send(visitor, {**FILLED, "option.id": run.id, "arg.sale.email": "b@c"}))
    assert taken.errors.keys() == {"option.id"}
    form = Form(visitor.get(f"/call?id={run.id}&kind=signal"))
    for text in "aab":
        assert "signal recorded" in form.send(visitor, {"arg.text": text}).text
    form = Form(visitor.get(f"/call?id={run.id}&kind=update"))
    line = {"arg.line.sku": "cup", "arg.line.price": "1"}
    first, second = (Form(form.send(visitor, line)) for _ in range(2))
    assert [first.result, second.result, Form(second.send(visitor)).result] == [2, 2, 3]
    page = fill(visitor, f"/call?id={run.id}&kind=query&name=annotations", {})
    assert page.result == ["a", "b"]


def test_a_refused_update_keeps_its_input(node, visitor):
    """The validator's message is shown, and the corrected form goes through."""
    node.client.start(Fulfilment.run, SALE, id="refusing")
    line = {"arg.line.sku": "cup", "arg.line.price": "1", "arg.line.quantity": "11"}
    page = fill(visitor, "/call?id=refusing&kind=update", line)
    assert "only 10 of cup are in stock" in page.text
    assert Form(page.send(visitor, {"arg.line.quantity": "10"})).result == 2


def test_an_actor_need_not_exist(node, visitor):
    """A query sees its initial state, and an update creates it."""
    assert fill(visitor, "/call?actor=Purse&key=a/b&kind=query", {}).result == "0"
    page = fill(visitor, "/call?actor=Purse", {"arg.amount": "2.50"})
    assert page.errors.keys() == {"option.key"}
    assert Form(page.send(visitor, {"option.key": "a/b"})).result == "2.50"
    assert fill(visitor, "/call?id=Purse/a/b&kind=update", {"arg.amount": "1"}).result == "3.50"
    assert node.client.get_actor(Purse, "a/b").query(Purse.total) == Decimal("3.50")
    assert 'href="/actors?type=Purse"' in visitor.get("/", params={"q": "type=Purse"}).text


def test_a_number_in_json_keeps_its_digits(visitor):
    """It does not pass through a float on its way to a ``Decimal``."""
    sent = {"arguments": '{"amount": 12345678901234567.890}', "option.key": "exact"}
    assert fill(visitor, "/call?actor=Purse&json=1", sent).result == "12345678901234567.890"


def answer_address(page):
    return html.unescape(re.search(r'href="(/answer[^"]+)"', page.text)[1])


def test_a_promise_is_answered_with_its_type(node, visitor):
    """The type comes from the waiting code. A wrong value leaves the promise open."""
    run = node.client.start(Fulfilment.run, SALE, id="promised")
    run.query(Fulfilment.current)
    page = fill(
        visitor, answer_address(visitor.get("/run?id=promised")), {"arg.value.0.limit": "1001"}
    )
    assert page.errors.keys() == {"arg.value.0.approved", "arg.value.0.limit"}
    right = {"arg.value.0.approved": "false", "arg.value.0.limit": "5"}
    for _ in range(2):
        assert "promise answered" in page.send(visitor, right).text
    other = right | {"arg.value.0.limit": "6"}
    assert "was already answered" in page.send(visitor, other).text
    assert run.result() == [Verdict(approved=False, limit=Decimal(5))]
    ended = visitor.get("/run?id=promised").text
    assert ('id="do-query"' in ended, 'id="do-update"' in ended) == (True, False)

    run = node.client.start(Fulfilment.run, SALE, id="rejected")
    run.query(Fulfilment.current)
    visitor.send_form(answer_address(visitor.get("/run?id=rejected")), answer="reject", reason="no")
    assert run.wait().failure.message == "no"


def test_roles_types_and_the_form_token_apply(node, visitor):
    """A reader may only query, an account only reaches its types, and a foreign form nothing."""
    node.client.start(Fulfilment.run, SALE, id="guarded").query(Fulfilment.current)
    changes = ["/start?type=Fulfilment", "/call?id=guarded&kind=update"]
    changes += ["/call?id=guarded&kind=signal", answer_address(visitor.get("/run?id=guarded"))]
    for address in changes:
        assert visitor.post(address, data={"mode": "untyped"}).status_code == 403
    for token, allowed in (("looks", "/call?id=guarded"), ("limited", "/call?actor=Purse&key=k")):
        with Visitor(base_url=visitor.base_url, timeout=30) as other:
            other.send_form("/login", token=token)
            for address in changes:
                assert other.get(address).status_code == 403
                sent = {"mode": "untyped", "arguments": '"x"'}
                assert other.send_form("/", address, **sent).status_code == 403
            assert 'id="result"' in fill(other, f"{allowed}&kind=query", {}).text


def mounted(client):
    transport = httpx.ASGITransport(fa.web.asgi(client, allow=lambda _: True), root_path="/flows")
    return httpx.AsyncClient(transport=transport, base_url="http://shop.test")


async def test_a_mounted_dashboard_needs_no_app(tmp_path, autojump_clock):
    """Types come through any node, changes are audited, and links keep the prefix."""
    events = []
    async with cluster(tmp_path, app, 3) as group:
        serve = group.node(3).client._sender._channel.request
        async with mounted(fa.Client(Access(ACCOUNTS["acts"], serve, events.append))) as http:
            form = Form(await http.get("/flows/start?type=Fulfilment"))
            page = await form.send(http, {**FILLED, "option.id": "far"})
            assert page.url.path == "/flows/run"
            assert [each.target for each in events if isinstance(each, AccountActed)] == ["far"]
            await trio.sleep(1)
            page = await http.get("/flows/run?id=far")
            address = html.unescape(re.search(r'href="(/flows/answer[^"]+)"', page.text)[1])
        for number in (1, 2, 3):
            async with mounted(group.client(number)) as http:
                assert "arg.value.0.approved" in Form(await http.get(address)).names


@needs_browser
def test_the_forms_in_a_browser(node, tmp_path):
    """An order is started, changed, queried and approved, and the content policy holds."""

    def choose(name, value):
        tab.evaluate(f"""(menu => {{
            menu.value = {value!r};
            menu.dispatchEvent(new Event("change", {{bubbles: true}}));
        }})(document.getElementById({name!r}))""")

    def enter(values):
        for name, text in values.items():
            tab.fill(f'[name="{name}"]', text)

    with Tab(tmp_path) as tab:
        tab.open(f"http://{node.web_address}/")
        enter({"token": "acts"})
        tab.enter()
        tab.press("#start")
        tab.press("#workflows a[href$=Fulfilment]")
        enter({"option.id": "browsed", **FILLED, "arg.sale.email": "ann"})
        choose("arg.sale.payment", "1")
        tab.see("Days")
        assert tab.count("#zones option") > 100
        enter({"arg.sale.payment.1.days": "14"})
        tab.enter()  # does not press the first visible button, which removes a line
        tab.see("an email address needs an @")
        tab.until("document.activeElement.name == 'arg.sale.email'")
        tab.type("@")
        tab.enter()
        tab.see("browsed: started")
        tab.press("#do-update")
        enter({"arg.line.sku": "cup", "arg.line.price": "3"})
        tab.press("#send")
        tab.see("2", "#result")
        tab.press("nav a[href*=current]")
        tab.see("Run the query")
        tab.press("#send")
        tab.see('"days": 14', "#result")
        tab.press(".back a")
        tab.press(".promise > a")
        tab.press("[type=radio][value=true]")
        tab.press("#send")
        tab.see("completed", ".status")
        assert [error for error in tab.errors if "Failed to load resource" not in error] == []


def test_a_form_can_quote_half_of_a_surrogate_pair(node, visitor):
    """The page has no UTF-8 form for it, so it keeps the escape of JSON."""
    fields = {"arg.text": "a", "arg.extra": '"\\ud83d"', "edit": "json"}
    page = visitor.send_form("/start?type=Assorted", **fields)
    assert (page.status_code, "\\ud83d" in page.text) == (200, True)
    assert visitor.get("/run?id=%ff").status_code == 400
