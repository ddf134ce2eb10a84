"""The view that queries and validators get copies only what they read."""

import copy

import pytest
from attrs import asdict, define

from flowactor.errors import ReadOnlyViolation
from flowactor.workflow.engine import read_only
from flowactor.workflow.engine.read_only import read_only_view


class Heavy:
    copies = 0

    def __deepcopy__(self, memo: dict) -> "Heavy":
        self.copies += 1
        return Heavy()


class State:
    stage = "of the class"

    def __init__(self) -> None:
        self.stage, self.heavy, self.flat = "packed", Heavy(), [1, 2]
        self.nested = {"same": self.flat}


@define
class Slotted:
    items: list[int]


def test_only_what_is_read_is_copied():
    """Each attribute once; shared parts stay shared. Nothing outlives the view."""
    state = State()
    with read_only_view(state, "query q") as view:
        assert (view.stage, state.heavy.copies) == ("packed", 0)
        assert view.flat is view.nested["same"] is not state.flat
        assert view.heavy is view.heavy
    assert state.heavy.copies == 1
    key = id(view)
    del view
    assert key not in read_only._COPIES


@pytest.mark.parametrize("whole", [vars, lambda view: vars(copy.copy(view))])
def test_the_whole_object_can_be_read(whole):
    """Code that lists the attributes finds all of them."""
    with read_only_view(State(), "query q") as view:
        assert list(whole(view)) == ["stage", "heavy", "flat", "nested"]


def test_a_view_can_be_the_answer():
    """It is encoded after the query."""
    with read_only_view(Slotted([1]), "query q") as view:
        pass
    assert asdict(view) == {"items": [1]}


@pytest.mark.parametrize("part", [lambda view: view.flat, lambda view: view.nested["same"]])
def test_a_change_in_place_is_refused(part):
    """The run does not see it."""
    state = State()
    with pytest.raises(ReadOnlyViolation), read_only_view(state, "query q") as view:
        part(view).append(3)
    assert state.flat == [1, 2]
