"""The callbacks through which a group's actor informs the higher layers of the node."""

from collections.abc import Callable

from attrs import define


@define(eq=False)
class GroupCallbacks:
    """The callbacks of a group's actor. They run on the event loop and must not block.

    Attributes:
        notices: called with the notices of applied entries, in order.
        progressed: called after some entries were applied, whether or not they had notices.
        tick: called after each tick was handled.
        leader: called when the known leader or its term changes; there may be no leader.
        restored: called with the old machine after a snapshot replaced it. The skipped entries
            produce no notices.
        is_busy: whether the actors on top have pending work that needs ticks.
        rest_ns: how long it will be until ``is_busy`` becomes true by itself, or None for never.
        closed: called when the replica is removed or the node stops, before its files are closed.
    """

    notices: Callable[..., None] = lambda _: None
    progressed: Callable[[], None] = lambda: None
    tick: Callable[[], None] = lambda: None
    leader: Callable[[], None] = lambda: None
    restored: Callable[..., None] = lambda _: None
    is_busy: Callable[[], bool] = lambda: False
    rest_ns: Callable[[], int | None] = lambda: None
    closed: Callable[[], None] = lambda: None
