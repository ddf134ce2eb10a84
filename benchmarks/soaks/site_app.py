"""The app of ``django_site``, with a support agent whose tools run in parallel. Only the nodes
import this module, because pydantic-ai takes seconds to load.
"""

from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager

from pydantic_ai import Agent
from pydantic_ai.messages import ModelMessage, ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import AgentInfo, FunctionModel

import flowactor as fa
from flowactor.ext.django import make_app
from flowactor.ext.pydantic_ai import Durable, agent_workflow
from soaks import django_site as site
from soaks.ledger import in_ledger
from soaks.orders import FIRST_RELEASE, Tool


def script(messages: list[ModelMessage], _: AgentInfo) -> ModelResponse:
    """Call all tools at once, and then answer with their results."""
    if len(messages) == 1:
        return ModelResponse([ToolCallPart(name, {}) for name in ("refund", "look_up", "notify")])
    return ModelResponse([TextPart(", ".join(str(part.content) for part in messages[-1].parts))])


agent = Agent(FunctionModel(script), name="Support", capabilities=[Durable()])


@agent.tool_plain
def refund() -> str:
    with in_ledger(Tool.REFUND):
        site.call_provider(seconds=1)
    return "refunded"


@agent.tool_plain
def look_up() -> str:
    """It fails once, after ``notify`` has ended and while ``refund`` is still running."""
    site.call_provider(seconds=0.3)
    if fa.step_info().attempt == 1:
        raise ConnectionError("the warehouse does not answer")
    return "found"


@agent.tool_plain
def notify() -> str:
    with in_ledger(Tool.NOTIFY):
        site.call_provider(seconds=0.05)
    return "notified"


@asynccontextmanager
async def lifespan() -> AsyncIterator[ThreadPoolExecutor]:
    """The pool refuses work once it is closed, so a step that outlives it fails."""
    with ThreadPoolExecutor(100) as pool:
        yield pool


has_billing = site.RELEASE > FIRST_RELEASE
if has_billing:
    from soaks import billing

app = make_app(
    [site.Checkout, site.Trial, site.visit, agent_workflow(agent)],
    queues=[site.CHECKOUTS, site.CARRIER],
    retention=site.RETENTION,
    lifespan=lifespan,
    **({"databases": [billing.db]} if has_billing else {}),
)
if has_billing:
    billing.Service(app)
