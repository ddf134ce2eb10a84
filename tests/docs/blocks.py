"""Extracts the Python examples from the pages of the docs.

- ``python`` blocks form the page's program, in order. Tests run it.
- A ``py`` block that starts with ``# name.py`` is a file that the reader saves under that name.
- A ``py`` block that equals a file of ``docs/examples`` is tested there.
- Any other ``py`` block continues the page's program. It is type-checked, but not run.

Each line keeps the number that it has in the page, so errors point to the right place.
"""

import re
from collections import defaultdict
from pathlib import Path

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
PAGES = [ROOT / "README.md", *sorted(DOCS.rglob("*.md"))]
INTEGRATION_PAGES = [page for page in PAGES if page.parent == DOCS / "integrations"]
"""Their programs need other libraries, so ``tests/ext`` runs them."""
BLOCK = re.compile(r"^```(python|py)\n(.*?)^```$", re.DOTALL | re.MULTILINE)
FILE_NAME = re.compile(r"# (\w+\.py)\b")
PROGRAM = "program.py"


def name(page, root=ROOT):
    return page.relative_to(root).as_posix()


def files_of(page, *, fragments=False):
    """The page's files by name. With ``fragments``, the program includes blocks that cannot run."""
    text = page.read_text()
    files = defaultdict(str)
    for block in BLOCK.finditer(text):
        language, code = block.groups()
        named = FILE_NAME.match(code) if language == "py" else None
        if language == "py" and not named and (not fragments or is_example_file(code, page)):
            continue
        file = named[1] if named else PROGRAM
        blank_lines = text.count("\n", 0, block.start(2)) - files[file].count("\n")
        files[file] += "\n" * blank_lines + code
    return dict(files)


def is_example_file(code, page):
    """The page may belong to the manual of a release, which has its own examples."""
    docs = next((each for each in page.parents if each.name == "docs"), page.parent / "docs")
    return any(code == path.read_text() for path in (docs / "examples").rglob("*.py"))


def save_files(page, folder):
    for file, code in files_of(page).items():
        (folder / file).write_text(code)
