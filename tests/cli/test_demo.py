"""The demo as a process: its result, and that it leaves no processes behind."""

import json
import signal
import socket
import subprocess
import sys

import pytest
import trio
from click.testing import CliRunner

from flowactor.cli import main
from flowactor.cli.demo.app import STEPS
from flowactor.cli.demo.board import Board, OrderState
from flowactor.cli.demo.cluster import plan_nodes
from flowactor.cli.demo.command import PATIENCE_SECONDS, Demo, DemoFailed, DemoSummary
from flowactor.cli.exit_codes import Exit, exit_of
from flowactor.cli.output import Output
from flowactor.errors import Unavailable
from flowactor.protocol.requests import EventView
from tests.processes.addresses import is_listening

DEMO = [sys.executable, "-m", "flowactor", "demo"]


def addresses_of(folder) -> list[str]:
    """The addresses of the demo's nodes, from their logs."""
    lines = [line for log in folder.glob("*/node.log") for line in log.read_text().splitlines()]
    events = [json.loads(line) for line in lines]
    return [each["address"] for each in events if each["event"] == "NodeStarted"]


@pytest.mark.long
@pytest.mark.processes
def test_demo_finishes_every_order(tmp_path):
    """Every order completes although an owner is killed. No step is recorded twice, and no process
    is left.
    """
    done = subprocess.run(
        [*DEMO, "--json", "--orders", "6", "--keep", tmp_path],
        check=False,
        capture_output=True,
        text=True,
        timeout=90,
    )
    assert done.returncode == 0, done.stderr
    summary = json.loads(done.stdout)
    assert summary["orders_finished"] == summary["orders"] == 6
    assert summary["steps_recorded"] == 6 * len(STEPS)
    assert summary["steps_recorded_twice"] == 0
    assert summary["runs_moved"] > 0
    assert summary["executed_again"] > 0
    assert summary["steps_executed"] == summary["steps_recorded"] + summary["executed_again"]
    assert summary["handover_seconds"] > 0
    addresses = addresses_of(tmp_path)
    assert len(addresses) == 4  # three, and the one that came back
    assert not any(map(is_listening, addresses))


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.parametrize(
    "number", [signal.SIGINT, pytest.param(signal.SIGTERM, marks=pytest.mark.long)]
)
def test_interrupted_demo_leaves_no_process(tmp_path, number):
    """Ctrl-C and SIGTERM end the node processes too."""
    demo = subprocess.Popen(
        [*DEMO, "--keep", tmp_path], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    )
    for line in demo.stdout:
        if "starting 12 orders" in line:
            break
    addresses = addresses_of(tmp_path)
    assert len(addresses) == 3
    demo.send_signal(number)
    demo.communicate(timeout=30)
    assert demo.returncode == Exit.INTERRUPTED
    assert not any(map(is_listening, addresses))


def summary(**changes) -> DemoSummary:
    counts = {
        "orders": 2,
        "orders_finished": 2,
        "runs_moved": 1,
        "steps_recorded": 2 * len(STEPS),
        "steps_recorded_twice": 0,
        "steps_executed": 2 * len(STEPS) + 1,
        "executed_again": 1,
        "reassigned_seconds": 1.0,
        "handover_seconds": 1.0,
        "catch_up_seconds": 1.0,
        "applied_index": 9,
        "seconds": 9.0,
    }
    return DemoSummary(**{**counts, **changes})


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"orders_finished": 1}, "1 orders lost"),
        ({"steps_recorded_twice": 1}, "1 steps recorded twice"),
        ({"steps_recorded": 11, "steps_executed": 11}, "11 of 12 steps recorded"),
        ({"steps_executed": 11}, "never ran"),
    ],
)
def test_demo_fails_if_something_is_off(changes, text):
    """The demo fails if an order is lost or a step is recorded twice."""
    summary().check()
    with pytest.raises(DemoFailed, match=text) as caught:
        summary(**changes).check()
    assert exit_of(caught.value) is Exit.NODE_FAILED


def test_board_measures_the_hand_over():
    """Measures the time from the kill to the first new owner, and to the first step it recorded."""
    board = Board({"a": OrderState(), "b": OrderState()})

    def see(order: str, kind: str, node: int, at: float) -> list[str]:
        view = EventView(1, 1, 0, 0, order, "r", kind, "charge_card", node)
        return list(board.apply(view, at))

    see("a", "started", 1, 1.0)
    see("b", "started", 2, 1.0)
    board.kill(1, 10.0)
    assert see("b", "step_completed", 2, 10.5) == []
    assert "1.5 s" in see("a", "owner_changed", 2, 11.5)[0]
    assert see("b", "step_completed", 2, 11.6) == []
    assert "node 2" in see("a", "step_completed", 2, 12.0)[0]
    assert (board.reassigned_seconds, board.handover_seconds) == (1.5, 2.0)
    assert board.moved == 1
    assert dict(board.owned()) == {2: 2}
    see("a", "completed", 2, 13.0)
    assert (board.finished, board.all_ended) == (1, False)
    assert "steps 3/12" in board.line()


async def test_demo_waits_as_long_as_there_is_progress(tmp_path, autojump_clock, capsys):
    """A slow demo says what it waits for. Only a stuck one fails, and explains why."""
    demo = Demo(3, tmp_path, Output(as_json=False))
    [node] = plan_nodes(1, tmp_path, tmp_path / "effects")

    async def slow_progress() -> None:
        for _ in range(5):
            await trio.sleep(PATIENCE_SECONDS - 10)
            demo.advance("node 2 to catch up")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(slow_progress)
        with pytest.raises(DemoFailed, match=r"180 s for node 2 to catch up \(load") as stuck:
            await demo.watchdog([node])
    assert trio.current_time() - demo.began > 5 * PATIENCE_SECONDS
    assert f"The node at {node.address} was not started" in str(stuck.value)
    assert "still waiting for the nodes to start" in capsys.readouterr().out


@pytest.mark.long
@pytest.mark.processes
async def test_demo_says_why_a_node_failed(tmp_path):
    """The error has the exit code and the logged reason, at startup as well as later."""
    [node] = plan_nodes(1, tmp_path, tmp_path / "effects")
    host, port = node.address.split(":")
    with (
        socket.create_server((host, int(port))),
        pytest.raises(Unavailable, match=r"exited with code 4 and logged: .*cannot listen"),
    ):
        await node.start()
    node.should_run = True
    with pytest.raises(DemoFailed, match=r"a node crashed .* exited with code 4"):
        await Demo(3, tmp_path, Output(as_json=True)).watchdog([node])


def test_demo_refuses_the_data_of_an_earlier_demo(tmp_path):
    """Its nodes would wait in vain for peers at their old addresses."""
    (tmp_path / "node-1" / "data").mkdir(parents=True)
    result = CliRunner().invoke(main, ["demo", "--keep", str(tmp_path)])
    assert result.exit_code == Exit.USAGE
    assert "earlier demo" in result.stderr
