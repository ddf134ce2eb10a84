"""``record_tasks`` collects tasks instead of running them."""

import asyncio
from datetime import date

import pytest

import flowactor as fa
from flowactor.testing import record_tasks

DAY = date(2030, 1, 2)
app = fa.App()


@app.task
def remind(days: list[date], *, urgent: bool = False) -> None:
    raise AssertionError((days, urgent))


def test_calls_are_recorded_by_the_names_of_their_parameters(flowactor_recorded_tasks):
    """The arguments are copies, and ``using`` makes no difference."""
    days = [DAY]
    remind.enqueue(days)
    days.clear()
    asyncio.run(remind.using(delay=60).aenqueue(days=days, urgent=True))
    assert flowactor_recorded_tasks == [
        (remind, {"days": [DAY]}),
        (remind, {"days": [], "urgent": True}),
    ]


def test_arguments_are_validated(flowactor_recorded_tasks):
    """A call that would fail in production fails in the test."""
    with pytest.raises(fa.InvalidInput, match="expected date"):
        remind.enqueue(["tomorrow"])
    assert flowactor_recorded_tasks == []


def test_a_recorded_task_has_no_result():
    """Its handle says so, and recording ends with the block."""
    with record_tasks():
        with pytest.raises(fa.WorkflowMisuse, match="does not run"):
            remind.enqueue([]).result()
        with pytest.raises(fa.WorkflowMisuse, match="does not run"):
            asyncio.run(asyncio.run(remind.aenqueue([])).result())
    with pytest.raises(fa.ConfigurationError, match="flowactor_recorded_tasks"):
        remind.enqueue([])
