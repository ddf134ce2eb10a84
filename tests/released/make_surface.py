"""Pins the surface of this code in ``surface/VERSION``. It is a step of ``release.py``."""

import json
import os
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from flowactor.cli import main
from tests.processes.nodes import NodeProcess
from tests.released.surface import command_line, describe, http_api, plugin, session, stored, web

WIDTH = 100


def text_of(value: Any, indent: str = "", used: int = 0) -> str:
    """JSON with as much on a line as fits."""
    flat = json.dumps(value, ensure_ascii=False)
    if not isinstance(value, dict | list) or len(indent) + used + len(flat) < WIDTH:
        return flat
    inner = indent + " "
    if isinstance(value, list):
        parts = [text_of(each, inner) for each in value]
    else:
        names = {name: f"{json.dumps(name)}: " for name in value}
        parts = [names[name] + text_of(value[name], inner, len(names[name])) for name in value]
    opening, closing = "[]" if isinstance(value, list) else "{}"
    return f"{opening}\n{inner}" + f",\n{inner}".join(parts) + f"\n{indent}{closing}"


def play_later(command: str, address: str) -> session.Record:
    """Play a command when the runs have done everything that the previous command caused."""
    time.sleep(1)
    return session.play(command, address)


def ask_later(node: NodeProcess, request: str) -> session.Record:
    """The same for a request of the HTTP API."""
    time.sleep(1)
    return http_api.play(node, request)


def take_integrations() -> Iterator[tuple[str, Any]]:
    import django
    from django.conf import settings

    settings.configure(INSTALLED_APPS=["flowactor.ext.django"])
    django.setup()
    results = (*describe.RESULTS, "flowactor.ext")
    yield "integrations", describe.describe(describe.wanted_of_integrations(), results)
    yield "tables", {"sqlalchemy": stored.sqlalchemy_tables(), "django": stored.django_tables()}
    yield "django_settings", stored.django_settings()


def take() -> Iterator[tuple[str, Any]]:
    """Yield the name and the contents of each file."""
    surface = describe.describe(describe.wanted(), describe.RESULTS)
    surface["modules"]["pytest"] = plugin.describe()
    yield "python", surface
    yield "command_line", command_line.describe(main)
    yield "web", web.describe()
    yield "worker_protocol", stored.worker_messages()
    yield from take_integrations()
    yield "class_names", stored.class_names()
    os.environ["PYTHONHASHSEED"] = "0"
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        session.unpack(folder)
        os.chdir(folder)
        sys.path.insert(0, name)
        with session.two_nodes(folder) as (first, _):
            cluster = [session.play(command, first.address) for command in session.CLUSTER]
            cluster.append(session.end_of(first))
        with session.office_node(folder) as node:
            office = [play_later(command, node.address) for command in session.OFFICE]
            office += [*web.probes(node), session.end_of(node)]
        alone = [session.play(command) for command in session.ALONE]
        demo = [session.play(command) for command in session.DEMO]
        (folder / "later").mkdir()
        os.chdir(folder / "later")
        with session.office_node(folder / "later", "--api") as node:
            operations = [play_later(command, node.address) for command in session.OPERATIONS]
            requests = [ask_later(node, request) for request in http_api.REQUESTS]
            session.report_an_outbox(node)
            repairs = [play_later(command, node.address) for command in session.REPAIRS]
            keyed = [ask_later(node, request) for request in http_api.KEYED_REQUESTS]
            limits = [play_later(command, node.address) for command in session.LIMITS]
            decisions = [play_later(command, node.address) for command in session.DECISIONS]
            schedules = [play_later(command, node.address) for command in session.SCHEDULES]
            answers = {"requests": requests, "keyed": keyed}
            yield "http_api", {"operations": http_api.operations(node), **answers}
    parts = {"cluster": cluster, "office": office, "alone": alone, "demo": demo}
    parts |= {"operations": operations, "repairs": repairs, "limits": limits}
    yield "outputs", parts | {"decisions": decisions, "schedules": schedules}


def pin(version: str) -> None:
    folder = Path(__file__).parent / "surface" / version
    folder.mkdir(exist_ok=True)
    for name, value in take():
        (folder / f"{name}.json").write_text(text_of(value) + "\n")


if __name__ == "__main__":
    pin(sys.argv[1])
