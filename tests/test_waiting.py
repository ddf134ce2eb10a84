"""The helpers with which all other tests poll."""

import pytest
import trio

from tests.waiting import until, until_async


def answers(*values):
    """Return a function that returns or raises these values in turn."""
    left = iter(values)

    def ask():
        if isinstance(value := next(left), Exception):
            raise value
        return value

    return ask


def test_until_returns_the_first_true_value():
    """It asks again after a false value or a tolerated error, but not after another error."""
    assert until(answers(0, KeyError(), "found"), interval=0, tolerated=(KeyError,)) == "found"
    with pytest.raises(KeyError):
        until(answers(KeyError(), "found"))


def test_until_fails_at_its_deadline():
    """The failure has the description, and the last tolerated error as its cause."""
    with pytest.raises(AssertionError, match="within 0 s: the log") as caught:
        until(answers(KeyError()), lambda: "the log", seconds=0, tolerated=(KeyError,))
    assert isinstance(caught.value.__cause__, KeyError)


async def test_until_async_awaits_its_condition(autojump_clock):
    """A coroutine does not count as a true value, and an accepted value may be false."""
    ask = answers(2, KeyError(), 0)

    async def count():
        return ask()

    assert await until_async(count, tolerated=(KeyError,), accepts=lambda left: not left) == 0


@pytest.mark.parametrize("condition", [bool, trio.sleep_forever])
async def test_until_async_fails_at_its_deadline(autojump_clock, condition):
    """It also interrupts a condition that never returns."""
    with pytest.raises(AssertionError, match="within 5 s: the end"):
        await until_async(condition, "the end", seconds=5, interval=1)
    assert trio.current_time() == 5
