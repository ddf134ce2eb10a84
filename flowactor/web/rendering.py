"""The dashboard's templates, which a process compiles once."""

from pathlib import Path
from threading import Event
from typing import Final

import jinja2

from flowactor.web import texts

TEMPLATES: Final = jinja2.Environment(
    loader=jinja2.FileSystemLoader(Path(__file__).parent / "templates"),
    autoescape=True,
    undefined=jinja2.StrictUndefined,
    trim_blocks=True,
    lstrip_blocks=True,
    auto_reload=False,
)
TEMPLATES.filters |= texts.FILTERS
RUN_PAGE_COMPILED: Final = Event()


def compile_run_page() -> None:
    """Compile the templates of a run's page ahead of its first visit, which would take five times
    as long otherwise. Call this after the first page, so that an unused dashboard costs nothing.
    """
    for name in TEMPLATES.list_templates():
        if name in {"run.html", "groups.html"} or name.startswith("panels/"):
            TEMPLATES.get_template(name)
    RUN_PAGE_COMPILED.set()
