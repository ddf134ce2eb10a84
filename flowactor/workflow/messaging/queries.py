"""Queries that workflow code sends to other runs. Since level 6.

A query is a built-in step, so its answer is recorded and a replay never asks again. The node that
owns the calling run executes it (``cluster.attempts.builtin_steps``), and the queried run records
nothing.

It cannot be a message between runs, because only workflow code can answer it. ``ActorRef.query`` is
a message, and waits for its turn in the actor's inbox.
"""

import copy
from collections.abc import Callable
from typing import Any, Final

from flowactor.codec.payloads.context_envelope import without_context
from flowactor.errors import ConfigurationError, WorkflowMisuse
from flowactor.levels import RUN_QUERIES
from flowactor.workflow.cleanup import CleanupCall
from flowactor.workflow.definition import HandlerKind
from flowactor.workflow.engine.context import current
from flowactor.workflow.engine.signatures import Signature
from flowactor.workflow.messaging.messages import EncodedMessage, encoded_call, sender
from flowactor.workflow.steps.definition import RetryPolicy, step

_RETRY: Final = RetryPolicy(initial_interval=0.1, maximum_interval=5)
"""Only temporary errors are retried, such as a group that is electing a leader."""


@step(name="flowactor.query", retry=_RETRY)
async def query_step(workflow_id: str, run_id: str, name: str, arguments: bytes) -> Any:  # noqa: ARG001
    """Nodes recognize this step and send the query themselves. Its result is the query's answer."""
    raise ConfigurationError(
        f"the query {name} of {workflow_id!r} needs whole nodes: simulate it at node depth"
    )


class _QuerySignature(Signature):
    """The signature of ``query_step`` for one call, with the types of the query's handler."""

    def __init__(self, call: EncodedMessage, level: int) -> None:
        super().__init__(query_step.function, f"arguments of query {call.name}")
        self._call: Final = call
        self._level: Final = level

    @property
    def returns(self) -> Any:
        return self._call.returns

    @property
    def wrote_result(self) -> bool:
        return self._call.signature is not None

    def decode(
        self, data: bytes, *, strict: bool = False
    ) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Convert the query's own arguments to the current classes too, so that a replay tolerates
        a new field with a default, as it does for other steps.
        """
        (*target, arguments), _ = super().decode(data, strict=strict)
        if handler := self._call.signature:
            arguments = handler.encode(*handler.decode(arguments), level=self._level)
        return (*target, arguments), {}

    def by_name(self, data: bytes) -> dict[str, Any]:
        """Compare the query's own arguments by their values too."""
        values = super().by_name(data)
        if handler := self._call.signature:
            values["arguments"] = handler.by_name(values["arguments"])
        return values


async def query_run(
    to: tuple[str, str], query: Callable[..., Any] | str, args: tuple[Any, ...]
) -> Any:
    """Query the run (workflow id, run id), and return the recorded answer."""
    if current("query").level < RUN_QUERIES:
        # Older runs may have recorded this message, so the explanation has to be a note.
        error = WorkflowMisuse(
            "a workflow cannot query a run, as the answer would not be recorded: use an update"
        )
        error.add_note(
            f"Queries work in runs that start at level {RUN_QUERIES} or later. Upgrade all nodes,"
            " and then start a new run or continue this run as new."
        )
        raise error
    async with CleanupCall("query"):
        scheduler, _ = await sender("query")
        call = encoded_call(HandlerKind.QUERY, query, args)
        typed_step = copy.copy(query_step)
        typed_step.signature = _QuerySignature(call, scheduler.level)
        # Replays compare the arguments of a step, so the context travels as the step's own context.
        return await typed_step(*to, call.name, without_context(call.arguments))
