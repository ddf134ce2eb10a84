"""Workers as operators see them: in the client, the command line, the dashboard and the metrics."""

import threading

import pytest
import trio
from attrs import evolve

import flowactor as fa
from flowactor.cluster.workers.connected import WorkerPool
from flowactor.protocol.problems import problems_of_workers
from flowactor.protocol.worker_views import LabelView, WorkerView, joined, summed_up
from tests.cli.conftest import Commands
from tests.features.workers.remote import job
from tests.waiting import until
from tests.web.conftest import Visitor

RELEASED = threading.Event()


@fa.step(on="gpu", slots=2)
def render() -> None:
    assert RELEASED.wait(60)


@fa.step(on="gpu")
def upscale() -> None: ...


def test_the_views_of_nodes_add_up():
    """Steps are added, a worker counts once, and two workers with the same name stay two."""
    one = WorkerView("w", "10.0.0.1:1", ("gpu",), ("render",), 4, 2, 1, False, 10, (1,))
    leaving = evolve(one, name="old", is_draining=True)
    first = summed_up([one, one, leaving], [LabelView("gpu", running=3, waiting=1, waited_ms=5)])
    second = summed_up([evolve(one, nodes=(2,))], [LabelView("gpu", running=1, waited_ms=9)])
    view = joined([first, second], silent=(3,))
    assert [(w.name, w.nodes, w.running) for w in view.workers] == [
        ("old", (1,), 1),
        ("w", (1, 2), 2),
        ("w", (1,), 1),
    ]
    assert view.labels == (LabelView("gpu", 2, 8, running=4, waiting=1, waited_ms=9),)
    assert (view.silent, list(problems_of_workers(view))) == ((3,), [])


@pytest.mark.long
def test_every_surface_shows_the_workers_and_what_waits(tmp_path):
    """A step without a worker is a problem, and a step that waits for a busy worker is not."""
    RELEASED.clear()
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True, web="127.0.0.1:0")
    with (
        fa.sync.Node(fa.App([render, upscale]), config) as node,
        Visitor(base_url=f"http://{node.web_address}", timeout=30) as visitor,
    ):
        client, command = node.client, Commands(node.address)

        def gauges():
            lines = visitor.get("/metrics").text.splitlines()
            return dict(line.split(" ") for line in lines if line.startswith("flowactor_"))

        def gauge(name):
            return float(gauges()[f'flowactor_{name}{{label="gpu"}}'])

        assert command("workers").stdout == "no workers are connected\n"
        assert "No workers are connected" in visitor.get("/workers").text
        runs = [client.start(render.run, id=f"film-{n}") for n in range(3)]
        until(lambda: [each.waiting for each in client.workers().labels] == [3])
        [problem] = client.status().problems
        assert (problem.kind, problem.name, problem.count) == ("no_worker", "gpu", 3)
        assert problem.summary in command("status").stdout
        assert problem.advice in command("workers").stdout
        assert problem.summary in visitor.get("/workers").text
        assert "waiting for a worker</a> with the label" in visitor.get("/run?id=film-0").text
        assert (gauge("steps_waiting"), gauge("worker_slots_wanted"), gauge("workers")) == (3, 6, 0)
        assert gauge("steps_waited_seconds") > 0
        assert gauges()["flowactor_steps_waiting"] == "0"  # those that wait for the node's slots

        with fa.sync.Worker(fa.App([render]), node.address, name="gpu-1", slots=4):
            try:
                until(lambda: client.workers().labels[0].running == 2)
                [worker] = command.json("workers")["workers"]
                assert (worker["name"], worker["running"], worker["nodes"]) == ("gpu-1", 2, [1])
                status = command.json("status")
                assert (status["labels"][0]["waiting"], status["problems"]) == (1, [])
                assert "4 of 4" in command("workers").stdout
                assert "4 of 4" in visitor.get("/workers").text
                assert any(">gpu-1</a>" in visitor.get(f"/run?id={run.id}").text for run in runs)
                names = ("workers", "worker_slots", "worker_slots_taken", "worker_slots_wanted")
                assert list(map(gauge, names)) == [1, 4, 4, 6]
            finally:
                RELEASED.set()
            for run in runs:
                run.result(60)
            assert (gauge("steps_waiting"), gauge("worker_slots_wanted")) == (0, 0)

            client.start(upscale.run)  # the label fits, but the worker lacks the step
            until(lambda: client.status().problems)
            assert "no connected worker can execute upscale" in command("status").stdout


@pytest.mark.long
async def test_any_node_reports_the_workers_and_steps_of_all(sites, autojump_clock):
    """Runs with different owners wait on different nodes, and each node gives the total."""
    async with sites(3) as site:
        await site.start("w", labels=["gpu"], slots=2)
        await trio.sleep(5)  # until every node has announced its code
        clients = [site.nodes.client(number) for number in (1, 2, 3)]
        runs = [await client.start(job, "a") for client in clients * 2]
        await trio.sleep(1)
        assert len({(await run.describe()).owner for run in runs}) > 1
        for client in clients:
            view = await client.workers()
            assert [(each.nodes, each.running) for each in view.workers] == [
                (tuple(site.nodes.ids), 2)
            ]
            assert [(each.workers, each.slots, each.waiting) for each in view.labels] == [(1, 2, 4)]


async def test_an_idle_worker_beats_less_often(sites, autojump_clock, monkeypatch):
    """Idle workers must be cheap for a node, but one with a body reports it every second."""
    beats, on_beat = [], WorkerPool._on_beat
    monkeypatch.setattr(WorkerPool, "_on_beat", lambda *told: beats.append(on_beat(*told)))
    async with sites() as site:
        await site.start("w")
        beats.clear()
        await trio.sleep(12)
        assert len(beats) <= 4
        await site.client.start(job, "a")
        beats.clear()
        await trio.sleep(6)
        assert len(beats) >= 5
