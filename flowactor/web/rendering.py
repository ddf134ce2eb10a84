"""The dashboard's templates and static files, which a process loads once."""

import shlex
from hashlib import blake2b
from pathlib import Path
from threading import Event
from typing import Final

import jinja2
from starlette.responses import Response

from flowactor.client.queue_lines import queue_search
from flowactor.machine.forks.decisions import doubtful_call
from flowactor.web import texts
from flowactor.web.task_rows import task_search

TEMPLATES: Final = jinja2.Environment(
    loader=jinja2.FileSystemLoader(Path(__file__).parent / "templates"),
    autoescape=True,
    undefined=jinja2.StrictUndefined,
    trim_blocks=True,
    lstrip_blocks=True,
    auto_reload=False,
)
TEMPLATES.filters |= {**texts.FILTERS, "doubtful_call": doubtful_call, "shell_word": shlex.quote}
TEMPLATES.globals["queue_search"] = queue_search
TEMPLATES.globals["task_search"] = task_search
RUN_PAGE_COMPILED: Final = Event()
_TYPES: Final = {".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}


def compile_run_page() -> None:
    """Compile the templates of a run's page ahead of its first visit, which would take five times
    as long otherwise. Call this after the first page, so that an unused dashboard costs nothing.
    """
    for name in TEMPLATES.list_templates():
        if name in {"run.html", "groups.html"} or name.startswith("panels/"):
            TEMPLATES.get_template(name)
    RUN_PAGE_COMPILED.set()


class Assets:
    """The stylesheet, the script and the icon. Their addresses contain a digest, so browsers keep
    them until they change.
    """

    def __init__(self, folder: Path) -> None:
        self._files: Final = {
            path.name: path.read_bytes() for path in folder.iterdir() if path.suffix in _TYPES
        }

    def path(self, name: str) -> str:
        """The path of a file within the site."""
        digest = blake2b(self._files[name], digest_size=6).hexdigest()
        return f"/static/{digest}/{name}"

    def answer(self, name: str) -> Response:
        """The file itself."""
        if name not in self._files:
            return Response("no such file", 404, media_type="text/plain")
        return Response(
            self._files[name],
            media_type=_TYPES[Path(name).suffix],
            headers={"cache-control": "public, max-age=31536000, immutable"},
        )
