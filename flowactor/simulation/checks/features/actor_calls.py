"""Checks that calls to a keyed actor are linearizable (I72).

A general linearizability checker must search for an order of calls that explains their answers.
Here the order is known, because an actor handles one message at a time: ``book.states[n]`` is
its state after n messages. So each call is simply matched with a state. An update belongs to
the state that it produced, and a query to the earliest possible state in which the actor's code
gives the same answer.

A call must not take effect before a call that had already returned when it was sent. For
example, if an update produced state 5 and has returned, a query sent afterwards must match
state 5 or later. The code calls this lower bound ``least``.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import Any

from flowactor.codec.payloads.api import payload_to_json
from flowactor.limits import ENDLESS_NS
from flowactor.simulation.checks.deliveries import Accepted
from flowactor.simulation.checks.features.actors import ActorBook, state_rows
from flowactor.simulation.checks.features.answers import (
    Observed,
    ObservedQuery,
    ObservedUpdate,
    heard_of,
)
from flowactor.simulation.scenario import Signal
from flowactor.workflow.keyed.message import query_actor


def check_calls(book: ActorBook, calls: Sequence[Observed], accepted: Sequence[Accepted]) -> None:
    """Check what clients heard of this actor, when the cluster is idle.

    ``accepted`` has the acknowledged signals and cancellations. Like ``calls``, it covers all runs.
    """
    name = book.info.workflow_id
    signals = Counter(act.name for act in accepted if isinstance(act, Signal) and act.id == name)
    # While a handler is still waiting (``book.current``), later signals cannot be handled.
    if not book.current and (lost := signals - book.signals):
        raise book.failure("I72", f"has not handled acknowledged signals: {dict(lost)}")
    own = [c for c in calls if isinstance(c, ObservedUpdate | ObservedQuery) and c.act.id == name]
    placed: list[tuple[int, int]] = []  # time of the answer, number of the state
    update_ids: set[str] = set()  # the update ids so far; a repeated id rightly gets an old answer
    ask = cache(partial(_answer, book))  # many queries are alike
    for call in sorted(own, key=lambda call: call.invoked_ns):
        least = max((state for at_ns, state in placed if at_ns < call.invoked_ns), default=0)
        if isinstance(call, ObservedQuery):
            placed.append((call.returned_ns, _state_seen(book, call, least, ask)))
            continue
        # An id in ``book.reused`` expired and was handled again. The book has only its latest
        # answer, so its calls cannot be checked.
        if call.answer is not None and call.update_id not in book.reused:
            state, answer = book.answers.get(call.update_id, (0, None))
            if answer is None or heard_of(answer) != call.answer:
                raise book.failure("I72", f"never gave {call.answer} to {call.act}")
            # Unlike a query, an update produces a new state, so it cannot share ``least``.
            if state <= least and call.update_id not in update_ids:
                raise book.failure(
                    "I72", f"handled {call.act} before a call that had ended earlier"
                )
            placed.append((call.returned_ns, state))
        update_ids.add(call.update_id)


def _state_seen(book: ActorBook, query: ObservedQuery, least: int, ask: Callable[..., Any]) -> int:
    """The earliest state from ``least`` on that explains the answer."""
    signature = book.definition.query_named(query.act.name).signature
    answer_in = partial(ask, query.act.name, signature.encode_json(list(query.act.arguments)))
    for state in range(least, len(book.states)):
        answer = answer_in(state, 0)
        if answer == query.answer or answer != answer_in(state, ENDLESS_NS // 2):
            return state  # an answer that depends on the time cannot be checked
    raise book.failure(
        "I72",
        f"answered {query.act} with {query.answer!r}, which fits no state since message {least}:"
        f" that had ended before, and gives {answer_in(least, 0)!r}",
    )


def _answer(book: ActorBook, name: str, arguments: bytes, state: int, now_ns: int) -> Any:
    """Run a query on the state with this number. Return its answer, or the class of its error."""
    rows = state_rows(book.states[state])
    try:
        return payload_to_json(
            query_actor(book.definition, book.info, rows, now_ns, name, arguments)
        )
    except Exception as error:  # noqa: BLE001  # user code; the client got an answer, so not from this state
        return type(error)
