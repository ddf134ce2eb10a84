"""Steps in unit tests, and mistakes with what they report."""

import pytest

import flowactor as fa
from flowactor.testing import step_attempt

rows, other = fa.Stream("rows", tuple[str, int]), fa.Stream("other", int)


@fa.step(heartbeat=5)
def copy(count: int) -> int:
    fa.heartbeat()
    for row in range(fa.last_heartbeat(int) or 0, count):
        rows.send((fa.resources(str), row))
        fa.heartbeat(row + 1)
    return fa.step_info().attempt


async def test_a_step_is_called_without_a_run():
    """It continues from the given heartbeat. Outside the block, the error names the block."""
    with step_attempt(attempt=2, last_heartbeat=3, resources="db") as attempt:
        assert await copy(5) == 2
    assert attempt.sent(rows) == [("db", 3), ("db", 4)]
    assert attempt.sent(other) == []
    assert attempt.heartbeats(int) == [None, 4, 5]
    with pytest.raises(fa.WorkflowMisuse, match=r"flowactor\.testing\.step_attempt"):
        copy.function(5)


@pytest.mark.parametrize(
    ("call", "name"), [(other.send, "Stream.send"), (fa.heartbeat, "fa.heartbeat")]
)
async def test_a_needless_await_is_explained(call, name):
    """Also once Python has specialised the call."""
    with step_attempt():
        for number in range(100):
            assert call(number) is None
            with pytest.raises(TypeError, match=f"{name} does not wait: call it without await"):
                await call(number)


async def test_a_call_among_unpacked_arguments_is_not_taken_for_an_awaited_one():
    """Python makes these calls within the instruction that calls the awaited function."""

    async def count(*results):
        return len(results)

    with step_attempt():
        assert await count(*map(other.send, [1, 2])) == 2
