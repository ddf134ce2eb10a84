"""Helpers for tests of messages that travel between groups."""

from flowactor.identity import slot_of


async def drained(c):
    """Wait until no group has a row in its outbox."""

    def is_empty():
        groups = [each.group for n in c.running for each in c.node(n)._assembly.runtimes.values()]
        return not any(group.machine.outbox.lanes for group in groups)

    await c.until(is_empty, "all messages are acknowledged")


def name_in(c, group):
    slots = c.node(1).controller.topology.slots
    return next(name for name in "abcdefghijklmnop" if slots[slot_of(name)] == group)
