"""Stored values name their classes, so released classes keep their stored names when they move."""

from pathlib import Path

import pytest

import flowactor.flows
import flowactor.sync
import flowactor.testing
from flowactor.codec.payloads.types import find_imported, type_name
from flowactor.workflow.engine.errors.library_errors import NotStored
from flowactor.workflow.engine.errors.shown_parts import ShownValue
from tests.released.moved_classes_app import app
from tests.released.releases import versions_from
from tests.released.surface import stored, value_classes
from tests.released.surface.integrations import RELEASES, pinned

DATA = Path(__file__).parent / "data"


def test_released_classes_keep_their_stored_names():
    """Each class that the API of 0.2.0 returns is found and written under its name of then."""
    for name in flowactor.testing.__all__:  # some of its modules are imported on first use
        getattr(flowactor.testing, name)
    names = (DATA / "class_names.txt").read_text().split()
    changed = [name for name in names if type_name(find_imported(name)) != name]
    assert not changed, "add these to flowactor/codec/moved_classes.py"


@pytest.mark.parametrize("release", RELEASES)
def test_the_classes_of_later_releases_keep_their_stored_names(release):
    """So does each class that they export or return. ``tests/ext`` checks the rest."""
    names = pinned(release, "class_names")
    changed = stored.renamed(name for name in names if not name.startswith("flowactor.ext."))
    assert not changed, "add these to flowactor/codec/moved_classes.py"


@pytest.mark.long
@pytest.mark.parametrize("release", versions_from("0.1.0"))
def test_classes_that_are_stored_as_values_keep_their_fields(release):
    """No field is lost or renamed without a declaration. ``tests/ext`` checks the integrations."""
    assert not list(value_classes.breaks(release, "flowactor"))


def test_a_history_with_moved_classes_replays():
    """A run of 0.2.0 that passed classes which have since moved to its steps still replays."""
    flowactor.testing.assert_replays(app, DATA / "moved_classes.jsonl")


def test_the_stand_ins_inside_errors_keep_their_stored_names():
    """Workflow code finds them in the arguments of an error, and can pass them to a step."""
    assert type_name(ShownValue) == "flowactor.workflow.engine.shown_parts.ShownValue"
    assert type_name(NotStored) == "flowactor.workflow.engine.library_errors.NotStored"
