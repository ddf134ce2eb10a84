"""What a node serves over HTTP, as plain data: routes, metrics, and the JSON of the probes."""

from collections.abc import Iterator
from http.client import HTTPConnection
from typing import Any

from flowactor.metrics.catalog import CATALOG
from flowactor.metrics.routes import routes
from flowactor.web.routes import PAGES
from tests.metrics.scraping import labels_of
from tests.processes.nodes import NodeProcess
from tests.released.surface.session import Record, form_of_lines

Document = dict[str, dict[str, Any]]


def describe() -> Document:
    """Each route with the role that it needs, and each metric with its kind and labels."""
    pages = {f"{page.method} {page.path}": page.needs and page.needs.value for page in PAGES}
    return {
        "route": pages | {f"GET {route.path}": None for route in routes(None)},
        "metric": {name: [each.kind, *labels_of(name)] for name, each in CATALOG.items()},
    }


def breaks(old: Document, new: Document) -> Iterator[str]:
    """The links, queries and alerts that would no longer work."""
    for kind, entries in old.items():
        for name, was in entries.items():
            if name not in new[kind]:
                yield f"the {kind} {name} is gone"
            elif new[kind][name] != was:
                yield f"the {kind} {name} was {was} and is {new[kind][name]}"


def probes(node: NodeProcess) -> Iterator[Record]:
    """The status and the form of the answers of ``/health`` and ``/ready``."""
    for path in ("/health", "/ready"):
        connection = HTTPConnection(node.ready["metrics"].removeprefix("http://"), timeout=30)
        try:
            connection.request("GET", path)
            answer = connection.getresponse()
            form = form_of_lines(answer.read().decode())
        finally:
            connection.close()
        yield {"command": f"GET {path}", "code": answer.status, "stdout": form, "stderr": {}}
