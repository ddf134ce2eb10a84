"""Pins the surface of the latest release: ``python -m tests.released.make_surface``.

It refuses to run with any other code, because what it writes is a promise.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from flowactor.cli import main
from tests.processes.nodes import NodeProcess
from tests.released.surface import command_line, describe, http_api, plugin, session, stored, web

RELEASED = "50379094"
HERE = Path(__file__).parent / "surface" / RELEASED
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


def write(name: str, value: Any) -> None:
    (HERE / f"{name}.json").write_text(text_of(value) + "\n")


def play_later(command: str, address: str) -> session.Record:
    """Play a command when the runs have done everything that the previous command caused."""
    time.sleep(1)
    return session.play(command, address)


def ask_later(node: NodeProcess, request: str) -> session.Record:
    """The same for a request of the HTTP API."""
    time.sleep(1)
    return http_api.play(node, request)


def take_integrations() -> None:
    import django
    from django.conf import settings

    settings.configure(INSTALLED_APPS=["flowactor.ext.django"])
    django.setup()
    results = (*describe.RESULTS, "flowactor.ext")
    write("integrations", describe.describe(describe.wanted_of_integrations(), results))
    write("tables", {"sqlalchemy": stored.sqlalchemy_tables(), "django": stored.django_tables()})
    write("django_settings", stored.django_settings())


def take() -> None:
    subprocess.run(
        ["git", "diff", "--exit-code", "--stat", RELEASED, "--", "flowactor"], check=True
    )
    surface = describe.describe(describe.wanted(), describe.RESULTS)
    surface["modules"]["pytest"] = plugin.describe()
    write("python", surface)
    write("command_line", command_line.describe(main))
    write("web", web.describe())
    write("worker_protocol", stored.worker_messages())
    take_integrations()
    write("class_names", stored.class_names())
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
            answers = {"requests": requests, "keyed": keyed}
            write("http_api", {"operations": http_api.operations(node), **answers})
    parts = {"cluster": cluster, "office": office, "alone": alone, "demo": demo}
    parts |= {"operations": operations, "repairs": repairs, "limits": limits}
    write("outputs", parts | {"decisions": decisions})


if __name__ == "__main__":
    take()
