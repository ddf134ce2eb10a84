"""The log of a run has the lines from INFO on, whatever the program's own handlers get."""

import logging

import pytest

import flowactor as fa
from tests.features.workers.chatty import app, chatty, doomed


async def lines_of(client, where):
    run = await client.start(chatty.run, where)
    await run.result()
    return [line.text for line in (await run.logs()).lines]


@pytest.mark.long
async def test_info_lines_need_no_logging_setup(tmp_path, caplog, monkeypatch):
    """Lines of workflows, steps, processes and workers reach the run's log once, but no handler."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True, processes=1)
    first, last = "in the workflow\nKeyError: 'why'", "for everybody"
    async with fa.Node(app, config) as node, fa.Worker(app, node.address, drain=0):
        assert await lines_of(node.client, "loop") == [first, "in a step", last]
        assert await lines_of(node.client, "worker") == [first, "on a worker", last]
        assert await lines_of(node.client, "process") == [first, "in a process", last, last]
        handled = [(r.msg, r.funcName) for r in caplog.records if r.name == "flowactor.run"]
        assert handled == [(last, name) for name in ("chatty", "chatty", "in_process", "chatty")]
        # ``dictConfig`` disables the loggers that exist already.
        monkeypatch.setattr(logging.getLogger("flowactor.run"), "disabled", True)
        assert await lines_of(node.client, "process") == [first, "in a process", last, last]
        caplog.set_level(logging.WARNING, "flowactor.run")
        assert await lines_of(node.client, "loop") == [last]


@pytest.mark.long
async def test_a_failed_attempt_keeps_its_own_lines_wherever_it_runs(tmp_path):
    """This includes an attempt that times out, and two concurrent calls of one step."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True, processes=1)
    async with fa.Node(app, config) as node, fa.Worker(app, node.address, drain=0):
        run, failures = await node.client.start(doomed.run), {}
        async for event in run.events():
            if event.kind == "attempt_failed":
                failures[event.detail.partition(" attempt ")[0]] = event.failure
            if len(failures) == 4:
                break
        kept = sorted([line.text for line in failure.log] for failure in failures.values())
        assert kept == [[f"last words of {name}"] for name in "abcd"]
