"""The workflow code that leads a conversation: it runs the agent's step, and waits for approvals.

A step never waits for a person. It returns the pending calls, and the workflow waits for one
promise per call.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import (
    Any,
    Final,
)

import flowactor as fa
from flowactor.ext.pydantic_ai.durable import TURN
from flowactor.ext.pydantic_ai.interfaces import Approval, Prompt, TurnStopped
from flowactor.ext.pydantic_ai.turns import MAY_WITHDRAW, NEW_DEPS, PendingCall
from flowactor.extending import (
    decode_value,
    handler_identity,
)

_TURNS_IN_HISTORY: Final = 100
"""A chat then continues as new, because a replay reads the whole conversation for each turn."""


def workflow_class(
    turn: Callable[..., Awaitable[tuple[Any, str, list[PendingCall]]]],
    notify: Callable[[Approval], Awaitable[object]] | None,
    deps_hint: Any,
) -> Any:
    """Create the class behind ``AgentWorkflow``. ``turn`` is the step that runs the agent until it
    has an output or needs approvals.
    """

    class AgentRun:
        def __init__(self) -> None:
            self.conversation = ""
            self.asked: list[tuple[fa.Promise[bool], Approval]] = []
            self.may_withdraw = False

        async def run(self, prompt: Prompt, deps: Any = None, messages: str = "") -> Any:
            self.conversation = messages
            output, _ = await self._converse(prompt, deps)
            return output

        async def _converse(
            self, prompt: Prompt, deps: Any, message: str | None = None
        ) -> tuple[Any, Any]:
            """Return the output and the new ``deps``. ``message`` identifies a turn of a chat."""
            with fa.context({TURN: message}):
                output, self.conversation, calls = await turn(prompt, deps, self.conversation, {})
            while True:
                # The last entry may carry changed deps instead of a call; see ``NEW_DEPS``.
                if calls and calls[-1][:2] == NEW_DEPS:
                    deps = decode_value(calls.pop()[2]["deps"], deps_hint, "deps")
                if not calls:
                    return output, deps
                self.may_withdraw = calls[-1][:2] == MAY_WITHDRAW
                if self.may_withdraw:
                    calls.pop()
                self.asked = [_ask(call) for call in calls]
                for _, approval in self.asked:
                    if notify is not None:
                        await notify(approval)
                answers = {
                    call_id: await promise.wait()
                    for (call_id, _, _), (promise, _) in zip(calls, self.asked, strict=True)
                }
                output, self.conversation, calls = await turn(
                    None, deps, self.conversation, answers
                )

        @fa.query
        def approvals(self) -> list[Approval]:
            """The tool calls that wait for a person."""
            return [approval for promise, approval in self.asked if not promise.done]

        @fa.query
        def messages(self) -> str:
            """The conversation in pydantic-ai's JSON format."""
            return self.conversation

    return AgentRun


def chat_class(agent_run: Any, idle_seconds: float) -> Any:
    """Create the class behind ``ChatWorkflow``, as a subclass of ``workflow_class``'s result."""

    class Chat(agent_run):  # type: ignore[misc]
        def __init__(self) -> None:
            super().__init__()
            self.deps: Any = None
            self.has_begun = False
            # How many calls of ``say`` have begun, and how many have ended, even with an error.
            self.prompts = 0
            self.answers = 0
            self.one_at_a_time = fa.Lock()
            self.turn: fa.CancelScope | None = None

        async def run(self, deps: Any = None, messages: str = "") -> None:
            self.deps = deps
            self.conversation = messages
            self.has_begun = True
            while await fa.wait_condition(partial(self._has_prompt, self.answers), idle_seconds):
                await fa.wait_condition(lambda: self.answers == self.prompts)
                if self.answers >= _TURNS_IN_HISTORY:
                    fa.continue_as_new(self.run, arguments=lambda: (self.deps, self.conversation))

        def _has_prompt(self, answered: int) -> bool:
            return self.prompts > answered

        async def say(self, prompt: Prompt) -> Any:
            self.prompts += 1
            async with self.one_at_a_time:
                await fa.wait_condition(lambda: self.has_begun)
                before = self.conversation
                try:
                    output, self.deps = await self._take_turn(prompt)
                except Exception:
                    unanswered = self._unanswered()
                    self.conversation, self.asked = before, list[Any]()
                    if unanswered:
                        await withdraw_approvals([promise.token for promise in unanswered])
                    raise
                finally:
                    self.answers += 1
            return output

        async def _take_turn(self, prompt: Prompt) -> Any:
            try:
                with fa.CancelScope() as self.turn:
                    return await self._converse(prompt, self.deps, handler_identity())
            finally:
                self.turn = None
            raise TurnStopped("the turn was stopped")

        @fa.update
        async def stop(self) -> bool:
            """Cancel the current turn, and keep the earlier ones."""
            if self.turn is None:
                return False
            self.turn.cancel()
            if unanswered := self._unanswered():  # ``say`` withdraws them
                await fa.wait_condition(lambda: all(promise.done for promise in unanswered))
            return True

        def _unanswered(self) -> list[fa.Promise[bool]]:
            """The promises to close if the turn ends now."""
            return [promise for promise, _ in self.asked if self.may_withdraw and not promise.done]

    return Chat


@fa.step
async def withdraw_approvals(tokens: list[str]) -> None:
    """Reject the promises of a turn that has ended, so that a late answer is refused."""
    for token in tokens:
        with suppress(fa.NotFound, fa.AlreadyClosed):
            await fa.step_client().reject(token, TurnStopped("the turn has ended"))


def _ask(call: PendingCall) -> tuple[fa.Promise[bool], Approval]:
    promise = fa.promise(bool)
    _, tool, arguments = call
    return promise, Approval(promise.token, tool, arguments)
