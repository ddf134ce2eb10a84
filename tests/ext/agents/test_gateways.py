"""Providers and gateways choose their own ids, and report temporary errors in their own ways."""

import pytest
from pydantic_ai import Agent, ModelHTTPError, RunContext, UnexpectedModelBehavior
from pydantic_ai.exceptions import ModelEmptyResponseError
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import FunctionModel

import flowactor as fa
from flowactor.ext.pydantic_ai import Durable, agent_workflow
from flowactor.ext.pydantic_ai.errors import retry_after

QUICK = fa.RetryPolicy(initial_interval=0.01, maximum_attempts=3)


def outcome(tmp_path, agent, *arguments):
    workflow = agent_workflow(agent, retry=QUICK)
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([workflow]), config) as node:
        return node.client.execute(workflow.run, "go", *arguments)


@pytest.mark.parametrize(
    "ids",
    [
        ["x" * 5000 + "1", "x" * 5000 + "2"],
        ["é" * 600, "/" * 900],
        ["add:0", "0"],
        ["a\n#1", "\0%2F"],
        ["", "b"],
    ],
    ids=["long", "long in bytes", "suffix", "special", "empty"],
)
def test_any_ids_work_and_survive_a_retry(ids, tmp_path):
    """Two parallel calls run once each, with two keys, and their changes to ``deps`` are kept."""
    keys = []

    async def respond(messages, _):
        if len(messages) == 1:
            calls = zip(("tea", "milk"), ids, strict=True)
            return ModelResponse([ToolCallPart("add", {"item": x}, id_) for x, id_ in calls])
        if fa.step_info().attempt == 1:
            raise ModelHTTPError(503, "scripted")
        return ModelResponse([TextPart("basket")])

    agent = Agent(FunctionModel(respond), name="a", deps_type=list[str], capabilities=[Durable()])

    @agent.tool
    async def add(context: RunContext[list[str]], item: str) -> None:
        keys.append(fa.step_info().idempotency_key)
        context.deps.append(item)

    @agent.output_validator
    async def with_items(context: RunContext[list[str]], _: str) -> str:
        return " ".join(sorted(context.deps))

    assert outcome(tmp_path, agent, []) == "milk tea"
    assert len(keys) == len(set(keys)) == 2


@pytest.mark.parametrize(
    ("error", "requests"),
    [(ModelEmptyResponseError("scripted", "empty"), 3), (UnexpectedModelBehavior("nonsense"), 1)],
)
def test_only_temporary_misbehavior_is_retried(error, requests, tmp_path):
    """The library derives the first error from the second."""
    made = []

    async def respond(*_):
        made.append(error)
        raise error

    with pytest.raises(fa.WorkflowFailed):
        outcome(tmp_path, Agent(FunctionModel(respond), name="a", capabilities=[Durable()]))
    assert len(made) == requests


@pytest.mark.parametrize(
    ("headers", "seconds"),
    [
        ({"retry-after": "0"}, None),
        ({"retry-after": "Mon, 01 Jan 2001 00:00:00 GMT"}, None),
        ({"retry-after-ms": "5"}, 1),
        ({"retry-after": "7"}, 7),
    ],
)
def test_a_provider_cannot_use_up_the_attempts_at_once(headers, seconds):
    """Without a delay, the policy's backoff applies."""
    assert retry_after(ModelHTTPError(429, "scripted", headers=headers)) == seconds
