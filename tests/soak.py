"""Reads soak.txt, the list of tests that only the soak runs, and divides tests into parts."""

import argparse
import re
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


def parse_part(text):
    """Convert the value of ``--part`` to the number of the part and the count of parts."""
    found = re.fullmatch(r"(\d+)/(\d+)", text)
    if not found or not 1 <= int(found[1]) <= int(found[2]):
        raise argparse.ArgumentTypeError(f"{text!r} is not a valid part: write 2/5, for example")
    return int(found[1]), int(found[2])


def part_of(nodeids, number, count):
    """Deal the tests out in turn, so that the cases of a slow test are spread over all parts."""
    return set(sorted(nodeids)[number - 1 :: count])
