"""Compares the fields of our own classes that are stored as values with those of a release.

Unlike a record, a value is stored with the names of its fields. That applies to the classes that
the API returns, which programs can pass to a step. It also applies to the private classes of the
code that runs on top of the engine, such as the result of a ``fa.compute`` in an integration.

Nothing in the source shows that a private class is stored. So every class of that code counts as
stored unless ``NEVER_STORED`` lists it. The released fields are read from the release's archive.
"""

import ast
import enum
import json
import re
import tarfile
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from importlib import import_module
from pathlib import Path

from flowactor.codec.changes.classes import Names, match_names, names_of
from flowactor.codec.moved_classes import CURRENT_NAMES
from flowactor.codec.payloads.fields import field_names, layout_of
from flowactor.codec.payloads.types import find_imported, is_fielded
from tests.released.releases import archive_of

ON_TOP_OF_THE_ENGINE = re.compile(
    r"flowactor\.(ext|extending|library|client\.(bulk_run|scheduled_backups|backups\.scheduled))\b"
)
HAS_FIELDS = re.compile(r"\b(dataclass|frozen|define|actor|NamedTuple|TypedDict|\w*Enum|\w*Flag)\b")

NEVER_STORED = frozenset(
    {
        "ext.agent_deps.DepsSnapshot",
        "ext.agent_deps.Snapshot",
        "ext.django.conf.ByQueue",
        "ext.django.conf.Config",
        "ext.django.jobs.Progress",
        "ext.langgraph.retries._Caller",
        "ext.outbox.Refusal",
        "ext.outbox.StepRow",
        "ext.outbox.delivery.Batch",
        "ext.outbox.delivery.Outcome",
        "ext.outbox.journal.Entry",
        "ext.outbox.journal.Span",
        "ext.outbox.pruning._Step",
        "ext.outbox.reading.Pending",
        "ext.outbox.reading._Predecessors",
        "ext.outbox.relay.State",
        "ext.pydantic_ai._AgentRun",
        "ext.pydantic_ai._Runs",
        "ext.pydantic_ai._WorkflowStep",
        "ext.sqlalchemy._Tables",
        "library.due_order.DueOrder",
        "library.flow_context.Places",
        "library.flow_plan.Way",
        "library.graph_nodes.GraphNode",
        "library.graph_nodes.Node",
        "library.graph_workflow.Place",
        "library.pictures.Arrow",
        "library.pictures.Line",
        "library.timetables._Calendar",
        "workflow.starting.calls.Call",  # its result type is a class, which cannot be stored
    }
)
"""Released classes that have changed since, and whose objects exist only in memory."""


def breaks(release: str, package: str) -> Iterator[str]:
    """The stored values of this package that today's classes could not read."""
    for name, stored_fields in released_classes(release).items():
        is_wanted = name.startswith(package) and (".ext." in name) == (".ext." in f"{package}.")
        if is_wanted and name.removeprefix("flowactor.") not in NEVER_STORED:
            yield from class_breaks(name, stored_fields)


def class_breaks(name: str, stored_fields: list[str]) -> Iterator[str]:
    with suppress(ModuleNotFoundError):  # the class may have moved
        import_module(name.rpartition(".")[0])
    if (cls := find_imported(name)) is None:
        yield f"{name} is gone: add it to flowactor/codec/moved_classes.py, or to NEVER_STORED"
        return
    current = list(cls.__members__) if issubclass(cls, enum.Enum) else field_names(cls)
    match = match_names(Names(tuple(stored_fields)), names_of(cls, current or []))
    for field in match.gone:
        yield f"{name} has lost the stored field {field}: declare that with @fa.changed"
    for field in layout_of(cls).fields if is_fielded(cls) else ():
        if field.name in match.new and field.default is None:
            yield f"{name} has the new field {field.name}, which needs a default"


@cache
def released_classes(release: str) -> dict[str, list[str]]:
    """The fields of each class that may be stored, by the class's stored name."""
    listed = Path(__file__).parent / release / "class_names.json"
    stored_names = json.loads(listed.read_text()) if listed.exists() else []
    # The release may have a class that has moved in its first module, or in its present one.
    public = {each: name for name in stored_names for each in (name, CURRENT_NAMES.get(name, name))}
    public_modules = {name.rpartition(".")[0] for name in public}
    found = {}
    with tarfile.open(archive_of(release)) as archive:
        for member in (each for each in archive if each.name.endswith(".py")):
            module = member.name.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
            is_all_stored = ON_TOP_OF_THE_ENGINE.match(module)
            if is_all_stored or module in public_modules:
                for name, fields in fields_in(archive.extractfile(member).read()):
                    if is_all_stored or f"{module}.{name}" in public:
                        found[public.get(f"{module}.{name}", f"{module}.{name}")] = fields
    return found


def fields_in(source: bytes) -> Iterator[tuple[str, list[str]]]:
    """The classes with fields or members that a module defines."""
    for node in ast.parse(source).body:
        if not isinstance(node, ast.ClassDef):
            continue
        kind = " ".join(map(ast.unparse, [*node.decorator_list, *node.bases]))
        if re.search(r"Enum|Flag", kind):
            yield node.name, [x.targets[0].id for x in node.body if isinstance(x, ast.Assign)]
        elif HAS_FIELDS.search(kind):
            annotated = [x for x in node.body if isinstance(x, ast.AnnAssign)]
            fields = [x for x in annotated if "ClassVar" not in ast.unparse(x.annotation)]
            yield node.name, [x.target.id for x in fields]
