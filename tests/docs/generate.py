"""Writes the tables of the manual that come from the code: events, metrics, JSON keys and options.

Run ``python -m tests.docs.generate`` after changing one of those. A page asks for a table with the
comments ``<!-- generated: KIND ARGUMENT -->`` and ``<!-- end -->``, which readers do not see.
"""

import re
from collections.abc import Iterable
from pathlib import Path

import attrs
import click

from flowactor.cli.demo.command import DemoSummary
from flowactor.cli.exit_codes import Exit
from flowactor.cli.main import main
from flowactor.metrics import catalog
from flowactor.observability.event_log import EVENT_LEVELS
from flowactor.observability.events import ObservedEvent
from flowactor.placement.settings import AUTOMATIC, Settings
from flowactor.protocol.event_kinds import EventKind
from tests.docs import docstrings, json_keys
from tests.docs.blocks import PAGES

REGION = re.compile(r"(?ms)^(<!-- generated: (\S+) ?([\w ]*) -->\n).*?^(<!-- end -->)$")


def table(columns: str, rows: Iterable[Iterable[str]]) -> str:
    head = columns.split(", ")
    lines = [head, ["---"] * len(head), *rows]
    cells = ([cell.replace("|", r"\|") for cell in line] for line in lines)
    return "".join(f"| {' | '.join(line)} |\n" for line in cells)


def code(*names: str) -> str:
    return ", ".join(f"`{name}`" for name in names)


def attributes(cls: type) -> dict[tuple[str, ...], str]:
    """The meanings of all fields of a class."""
    explained = docstrings.entries(cls, "Attributes")
    different = attrs.fields_dict(cls).keys() ^ {name for names in explained for name in names}
    assert not different, f"the docstring of {cls.__name__} is wrong about {different}"
    return explained


def log_events(level: str) -> str:
    events = [each for each in ObservedEvent.__args__ if EVENT_LEVELS.get(each, "info") == level]
    rows = [
        (code(each.__name__), docstrings.summary(each), code(*attrs.fields_dict(each)))
        for each in events
    ]
    return table("event, meaning, fields", sorted(rows))


def history_events(_: str) -> str:
    meanings = docstrings.of_members(EventKind)
    return table("event, meaning", [(code(kind), meanings[kind.name]) for kind in EventKind])


def metrics(topic: str) -> str:
    rows = [
        (code(each.name), each.kind, code(*each.labels), each.help)
        for each in getattr(catalog, topic.upper())
    ]
    return table("metric, type, labels, meaning", rows)


def keys(name: str) -> str:
    rows = attributes(DemoSummary).items() if name == "demo" else json_keys.rows(name)
    return table("key, meaning", [(code(*names), text) for names, text in rows])


def options(name: str) -> str:
    """The options of a command, as ``--help`` shows them."""
    command = main.get_command(click.Context(main), name)
    context = click.Context(command)
    rows = []
    for option in command.params:
        if record := option.get_help_record(context):
            usage, text = record
            rows.append((code(usage), re.sub(r"(?<![\w-])--[a-z-]+", r"`\g<0>`", text)))
    return table("option, meaning", [(usage, " ".join(text.split())) for usage, text in rows])


def exit_codes(_: str) -> str:
    meanings = docstrings.of_members(Exit)
    return table("code, meaning", [(str(each.value), meanings[each.name]) for each in Exit])


def cluster_settings(_: str) -> str:
    rows = []
    for (name,), text in attributes(Settings).items():
        default = getattr(Settings(), name)
        rows.append((code(name), "`auto`" if default == AUTOMATIC else str(int(default)), text))
    return table("setting, default, meaning", rows)


TABLES = {
    "log-events": log_events,
    "history-events": history_events,
    "metrics": metrics,
    "keys": keys,
    "options": options,
    "exit-codes": exit_codes,
    "cluster-settings": cluster_settings,
}


def with_tables(text: str) -> str:
    """The page with today's tables between its comments."""
    return REGION.sub(lambda found: f"{found[1]}\n{TABLES[found[2]](found[3])}\n{found[4]}", text)


def stale_pages() -> dict[Path, str]:
    """The pages whose tables differ from the code, with the text that they should have."""
    texts = {page: page.read_text() for page in PAGES}
    return {page: new for page, old in texts.items() if (new := with_tables(old)) != old}


if __name__ == "__main__":
    for path, content in stale_pages().items():
        path.write_text(content)
