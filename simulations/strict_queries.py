"""Fails a simulation of this project's workloads if one of their query handlers raises.

In a user's simulation, that error is just the query's answer: generated queries have random
arguments, which a handler may rightly reject. Our handlers never reject a query, and a query that
fails leaves no answer for the checkers to compare.
"""

from attrs import evolve

from flowactor.simulation.coverage import QUERY_RAISED
from flowactor.simulation.outcome import Failure, Outcome


def with_strict_queries(outcome: Outcome) -> Outcome:
    """The same outcome, but with a failure if a query handler has raised an exception."""
    count = outcome.marks.get(QUERY_RAISED)
    if outcome.failure is not None or not count:
        return outcome
    message = f"{count} of the queries got QueryFailed: the timeline shows which"
    return evolve(outcome, failure=Failure("QueryFailed", message, outcome.virtual_seconds))
