"""Generates the reference from the code: every name in ``__all__`` of the public modules, the
classes that their signatures mention, and every command. A new name or command needs no edit here.

It also turns inline code such as ``fa.step`` or ``flowactor show`` into a link to the reference.
"""

import inspect
import re
import typing
from collections.abc import Iterator
from contextlib import suppress
from copy import copy
from enum import Enum
from importlib import import_module

import attrs
import click
from docutils import nodes
from plain_markdown import DOCS, heading, write_pages
from sphinx.application import Sphinx
from sphinx.util.nodes import make_refnode

import flowactor
from flowactor.cli import main
from flowactor.client.queues import Queues
from flowactor.client.schedules import Schedules
from flowactor.observability.events import ObservedEvent

DEFAULT_TOPIC = "Workflows and steps"
TOPICS = {
    DEFAULT_TOPIC: (),
    "Nodes": ("flowactor.node", "flowactor.local"),
    "Clients": ("flowactor.client.", "flowactor.cluster.", "flowactor.machine."),
}
"""The pages of the top-level names, with the modules whose names they show."""

MODULES = ("errors", "flows", "sync", "testing", "web", "metrics")
INTEGRATIONS = ("ext.sqlalchemy", "ext.django", "ext.pydantic_ai", "ext.langgraph")
"""Importing these needs the extra ``integration-tests``."""
INTERNAL = {"errors.by_code", "web.bind_dashboard", "web.bind_metrics", "metrics.NodeMetrics"}
"""Names that these modules export only for other parts of flowactor."""

RESULT_MODULES = (
    "flowactor.client.",
    "flowactor.protocol.",
    "flowactor.machine.failures",
    "flowactor.workflow.messaging.children",
    "flowactor.workflow.engine.scheduler",
    "flowactor.workflow.starting.",
)
"""Where the classes are that users receive from the API. Classes elsewhere are internal."""

FOREIGN_BASES = "object, int, str, tuple, dict, RuleBasedStateMachine"
"""Methods that a public class inherits from these classes are not shown."""

COMMON_OPTIONS = ("--connect", "--tls", "--token", "--json")

ALL_EVENTS = re.compile(
    r" \| ".join(rf"[~\w.]*\b{event.__name__}" for event in typing.get_args(ObservedEvent))
)
"""The union of all events as autodoc writes it, which fills a screen."""


def entry(module: str, name: str) -> str:
    """The autodoc directive for one name."""
    value = getattr(import_module(module), name)
    if inspect.isclass(value):
        kind, option = "class", f":inherited-members: {FOREIGN_BASES}"
        if issubclass(value, BaseException):
            kind, option = "exception", ":show-inheritance:"
        elif issubclass(value, Enum) or typing.is_typeddict(value):
            option = ":undoc-members:"
        elif module.startswith("flowactor.ext."):  # the other library documents its base classes
            option = ":show-inheritance:"
        return f".. auto{kind}:: {module}.{name}\n   :members:\n   {option}\n\n"
    if inspect.isroutine(value):
        return f".. autofunction:: {module}.{name}\n\n"
    return f".. autodata:: {module}.{name}\n   :no-value:\n\n"


def classes_in(annotation: object) -> Iterator[type]:
    origin = typing.get_origin(annotation) or annotation
    if inspect.isclass(origin) and origin.__module__.startswith(RESULT_MODULES):
        yield origin
    arguments = typing.get_args(annotation)
    if len(arguments) <= 3:  # longer unions are the records of the engine
        for argument in arguments:
            yield from classes_in(argument)


def mentioned_by(value: object) -> Iterator[type]:
    """The classes that a function returns or takes as keyword options, and the same for the
    methods of a class. For a result type, also the classes of its fields.
    """
    if inspect.isfunction(value := inspect.unwrap(value)):
        for function in typing.get_overloads(value) or [value]:
            with suppress(NameError):  # a name that is imported only for the type checker
                for name, hint in typing.get_type_hints(function).items():
                    if name == "return" or typing.get_origin(hint) is typing.Unpack:
                        yield from classes_in(hint)
    elif inspect.isclass(value):
        for name, member in inspect.getmembers(value):
            if not name.startswith("_") and inspect.getdoc(member):
                yield from mentioned_by(getattr(member, "fget", member))


def supporting_classes(public: list[object]) -> list[type]:
    """The classes that users receive but never import, such as the result of ``describe``."""
    found: list[type] = []
    pending = [mentioned for value in public for mentioned in mentioned_by(value)]
    pending += [Queues, Schedules]  # attributes of a client, which no signature mentions
    while pending:
        cls = pending.pop()
        if cls not in found and not any(cls is value for value in public):
            found.append(cls)
            if attrs.has(cls):
                for field in attrs.fields(cls):
                    pending += classes_in(field.type)
            else:
                pending += mentioned_by(cls)
    return sorted(found, key=lambda cls: cls.__name__)


def api_pages() -> dict[str, str]:
    """The text of each page, by its title."""
    pages = dict.fromkeys(TOPICS, "")
    public = []
    for name in sorted(flowactor.__all__, key=str.lower):
        value = getattr(flowactor, name)
        home = getattr(value, "__module__", "")
        if not inspect.ismodule(value) and home != "flowactor.errors":
            topic = next((each for each in TOPICS if home.startswith(TOPICS[each])), DEFAULT_TOPIC)
            pages[topic] += entry("flowactor", name)
        public.append(value)
    supporting = supporting_classes(public)
    for short in (*MODULES, *INTEGRATIONS):
        module = import_module(f"flowactor.{short}")
        names = [name for name in module.__all__ if f"{short}.{name}" not in INTERNAL]
        entries = [entry(module.__name__, name) for name in sorted(names, key=str.lower)]
        pages[module.__name__] = f".. automodule:: {module.__name__}\n\n" + "".join(entries)
    pages["Results and options"] = (
        "The classes that the public API returns or takes as keyword options. You use their"
        " attributes and methods, but do not import them: their modules may change.\n\n"
    ) + "".join(entry(cls.__module__, cls.__name__) for cls in supporting)
    return pages


def escaped(text: str | None) -> str:
    """A help text as reStructuredText, in which stars and backticks would be markup."""
    return re.sub(r"([*`|]|_\b)", r"\\\1", text or "")


def documented(command: click.Command) -> click.Command:
    """A copy of the command for the site. It lists the common options in one line."""
    if isinstance(command, click.Group):
        context = click.Context(command)
        names = command.list_commands(context)
        commands = {name: documented(command.get_command(context, name)) for name in names}
        return click.Group(command.name, commands, help=escaped(command.help))
    parameters = [copy(parameter) for parameter in command.params]
    for parameter in parameters:
        if isinstance(parameter, click.Option):
            parameter.help = escaped(parameter.help)
    epilog = escaped(command.epilog)
    own = [parameter for parameter in parameters if parameter.opts[0] not in COMMON_OPTIONS]
    if len(parameters) - len(own) == len(COMMON_OPTIONS):
        parameters = own
        epilog = f":doc:`Common options </reference/cli>`: {', '.join(COMMON_OPTIONS)}.\n\n{epilog}"
    return click.Command(command.name, params=parameters, help=escaped(command.help), epilog=epilog)


COMMANDS = documented(main)


def commands_page() -> str:
    return heading("All commands") + (
        "This page is generated from ``--help``. :doc:`/reference/cli` explains the common options"
        " and the exit codes, and :doc:`/reference/output` describes what the commands print.\n\n"
        f".. click:: {__name__}:COMMANDS\n   :prog: flowactor\n   :nested: full\n"
    )


def write_reference(_: Sphinx) -> None:
    pages = {
        f"{number:02}-{re.sub(r'[^a-z]+', '-', title.lower())}": heading(title) + text
        for number, (title, text) in enumerate(api_pages().items(), 1)
    }
    write_pages(DOCS / "_generated" / "api", pages)
    write_pages(DOCS / "_generated", {"commands": commands_page()})


def drop_arguments(_app: Sphinx, _context: click.Context, lines: list[str]) -> None:
    """Arguments have no help text of their own, and the usage line already shows them."""
    lines.clear()


def shorten_signature(*arguments: typing.Any) -> tuple[str, str] | None:
    """Call the union of all events by its name."""
    *_, signature, result = arguments
    if signature and ALL_EVENTS.search(signature):
        return ALL_EVENTS.sub("ObservedEvent", signature), result
    return None


def shorten_attribute_types(*arguments: typing.Any) -> None:
    """Do the same in the types that Napoleon has added to the attributes in a docstring."""
    *_, lines = arguments
    lines[:] = [ALL_EVENTS.sub("ObservedEvent", line) for line in lines]


def link_names(app: Sphinx, doctree: nodes.document, docname: str) -> None:
    """Link inline code that names something in the reference."""
    objects = app.env.domains["py"].objects
    for literal in list(doctree.findall(nodes.literal)):
        if isinstance(literal.parent, nodes.reference | nodes.title):
            continue
        name = re.fullmatch(
            r"@?(?:fa\.|flowactor\.|(?=[A-Z]))([\w.]+)(?:\(.*\))?", literal.astext()
        )
        if name is None:
            continue
        target = objects.get(f"flowactor.{name[1]}") or objects.get(f"flowactor.errors.{name[1]}")
        if target and not docname.startswith("internals/"):
            link = make_refnode(app.builder, docname, target.docname, target.node_id, [])
            literal.replace_self(link)
            link.append(literal)


def setup(app: Sphinx) -> dict[str, bool]:
    app.connect("builder-inited", write_reference)
    app.connect("sphinx-click-process-arguments", drop_arguments)
    app.connect("autodoc-process-signature", shorten_signature)
    app.connect("autodoc-process-docstring", shorten_attribute_types)
    app.connect("doctree-resolved", link_names)
    return {"parallel_read_safe": True}
