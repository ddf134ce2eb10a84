"""Executes flowactor's built-in steps, which send requests through their node.

They run in the engine's event loop and take no step slot, so a bulk operation can stop runs even
while their steps hold all slots.
"""

from typing import Final

from attrs import evolve

from flowactor.codec.payloads.context_envelope import with_context
from flowactor.errors import UnknownWorkflowType, WorldError, by_code
from flowactor.limits import REQUEST_TIMEOUT_SECONDS
from flowactor.machine.failures import Failure
from flowactor.machine.replies import Rejected
from flowactor.protocol.built_ins import SERVE
from flowactor.protocol.requests import PayloadAnswer, Query, Request
from flowactor.protocol.validation import Serve
from flowactor.workflow import StepCall, encode_failure
from flowactor.workflow.messaging.queries import query_step

_QUERY_MS: Final = int(REQUEST_TIMEOUT_SECONDS * 1000) // 3
"""The timeout for one attempt of a query, which is the same as for a client."""
_TEMPORARY: Final = (WorldError, UnknownWorkflowType)
"""The errors after which a query is retried. A type is unknown while its nodes are down."""


async def run_in_engine(call: StepCall, serve: Serve) -> bytes | Failure:
    """Run one attempt, and return its encoded result or its failure. ``serve`` sends a request to
    this node, and the step's body finds it in the context variable ``SERVE``.
    """
    token = SERVE.set(serve)
    try:
        if call.function is query_step.function:
            return await _query(call, serve)
        return await evolve(call, around=()).invoke()  # hooks must not block the engine
    except Exception as error:  # noqa: BLE001  # it is recorded, and the step is retried
        return encode_failure(error)
    finally:
        SERVE.reset(token)


async def _query(call: StepCall, serve: Serve) -> bytes | Failure:
    """Execute the step through which a workflow queries another run. The payloads are passed
    through without decoding them, because that could run users' code.
    """
    (workflow_id, run_id, name, arguments), _ = query_step.signature.decode(call.arguments)
    query = Query(workflow_id, run_id, name, with_context(arguments, call.context))
    answer = await serve(Request.without_session(query, timeout_ms=_QUERY_MS))
    if isinstance(answer, PayloadAnswer):
        return answer.payload
    assert isinstance(answer, Rejected), f"a query was answered with {answer!r:.80}"
    error = by_code(answer.code, answer.message)
    error.add_note(f"while calling the query {query.name} of {query.workflow_id!r}")
    return evolve(encode_failure(error), retryable=isinstance(error, _TEMPORARY))
