"""Runs one attempt of a step with Django's connection handling, without a node."""

import flowactor as fa
from flowactor.ext.django.hook import OwnConnections
from flowactor.testing import step_attempt


def attempt(step, *args, key, number=1):
    hook = OwnConnections()(fa.Invocation("step", "test"))
    with step_attempt(attempt=number, idempotency_key=key), hook:
        return step(*args)
