"""Checks that each term has one definition. Docstrings and comments define a term in italics."""

import re
from collections import defaultdict
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
ITALICS = re.compile(r"(?<![\w*`\\])\*([A-Za-z][A-Za-z-]+(?:\s+[A-Za-z-]+){0,2})\*(?![\w*`])")


def normalized(term: str) -> str:
    return " ".join(term.lower().split()).removesuffix("s")


def terms_in(text: str) -> list[str]:
    return [normalized(term) for term in ITALICS.findall(text)]


def glossary_terms(page: str) -> set[str]:
    """The terms in the first column of the tables, and those that an explanation introduces."""
    cells = re.findall(r"^\| (.+?) \|", page, re.MULTILINE)
    return {normalized(term) for cell in cells for term in cell.split(",")} | {*terms_in(page)}


def repeated_definitions(glossary: str, sources: dict[Path, str]) -> list[str]:
    """The definitions of terms that the glossary, the same package or a parent package defines."""
    in_glossary = glossary_terms(glossary)
    definitions = defaultdict(list)
    for path, text in sources.items():
        for term in terms_in(text):
            definitions[term].append(path)
    repeated = []
    for term, paths in definitions.items():
        for path in paths:
            packages = {folder / "__init__.py" for folder in path.parents}
            visible = [each for each in paths if each.parent == path.parent or each in packages]
            if term in in_glossary or len(visible) > 1:
                repeated.append(f"{path}: {term}")
    return repeated


@pytest.mark.long
def test_each_term_is_defined_once():
    """No docstring or comment defines a term again, whether with the same meaning or another."""
    paths = [*(ROOT / "flowactor").rglob("*.py"), *(ROOT / "simulations").rglob("*.py")]
    sources = {path.relative_to(ROOT): path.read_text() for path in sorted(paths)}
    glossaries = "".join(page.read_text() for page in ROOT.glob("docs/*/glossary.md"))
    assert repeated_definitions(glossaries, sources) == []


@pytest.mark.parametrize(
    ("path", "text", "is_repeated"),
    [
        ("other/a.py", "*Epochs* count owners.", True),
        ("raft/a.py", "A *round* is a number.", True),
        ("raft/inner/a.py", "A *round* is a number.", True),
        ("raft/a.py", "A *ballot*. A *ballot*.", True),
        ("raft/a.py", "A *ballot* has a round. **Epoch** f(*epoch, *round)", False),
    ],
)
def test_a_repeated_definition_is_found(path, text, is_repeated):
    """The check finds a second definition, and accepts a new term or a mere use."""
    sources = {Path("raft/__init__.py"): "Heartbeats have *rounds*.", Path(path): text}
    assert bool(repeated_definitions("| owner, epoch | ... |", sources)) == is_repeated
