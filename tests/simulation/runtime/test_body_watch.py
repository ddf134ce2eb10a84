"""Which activations the profile hook watches."""

from datetime import UTC, datetime

import pytest

import flowactor as fa
from flowactor.codec import records
from flowactor.machine.events import RunStarted
from flowactor.simulation.failure import SimulationEscape
from flowactor.simulation.runtime.running import simulate
from flowactor.workflow import Interpreter, RunInfo, definition_of

INFO = RunInfo("id", "run", "Careless", 1, 0)
START = [RunStarted(records.encode_plain([]))]
READS_THE_CLOCK = []


def make_code():
    @fa.workflow
    class Careless:
        async def run(self) -> None:
            if READS_THE_CLOCK:
                datetime.now(UTC)

    return definition_of(Careless)


OWNERS, OTHER = make_code(), make_code()


@pytest.mark.long
@pytest.mark.parametrize(
    ("code", "is_live", "is_watched"),
    [(OWNERS, True, True), (OTHER, False, True), (OWNERS, False, False)],
)
def test_only_repetitions_of_the_owners_code_are_not_watched(code, is_live, is_watched):
    """A new owner is watched, and so is a standby with other code."""

    async def main(_):
        READS_THE_CLOCK.clear()
        owner, second = Interpreter(OWNERS, INFO), Interpreter(code, INFO)
        owner.live, second.live = True, is_live
        commands = owner.activate(0, START).commands
        READS_THE_CLOCK.append(True)
        assert second.activate(0, START, recorded=None if is_live else commands).commands

    if is_watched:
        with pytest.raises(SimulationEscape, match=r"test_body_watch\.py:\d+ calls datetime\.now"):
            simulate(main, seed=1)
    else:
        simulate(main, seed=1)
