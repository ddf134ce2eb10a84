"""Durable agents with pydantic-ai: each model request and tool call is recorded once.

The library calls a model request or a tool call a *durable unit*. ``Durable`` turns each unit into
a checkpoint of the step (``fa.compute``). A retry runs the agent from its beginning, and recorded
units return their results without being executed. The names and contents of checkpoints are stored
in histories, and must stay compatible.

Inside a step, ``durable`` receives the units, and ``units`` records them with their changes to
``deps``. ``records`` indexes the checkpoints of earlier attempts, ``answers`` keeps changed code
from repeating a tool call, ``keys`` gives the calls their idempotency keys, and ``errors`` says
which errors are retried.

``workflows`` builds a workflow around an agent. Its step is in ``turns``, its workflow code in
``conversations``, and the types that its callers see are in ``interfaces``.
"""

from flowactor.ext.extras import require

require("pydantic-ai", "pydantic_ai")

from flowactor.ext.pydantic_ai.durable import Durable
from flowactor.ext.pydantic_ai.interfaces import AgentWorkflow, Approval, ChatWorkflow, TurnStopped
from flowactor.ext.pydantic_ai.streaming import TEXT, Text
from flowactor.ext.pydantic_ai.workflows import agent_workflow, chat_workflow

__all__ = [
    "TEXT",
    "AgentWorkflow",
    "Approval",
    "ChatWorkflow",
    "Durable",
    "Text",
    "TurnStopped",
    "agent_workflow",
    "chat_workflow",
]
