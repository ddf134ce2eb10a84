"""A few seeds of each generator. Their modules say how to run more."""

import textwrap

import pytest
import trio
from trio.testing import MockClock

from tests.workflow.generated import edited_programs, plain_cleanup, plain_python


@pytest.mark.parametrize("seeds", [range(4), pytest.param(range(4, 50), marks=pytest.mark.long)])
def test_workflow_code_means_what_it_means_in_python(seeds, tmp_path):
    """A run, a query and a validator compute what plain Python does, with sets in order."""
    for seed in seeds:
        plain_python.check(seed, tmp_path)


@pytest.mark.long
def test_an_edited_program_has_the_same_state_or_is_parked(tmp_path):
    """The check before the deploy predicts which. Harmless edits park nothing, and advice works."""
    outcomes = trio.run(edited_programs.deploy, range(50), tmp_path)
    assert min(outcomes["parked"], outcomes["harmless"], outcomes["freed"]) >= 8


@pytest.mark.parametrize("seeds", [range(2), pytest.param(range(2, 9), marks=pytest.mark.long)])
def test_cleanup_has_the_same_effects_as_under_asyncio(seeds, tmp_path):
    """This holds for a cancellation, a deadline and a run's timeout at every ``await``."""
    counts = []
    for seed in seeds:
        clock = MockClock(autojump_threshold=0) if seed % 5 == 3 else None
        counts.append(plain_cleanup.check(seed, tmp_path, clock))
    total, to_the_end = map(sum, zip(*counts, strict=True))
    assert to_the_end > total / 2


EXAMPLES = {
    "recovered": (
        """
        try:
            await lib.sleep(5)
        except asyncio.CancelledError:
            pass
        await lib.do("charge", 1)
        """,
        ["charge begins", "charge ends"],
        [],
    ),
    "interrupted twice": (
        """
        async with lib.move_on_after(0.5), holding(lib, "release", 1):
            await lib.sleep(5)
        """,
        ["release begins"],
        ["release begins", "release ends"],
    ),
    "waits": (
        """
        try:
            await lib.sleep(5)
        finally:
            await lib.sleep(5)
            await lib.do("poll", 1)
        """,
        ["poll begins", "poll ends"],
        [],
    ),
    "time limit": (
        """
        async with holding(lib, "release", 61):
            await lib.sleep(5)
        """,
        ["release begins", "release ends"],
        ["release begins"],
    ),
}


@pytest.mark.parametrize("name", plain_cleanup.DIFFERENCES)
def test_an_intended_difference_from_asyncio(name, tmp_path):
    """Each listed difference exists. The program is cancelled after a second."""
    body, under_asyncio, in_a_workflow = EXAMPLES[name]
    with plain_cleanup.loaded(textwrap.dedent(body), tmp_path, "example") as program:
        assert [what for _, what in plain_cleanup.Plain().run(program, 1).effects] == under_asyncio
        assert [what for _, what in plain_cleanup.driven("example", cancel=1)] == in_a_workflow
