"""The calls of a node last until the node ends, although another step brings the answer."""

import asyncio
import itertools
from contextlib import contextmanager, suppress
from typing import TypedDict

import pytest
from attrs import evolve
from langchain_core.messages import AIMessage
from langchain_core.tools import tool
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.func import entrypoint, task
from langgraph.graph import END, START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from langgraph.types import Command, RetryPolicy, Send, interrupt
from pydantic_ai import Agent

import flowactor as fa
from flowactor.ext.langgraph import Saver, invoke, resuming, tasks
from flowactor.ext.langgraph.tasks import HandedOver
from flowactor.ext.pydantic_ai import Durable
from flowactor.levels import GRAPH_TASK_KEYS
from flowactor.testing import step_attempt
from flowactor.workflow.steps.calls import described_by

CONFIG = {"configurable": {"thread_id": "thread"}}
YES = Command(resume="yes")
AT_ONCE = RetryPolicy(initial_interval=0, jitter=False)


class State(TypedDict, total=False):
    euros: int
    note: str


class Bank:
    """Acts once for each key. Its state changes with each call, as that of a client may."""

    def __init__(self):
        self.requests = []

    def pay(self, euros):
        self.requests.append((fa.step_info().idempotency_key, euros))
        return f"receipt {len(self.requests)}"

    @property
    def paid(self):
        return list(dict(reversed(self.requests)).values())[::-1]


class Hidden:
    """A function whose captured objects are not compared, like one that uses global variables."""

    def __init__(self, function):
        self._function = function

    def __call__(self, *args):
        return self._function(*args)


class Steps:
    """Gives each input to the graph in a step of its own, which is retried."""

    def __init__(self, graph):
        self.graph, self._numbers = graph, itertools.count()

    def give(self, given, **options):
        key, checkpoints = f"run:/advance#{next(self._numbers)}", None
        for number in range(1, 5):
            attempt = step_attempt(attempt=number, idempotency_key=key, checkpoints=checkpoints)
            with attempt as made, suppress(ConnectionError, HandedOver):
                return asyncio.run(invoke(self.graph, given, "thread", **options))
            checkpoints = made.checkpoints
        pytest.fail("all attempts have failed")

    def question(self, given):
        return self.give(given)["__interrupt__"][0].value


def only(node, state=State, **options):
    return StateGraph(state).add_node("n", node, **options).add_edge(START, "n")


def hosted(host, node):
    """A graph that executes ``node`` once."""

    async def calls_task(state):
        return await task(node)(state)

    async def in_call(state):
        return await fa.compute("all", only(node).compile().ainvoke, state)

    if host == "entrypoint":
        return entrypoint(InMemorySaver())(node)
    sending = StateGraph(State).add_node("n", node)
    builders = {
        "node": only(node),
        "send": sending.add_conditional_edges(START, lambda state: [Send("n", state)]),
        "task": only(calls_task),
        "subgraph": only(only(node).compile()),
        "deep subgraph": only(only(only(node).compile()).compile()),
        "subgraph in a call": only(in_call),
    }
    return builders[host].compile(InMemorySaver())


HOSTS = ["node", "send", "task", "entrypoint", "subgraph", "deep subgraph", "subgraph in a call"]


@pytest.mark.parametrize("host", HOSTS)
@pytest.mark.parametrize("crashes", [False, True])
def test_what_was_approved_is_executed(host, crashes, caplog):
    """Each of two questions shows a result, which is still the same when the node ends."""
    bank, approved, errors = Bank(), [], dict.fromkeys((1, 2, 3), crashes)

    async def node(state):
        receipts = []
        for euros in (1, 2, 3):
            receipts.append(await fa.compute("pay", bank.pay, euros))
            if errors.pop(euros, False):
                raise ConnectionError
            if euros < 3:
                interrupt(receipts[-1])
        approved.extend(receipts[:2])
        return {}

    steps = Steps(hosted(host, node))
    questions = [steps.question({"euros": 0}), steps.question(YES)]
    steps.give(YES)
    assert (approved, bank.paid, len(bank.requests)) == (questions, [1, 2, 3], 3)
    assert crashes or not caplog.text


@pytest.mark.parametrize("host", HOSTS)
def test_a_restored_cluster_makes_the_calls_with_the_same_keys(host):
    """LangGraph's checkpoints and tasks get other ids the second time."""
    bank = Bank()

    async def node(state):
        interrupt(await fa.compute("pay", bank.pay, 1))
        await fa.compute("pay", bank.pay, 2)
        return {}

    for _ in range(2):
        steps = Steps(hosted(host, node))
        steps.give({"euros": 0})
        steps.give(YES)
    assert (bank.paid, len(bank.requests)) == ([1, 2], 4)


@pytest.mark.parametrize("host", ["node", "subgraph"])
def test_each_turn_of_a_loop_has_its_own_calls(host):
    """The calls have the same names and arguments."""
    bank = Bank()

    async def node(state):
        interrupt(await fa.compute("pay", bank.pay, 5))
        return {"euros": state["euros"] - 5}

    loop = only(node).add_conditional_edges("n", lambda state: "n" if state["euros"] else END)
    steps = Steps((loop if host == "node" else only(loop.compile())).compile(InMemorySaver()))
    assert [steps.question(each) for each in ({"euros": 15}, YES, YES)] == [
        f"receipt {number}" for number in (1, 2, 3)
    ]
    steps.give(YES)
    assert bank.paid == [5, 5, 5]


@pytest.mark.parametrize("state", ["finished", "running", "not begun", "lost"])
def test_the_tool_beside_an_interrupted_tool_pays_once(state):
    """A ``ToolNode`` ends at the interrupt, whatever its other tools are doing."""
    bank, errors = Bank(), [ConnectionError()] * (state == "lost")

    async def pay():
        bank.pay(5)
        await asyncio.sleep(0.1 if state in ("running", "lost") else 0)
        if errors:
            raise errors.pop()

    @tool
    async def small() -> str:
        """Refund a little."""
        await asyncio.sleep(0.05 if state == "not begun" else 0)
        await fa.compute("small", pay)
        return "done"

    @tool
    async def large() -> str:
        """Refund a lot."""
        await fa.compute("look up", asyncio.sleep, 0.02)
        interrupt("really?")
        return await fa.compute("large", bank.pay, 500)

    calls = [{"name": name, "args": {}, "id": name} for name in ("small", "large")]
    steps = Steps(only(ToolNode([small, large]), MessagesState).compile(InMemorySaver()))
    steps.give({"messages": [AIMessage("", tool_calls=calls)]})
    steps.give(YES)
    assert (sorted(bank.paid), len(bank.requests)) == ([5, 500], 2 + (state == "lost"))


def refunds(pay, host="node"):
    """Steps for a graph with two tools, one of which asks twice after the other has paid."""
    has_paid = []

    @tool
    async def refund(euros: int) -> str:
        """Refund at once."""
        has_paid.append(euros)
        return pay(euros)

    @tool
    async def ask(euros: int) -> str:
        """Refund with approval."""
        while not has_paid:  # noqa: ASYNC110  # each step has another event loop
            await asyncio.sleep(0)
        has_paid.clear()
        interrupt("really?")
        interrupt("are you sure?")
        return pay(euros)

    inner = only(ToolNode([refund, ask]), MessagesState)

    async def in_call(state):
        await fa.compute("all", Hidden(lambda: run_inner(state)))

    async def run_inner(state):
        await inner.compile().ainvoke(state)

    nodes = {"subgraph": inner.compile(), "subgraph in a call": in_call}
    builder = inner if host == "node" else only(nodes[host], MessagesState)
    return Steps(builder.compile(InMemorySaver()))


def asks_for(small, large):
    amounts = {"refund": small, "ask": large}
    calls = [{"name": name, "args": {"euros": x}, "id": name} for name, x in amounts.items()]
    return {"messages": [AIMessage("", tool_calls=calls)]}


@pytest.mark.parametrize("host", ["node", "subgraph", "subgraph in a call"])
@pytest.mark.parametrize("fails_at", [0, 1, 2])
def test_a_tool_call_keeps_its_key_after_an_interrupt(host, fails_at):
    """The tool does not use ``fa.compute``. The same calls in the next turn get new keys."""
    bank = Bank()

    def pay(euros):
        receipt = bank.pay(euros)
        if len(bank.requests) == fails_at:
            raise ConnectionError
        return receipt

    steps = refunds(pay, host)
    for given in (asks_for(5, 500), YES, YES) * 2:
        steps.give(given)
    assert sorted(bank.paid) == [5, 5, 500, 500]


@pytest.mark.parametrize("how", ["command", "state"])
@pytest.mark.parametrize(("small", "paid"), [(5, [5, 50]), (6, [5, 6, 50])])
def test_only_an_edited_tool_call_gets_a_new_key(how, small, paid):
    """A person corrects the amount that needs approval, and perhaps the other amount too."""
    bank = Bank()
    steps = refunds(bank.pay)
    steps.give(asks_for(5, 500))
    result = edit(steps, how, asks_for(small, 50))
    while "__interrupt__" in result:
        result = steps.give(YES)
    assert sorted(bank.paid) == paid


def test_going_back_gives_a_tool_call_a_new_key():
    """LangGraph's time travel is meant to execute it again."""
    bank = Bank()
    steps = refunds(bank.pay)
    steps.give(asks_for(5, 500))
    past = steps.graph.get_state(CONFIG).config
    steps.give(YES)
    steps.give(YES)
    steps.give(None, config=past)
    steps.give(YES)
    assert sorted(bank.paid) == [5, 5, 500]


def test_a_fork_with_new_keys_knows_the_original_key_of_a_tool_call():
    """``once`` looks for its row under that key."""
    seen = []
    steps = refunds(lambda _: seen.append(fa.step_info()))
    steps.give(asks_for(5, 500))
    with step_attempt(idempotency_key="fork:/advance#1"), changed_step(original_run_id="run"):
        asyncio.run(invoke(steps.graph, YES, "thread"))
    first, forked = seen
    assert forked.original_key == first.idempotency_key != forked.idempotency_key


def test_tools_that_have_shared_a_key_do_not_keep_it():
    """They were interrupted before the upgrade. With that key, the approved refund is skipped."""
    bank = Bank()
    steps = refunds(bank.pay)
    with step_attempt(idempotency_key="old:/advance#0"), changed_step(level=GRAPH_TASK_KEYS - 1):
        asyncio.run(invoke(steps.graph, asks_for(5, 500), "thread"))
    steps.give(YES)
    steps.give(YES)
    assert sorted(bank.paid) == [5, 5, 500]


def test_a_call_that_only_an_earlier_attempt_has_reached_is_kept():
    """The attempt that is interrupted makes no call at all."""
    bank = Bank()

    async def node(state):
        if fa.step_info().attempt == 2:
            interrupt("really?")
        await fa.compute("pay", Hidden(bank.pay), 5)
        if not fa.step_info().idempotency_key.startswith("run:/advance#1"):
            raise ConnectionError

    steps = Steps(hosted("node", node))
    steps.give({"euros": 0})
    steps.give(YES)
    assert len(bank.requests) == 1


def edit(steps, how, values):
    if how == "command":
        return steps.give(Command(resume="yes", update=values))
    config = CONFIG
    if how == "subgraph's state":
        config = steps.graph.get_state(CONFIG, subgraphs=True).tasks[0].state.config
    for _ in range(2):
        config = steps.graph.update_state(config, values)
    result = steps.give(YES)
    return steps.give(YES) if "__interrupt__" in result else result


@pytest.mark.parametrize("how", ["command", "state", "subgraph's state"])
@pytest.mark.parametrize("passed", ["argument", "variable", "state"])
def test_edited_data_stops_the_graph_and_other_edits_do_not(how, passed):
    """The call neither gets its old result, nor is it made a second time."""
    paid = []
    pay = Hidden(paid.append)

    async def node(state):
        euros, order = state["euros"], {"euros": state["euros"]}
        calls = {
            "argument": (pay, euros),
            "variable": (lambda: pay(euros),),
            "state": (lambda: pay(order["euros"]),),
        }
        await fa.compute("pay", *calls[passed])
        interrupt("right?")
        return {"note": "done"}

    def interrupted():
        steps = Steps(hosted("subgraph" if how == "subgraph's state" else "node", node))
        steps.give({"euros": 900})
        return steps

    assert edit(interrupted(), how, {"note": "checked"})["note"] == "done"
    with pytest.raises(fa.NonRetryableError, match="put the data into the name"):
        edit(interrupted(), how, {"euros": 90})
    assert paid == [900, 900]


@pytest.mark.parametrize("cause", ["update_state", "own thread"])
def test_a_subgraph_that_starts_again_is_stopped(cause):
    """LangGraph would execute its finished node again."""
    bank = Bank()

    async def pay(state):
        await fa.compute("pay", bank.pay, 5)

    async def ask(state):
        interrupt("right?")

    inner = StateGraph(State).add_sequence([pay, ask]).add_edge(START, "pay")
    separate = only(pay).compile(InMemorySaver())

    async def with_thread(state):
        await separate.ainvoke(state, {"configurable": {"thread_id": "inner"}})
        await ask(state)

    steps = Steps(hosted("node", with_thread if cause == "own thread" else inner.compile()))
    steps.give({"euros": 0})
    with pytest.raises(fa.NonRetryableError, match="from scratch"):
        edit(steps, "state" if cause == "update_state" else "command", {"note": "checked"})
    assert bank.paid == [5]


def test_a_call_that_has_run_a_subgraph_leaves_the_next_subgraph_its_place():
    """LangGraph numbers a node's subgraphs, so the second could get the first one's state."""
    bank = Bank()

    async def pay(state):
        return {"note": await fa.compute("pay", bank.pay, state["euros"])}

    subgraph = only(pay).compile()

    async def node(state):
        first = await fa.compute("first", subgraph.ainvoke, {"euros": 1})
        interrupt(first["note"])
        return await subgraph.ainvoke({"euros": 2})

    steps = Steps(hosted("node", node))
    steps.give({"euros": 0})
    assert (steps.give(YES)["note"], bank.paid) == ("receipt 2", [1, 2])


@pytest.mark.parametrize("crashes", [False, True])
def test_a_skipped_call_does_not_pass_its_answer_to_the_next_question(crashes):
    """LangGraph matches answers by their order, and each question is inside a call."""
    answers, errors = [], dict.fromkeys("abc", crashes)

    async def ask(question):
        return interrupt(question)

    async def node(state):
        answers.clear()
        for question in "abc":
            answers.append(await fa.compute("ask", ask, question))
            if errors.pop(question, False):
                raise ConnectionError

    steps = Steps(hosted("node", node))
    inputs = [{"euros": 0}, Command(resume="A"), Command(resume="B")]
    assert [steps.question(each) for each in inputs] == list("abc")
    steps.give(Command(resume="C"))
    assert answers == list("ABC")


@pytest.mark.parametrize("inner", ["subgraph", "task"])
def test_a_skipped_call_does_not_pass_its_inner_result_to_the_next_one(inner):
    """The step is retried between two uses of a subgraph or a task, the first inside a call."""
    errors = [ConnectionError()]

    async def double(state):
        return {"euros": 2 * state["euros"]}

    run = only(double).compile().ainvoke if inner == "subgraph" else task(double)

    async def node(state):
        await fa.compute("first", Hidden(run), {"euros": 1})
        if errors:
            raise errors.pop()
        return await run({"euros": 10})

    assert Steps(hosted("node", node)).give({"euros": 0}) == {"euros": 20}


@pytest.mark.parametrize("how", ["replay", "branch"])
def test_going_back_to_a_node_that_has_ended_makes_new_calls(how):
    """LangGraph's time travel is meant to execute it again."""
    bank = Bank()

    async def node(state):
        interrupt(await fa.compute("pay", bank.pay, state["euros"]))

    steps = Steps(hosted("node", node))
    steps.give({"euros": 5})
    past = steps.graph.get_state(CONFIG).config
    steps.give(YES)
    if how == "branch":
        past = steps.graph.update_state(past, {"euros": 6})
    steps.give(None, config=past)
    assert bank.paid == [5, 6 if how == "branch" else 5]


@pytest.mark.parametrize("fails", ["after the answer", "before the first call"])
def test_a_retry_policy_around_an_interrupted_subgraph(fails):
    """A subgraph that a retry has started cannot be resumed, so only then does the graph stop."""
    bank, errors = Bank(), [ConnectionError()]

    async def pay(state):
        if fails == "before the first call" and errors:
            raise errors.pop()
        await fa.compute("pay", bank.pay, 5)

    async def ask(state):
        interrupt("right?")
        if errors:
            raise errors.pop()

    inner = StateGraph(State).add_sequence([pay, ask]).add_edge(START, "pay").compile()
    steps = Steps(only(inner, retry_policy=AT_ONCE).compile(InMemorySaver()))
    steps.give({"euros": 0})
    if fails == "after the answer":
        assert "__interrupt__" not in steps.give(YES)
    else:
        with pytest.raises(fa.NonRetryableError, match="innermost"):
            steps.give(YES)
    assert len(bank.requests) == 1


def test_an_agent_in_an_interrupted_node_keeps_its_work():
    """One of its tools asks, after the other has changed ``deps``."""
    bank = Bank()
    agent = Agent("test", name="clerk", deps_type=list, capabilities=[Durable()])

    @agent.tool(sequential=True)
    async def small(context) -> str:
        context.deps.append(bank.pay(5))
        return "done"

    @agent.tool_plain(sequential=True)
    async def large() -> str:
        await fa.compute("fee", bank.pay, 1)
        interrupt("really?")
        return bank.pay(500)

    async def node(state):
        await agent.run("Refund", deps=(receipts := []))
        return {"note": receipts[0]}

    steps = Steps(hosted("node", node))
    steps.give({"euros": 0})
    assert steps.give(YES)["note"] == "receipt 1"
    assert [euros for _, euros in bank.requests] == [5, 1, 500]


@contextmanager
def changed_step(**changes):
    with described_by(evolve(fa.step_info(), **changes)):
        yield


@contextmanager
def without_kept_calls():
    """Write a thread as flowactor 0.8.0 did: with the invoke id, but without the calls."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(resuming, "new_metadata", lambda given: {tasks.INVOKE_ID_KEY: given})
        patch.setattr(tasks.TaskWatcher, "_calls_of", lambda *_: None)
        yield


@pytest.mark.parametrize("host", HOSTS)
def test_a_thread_without_stored_calls_repeats_them_with_their_keys(host):
    """It was interrupted before the upgrade. The step that resumes it fails once."""
    bank, errors = Bank(), [ConnectionError()]

    async def node(state):
        await fa.compute("pay", Hidden(bank.pay), 5)
        interrupt("first")
        await fa.compute("pay", Hidden(bank.pay), 7)
        if errors:
            raise errors.pop()
        interrupt("second")

    graph = hosted(host, node)
    with step_attempt(idempotency_key="old:/advance#0"), without_kept_calls():
        fa.step_info().checkpoints.level = 11
        asyncio.run(invoke(graph, {"euros": 0}, "thread"))
    steps = Steps(graph)
    assert steps.question(YES) == "second"
    steps.give(YES)
    assert (bank.paid, len(bank.requests)) == ([5, 7], 3)


def test_an_edit_gives_such_a_thread_new_keys():
    """The bank would take the corrected amount for the old payment."""
    bank = Bank()

    async def node(state):
        interrupt(await fa.compute("pay", Hidden(bank.pay), state["euros"]))

    graph = hosted("node", node)
    with step_attempt(), without_kept_calls():
        asyncio.run(invoke(graph, {"euros": 900}, "thread"))
    Steps(graph).give(Command(resume="yes", update={"euros": 90}))
    assert bank.paid == [900, 90]


@pytest.mark.long
def test_results_beyond_the_limit_of_one_write_are_kept_in_the_cluster(address):
    """``Saver`` accepts 4 MiB at a time."""
    made = []

    def scan(page):
        made.append(page)
        return bytes([page]) * 1_500_000

    async def node(state):
        pages = [await fa.compute("scan", Hidden(scan), page) for page in range(4)]
        interrupt("right?")
        return {"euros": sum(page[-1] for page in pages)}

    async def give(given, key):
        async with fa.connect(address) as client:
            graph = only(node).compile(Saver(client))
            with step_attempt(idempotency_key=key):
                return await invoke(graph, given, "large")

    asyncio.run(give({"euros": 0}, "run:/advance#0"))
    assert asyncio.run(give(YES, "run:/advance#1")) == {"euros": 6}
    assert made == [0, 1, 2, 3]
