"""Builds the agent of a generated conversation, as it is deployed in one phase."""

import asyncio
import gc
import secrets
import time
from typing import TypedDict

from langgraph.graph import START, StateGraph
from langgraph.types import Command, RetryPolicy, interrupt
from pydantic_ai import Agent, DeferredToolRequests, ModelHTTPError, ModelRetry, RunContext
from pydantic_ai.mcp import MCPToolset
from pydantic_ai.messages import ModelResponse, TextPart, ToolCallPart
from pydantic_ai.models.function import DeltaToolCall, FunctionModel
from pydantic_ai.toolsets import FunctionToolset

import flowactor as fa
from flowactor._support.lazy_names import import_everything
from flowactor.ext.langgraph import Saver, invoke
from flowactor.ext.pydantic_ai import Durable, agent_workflow, chat_workflow
from flowactor.ext.pydantic_ai.interfaces import Prompt
from flowactor.extending import decode_value, encode_value, offer_steps
from flowactor.testing import step_attempt
from tests.ext.agents.generated.conversations import ATTEMPTS, TIMEOUT_SECONDS, Conversation
from tests.processes import warm

THREAD_SECONDS_MAX = TIMEOUT_SECONDS + 1


class State(TypedDict):
    output: str


def new_id(number):
    """A random id, as providers give them, from which a tool can tell the intended call."""
    return f"{number}_{secrets.token_hex(8)}"


def number_in(call_id):
    return int(call_id.partition("_")[0])


def this_attempt():
    info = fa.step_info()
    return f"<{info.run_id[:8]} {info.name} {info.attempt}>"


class Release:
    def __init__(self, conversation: Conversation, phase: str, bank_address: str):
        self.bank_address = bank_address
        self.conversation, self.phase = conversation, phase
        self.deploy = conversation.deploy if phase in ("deploy", "restore") else ""

    @property
    def attempts(self):
        """Any conversation that uses the MCP server may find it restarting."""
        return ATTEMPTS * (12 if any(x.tool == "mcp" for x in self.conversation.calls) else 1)

    def write(self, kind, **details):
        self.conversation.write(kind, phase=self.phase, **details)

    # -- the model, which asks for each call until it has seen its result

    async def respond(self, messages, info):
        parts = [part for message in messages for part in message.parts]
        prompts = (str(x.content) for x in parts if x.part_kind == "user-prompt")
        turn = max(int(prompt) for prompt in prompts if prompt.isdigit())
        returns = (x for x in parts if x.part_kind == "tool-return" and x.content == "done")
        done = {number_in(part.tool_call_id) for part in returns}
        tried = {number_in(x.tool_call_id) for x in parts if x.part_kind == "tool-call"}
        self.write("request", turn=turn, done=sorted(done), attempt=this_attempt())
        self.fail_if_planned(
            sum(x.turn < turn or x.number in done for x in self.conversation.calls)
        )
        asked = []
        for call in self.conversation.next_calls(turn, done, self.phase):
            tool = next(each for each in info.function_tools if each.name.startswith(call.tool))
            arguments = dict.fromkeys(tool.parameters_json_schema["required"], call.cents)
            if call.has_typo and call.number not in tried:
                arguments["cents"] = "a few"
            asked.append(ToolCallPart(tool.name, arguments, new_id(call.number)))
        return ModelResponse(asked or [TextPart("Yo" if "casual" in info.instructions else "Dear")])

    def fail_if_planned(self, finished):
        for after, status in self.conversation.errors.items():
            if finished >= after and not self.conversation.events(kind="model error"):
                self.write("model error")
                raise ModelHTTPError(status, "scripted")
        after, status = self.conversation.outage
        if status and self.phase == "first" and finished >= after:
            self.write("outage")
            headers = {"retry-after": "3000"} if status == 429 else {}
            raise ModelHTTPError(status, "scripted", headers=headers)

    async def stream(self, messages, info):
        for index, part in enumerate((await self.respond(messages, info)).parts):
            if isinstance(part, TextPart):
                yield part.content
            else:
                name, arguments = part.tool_name, part.args_as_json_str()
                yield {index: DeltaToolCall(name, arguments, tool_call_id=part.tool_call_id)}

    # -- the tools

    def begin(self, number):
        """Have the call's effect, and return how long its answer takes."""
        key = fa.step_info().idempotency_key
        return self.conversation.pay(number, key, this_attempt(), self.phase)

    def finish(self, number):
        raised = len(self.conversation.events(kind="raised", call=number))
        if self.phase == "first" and raised < self.conversation.calls[number].raises:
            self.write("raised", call=number, attempt=this_attempt())
            raise ConnectionError(f"{this_attempt()} the answer of the bank was lost")
        return "done"

    def pay_in_thread(self, number):
        time.sleep(min(self.begin(number), THREAD_SECONDS_MAX))
        return self.finish(number)

    async def pay(self, number):
        try:
            await asyncio.sleep(self.begin(number))
        except asyncio.CancelledError:
            self.write("cancelled", call=number)
            raise
        return self.finish(number)

    async def pay_on_server(self, context, call_tool, name, arguments):
        number = number_in(context.tool_call_id)
        sent = {"seed": self.conversation.seed, "call": number, "phase": self.phase}
        sent |= {"key": fa.step_info().idempotency_key, "attempt": this_attempt()}
        try:
            await call_tool(name, arguments, metadata=sent)
        except asyncio.CancelledError:
            self.write("cancelled", call=number)
            raise
        except Exception:
            self.write("raised", call=number, attempt=this_attempt())
            raise
        return self.finish(number)

    async def delegate(self, number):
        """Let another agent make the payment."""

        async def respond(messages, _):
            call = ToolCallPart("pay", {}, new_id(number))
            return ModelResponse([TextPart("done") if messages[1:] else call])

        async def pay() -> str:
            return await self.pay(number)

        clerk = Agent(FunctionModel(respond), name="clerk", tools=[pay], capabilities=[Durable()])
        return (await clerk.run("pay")).output

    async def ask(self, number):
        """Let a person approve a random text, and note the text that is then used."""
        draft = await fa.compute("draft", secrets.token_hex)
        interrupt(draft)
        self.write("used", call=number, draft=draft)

    def tool(self, kind, change):
        async def run(context):
            number = number_in(context.tool_call_id)
            if kind == "approved" and self.conversation.host == "graph":
                await self.ask(number)
            if kind == "plain":
                return await asyncio.to_thread(self.pay_in_thread, number)
            if kind == "nested":
                return await fa.compute("bank", lambda: self.pay(number), may_differ=["self"])
            return await (self.delegate if kind == "delegating" else self.pay)(number)

        def plain(context: RunContext, cents: int) -> str:
            return self.pay_in_thread(number_in(context.tool_call_id))

        async def usual(context: RunContext, cents: int) -> str:
            return await run(context)

        async def required(context: RunContext, cents: int, order: int) -> str:
            return await run(context)

        async def optional(context: RunContext, cents: int, order: int = 0) -> str:
            return await run(context)

        changed = {"required parameter": required, "optional parameter": optional}
        return changed.get(change, plain if kind == "plain" else usual)

    # -- the agent and its workflow

    def agent(self):
        conversation, deploy = self.conversation, self.deploy
        toolsets = [FunctionToolset(id=name, max_retries=3) for name in ("shop", "billing")]
        kinds = {call.tool for call in conversation.calls}
        if "mcp" in kinds:
            options = {"process_tool_call": self.pay_on_server, "init_timeout": 60}
            toolsets.append(MCPToolset(f"http://{self.bank_address}/mcp", id="bank", **options))
        for kind in sorted(kinds - {"mcp"}):
            # LangGraph matches answers to interrupts by their order, so such tools take turns.
            interrupts = kind == "approved" and conversation.host == "graph"
            change = deploy if kind == conversation.changed_tool else ""
            toolsets[change == "other toolset"].add_function(
                self.tool(kind, change),
                name=kind + "_v2" * (change == "renamed tool"),
                sequential=kind == "sequential" or interrupts,
                requires_approval=(kind == "approved" and not interrupts) or change == "approval",
            )
        is_bad = self.phase == "first" and "bad prompt" in conversation.kinds
        streams = conversation.streams != (deploy == "streaming")
        agent = Agent(
            FunctionModel(self.respond, stream_function=self.stream),
            name="helpdesk" if deploy == "renamed agent" else "support",
            instructions="Be casual." if is_bad else "Be kind." * (1 + (deploy == "prompt")),
            toolsets=toolsets,
            output_type=[str, DeferredToolRequests],
            capabilities=[Durable(stream=streams, maximum_attempts=self.attempts)],
        )

        @agent.output_validator
        async def is_polite(text):
            if text == "Yo":
                raise ModelRetry("That is not our house style.")
            return text

        return agent

    def graph(self, agent):
        """The agent runs beside a node that fails once, while a tool is probably running."""

        async def talk(state: State):
            return {"output": (await agent.run("0")).output}

        async def look_up(state: State):
            if "raise" in self.conversation.kinds and not self.conversation.events(kind="node"):
                for _ in range(100):  # the first tool may be waiting for an approval instead
                    if not self.conversation.events(kind="effect"):
                        await asyncio.sleep(0.02)
                self.write("node")
                raise ConnectionError(f"{this_attempt()} the warehouse did not answer")

        builder = StateGraph(State).add_node(talk).add_node(look_up)
        builder.add_edge(START, "talk").add_edge(START, "look_up")
        for level in reversed(range(self.conversation.depth)):
            policy = None
            if self.conversation.has_retry_policy and not level:
                policy = RetryPolicy(initial_interval=0.02, jitter=False, retry_on=ConnectionError)
            builder = StateGraph(State).add_node("inner", builder.compile(), retry_policy=policy)
            builder.add_edge(START, "inner")
        return builder.compile(Saver())

    def graph_workflow(self, agent, options):
        """A person approves whatever the graph asks."""

        @fa.step(loop="asyncio", **options)
        async def advance(answers: int) -> bool:
            given = Command(resume="yes") if answers else {"output": ""}
            state = await invoke(self.graph(agent), given, self.conversation.name)
            for question in state.get("__interrupt__", ()):
                self.write("shown", draft=question.value)
            return "__interrupt__" in state

        @fa.workflow(name=self.conversation.name)
        async def review(prompt: str) -> None:
            answers = 0
            while await advance(answers):
                await fa.promise(bool)
                answers += 1

        if self.conversation.on_worker:
            offer_steps(review, advance)
        return review

    def loop_workflow(self, agent, options):
        conversation = self.conversation

        @fa.step(loop="asyncio", may_change=["note"], **options)
        async def serve(customer: str, time: str, note: str) -> None:
            await agent.run(customer or fa.current_context()["customer"])

        @fa.workflow(name=conversation.name)
        async def serve_all(prompt: str) -> None:
            note = self.phase if conversation.edit == "note" else ""
            for customer in map(str, conversation.turns_in(self.phase)):
                await fa.sleep(0.01)
                now = str(fa.now()) if conversation.edit == "timestamp" else ""
                with fa.context(customer=customer if conversation.uses_context else None):
                    await serve("" if conversation.uses_context else customer, now, note)

        if conversation.on_worker:
            offer_steps(serve_all, serve)
        return serve_all

    def workflow(self):
        conversation, agent = self.conversation, self.agent()
        retry = fa.RetryPolicy(
            initial_interval=0.02, maximum_interval=2, maximum_attempts=self.attempts
        )
        options = {"name": conversation.name, "retry": retry}
        if conversation.on_worker:
            options["on"] = "agents"
        if "timeout" in conversation.kinds:
            options["start_to_close"] = TIMEOUT_SECONDS
        if conversation.host == "graph":
            return self.graph_workflow(agent, options)
        if conversation.host == "loop":
            return self.loop_workflow(agent, options)
        if conversation.has_approvals:
            build = chat_workflow if conversation.host == "chat" else agent_workflow
            return build(agent, **options)

        @fa.step(loop="asyncio", **options)
        async def step(prompt: str) -> None:
            for turn in range(conversation.turns):
                await agent.run(str(turn))

        return step


def warm_up():
    """Fill the caches of the libraries, which would take each new process several seconds."""

    async def tool() -> str:  # a plain tool would start a thread before the fork
        return "done"

    import_everything()
    for stream in (False, True):
        agent = Agent("test", name="warm", tools=[tool], capabilities=[Durable(stream=stream)])
        with step_attempt():
            asyncio.run(agent.run("hello")).all_messages_json()
    for hint in (Prompt, Prompt | None):
        decode_value(encode_value("hello", hint), hint)
    gc.freeze()


if __name__ == "__main__":  # nodes and workers are forked from here
    warm_up()
    warm.main()
