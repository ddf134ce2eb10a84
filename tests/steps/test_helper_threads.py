"""Threads that a step starts, such as those that call the progress callback of an upload."""

import contextvars
from concurrent.futures import ThreadPoolExecutor

import pytest

import flowactor as fa
from flowactor.testing import step_attempt


@pytest.mark.parametrize("call", [fa.heartbeat, fa.step_info, lambda: fa.last_heartbeat(int)])
def test_a_helper_thread_is_told_how_to_get_the_context(call):
    """The error names the remedy, and the remedy works."""
    with step_attempt(), ThreadPoolExecutor(1) as pool:
        with pytest.raises(fa.WorkflowMisuse, match=r"A thread .*context\.copy\(\)\.run"):
            pool.submit(call).result()
        context = contextvars.copy_context()
        assert pool.submit(lambda: context.copy().run(call)).exception() is None
