"""``status`` and ``health``: they answer whatever has failed, and their codes say what."""

import signal
from contextlib import asynccontextmanager

import pytest
import trio
from click.testing import CliRunner

from flowactor.cli import survey as module
from flowactor.cli.commands.health import health
from flowactor.cli.exit_codes import Exit
from flowactor.cli.survey import PATIENCE_SECONDS, stopped_groups, survey
from flowactor.errors import Refused, Unavailable
from flowactor.protocol.key_views import DescribeKeys, KeysView
from flowactor.protocol.views import ClusterView, GroupView, NodeView


def view(node, *silent, cluster="ours"):
    """The cluster of three nodes, as ``node`` sees it."""
    nodes = [NodeView(each, f"{each}:1", each not in silent, (), 0) for each in (1, 2, 3)]
    group = GroupView(0, "leader", 1, 1, 5, 5, 5, (1, 2, 3), ())
    return ClusterView(cluster, node, "1", tuple(nodes), (group,), 0, workers=(), keys=KeysView(()))


class FakeClient:
    """What ``survey`` uses of a client. ``answers`` has the seconds until each answer."""

    def __init__(self, seconds, answer):
        self.seconds, self.answer, self.cluster = seconds, answer, self
        self._sender = self

    async def read(self, request):
        assert request == DescribeKeys()
        return KeysView(())

    async def workers(self):
        return ()

    async def view(self, *, everywhere):
        assert everywhere
        await trio.sleep(self.seconds)
        if isinstance(self.answer, Exception):
            raise self.answer
        return self.answer


@pytest.fixture
def ask(monkeypatch, autojump_clock):
    """Survey nodes that give these answers. Returns the answer and the time that it took."""

    async def run(*answers):
        nodes = {f"{number}:1": FakeClient(*told) for number, told in enumerate(answers, start=1)}

        @asynccontextmanager
        async def connect(address, *, connect_timeout):
            assert connect_timeout
            yield nodes[address]

        monkeypatch.setattr(module, "connect", connect)
        began = trio.current_time()
        found = await survey(tuple(nodes))
        return found, round(trio.current_time() - began, 1)

    return run


@pytest.mark.long
async def test_the_first_address_is_preferred(ask):
    """So that the same command gives the same answer, although another node is faster."""
    first = view(1)
    assert await ask((1.0, first), (0.0, view(2))) == (first, 1.0)


@pytest.mark.long
async def test_a_node_that_is_cut_off_is_not_believed(ask):
    """It sees no majority. Another node does."""
    second = view(2, 1)
    assert await ask((0.0, view(1, 2, 3)), (1.0, second), (2.0, view(3, 1))) == (second, 1.0)


@pytest.mark.long
async def test_a_node_that_does_not_answer_is_not_waited_for(ask):
    """The others have some time to give a better answer."""
    second = view(2, 1, 3)
    found, seconds = await ask((1000.0, view(1)), (1.0, second), (2.0, Unavailable("gone")))
    assert (found, seconds) == (second, 1.0 + PATIENCE_SECONDS)
    assert [each.group for each in stopped_groups(found)] == [0]


async def test_the_best_answer_counts(ask):
    """Without any majority, the node that lost the fewest groups answers."""
    found, _ = await ask((0.0, view(1, 2, 3)), (0.0, view(2, 1, 3)))
    assert found.node == 1


async def test_nodes_of_another_cluster_do_not_count(ask):
    """The first address that answers determines the cluster."""
    ours, theirs = view(1, 2, 3), view(1, cluster="theirs")
    assert (await ask((0.0, ours), (0.0, theirs)))[0] == ours


@pytest.mark.parametrize(
    ("errors", "kind", "text"),
    [
        ((Unavailable("no node can be reached: a"),), Unavailable, "no node can be reached: a"),
        (
            (Unavailable("no node can be reached: a"), Refused("b")),
            Unavailable,
            "no node can be reached: a; b",
        ),
        ((Refused("a"), Refused("b")), Refused, "a; b"),
    ],
)
async def test_no_answer_at_all(ask, errors, kind, text):
    """The error has the reason of each node."""
    with pytest.raises(kind) as caught:
        await ask(*((0.0, error) for error in errors))
    assert str(caught.value) == text


@pytest.mark.long
@pytest.mark.processes
def test_a_lost_majority_has_its_own_code(start_node, make_commands):
    """``status`` and ``health --ready`` end with code 6. The node itself is healthy."""
    first = start_node("--bootstrap", "--data", "stays")
    alone = make_commands(first.address)
    second = start_node("--join", first.address, "--data", "dies")
    while alone.json("groups", "list")["placements"][0]["voters"] != [1, 2]:
        pass
    both = make_commands(f"{second.address},{first.address}")
    assert both.json("status")["answered_by"] == 2
    healthy = alone.json("health", "--connect", first.address, "--ready")
    assert (healthy["node"], healthy["ready"], healthy["waiting_groups"]) == (1, True, [])
    second.running.send_signal(signal.SIGKILL)
    while both("status").exit_code != Exit.NO_MAJORITY:
        pass
    shown = both.json("status", code=Exit.NO_MAJORITY)
    assert shown["answered_by"] == 1
    assert not all(group["has_majority"] for group in shown["groups"])
    assert alone("health", "--connect", first.address).exit_code == Exit.OK
    waiting = alone.json("health", "--connect", first.address, "--ready", code=Exit.NO_MAJORITY)
    assert 1 in waiting["waiting_groups"]
    gone = alone("health", "--connect", second.address, "--timeout", "0.5")
    assert gone.exit_code == Exit.UNAVAILABLE
    assert second.address in gone.stderr


def test_health_takes_one_address(command):
    """It is about one node."""
    assert command("health", "--connect", "a:1,b:1").exit_code == Exit.USAGE


def test_health_says_that_it_ignores_the_variable(monkeypatch, reserved_address):
    """A probe must check its own node, so a failure explains why the variable was not used."""
    [option] = [each for each in health.params if each.name == "address"]
    monkeypatch.setattr(option, "default", reserved_address)
    variables = {"FLOWACTOR_CONNECT": "not an address"}
    result = CliRunner().invoke(health, ["--timeout", "0.1"], env=variables)
    assert result.exit_code == Exit.UNAVAILABLE
    assert reserved_address in result.stderr
    assert "health ignores FLOWACTOR_CONNECT" in result.stderr
