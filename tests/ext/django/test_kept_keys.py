"""An operator's retry of a task can keep its idempotency key."""

import flowactor as fa
from flowactor.ext.django.framework import task
from tests.ext.django.test_task_options import node_with, stack

__all__ = ["stack"]

KEYS = []


@task
def charge_without_answer(cents):
    KEYS.append(fa.step_info().idempotency_key)
    raise TimeoutError(cents)


def test_a_retried_task_keeps_its_key(stack, caplog):
    """Without the option, it gets a new key and a warning."""
    KEYS.clear()
    node = node_with(stack, {})
    result = charge_without_answer.enqueue(450)
    node.run(10)
    for keys in ("keep", "keep", None):
        assert "idempotency key" not in caplog.text
        node.client.get_handle(result.id).fork(keys=keys)
        node.run(10)
    assert [key == KEYS[0] for key in KEYS] == [True, True, True, False]
    assert "new idempotency keys" in caplog.text
