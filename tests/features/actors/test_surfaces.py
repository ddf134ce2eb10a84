"""Actors in the sync client, on the command line, in the dashboard, metrics and simulations."""

import re
import time
from types import SimpleNamespace

import httpx
import pytest

import flowactor as fa
from flowactor.security import Account, Role
from flowactor.security.authority import Authority
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Depth, Scenario, Signal
from tests.cli.conftest import Commands
from tests.features.actors import shop
from tests.features.actors.shop import TEA, Cart
from tests.web.conftest import Visitor
from tests.web.visiting import visit


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    local = "127.0.0.1:0"
    config = fa.NodeConfig(
        data=tmp_path_factory.mktemp("node"), listen=local, bootstrap=True, web=local
    )
    with fa.sync.Node(shop.app, config) as running:
        cart = running.client.get_actor(Cart, "ann")
        cart.signal(Cart.note)
        cart.update(Cart.add, TEA)
        cart.update(Cart.later, "hello", 3600, "greeting")
        yield running


@pytest.mark.long
def test_the_commands_of_runs_take_actors(node, tmp_path):
    """They are named TYPE/KEY."""
    command = Commands(node.address)
    assert command("update", "Counter/k", "add").stdout == "1\n"
    assert command.json("delete", "Counter/k")["changed"]
    assert command.json("query", "Cart/ann", "total")["value"] == 3
    assert command.json("skip", "Cart/ann") == {"id": "Cart/ann", "changed": False}
    assert command.json("show", "Cart/ann")["variables"]["items"] == [{"name": "tea", "price": 3}]
    assert "reminder note greeting" in command("show", "Cart/ann").stdout
    assert re.search("Cart/ann +Cart actor", command("list", "--type", "Cart").stdout)
    assert command.json("export", "--all", "--folder", str(tmp_path))["histories"] == 0


@pytest.mark.long
def test_the_dashboard_and_the_metrics_show_them(node):
    """The page does not offer to end one."""
    page = httpx.get(f"http://{node.web_address}/run?id=Cart/ann", timeout=30).text
    assert "reminder note greeting" in page
    assert "Terminate" not in page
    metrics = httpx.get(f"http://{node.web_address}/metrics", timeout=30).text
    assert 'flowactor_actor_messages_total{type="Cart",outcome="completed"} 2' in metrics
    assert 'flowactor_actor_messages_total{type="Cart",outcome="failed"} 1' in metrics


@pytest.fixture
def failing(node):
    """An actor of its own with eleven failed signals."""
    cart = node.client.get_actor(Cart, "bob")
    for _ in range(11):
        cart.signal(Cart.note, "")
    cart.query(Cart.total)
    yield cart
    cart.discard()


@pytest.mark.long
def test_a_failed_message_prints_its_arguments_and_error(failing):
    """The encoded payload and the traceback would make a printed list unreadable."""
    (message,) = failing.failed_messages(limit=1)
    assert repr(message) == (
        f"<FailedMessage {message.number}: signal note [''], ValueError: an empty note>"
    )


def test_the_command_line_shows_and_repairs_failed_messages(node, failing):
    """As text and as JSON, one of them or all."""
    command, (first, second, *_, last) = Commands(node.address), failing.failed_messages()
    text = command("show", "Cart/bob").stdout
    assert re.search(rf"{first.number} +signal note +\[''\].*ValueError: an empty note", text)
    assert 'raise ValueError("an empty note")' in text
    assert re.search("Cart/bob .* 11 failed messages", command("list", "--failing").stdout)
    shown = command.json("show", "Cart/bob", "--failed-after", str(last.number - 1))
    (message,) = shown["failed_messages"]
    assert (shown["failed_message_count"], message["number"]) == (11, last.number)
    assert (message["arguments"], message["failure"]["message"]) == ([""], "an empty note")
    assert command.json("discard", "Cart/bob", "--message", str(first.number))["changed"]
    assert command.json("redeliver", "Cart/bob", "--message", str(second.number))["changed"]
    assert "no such failed message" in command("discard", "Cart/bob", "--message", "999").stdout
    assert command("discard", "--where", "type=Cart", "--message", "1").exit_code
    failing.query(Cart.total)
    numbers = [each.number for each in failing.failed_messages()]
    assert numbers == list(range(second.number + 1, last.number + 2))
    assert command("discard", "Cart/bob").stdout == "Cart/bob: discarded\n"
    assert failing.failed_messages() == []


@pytest.mark.long
def test_the_dashboard_shows_and_repairs_failed_messages(node, failing):
    """Page by page, with buttons for each. The gauge counts those of both carts."""
    first, *_, before_last, last = (each.number for each in failing.failed_messages())
    with Visitor(base_url=f"http://{node.web_address}", timeout=30) as visitor:
        assert 'flowactor_actor_failed_messages{type="Cart"} 12' in visitor.get("/metrics").text
        assert "2 failing actors of Cart" in visitor.get("/?status=failing").text
        assert "11 failed messages" in visitor.get("/actors?status=failing").text
        page = "/run?id=Cart/bob"
        text = visitor.get(page).text
        assert "ValueError: an empty note" in text
        assert (f'"failed-{last}"' in text, f"failed_after={before_last}" in text) == (False, True)
        assert f'"failed-{last}"' in visitor.get(f"{page}&failed_after={before_last}").text
        assert visitor.send_form(page, action="discard", message="").status_code == 400
        assert "discarded" in visitor.send_form(page, action="discard", message=str(first)).text
        assert failing.describe().failed_messages == 10
        assert "redelivered" in visitor.send_form(page, action="redeliver").text
        failing.query(Cart.total)
        assert [each.number > last for each in failing.failed_messages()] == [True] * 10


@pytest.mark.long
def test_the_dashboard_lets_only_operators_act_on_failed_messages(tmp_path):
    """A reader sees them without buttons. The audit log names the message that was discarded."""
    now_ns, local, events = time.time_ns() - 3600 * 10**9, "127.0.0.1:0", []
    authority = Authority.create(tmp_path / "ca", "shop", 9, now_ns)
    for role in (Role.NODE, Role.READER, Role.OPERATOR):
        authority.issue(tmp_path / role.value, Account(role.value, role), days=1, now_ns=now_ns)
    options = {"listen": local, "web": local, "tls": tmp_path / "node", "on_event": events.append}
    with fa.sync.Node(
        shop.app, fa.NodeConfig(data=tmp_path / "data", bootstrap=True, **options)
    ) as node:
        cart, page = node.client.get_actor(Cart, "ann"), "/run?id=Cart/ann"
        cart.signal(Cart.note)
        cart.query(Cart.total)
        site = SimpleNamespace(folder=tmp_path, url=f"https://{node.web_address}")
        for role, status, left in ("reader", 403, 1), ("operator", 200, 0):
            with visit(site, role) as visitor:
                text = visitor.get(page).text
                assert ("an empty note" in text, "Redeliver" in text) == (True, role == "operator")
                assert visitor.send_form(page, action="discard", message="1").status_code == status
            assert len(cart.failed_messages()) == left
    assert "Cart/ann message 1" in [getattr(event, "target", "") for event in events]


COUNTS = []


def check_counted(world):
    COUNTS.extend(counter.count for counter in world.actors.values())
    assert dict(world.unfinished) == {}


@pytest.mark.long
def test_simulate_sends_messages_to_actors(monkeypatch):
    """Invariants get their objects. A seed has none if its last message deletes the actor."""
    COUNTS.clear()
    monkeypatch.setenv("PYTHONHASHSEED", "0")  # or the command would replace this process
    app = ("tests.features.actors.shop:app", "--workflow", "Counter")
    check = ("--invariant", "tests.features.actors.test_surfaces:check_counted")
    result = Commands("")("simulate", *app, *check, "--seeds", "3", "--jobs", "1")
    assert result.exit_code == 0, result.output
    assert min(COUNTS, default=0) > 0


SEEN = []


@fa.actor
class Ticker:
    ticks: int = 0

    @fa.signal
    def tick(self) -> None:
        self.ticks += 1
        fa.remind(self.tick, after=30)

    @fa.signal
    def cheat(self) -> None:
        SEEN.append(1)
        self.ticks = len(SEEN)


@pytest.mark.long
@pytest.mark.parametrize(("signal", "checker"), [("tick", None), ("cheat", "I70")])
def test_the_simulator_ends_and_finds_hidden_state(signal, checker):
    """An actor may remind itself for ever, but not keep state outside its attributes."""
    scenario = Scenario(app=fa.App([Ticker]), nodes=1, acts=(Signal(1, "Ticker/k", signal),))
    failure = simulate(scenario, Depth.CORE).failure
    assert (failure and failure.checker) == checker


@pytest.fixture
def flowactor_app():
    return shop.app


@pytest.mark.long
async def test_the_plugin_skips_to_reminders(simulated_cluster):
    """The actor is idle meanwhile."""
    cart = simulated_cluster.client.get_actor(Cart, "ann")
    await cart.update(Cart.later, "a week", 7 * 86_400)
    await simulated_cluster.sleep(days=6)
    assert await cart.query(Cart.noted) == []
    await simulated_cluster.sleep(days=2)
    assert await cart.query(Cart.noted) == ["a week"]


said = fa.Stream("said", str)


@fa.actor
class Chat:
    def __init__(self) -> None:
        self.lines = fa.Log[str]()

    @fa.update
    def begin(self, lines: list[str]) -> None:
        said.send("".join(self.lines))
        self.lines.clear()
        self.lines.extend(lines)


@pytest.mark.long
def test_an_actor_has_streams(tmp_path):
    """Here with what its log had before each clearing."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([Chat]), config) as running:
        chat = running.client.get_actor(Chat, "ann")
        for lines in ("abc", "d", ""):
            chat.update(Chat.begin, list(lines))
        assert list(chat.stream(said, after=1, follow=False)) == ["abc", "d"]
