"""The app of a campaign's nodes and workers, which the environment describes."""

import json
import os
from pathlib import Path

import flowactor as fa
from flowactor.ext.langgraph import GraphThread
from flowactor.ext.pydantic_ai.answers import Answers
from flowactor.ext.pydantic_ai.keys import CallKeys
from flowactor.workflow.steps import running_calls
from tests.ext.agents.generated.agents import Release
from tests.ext.agents.generated.conversations import Conversation

folder, seeds, phase, mutant = json.loads(os.environ["AGENT_CAMPAIGN"])

if mutant == "discard-siblings":
    running_calls.FINISH_SECONDS_MAX = 0
elif mutant == "pass-over-calls":
    Answers._check_results = Answers._check_begun = lambda *_: None
elif mutant == "checkpoint-keys":
    CallKeys.key_of = lambda *_: None


@fa.step(on="agents")
def idle() -> None:
    """A worker needs at least one step."""


workflows = [Release(Conversation(seed, Path(folder)), phase).workflow() for seed in seeds]
app = fa.App([*workflows, GraphThread, idle])
