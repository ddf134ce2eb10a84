"""The list of soak tests matches the tests."""

import re
import subprocess
from pathlib import Path

from tests import soak

TESTS = Path(__file__).parents[1]


def test_each_line_names_a_test():
    """Otherwise a slow test would return to every CI run when it is renamed."""
    named = {tuple(line.lstrip("!").partition("[")[0].split("::")) for line in soak.LINES}
    missing = [
        (file, test)
        for file, test in sorted(named)
        if not (TESTS / file).exists() or f"def {test}(" not in (TESTS / file).read_text()
    ]
    assert missing == []


def test_the_tests_that_ci_names_exist():
    """Otherwise a renamed test would be noticed only by the next soak."""
    named = re.findall(r"(?m)^ +tests/(\S+\.py)::(\w+)$", (TESTS.parent / ".ci/run").read_text())
    assert named
    assert [test for file, test in named if f"def {test}(" not in (TESTS / file).read_text()] == []


def test_an_excepted_case_runs_every_time():
    """The other cases of its test do not, and a test with a longer name is not affected."""
    kept = next(line[1:] for line in soak.LINES if line.startswith("!"))
    test = kept.partition("[")[0]
    assert not soak.is_soak(f"tests/{kept}")
    assert soak.is_soak(f"tests/{test}[another case]")
    assert not soak.is_soak(f"tests/{test}_again")


def test_the_tutorial_is_tested_in_every_run():
    """It is what a new user tries first."""
    assert [line for line in soak.LINES if "tutorial" in line or "first_steps" in line] == []


def test_each_test_is_in_exactly_one_part():
    """This holds for any number of parts, in whichever order a process has collected the tests."""
    tests = sorted(soak.WHOLE_TESTS)
    for count in (1, 7, 60):
        parts = [soak.part_of(tests[:: (-1) ** n], n, count) for n in range(1, count + 1)]
        assert sorted(test for part in parts for test in part) == tests


def test_ci_lists_its_stages_and_refuses_others():
    """A misspelled stage must not pass by doing nothing."""
    script = TESTS.parent / ".ci" / "run"
    stages = subprocess.check_output([script, "--list"], text=True).split()
    assert {"quick", "readme", "slice", "mutants", "soak-tests-1", "soak-mutants-1"} < set(stages)
    refused = subprocess.run([script, "readme", "soak"], capture_output=True, check=False)
    assert refused.returncode == 2
    assert b"unknown stage 'soak'" in refused.stderr
