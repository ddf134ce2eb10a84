"""freezegun and time-machine do not stall a node."""

import pytest

pytestmark = [pytest.mark.processes, pytest.mark.timeout(300)]


def test_tools_that_move_the_clock(crash_test):
    """Each tool, before and after the start of the node, in plain and async tests."""
    result = crash_test(app="clocks", plugins=["asyncio", "trio"])
    assert (len(result.names), result.failed) == (20, {}), result.output


def test_frozen_time_under_the_flag(crash_test):
    """The crash test measures its own time limits in real time."""
    result = crash_test("--crash-test", "-k", "after and past", app="clocks")
    assert (len(result.names), result.failed) == (2, {}), result.output
