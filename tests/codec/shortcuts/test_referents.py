"""The shortcuts see into the dicts of objects, which Python 3.13.5 and 3.14.0 hide from ``gc``."""

import pytest

from flowactor.codec.shortcuts import common, copies


class Plain:
    def __init__(self, value):
        self.value = value


@pytest.fixture(autouse=True, params=[common.referents, common._referents_of_copies])
def _each_way(request, monkeypatch):
    for module in (common, copies):
        monkeypatch.setattr(module, "referents", request.param)


def test_the_dict_of_an_object_is_searched():
    """Its lists are parts of the tree, and anything unusual in it is noticed."""
    plain, unusual = Plain([1]), Plain({1})
    assert common.tree_parts([vars(plain)]) == [[{"value": [1]}], {"value": [1]}, [1]]
    assert common.tree_parts([vars(unusual)]) is None
    assert common.tree_parts([{Plain(1): 1}]) is None


def test_a_change_to_the_dict_of_an_object_is_noticed():
    """Otherwise a run would pass the bytes of the earlier value."""
    plain = Plain(1)
    rows = [vars(plain)]
    is_unchanged = copies.snapshot_of(rows, None, for_reader=False).watch(rows)
    assert is_unchanged()
    plain.value = True
    assert not is_unchanged()
