"""A task must not wait for another task, which may need its slot or wait for its node's restart."""

import pytest

import flowactor as fa
from flowactor.testing import run_tasks_at_once
from tests.tasks.conftest import running

app = fa.App(queues=[fa.Queue("default", concurrency=1)])


@app.task
def child() -> int:
    return 7


@app.task
def parent() -> int:
    return child.enqueue().result()


@app.task
async def async_parent() -> int:
    return await (await child.aenqueue()).result(timeout=60)


@app.task
def impatient_parent() -> str:
    handle = child.enqueue()
    with pytest.raises(fa.DeadlineExceeded):
        handle.result(timeout=0)
    return handle.id


@pytest.mark.parametrize("task", [parent, async_parent])
def test_a_task_that_waits_for_a_task_fails_instead_of_blocking_its_queue(tmp_path, task):
    """The parent holds the only slot. The error says what to write instead."""
    with running(app, tmp_path):
        with pytest.raises(fa.WorkflowFailed, match=f"{task.name} must not wait .* workflow"):
            task.enqueue().result()
        assert child.enqueue().result() == 7


def test_a_task_may_enqueue_a_task_and_look_at_it(tmp_path):
    """A timeout of 0 does not wait."""
    with running(app, tmp_path) as node:
        assert node.client.get_handle(impatient_parent.enqueue().result()).result() == 7


@pytest.mark.parametrize("task", [parent, async_parent])
def test_the_wait_is_also_refused_when_tasks_run_at_once(task):
    """Otherwise the tests of such a task would pass, and it would fail in production."""
    with run_tasks_at_once(), pytest.raises(fa.WorkflowMisuse, match="must not wait"):
        task.enqueue()
