"""The list of soak tests matches the tests."""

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


def test_an_excepted_case_runs_every_time():
    """The other cases of its test do not, and a test with a longer name is not affected."""
    kept = next(line[1:] for line in soak.LINES if line.startswith("!"))
    test = kept.partition("[")[0]
    assert not soak.is_soak(f"tests/{kept}")
    assert soak.is_soak(f"tests/{test}[another case]")
    assert not soak.is_soak(f"tests/{test}_again")
