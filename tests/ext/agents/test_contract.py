"""The cases of the guide's contract that the generated conversations do not reach."""

import asyncio
import secrets
from contextlib import suppress

import pytest
from attrs import evolve
from pydantic_ai import (
    Agent,
    DeferredToolRequests,
    DeferredToolResults,
    ModelHTTPError,
    ModelRetry,
    Tool,
    ToolApproved,
)
from pydantic_ai.capabilities import ModelFallback
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.function import FunctionModel

import flowactor as fa
from flowactor.ext.pydantic_ai import Durable, agent_workflow
from flowactor.extending import FinishingCalls
from flowactor.steps.outcomes import failure_of
from flowactor.testing import step_attempt
from flowactor.workflow.steps.calls import described_by


class Desk:
    """The model asks for a payment of the amount in its instructions, until one has succeeded.

    ``requests`` and ``payments`` list the errors that the next ones raise, with None for success.
    """

    def __init__(self, requests=(), payments=(), call_id=None):
        self._requests, self._payments, self._call_id = list(requests), list(payments), call_id
        self.keys, self._checkpoints, self._attempt = [], None, 0

    async def respond(self, messages, info):
        if self._requests and (error := self._requests.pop(0)):
            raise error
        if any(getattr(x, "content", "") == "paid" for each in messages for x in each.parts):
            return ModelResponse([TextPart(f"paid {info.instructions}")])
        call_id, cents = self._call_id or secrets.token_hex(8), int(info.instructions)
        return ModelResponse([ToolCallPart(info.function_tools[0].name, {"cents": cents}, call_id)])

    async def pay(self, cents: int) -> str:
        if cents < 0:
            raise ModelRetry("the amount is negative")
        self.keys.append(fa.step_info().idempotency_key)
        if self._payments and (error := self._payments.pop(0)):
            raise error
        return "paid"

    def agent(self, name="desk", tool="pay", cents=5, *, asks=False, **options):
        options = {"model": FunctionModel(self.respond), "capabilities": [Durable()]} | options
        tools = [Tool(self.pay, name=tool, requires_approval=asks)]
        outputs = [str, DeferredToolRequests]
        return Agent(
            name=name, instructions=str(cents), tools=tools, output_type=outputs, **options
        )

    def attempt(self, body, heartbeat=None, **info):
        """Run the next attempt. Return its result, or the failure that a node would record."""
        self._attempt += 1
        given = {"attempt": self._attempt, "checkpoints": self._checkpoints}
        with (
            step_attempt(last_heartbeat=heartbeat, **given) as step,
            described_by(evolve(fa.step_info(), **info)),
        ):
            try:
                return asyncio.run(output_of(body) if isinstance(body, Agent) else body)
            except Exception as error:  # noqa: BLE001
                return failure_of(error, fa.step_info(), ())
            finally:
                self._checkpoints = step.checkpoints


async def output_of(agent, prompt="go"):
    return (await agent.run(prompt)).output


def status(code, **headers):
    return ModelHTTPError(code, "scripted", headers=headers)


DOWN = ConnectionError()
FORK = {"run_id": "fork", "idempotency_key": "fork:/test#0", "original_run_id": "0" * 32}


@pytest.fixture(autouse=True)
def _impatient(monkeypatch):
    monkeypatch.setattr("flowactor.ext.pydantic_ai.answers._START_SECONDS_MAX", 0.01)


@pytest.mark.parametrize("level", [10, 11])
@pytest.mark.parametrize("errors", [{"requests": [None, DOWN]}, {"payments": [DOWN]}])
@pytest.mark.parametrize(
    "change", [{"tool": "new"}, {"name": "new"}, {"name": "new", "tool": "new"}]
)
def test_new_code_stops_and_a_rollback_continues(change, errors, level):
    """The call has finished or begun. Answers at level 10 have no notes, like those of 0.7.0."""
    desk = Desk(**errors)
    desk.attempt(desk.agent(), level=level)
    failure = desk.attempt(desk.agent(**change))
    assert (failure.retryable, len(desk.keys)) == (False, 1)
    assert ("Durable(name='desk')" if "name" in change else "Roll back") in failure.message
    assert desk.attempt(desk.agent("new", capabilities=[Durable(name="desk")])) == "paid 5"
    assert len(set(desk.keys)) == 1


def test_a_new_need_for_approval_does_not_hide_a_result():
    """The run would end without another request."""
    desk = Desk([None, DOWN])
    desk.attempt(desk.agent())
    assert "has already run" in desk.attempt(desk.agent(asks=True)).message


@pytest.mark.parametrize("cents", [5, 6])
def test_an_agent_that_failed_before_another_one(cents):
    """Its retry continues, unless it asks for the very call that the other agent has made."""
    desk = Desk([DOWN, None, DOWN])

    async def body():
        with suppress(ConnectionError):
            await output_of(desk.agent("first", cents=cents))
        return await output_of(desk.agent("second"))

    desk.attempt(body())
    outcome = desk.attempt(body())
    assert outcome == "paid 5" if cents == 6 else "could repeat" in outcome.message
    assert len(desk.keys) == len(set(desk.keys)) == 1 + (cents == 6)


def test_the_answer_of_a_fallback_model_is_kept():
    """The first model works again in the retry."""
    desk = Desk([status(500), None, DOWN])
    spare = FunctionModel(desk.respond, model_name="spare")
    agent = desk.agent(capabilities=[ModelFallback(spare), Durable(models={"spare": spare})])
    desk.attempt(agent)
    assert len(desk.keys) == 1
    assert (desk.attempt(agent), len(desk.keys)) == ("paid 5", 1)


@pytest.mark.parametrize("heartbeat", [None, 2])
@pytest.mark.parametrize("call_id", [None, "call_0"])
def test_equal_calls_of_several_runs_have_their_own_keys(heartbeat, call_id):
    """They get the same keys with and without a retry, even if that resumes from a heartbeat."""

    async def body(agent):
        for number in range(fa.last_heartbeat(int) or 0, 4):
            await agent.run(f"ticket {number}")
            fa.heartbeat(number + 1)

    calm, desk = Desk(), Desk([None] * 5 + [DOWN], call_id=call_id)
    calm.attempt(body(calm.agent()))
    desk.attempt(body(desk.agent()))
    assert desk.attempt(body(desk.agent()), heartbeat) is None
    assert (desk.keys, len(set(desk.keys))) == (calm.keys, 4)


def approved(agent, asked, answer):
    results = DeferredToolResults(approvals={asked.output.approvals[0].tool_call_id: answer})
    return agent.run(
        message_history=asked.all_messages(), deferred_tool_results=results, run_id="approved"
    )


def test_the_key_of_an_approved_call():
    """A fork keeps it only if it resumes the step. Other arguments make another call."""
    desk = Desk()
    agent = desk.agent(asks=True)
    asked = desk.attempt(agent.run("go"))
    Desk().attempt(approved(agent, asked, ToolApproved()))
    Desk().attempt(approved(agent, asked, ToolApproved()), **FORK)
    Desk().attempt(approved(agent, asked, ToolApproved()), **FORK | {"original_run_id": ""})
    Desk().attempt(approved(agent, asked, ToolApproved(override_args={"cents": 4})))
    assert [desk.keys.index(key) for key in desk.keys] == [0, 0, 2, 3]


def test_a_renamed_agent_does_not_repeat_an_approved_call():
    """That call comes before the step's first request."""
    desk = Desk([None, DOWN])
    asked = Desk().attempt(desk.agent(asks=True).run("go"))
    desk.attempt(approved(desk.agent(asks=True), asked, ToolApproved()))
    failure = desk.attempt(approved(desk.agent("new", asks=True), asked, ToolApproved()))
    assert "Durable(name='desk')" in failure.message
    assert len(desk.keys) == 1


def test_an_approval_within_one_step_is_replayed():
    """The result that the first run leaves pending belongs to the second run."""
    desk = Desk([None, DOWN])

    async def body(agent):
        return (await approved(agent, await agent.run("go"), ToolApproved())).output

    desk.attempt(body(desk.agent(asks=True)))
    assert (desk.attempt(body(desk.agent(asks=True))), len(desk.keys)) == ("paid 5", 1)


@pytest.mark.parametrize("call_id", [None, "call_0"])
def test_a_fork_asks_again_for_calls_that_the_tool_has_rejected(call_id):
    """The first fork still has the bad prompt, and the second needs two attempts."""
    desk = Desk(payments=[DOWN], call_id=call_id)
    assert not desk.attempt(desk.agent(cents=-5)).retryable
    assert not desk.attempt(desk.agent(cents=-5), run_id="first fork").retryable
    assert desk.attempt(desk.agent(), **FORK).retryable
    assert (desk.attempt(desk.agent(), **FORK), len(set(desk.keys))) == ("paid 5", 1)


@pytest.mark.parametrize("is_accepted_later", [False, True])
def test_a_fork_keeps_an_answer_that_was_accepted_after_all(is_accepted_later):
    """Otherwise it asks again, and keeps the payment."""
    desk = Desk()
    strict = desk.agent()
    strict.output_validator(lambda text: str(int(text)))
    assert "ValueError" in desk.attempt(strict).error_type
    if is_accepted_later:
        assert desk.attempt(desk.agent(cents=6)) == "paid 5"
    assert desk.attempt(desk.agent(cents=6), **FORK) == f"paid {6 - is_accepted_later}"
    assert len(desk.keys) == 1


@pytest.mark.parametrize("has_fallback", [False, True])
@pytest.mark.parametrize(
    ("error", "is_retried", "delay_ns"),
    [
        (status(400), False, None),
        (status(401), False, None),
        (status(408), True, None),
        (status(500), True, None),
        (status(429, **{"retry-after": "7"}), True, 7 * 10**9),
    ],
)
def test_errors_of_the_provider_in_the_users_step(error, is_retried, delay_ns, has_fallback):
    """They keep their types, so that the user's code can catch them."""
    desk = Desk([error, status(404)])
    model = FunctionModel(desk.respond)
    failure = desk.attempt(desk.agent(model=FallbackModel(model, model) if has_fallback else model))
    assert (failure.retryable, failure.retry_after_ns) == (is_retried, delay_ns)
    assert failure.error_type.startswith("pydantic_ai.")


def test_a_final_error_does_not_hide_behind_a_faster_one():
    """The declined card is not tried again."""
    has_begun = asyncio.Event()

    async def charge() -> None:
        has_begun.set()
        await asyncio.sleep(0.05)
        raise fa.NonRetryableError("declined")

    async def look_up() -> None:
        await has_begun.wait()
        raise ConnectionError

    agent = Agent("test", name="a", tools=[charge, look_up], capabilities=[Durable()])
    failure = Desk().attempt(agent)
    assert (failure.message, failure.retryable) == ("declined", False)


@pytest.mark.parametrize("stream", [False, True])
def test_a_cancellation_during_the_wait_for_a_sibling_stays_a_cancellation(stream, monkeypatch):
    """Otherwise a step that catches the tool's error would continue after it was cancelled."""
    has_begun, is_waiting, finish = asyncio.Event(), asyncio.Event(), FinishingCalls.finish
    monkeypatch.setattr(FinishingCalls, "finish", lambda self: is_waiting.set() or finish(self))

    async def charge() -> None:
        has_begun.set()
        try:
            await asyncio.sleep(600)
        finally:
            has_begun.clear()

    async def look_up() -> None:
        await has_begun.wait()
        raise ConnectionError

    async def body():
        task = asyncio.create_task(agent.run("go"))
        await is_waiting.wait()
        task.cancel()
        await asyncio.wait([task])
        return task.cancelled(), has_begun.is_set()

    agent = Agent("test", name="a", tools=[charge, look_up], capabilities=[Durable(stream=stream)])
    assert Desk().attempt(body()) == (True, False)


@pytest.mark.parametrize("host", ["workflow", "step"])
@pytest.mark.usefixtures("_short_waits")
def test_progress_renews_the_attempts(host, tmp_path):
    """Each request is throttled twice, but the last one always. It gets three attempts."""
    requests = []

    async def respond(messages, _):
        requests.append(page := len(messages) // 2)
        if page == 3 or requests.count(page) < 3:
            raise status(429, **{"retry-after-ms": "1"})
        return ModelResponse([ToolCallPart("pay", {"cents": page})])

    desk = Desk()
    agent = desk.agent(model=FunctionModel(respond), capabilities=[Durable(maximum_attempts=3)])

    @fa.step(name="desk", loop="asyncio")
    async def step(prompt: str) -> None:
        await agent.run(prompt)

    app = fa.App([step if host == "step" else agent_workflow(agent)])
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(app, config) as node, pytest.raises(fa.WorkflowFailed, match="429"):
        node.client.execute("desk", "go")
    assert (requests, len(desk.keys)) == (sorted([0, 1, 2, 3] * 3), 3)
