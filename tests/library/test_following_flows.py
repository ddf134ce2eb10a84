"""What people get to know about a flow: queries and callbacks."""

import pytest

from flowactor.flows import Hold, NodeError, NodeEvent, PendingWork, edge, fallback, flow, join
from tests.library.work_flow import EMPTY, Context, Work, begin, collect, work
from tests.workflow.driver import Driver


def test_queries_show_what_a_flow_does():
    """Pending work, the context, and the state of each node."""
    run = Driver(Work, ["a", "b"])
    run.execute()
    assert run.query(Work.pending) == [
        PendingWork("work", "b", "running"),
        PendingWork("collect", "A", "waiting"),
    ]
    assert run.query(Work.context)["log"] == ["a"]
    shown = [(node.name, node.state, node.note) for node in run.query(Work.progress)]
    assert shown == [
        ("begin", "done", "1 done"),
        ("work", "running", "1 running, 1 done"),
        ("collect", "waiting", "1 waiting"),
    ]


def states(run, workflow):
    return [(node.name, node.state, node.note) for node in run.query(workflow.progress)]


def test_nothing_is_running_after_the_end():
    """What was under way when a run was cancelled or failed is shown as stopped."""
    run = Driver(Work, ["a", "b"])
    run.execute()
    run.cancel()
    assert run.query(Work.pending) == []
    assert states(run, Work) == [
        ("begin", "done", "1 done"),
        ("work", "stopped", "1 done, 1 stopped"),
        ("collect", "waiting", ""),
    ]
    run = Driver(Work, ["bad", "b"])
    run.execute()
    assert run.status == "failed"
    assert run.query(Work.pending) == []
    assert states(run, Work)[1] == ("work", "failed", "1 failed, 1 stopped")


def test_a_node_is_done_if_its_fallback_took_the_errors():
    """Nothing is shown as failed in a run that has a result."""

    async def mend(context: Context, failed: tuple[str, Exception]) -> Hold:
        return Hold()

    mended = flow("mended", begin, edge(begin, work), fallback(work, mend), context=EMPTY)
    run = Driver(mended, ["a", "bad"])
    run.run()
    assert states(run, mended) == [
        ("begin", "done", "1 done"),
        ("work", "done", "1 done, 1 failed"),
        ("mend", "done", "1 done"),
    ]


def test_an_error_of_a_guard_is_one_of_its_node():
    """It fails the flow, and the queries and callbacks name the node."""
    told = []

    def is_known(name: str) -> bool:
        return {"a": True}[name]

    guarded = flow(
        "guarded",
        begin,
        edge(begin, work, when=is_known),
        context=EMPTY,
        on_node=lambda event: told.append((event.node, event.kind)),
    )
    run = Driver(guarded, ["b"], replays=False)
    with pytest.raises(KeyError):
        run.result()
    assert states(run, guarded) == [("begin", "failed", "1 failed"), ("work", "waiting", "")]
    assert run.query(guarded.errors) == [NodeError("begin", "KeyError: 'b'", recovered=False)]
    assert told == [("begin", "started"), ("begin", "failed")]


def test_a_value_that_waits_at_a_join_goes_on():
    """Callbacks are told that a node is terminal only if nothing goes on from there."""
    told = []

    def tell(event: NodeEvent) -> None:
        if event.kind == "processed":
            told.append((event.node, event.is_terminal))

    joined = flow(
        "joined", begin, edge(begin, work), join(work, collect), context=EMPTY, on_node=tell
    )
    Driver(joined, ["a"], replays=False).run()
    assert told == [("begin", False), ("work", False), ("collect", True)]


def test_callbacks_follow_each_node():
    """``on_node`` is told what starts, ends and fails, and whether anything goes on."""
    told = []

    async def tell(event: NodeEvent) -> None:
        told.append((event.node, event.kind, event.value, event.is_terminal, repr(event.error)))

    watched = flow("watched", begin, edge(begin, work), context=EMPTY, on_node=tell)
    run = Driver(watched, ["a"], replays=False)
    with pytest.raises(ValueError, match="bad work"):
        Driver(watched, ["bad"], replays=False).run()
    run.run()
    assert told == [
        ("begin", "started", ["a"], False, "None"),
        ("begin", "processed", ["a"], False, "None"),
        ("work", "started", "a", False, "None"),
        ("begin", "started", ["bad"], False, "None"),
        ("begin", "processed", ["bad"], False, "None"),
        ("work", "started", "bad", False, "None"),
        ("work", "failed", "bad", False, "ValueError('bad work')"),
        ("work", "processed", "a", True, "None"),
    ]


def test_a_callback_can_abort():
    """If it raises, the flow fails with that error."""

    def forbid(event: NodeEvent) -> None:
        if event.node == "work":
            raise PermissionError("not today")

    forbidden = flow("forbidden", begin, edge(begin, work), context=EMPTY, on_node=forbid)
    with pytest.raises(PermissionError, match="not today"):
        Driver(forbidden, ["a"]).result()
