"""The app of a campaign's nodes and workers, which the environment describes."""

import json
import os
from pathlib import Path

import flowactor as fa
from flowactor.ext.langgraph import GraphThread
from flowactor.ext.langgraph.tasks import TaskWatcher
from flowactor.ext.pydantic_ai import durable
from flowactor.ext.pydantic_ai.answers import Answers
from flowactor.ext.pydantic_ai.keys import CallKeys
from flowactor.workflow.engine.retries.replaced_steps import ReplacedSteps
from flowactor.workflow.steps import running_calls
from tests.ext.agents.generated.agents import Release
from tests.ext.agents.generated.conversations import Conversation

folder, seeds, phase, mutant, bank_address = json.loads(os.environ["AGENT_CAMPAIGN"])

if mutant == "discard-siblings":
    running_calls.FINISH_SECONDS_MAX = 0
elif mutant == "pass-over-calls":
    Answers._check_results = Answers._check_begun = lambda *_: None
elif mutant == "checkpoint-keys":
    CallKeys.key_of = lambda *_: None
elif mutant == "forget-at-interrupts":
    TaskWatcher.entries = lambda _: {}
elif mutant == "record-lost-calls":
    durable.check_mcp_result = lambda *_: None
elif mutant == "resume-other-work":
    ReplacedSteps.step = lambda _, call, _signature: call


@fa.step(on="agents")
def idle() -> None:
    """A worker needs at least one step."""


workflows = [
    Release(Conversation(seed, Path(folder)), phase, bank_address).workflow() for seed in seeds
]
app = fa.App([*workflows, GraphThread, idle])
