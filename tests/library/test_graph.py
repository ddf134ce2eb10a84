"""``fa.Graph``: what it runs, in which order, and what it refuses when it is built."""

import ast
import functools
import random
from pathlib import Path
from typing import Any, Literal

import pytest

import flowactor as fa
from flowactor.flows import NodeError, NodeEvent, PendingWork, linear, retry
from tests.library import shop
from tests.library.shop import Approval, Checkout, Order, once, ran, reserve
from tests.workflow.driver import Driver

FOLDER = Path(__file__).parents[2] / "flowactor/library"


async def double(number: int) -> int:
    return 2 * number


async def add(left: int, right: int) -> int:
    return left + right


async def total(numbers: list[int]) -> int:
    return sum(numbers)


def pending(run):
    """Pending steps: their unique names by the names of their functions."""
    found = {}
    for full in run.pending:
        name = full.rpartition("/")[2]
        found[f"{name}#1" if name in found else name] = full
    return found


# -- running ------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", range(5))
def test_a_graph_runs_each_node_once(seed):
    """In any order of completion, each node gets the values of its arguments."""
    ran.clear()
    run = Driver(Checkout, Order("7", ["tea", "milk"]))
    assert run.run(shuffle=random.Random(seed)) == (
        ["TEA", "MILK"],
        "7 paid for 2",
        "bicycle",
        "accepted 20",
    )
    assert ran == {"reserve": 1, "rate_risk": 1, "print_label": 2, "charge": 1}


def test_decisions_and_fallbacks():
    """Only the chosen function runs, and a fallback gets the arguments and the error."""
    run = Driver(Checkout, Order("stolen", ["a", "b", "c"]))
    labels, bill, transport, decision = run.run()
    assert labels == ["A", "B", "C"]
    assert bill == "stolen gets a bill for 3: PermissionError: the card is stolen"
    assert (transport, decision) == ("van", "reviewed 30")
    assert run.seconds == 86_400


def test_nodes_start_when_their_arguments_are_there():
    """Independent nodes run at once, others wait, and ``map`` keeps its limit."""
    run = Driver(Checkout, Order("7", ["a", "b", "c"]))
    assert sorted(pending(run)) == ["rate_risk", "reserve", "send_van"]
    run.finish_step(pending(run)["rate_risk"], 5)
    assert sorted(pending(run)) == ["print_label", "print_label#1", "reserve", "send_van"]
    run.execute(next(key for key in run.steps if key[1] == "reserve"))
    assert "charge" in pending(run)


def test_a_graph_survives_a_failover_at_each_point():
    """A new owner replays the run and goes on with the same result."""
    run = Driver(Checkout, Order("7", ["a", "b"]))
    while run.ended is None:
        run.fail_over()
        run.execute() if run.steps else run.fire()
    assert run.result()[1] == "7 paid for 2"


def test_progress_of_each_node():
    """The query ``progress`` says how far each node is, also after the end."""
    run = Driver(Checkout, Order("7", ["a", "b", "c"]))
    run.finish_step(pending(run)["rate_risk"], 5)
    run.finish_step(pending(run)["print_label"], "A")
    shown = {node.name: (node.state, node.note) for node in run.query(Checkout.progress)}
    assert shown["rate_risk"] == ("done", "")
    assert shown["is_high"] == ("done", "accept")
    assert shown["print_label"] == ("running", "1 of 3")
    assert shown["charge"] == ("waiting", "")
    run.run()
    assert {node.state for node in run.query(Checkout.progress)} == {"done"}


def test_queries_show_pending_work_and_errors():
    """Arguments of running nodes, errors that a fallback took, and how many nodes are done."""
    order = Order("stolen", ["a"])
    run = Driver(Checkout, order)
    assert PendingWork("rate_risk", [order], "running") in run.query(Checkout.pending)
    run.run()
    assert run.query(Checkout.pending) == []
    assert run.query(Checkout.errors) == [
        NodeError("charge", "PermissionError: the card is stolen", recovered=True)
    ]
    assert run.query(Checkout.metrics) == {"started": 7, "done": 7, "failed": 0}


def test_callbacks_follow_each_node():
    """``on_node`` is told what starts, ends and fails, and whether anything goes on."""
    told = []

    def tell(event: NodeEvent) -> None:
        told.append((event.node, event.kind, event.value, event.is_terminal, repr(event.error)))

    @fa.step(retry=once)
    async def fail(number: int) -> int:
        raise ValueError("bad")

    g = fa.Graph("watched", int, on_node=tell)
    watched = g.returns(g.step(fail, g.step(double, g.input)))
    with pytest.raises(ValueError, match="bad"):
        Driver(watched, 1, replays=False).run()
    assert told == [
        ("double", "started", [1], False, "None"),
        ("double", "processed", [1], False, "None"),
        ("fail", "started", [2], False, "None"),
        ("fail", "failed", [2], False, "ValueError('bad')"),
    ]


def test_a_callback_that_raises_leaves_nothing_running():
    """The node that was about to start is shown as stopped."""

    def forbid(event: NodeEvent) -> None:
        raise PermissionError("not today")

    g = fa.Graph("forbidden", int, on_node=forbid)
    forbidden = g.returns(g.step(double, g.input))
    run = Driver(forbidden, 1)
    with pytest.raises(PermissionError):
        run.result()
    assert [node.state for node in run.query(forbidden.progress)] == ["done", "stopped"]


def test_a_node_waits_for_a_signal():
    """A signal is the value of its node. Only the first one counts."""
    run = Driver(Approval, Order("7", []))
    assert run.status == "running"
    run.signal(Approval.approve, True)
    assert run.result() == "7: True"


def test_an_error_leaves_the_graph_as_itself():
    """The run fails with the error of the node, and the nodes beside it are cancelled."""

    @fa.step(retry=once)
    async def fail(number: int) -> int:
        raise ValueError(f"{number} is bad")

    g = fa.Graph("failing", int)
    failing = g.returns(g.step(add, g.step(fail, g.input), g.step(double, g.step(wait, g.input))))
    run = Driver(failing, 3)
    run.execute()
    with pytest.raises(ValueError, match=r"^3 is bad$"):
        run.result()
    assert not run.timers
    assert [node.state for node in run.query(failing.progress)] == [
        "done",
        "failed",
        "stopped",
        "waiting",
        "waiting",
    ]


async def wait(number: int) -> int:
    await fa.sleep(10)
    return number


def test_the_first_of_several_errors_counts():
    """Nodes that fail at the same moment do not change the type of the error."""

    async def fail(name: str) -> str:
        raise LookupError(name)

    g = fa.Graph("Failing", str)
    both = g.returns(g.step(fail, g.input), g.map(fail, ["b", "c"]))
    run = Driver(both, "a")
    with pytest.raises(LookupError, match="a"):
        run.result()
    assert [error.error for error in run.query(both.errors)] == ["LookupError: a", "LookupError: b"]


def test_histories_name_the_place_of_the_graph():
    """Commands of a graph have the line of its definition, which people can find."""
    run = Driver(shop.ReserveOnly, Order("7", []))
    [step] = run.steps.values()
    module, name, line = step.site.split(":")
    assert (module, name) == ("tests.library.shop", "reserve_only.run")
    source = Path(shop.__file__).read_text().splitlines()
    assert source[int(line) - 1].startswith("ReserveOnly = g.returns(")


def test_a_cancelled_graph_stops():
    """Cancelling the run cancels each node, and no further one starts."""
    ran.clear()
    run = Driver(Checkout, Order("7", ["a", "b", "c"]))
    run.cancel()
    assert run.status == "cancelled"
    assert not ran
    assert not run.steps


def test_arguments_can_be_values_and_lists():
    """Nodes may stand inside lists, tuples and dictionaries, beside plain values."""
    g = fa.Graph("sums", int)
    first, second = g.step(double, g.input), g.step(add, g.input, 100)
    sums = g.returns(g.step(total, [first, second, 1]))
    assert Driver(sums, 5).result() == 116


def test_runs_do_not_share_arguments():
    """A function that changes a value of the graph changes its own copy."""

    async def change(name: str, order: Order) -> list[str]:
        order.items.append(name)
        return order.items

    g = fa.Graph("changing", str)
    changing = g.returns(g.step(change, g.input, Order("7", [])))
    assert Driver(changing, "a").result() == ["a"]
    assert Driver(changing, "b").result() == ["b"]


def test_a_partial_function_is_a_node():
    """It needs only the arguments that it does not have yet."""
    g = fa.Graph("partial", int)
    five_more = g.step(functools.partial(add, 5), g.input)
    partial = g.returns(g.step(functools.partial(add, right=1), five_more))
    assert Driver(partial, 1).result() == 7


@pytest.mark.long
def test_a_chain_of_nodes_needs_no_stack():
    """Thousands of nodes, one after another, run in one branch."""
    g = fa.Graph("chain", int)
    value = g.input
    for _ in range(5000):
        value = g.step(add, value, 1)
    assert Driver(g.returns(value), 0, replays=False).result() == 5000


def test_a_graph_inside_workflow_code():
    """``call`` runs a graph as a part of another workflow."""

    @fa.workflow(version=1)
    class Both:
        async def run(self, order: Order) -> int:
            return await shop.ReserveOnly.call(order) + 1

    assert Driver(Both, Order("7", ["a"])).run() == 2


def test_a_signal_needs_a_run_of_its_own():
    """A graph that waits for a signal cannot be called by code that does not receive it."""

    @fa.workflow(version=1)
    class Caller:
        async def run(self, order: Order) -> str:
            return await Approval.call(order)

    with pytest.raises(fa.WorkflowMisuse, match="'approve'"):
        Driver(Caller, Order("7", [])).result()


async def refuse(order: Order) -> str:
    return "refused"


@fa.step(retry=once)
async def stamp(order: Order) -> str:
    raise PermissionError("no stamp")


async def approve_late(order: Order, error: Exception) -> str:
    return await Approval.call(order)


NESTED: dict[str, Any] = {
    "choose": lambda g: g.choose(bool, g.input, then=Approval.call, otherwise=refuse),
    "map": lambda g: g.map(Approval.call, [g.input]),
    "retry": lambda g: g.step(retry(Approval.call, linear(1), attempts=2), g.input),
    "two levels": lambda g: g.step(_outer(lambda h: h.step(Approval.call, h.input)).call, g.input),
}


def _outer(build: Any) -> Any:
    g = fa.Graph("Outer", Order)
    return g.returns(build(g))


@pytest.mark.parametrize("build", NESTED.values(), ids=NESTED)
def test_signals_reach_graphs_inside_others(build):
    """However a graph is called by another one, that one receives its signals."""
    outer = _outer(build)
    run = Driver(outer, Order("7", []))
    run.signal(outer.approve, True)
    assert run.result() in ("7: True", ["7: True"])


def test_a_signal_that_nobody_receives_is_told():
    """Code that calls a graph hides its signals: the run fails, as it would wait for ever."""
    hidden = _outer(lambda g: g.step(stamp, g.input, fallback=approve_late))
    with pytest.raises(fa.WorkflowMisuse, match="'approve'"):
        Driver(hidden, Order("7", [])).run()


# -- building -----------------------------------------------------------------------------------

MISUSES = {
    "bool": bool,
    "attribute": lambda node: node.items,
    "item": lambda node: node[0],
    "loop": list,
    "equality": lambda node: node == 3,
    "order": lambda node: node < 3,
    "sum": lambda node: node + 3,
    "reversed sum": lambda node: 3 + node,
    "text": lambda node: f"{node}",
    "call": lambda node: node(),
    "in": lambda node: 3 in node,
}


@pytest.mark.parametrize("use", MISUSES.values(), ids=MISUSES)
def test_a_node_can_only_be_passed_on(use):
    """Using a node as its value raises at import, and names the node."""
    g = fa.Graph("g", int)
    with pytest.raises(fa.ConfigurationError, match="double"):
        use(g.step(double, g.input))


def test_a_node_can_be_shown():
    """A debugger may look at a node."""
    g = fa.Graph("g", int)
    assert repr(g.step(double, g.input)) == "<node double>"
    assert not hasattr(g.input, "__wrapped__")


async def text(value: str) -> str:
    return value


async def fail_late(number: int, error: KeyError) -> int:
    raise error


def small(number: int) -> Literal["a", "b"]:
    return "a"


def parity(number: int) -> bool:
    return number % 2 == 0


def refusals():
    """What is wrong, and how to make it."""
    other = fa.Graph("other", int)
    foreign = other.step(double, other.input)
    return {
        "wants value: str, but double is int": lambda g: g.step(text, g.step(double, g.input)),
        "wants number: int, but 'x' is str": lambda g: g.step(double, "x"),
        "missing a required argument: 'right'": lambda g: g.step(add, g.input),
        "g has no node double": lambda g: g.step(double, foreign),
        "g: nothing uses double, double 2: pass": lambda g: (
            g.step(double, g.input),
            g.step(double, g.input),
            g.returns(g.step(double, g.input)),
        ),
        "g has no nodes": lambda g: g.returns(g.input),
        "g is complete": lambda g: (g.returns(g.step(double, g.input)), g.step(double, g.input)),
        "parity is not async": lambda g: g.step(parity, g.input),
        "double must not be async": lambda g: g.choose(
            double, g.input, then=double, otherwise=double
        ),
        "parity has no case for False": lambda g: g.match(parity, g.input, cases={True: double}),
        "small has no case for b": lambda g: g.match(small, g.input, cases={"a": double}),
        "size has no case for LARGE": lambda _: fa.Graph("h", Order).match(
            shop.size, Order("", []), cases={shop.Size.SMALL: reserve}
        ),
        "g: pass the function double, not a call of it": lambda g: g.step(double(1)),
        "g: the node input is inside Order(...)": lambda g: g.step(reserve, Order(g.input, [])),
        "the node input is inside Order(...)": lambda g: g.step(reserve, Order("", [g.input])),
        "g: the node input is inside set(...)": lambda g: g.step(total, [{g.input}]),
        "g: fail_late wants error: KeyError, but the error is Exception": lambda g: g.step(
            double, g.input, fallback=fail_late
        ),
        "g: map needs a list, but input is int": lambda g: g.map(double, g.input),
        "g: None is not a function": lambda g: g.choose(bool, g.input, then=double, otherwise=None),
        "limit is 0": lambda g: g.map(double, [1], limit=0),
        "signal cannot have the name 'run'": lambda g: g.returns(
            g.step(double, g.signal("run", int))
        ),
        "the signal 'approve' is int, but approval expects bool": lambda g: (
            g.signal("approve", int),
            g.step(Approval.call, Order("7", [])),
        ),
        "the signal 'a' already has a node": lambda g: (g.signal("a", int), g.signal("a", int)),
        "the name of a workflow type": lambda _: (
            h := fa.Graph("", int),
            h.returns(h.step(double, h.input)),
        ),
    }


@pytest.mark.parametrize("message", refusals())
def test_a_graph_that_cannot_work_is_refused(message):
    """The error comes at import, and names the node and what is wrong with it."""
    with pytest.raises(fa.ConfigurationError) as caught:
        refusals()[message](fa.Graph("g", int))
    assert message in str(caught.value)


def test_a_graph_is_not_its_workflow():
    """Who registers the graph itself is told what to register."""
    with pytest.raises(fa.ConfigurationError, match=r"<graph g, .* result of returns\(\)> is no"):
        fa.App([fa.Graph("g", int)])


def test_an_unknown_case_fails_the_run():
    """If a key has no case, the run fails and the message lists the cases."""

    def last_digit(number: int) -> int:
        return number % 10

    g = fa.Graph("g", int)
    digits = g.returns(g.match(last_digit, g.input, cases={1: double, 2: double}))
    assert Driver(digits, 11).result() == 22
    with pytest.raises(fa.InvalidInput, match="last_digit returned 3, but the cases are: 1, 2"):
        Driver(digits, 13).result()


# -- pictures -----------------------------------------------------------------------------------

MERMAID = """\
flowchart LR
    n0(["Order"])
    n2["rate_risk"]
    n3{"is_high"}
    n3_1["review"]
    n3_2["accept"]
    n4["items_of"]
    n5[["print_label"]]
    n6["charge"]
    n6_1["bill_by_mail"]
    n7{"size"}
    n7_1["send_bicycle"]
    n7_2["send_van"]
    result(["result"])
    subgraph n1_graph["reserve_only"]
        n1_n0(["Order"])
        n1_n1["reserve"]
        n1_result(["result"])
    end
    n1_n0 --> n1_n1
    n1_n1 --> n1_result
    n0 --> n1_n0
    n0 --> n2
    n2 --> n3
    n3 -->|"yes"| n3_1
    n3 -->|"no"| n3_2
    n0 --> n4
    n3_1 --> n4
    n3_2 --> n4
    n4 --> n5
    n0 --> n6
    n1_result --> n6
    n6 -.-> n6_1
    n0 --> n7
    n7 -->|"SMALL"| n7_1
    n7 -->|"LARGE"| n7_2
    n5 --> result
    n6 --> result
    n6_1 --> result
    n7_1 --> result
    n7_2 --> result
    n3_1 --> result
    n3_2 --> result
    linkStyle 13 stroke:red
"""


def test_pictures_are_stable():
    """The same graph gives the same bytes, in both languages."""
    assert Checkout.mermaid() == MERMAID
    assert Checkout.dot() == Checkout.dot()
    lines = Checkout.dot().splitlines()
    assert lines[:2] == ['digraph "checkout" {', "    rankdir=LR;"]
    assert "    n6 -> n6_1 [style=dotted, color=red];" in lines


def test_texts_in_pictures_are_escaped():
    """A name with quotes breaks neither language."""
    g = fa.Graph('a "b"', int)
    quoted = g.returns(g.signal('say "#1"', int))
    assert 'n1[/"say #quot;#35;1#quot;"/]' in quoted.mermaid()
    assert 'digraph "a \\"b\\"" {' in quoted.dot()


# -- the library --------------------------------------------------------------------------------


PRIVATE_IMPORTS = {
    "__init__": {"import_on_first_use"},
    "debounce": {"TASK_DEBOUNCES", "has_level", "DEBOUNCE_TYPE", "built_in", "postpone"},
    "queues": {
        "QUEUE_TYPE",
        "built_in",
        "admit",
        "ask_about_overdue",
        "AT_ONCE_MAX",
        "QueuePolicy",
        "window_of",
        "Expected",
        "News",
        "Place",
        "Position",
        "QueueState",
        "Turn",
        "Window",
        "APP_ROLLBACKS",
        "KEY_LIMITS",
        "has_level",
    },
    "schedules": {
        "LATE_STARTS",
        "has_same_settings",
        "SCHEDULE_TYPE",
        "built_in",
        "ScheduleEvent",
        "worded",
        "serve",
        "DUE_TIMES_STAY",
        "NEWEST_TIME_ONLY",
        "SCHEDULE_BOUNDS",
        "APP_ROLLBACKS",
        "has_level",
    },
    "timetables": {
        "STRICT_CRON",
        "Cron",
        "checked_cron",
        "old_timer_time",
        "ONE_CRON",
        "has_level",
        "FAITHFUL_VALUES",
        "span_seconds",
        "worded",
    },
    "back_off": {
        "FAITHFUL_VALUES",
        "noting_at_most_once",
        "worded",
        "has_level",
        "must_await",
        "span_seconds",
    },
    "flow_nodes": {"must_await"},
    "copies": {"ISOLATED_NODES", "has_level"},
    "flow_context": {"ISOLATED_NODES", "has_level"},
    "flow_run": {"ISOLATED_NODES", "has_level"},
    "graph_workflow": {"must_await"},
    "saga": {
        "ContinuedAsNew",
        "SagaMarks",
        "StoppedCalls",
        "noting_at_most_once",
        "must_await",
        "undoing",
        "as_cancellation",
        "refuse_dropping",
        "resuming_context",
        "wait_until_ended",
    },
    "supervisor": {"must_await", "worded"},
    "annotations": {"worded"},
    "graph": {"worded"},
    "graph_nodes": {"worded"},
}


def test_the_library_uses_public_names_only():
    """Whatever the library imports from flowactor, users can import as ``fa``. The exceptions
    are those of the docstring of ``flowactor.library``.
    """
    private = {}
    for path in FOLDER.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if not isinstance(node, ast.ImportFrom) or not node.module.startswith("flowactor"):
                continue
            if not node.module.startswith(
                ("flowactor.library", "flowactor._support.lazy_annotations")
            ):
                for name in {name.name for name in node.names} - {*fa.__all__}:
                    private.setdefault(path.stem, set()).add(name)
    assert private == PRIVATE_IMPORTS
