"""A few seeds of each generator. Their modules say how to run more."""

import pytest
import trio

from tests.workflow.generated import edited_programs, plain_python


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
