"""Every rule that the project cites by name is defined in ``docs/internals/rules.md``."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
FOLDERS = ("flowactor", "simulations", "tests", "docs")
DEFINED = re.findall(
    r"^\| `(\w+)` \|", (ROOT / "docs/internals/rules.md").read_text(), re.MULTILINE
)
NAME = r"[a-z0-9]+(?:_[a-z0-9]+)+"
CITATION = re.compile(rf"(?<![\w*])\*({NAME})\*(?![\w*])|(?:\(|# )rules?\s+({NAME})\b")
"""A name in italics, or a bare one after the word "rule" in parentheses or in a comment."""


def cited(text: str) -> set[str]:
    return {italic or bare for italic, bare in CITATION.findall(text)}


@pytest.mark.long
def test_every_cited_rule_is_defined():
    """No comment, docstring or page cites a rule that the table lacks."""
    paths = [
        path
        for folder in FOLDERS
        for path in (ROOT / folder).rglob("*")
        if path.suffix in {".py", ".md"} and path != Path(__file__)
    ]
    places = {name: path.name for path in paths for name in cited(path.read_text())}
    assert len(places) > 30
    assert {name: place for name, place in places.items() if name not in DEFINED} == {}


@pytest.mark.long
def test_the_table_has_the_rules_of_the_mutants():
    """The table defines exactly the rules that the mutants break, each of them once."""
    from simulations.mutants import RULES

    assert sorted(DEFINED) == sorted(RULES)


def test_citations_are_recognized():
    """The search finds each way of citing a rule, and leaves Python's stars alone."""
    text = "(rules *a_b* and\n*c_d*), (rule e_f)  # rule g_h: so"
    assert cited(text) == {"a_b", "c_d", "e_f", "g_h"}
    assert cited("f(*some_args, **more_args); x = a*b_c*d; a rule such_as this") == set()
