"""Reads soak.txt, the list of tests that only ``.ci/run --soak`` runs."""

from pathlib import Path

LINES = [
    line
    for line in Path(__file__).with_name("soak.txt").read_text().splitlines()
    if line and not line.startswith("#")
]
WHOLE_TESTS = frozenset(line for line in LINES if "[" not in line)
CASES = tuple(line for line in LINES if "[" in line)


def is_soak(nodeid):
    name = nodeid.removeprefix("tests/")
    listed = name.partition("[")[0] in WHOLE_TESTS or name.startswith(CASES)
    return listed and f"!{name}" not in CASES
