"""Registries that one thread reads while another adds to them."""

import gc
import sys

from flowactor._support.weak_registry import WeakRegistry
from flowactor.workflow.declarations import declared_as, note_declared


class Member:
    pass


def test_members_may_be_added_during_an_iteration():
    """An iteration sees the members that were there when it began."""
    members = [Member(), Member()]
    registry = WeakRegistry()
    registry.add(members[0])
    seen = []
    for member in registry:
        registry.add(members[1])
        seen.append(member)
    assert seen == members[:1]
    assert list(registry) == members


def test_a_registry_keeps_nothing_alive():
    """A member disappears with its last reference, and when it is discarded."""
    kept, discarded = Member(), Member()
    registry = WeakRegistry()
    for member in (Member(), kept, discarded):
        registry.add(member)
    registry.discard(discarded)
    registry.discard(discarded)
    gc.collect()
    assert list(registry) == [kept]


def test_a_function_may_be_declared_while_its_namesakes_are_read():
    """A profile function takes the place of another thread, which may get its turn at any call."""
    functions = []

    def declare(*_event):
        functions.append(Member())
        note_declared("raced", 1, functions[-1], "shop")

    declare()
    profile = sys.getprofile()
    sys.setprofile(declare)
    try:
        declared = list(declared_as("raced"))
    finally:
        sys.setprofile(profile)
    assert declared
    assert declared == functions[: len(declared)]
