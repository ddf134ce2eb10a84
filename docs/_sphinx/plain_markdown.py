"""Turns pages that are written for GitHub into a site, without any Sphinx syntax in them.

- The sidebar comes from the links in ``index.md`` and ``internals/index.md``.
- A link to an example or a deployment file leads to a page that shows the file.
- A link to a file outside ``docs`` is checked, and shown as text.
"""

import re
from functools import cache
from pathlib import Path

from sphinx.application import Sphinx
from sphinx.util import logging

DOCS = Path(__file__).parents[1]
FILE_PAGES = DOCS / "_generated" / "files"
LANGUAGES = {".py": "python", ".yml": "yaml", ".service": "ini", "": "docker"}
"""Files with other suffixes are offered as downloads."""

SUBPAGES = {"reference/api": ["/_generated/api/*"], "reference/cli": ["/_generated/commands"]}
NOT_IN_SIDEBAR = "internals/packages/"
"""The architecture page lists these pages. In the sidebar they would slow down the build a lot."""

LINK = re.compile(r"\[([^\]]*)\]\((\.{0,2}[\w./-]+)\)")
LISTED_PAGE = re.compile(r"^\| \[([^\]]+)\]\(([\w./]+)\.md\)", re.MULTILINE)


@cache
def shown_files() -> list[Path]:
    files = [*(DOCS / "examples").rglob("*"), *(DOCS / "deploy").rglob("*")]
    return [path for path in files if path.is_file() and path.suffix in LANGUAGES]


def write_pages(folder: Path, pages: dict[str, str]) -> None:
    """Make the folder contain exactly these pages. Unchanged pages are not built again."""
    paths = {folder / f"{name}.rst": text for name, text in pages.items()}
    for stale in set(folder.glob("*.rst")) - paths.keys():
        stale.unlink()
    folder.mkdir(parents=True, exist_ok=True)
    for path, text in paths.items():
        if not path.exists() or path.read_text() != text:
            path.write_text(text)


def heading(title: str, underline: str = "=") -> str:
    return f"{title}\n{underline * len(title)}\n\n"


def page_name(file: Path) -> str:
    return "-".join(file.relative_to(DOCS).parts).replace(".", "-")


def write_file_pages(_: Sphinx) -> None:
    pages = {}
    for file in shown_files():
        path = file.relative_to(DOCS).as_posix()
        pages[page_name(file)] = (
            f":orphan:\n\n{heading(path)}:download:`Download this file </{path}>`\n\n"
            f".. literalinclude:: /{path}\n   :language: {LANGUAGES[file.suffix]}\n"
        )
    write_pages(FILE_PAGES, pages)


def toctree(entries: list[str], caption: str = "") -> str:
    options = [":hidden:", ":glob:", *([f":caption: {caption}"] if caption else [])]
    return "\n".join(["", "", "```{toctree}", *options, "", *entries, "```", ""])


def listed_pages(text: str) -> list[str]:
    """The pages in the tables of an index. The sidebar calls them by the same names."""
    return [f"{name} <{page}>" for name, page in LISTED_PAGE.findall(text)]


def sidebar(index: str) -> str:
    """One section of the sidebar for each section of the index, with the pages of its table."""
    sections = [section.split("\n", 1) for section in index.split("\n## ")[1:]]
    listed = {caption: listed_pages(body) for caption, body in sections}
    return "".join(toctree(pages, caption) for caption, pages in listed.items() if pages)


def adapt_page(app: Sphinx, docname: str, source: list[str]) -> None:
    page = Path(app.env.doc2path(docname))
    if page.suffix != ".md":
        return

    def adapt_link(link: re.Match[str]) -> str:
        target = (page.parent / link[2]).resolve()
        if target in shown_files():
            return f"[{link[1]}](/_generated/files/{page_name(target)}.rst)"
        if target.is_relative_to(DOCS):
            return link[0]
        if not target.exists():
            logging.getLogger(__name__).warning("%s does not exist", link[2], location=docname)
        return link[1]

    parts = re.split(r"(?ms)(^ *```.*?^ *```$)", source[0])
    parts[::2] = [LINK.sub(adapt_link, prose) for prose in parts[::2]]
    text = "".join(parts)
    if docname == "index":
        text += sidebar(text)
    elif docname == "internals/index":
        text += toctree(listed_pages(text))
    elif docname in SUBPAGES:
        text += toctree(SUBPAGES[docname])
    elif docname.startswith(NOT_IN_SIDEBAR):
        app.env.metadata[docname]["orphan"] = True
    source[0] = text


def setup(app: Sphinx) -> dict[str, bool]:
    app.connect("builder-inited", write_file_pages)
    app.connect("source-read", adapt_page)
    return {"parallel_read_safe": True}
