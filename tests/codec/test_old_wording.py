"""Messages that nodes and replays compare change their wording only at a level."""

import re
from pathlib import Path

import pytest

import flowactor as fa
from flowactor.codec.old_wording import OLD_PHRASES
from flowactor.levels import PLAIN_WORDING
from tests.workflow.driver import Driver


@fa.workflow(version=1)
class Catching:
    async def run(self) -> str:
        try:
            fa.set_attributes(**{"1": 1})
        except fa.InvalidInput as error:
            return str(error)
        return ""


@pytest.mark.parametrize(
    ("level", "start"),
    [
        (PLAIN_WORDING - 1, "'1' is no name for an attribute: use"),
        (PLAIN_WORDING, "'1' is not a valid attribute name: use"),
    ],
)
def test_a_run_keeps_the_wording_of_its_level(level, start):
    """A run that has recorded an error's message still replays after an upgrade."""
    driver = Driver(Catching, level=level)
    driver.run()
    assert driver.result().startswith(start)


def test_every_phrase_has_its_old_form():
    """A phrase without a row would fail only when its error is raised."""
    sources = (path.read_text() for path in Path(fa.__file__).parent.rglob("*.py"))
    used = {phrase for text in sources for phrase in re.findall(r"worded\('([^']+)'", text)}
    assert used == OLD_PHRASES.keys()
