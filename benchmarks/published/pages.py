"""Finds and replaces the published tables in the README and the manual.

A table stands between the comments ``<!-- table: NAME -->`` and ``<!-- end -->``.
"""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SECTION = re.compile(r"<!-- table: (?P<name>[\w-]+) -->\n(?P<text>.*?)<!-- end -->", re.DOTALL)


def sections() -> list[tuple[Path, re.Match[str]]]:
    pages = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
    return [(page, found) for page in pages for found in SECTION.finditer(page.read_text())]


def find(name: str) -> tuple[Path, re.Match[str]]:
    places = [(page, found) for page, found in sections() if found["name"] == name]
    if len(places) != 1:
        raise SystemExit(f"'<!-- table: {name} -->' must occur once, not {len(places)} times")
    return places[0]


def read(name: str) -> str:
    return find(name)[1]["text"].strip()


def write(name: str, text: str) -> None:
    page, found = find(name)
    start, end = found.span("text")
    page.write_text(f"{found.string[:start]}\n{text}\n\n{found.string[end:]}")
