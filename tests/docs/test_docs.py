"""The documentation is true: its code runs, its links lead somewhere, its commands are real."""

import re
import runpy
import sys
from pathlib import Path

import pytest

from tests.docs.blocks import DOCS, INTEGRATION_PAGES, PAGES, PROGRAM, files_of, name, save_files
from tests.docs.markup import CODE

LINK = re.compile(r"\[[^\]]*\]\(([^)#:]*)(?:#([^)]+))?\)")
FENCED = re.compile(r"^```.*?^```$", re.DOTALL | re.MULTILINE)
HEADING = re.compile(r"^#+ (.+)$", re.MULTILINE)


@pytest.mark.long
@pytest.mark.parametrize(
    "page",
    [page for page in PAGES if PROGRAM in files_of(page) and page not in INTEGRATION_PAGES],
    ids=name,
)
def test_code_of_the_page_runs(page, tmp_path, monkeypatch):
    """The Python blocks of the page, in order and in one file, run without an error."""
    save_files(page, tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    try:
        runpy.run_path(str(tmp_path / PROGRAM), run_name="__main__")
    finally:
        for file in files_of(page):
            sys.modules.pop(file.removesuffix(".py"), None)


def anchors(page: Path) -> set[str]:
    """The anchors of the page's headings, as GitHub makes them."""
    headings = HEADING.findall(FENCED.sub("", page.read_text()))
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", PAGES, ids=name)
def test_links_of_the_page_lead_somewhere(page):
    """Every link to a file of the project names one that exists, and a heading that is in it."""
    broken = []
    for path, anchor in LINK.findall(CODE.sub("", page.read_text())):
        target = page.parent / path if path else page
        if not target.exists() or (anchor and anchor not in anchors(target)):
            broken.append(f"{path}#{anchor}")
    assert broken == []


def test_the_indexes_list_every_page():
    """Each page is in a table of the manual's index or the maintainers' index, from which the site
    makes its sidebar. The architecture page lists the design pages.
    """
    listed = [
        (index.parent / path).resolve()
        for index in (DOCS / "index.md", DOCS / "internals/index.md")
        for path in re.findall(r"^\| \[[^\]]+\]\(([^)]+)\)", index.read_text(), re.MULTILINE)
    ]
    assert {*listed, DOCS / "index.md"} == {*DOCS.glob("*.md"), *DOCS.glob("*/*.md")}


def test_every_example_is_listed():
    """The page of examples links to each Python file in its folder."""
    page = DOCS / "examples/README.md"
    linked = {page.parent / path for path, _ in LINK.findall(page.read_text())}
    files = {
        x for x in page.parent.rglob("*.py") if x.stat().st_size and x.parent.name != "migrations"
    }
    assert files - linked == set()


def test_each_ratio_agrees_with_the_figures_above_it():
    """A reader who divides the two rows gets the same number."""
    page = (DOCS / "comparison.md").read_text().replace(",", "")  # as in 1,220
    rows = [line.split("|")[1:-1] for line in page.splitlines()]
    triples = [rows[n - 2 : n + 1] for n, row in enumerate(rows) if row[:1] == [" **ratio** "]]
    assert triples
    for triple in triples:
        for ours, theirs, ratio in list(zip(*triple, strict=True))[1:]:
            assert float(ratio.split()[0]) == pytest.approx(float(ours) / float(theirs), abs=0.02)
