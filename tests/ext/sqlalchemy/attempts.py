"""Runs one attempt of a step without a node."""

from flowactor.testing import step_attempt


def attempt(step, *args, key="a", number=1):
    with step_attempt(attempt=number, idempotency_key=key):
        return step(*args)
