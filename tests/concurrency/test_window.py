"""``Window``: work is admitted in order of arrival, within a total size."""

from functools import partial

import trio

from flowactor.concurrency.window import Window


def test_work_is_admitted_in_order():
    """Small work does not overtake large work, and work larger than the window runs alone."""
    window, admitted = Window(10), []
    sizes = {"a": 6, "huge": 50, "b": 1, "c": 1}
    entered = [
        window.enter(key, size, partial(admitted.append, key)) for key, size in sizes.items()
    ]
    assert entered == [True, False, False, False]
    window.leave("a")
    assert admitted == ["huge"]
    window.leave("huge")
    assert admitted == ["huge", "b", "c"]
    assert (window.size, window.waiting, window.waiting_size) == (2, 0, 0)


async def test_work_that_gives_up_makes_room(autojump_clock):
    """When the first in the queue leaves at its deadline, the next one is admitted if it fits."""
    window = Window(10)
    assert window.try_enter("a", 6)
    assert not await window.wait_to_enter("b", 6, trio.current_time() + 1)
    assert not window.enter("c", 1, lambda: None)
    window.leave("b")
    assert (window.size, window.waiting) == (7, 0)
