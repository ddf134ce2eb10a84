"""A session at the command line: what each command prints, in which form, and how it ends.

The form of JSON is told by its paths: ``runs[].status`` is ``text`` in each of the ``runs``. ``*``
stands for keys that are data.
"""

import json
import re
import shlex
import socket
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import trio
from click.testing import CliRunner

import flowactor as fa
from flowactor.cli import main
from flowactor.extending import OutboxReport, report_outbox
from tests.processes.nodes import NodeProcess

Form = dict[str, str]
Record = dict[str, Any]

PROGRAMS = Path(__file__).parents[1] / "programs"
OFFICE_APP = Path(__file__).parent / "office.py.txt"
KINDS = {bool: "truth", int: "whole", float: "number", str: "text", type(None): "null"}
DATA = ("marks", "waiting_at", "failed_with")
"""Objects whose keys are data, though they are words."""

CLUSTER = """
groups settings group_size_max=7 balanced=0 --json
groups settings --json
start ProcessOrder '{"item": "tea", "amount": 5}' --id done --json
start ProcessOrder '{"item": "tea", "amount": 5}' --id done --wait
start ProcessOrder '{"item": "tea", "amount": 5}' --id done --wait --json
start ProcessOrder '{"item": "tea", "amount": -5}' --id failed --wait --json
start ProcessOrder '{"item": "tea", "amount": -5}' --id failed --wait
start ProcessOrder '[{"item": "tea", "amount": 6}, true]' --id waits --run-timeout 9000 --version 1
start Deliver '[{"item": "tea", "amount": 7}]' --id stuck
events stuck --limit 6 --json
events waits --limit 6 --json
events done --json
events --limit 3 --json
list --json
list --status completed --type ProcessOrder --limit 1 --offset 0 --json
show done --json
show failed --json
show waits --json
show stuck --limit 0 --json
query waits current_note
query waits current_note --json
signal waits add_note '" soon"' --json
result waits --timeout 20 --json
result done
result failed --json
result stuck --timeout 0 --json
cancel stuck --reason enough --json
result stuck --json
start Deliver '[{"item": "tea", "amount": 8}]' --id ended
terminate ended --reason 'no use' --json
result ended --json
resume ended --json
start Nothing 1 --json
start ProcessOrder 1 --json
start ProcessOrder '{"item": "tea", "amount": 6}' --id done --json
start ProcessOrder not-json
result nobody --json
result
frobnicate
status --json
members list --json
members promote 2 --json
members demote 2 --json
members unpin 2 --json
members transfer 2 --group 1 --json
members promote 9 --json
groups list --json
groups move 1 --slots 0-9,512 --workflow done --json
groups split 1 --json
groups abort 99 --json
groups drain 2 --wait --timeout 30 --json
members remove 2 --group 1 --json
members add 2 --group 1 --json
members remove 2 --wait --timeout 30 --json
export done
export --all --status completed --folder exported --json
export failed -o failed.history.jsonl --json
replay exported --app desk:app --json
replay exported failed.history.jsonl --app desk:changed --json
node --listen 127.0.0.1:0 --data first --app desk:app --json
""".strip().splitlines()
"""Asked of two nodes, one after the other."""

ALONE = """
simulate desk:till --input 5 --seeds 3 --faults crash --json
simulate desk:till --input 5 --seed 1 --json
simulate desk:till --input 5 --seeds 3 --invariant desk:never_counted --shrink 5 --json
simulate desk:till --input 5 --exhaustive owner-crash --invariant desk:counted_once --json
simulate desk:till --input 5 --exhaustive partition --invariant desk:never_counted --json
simulate desk:till --input '"much"' --json
node --listen 127.0.0.1:0 --data unused --app nothing:app --bootstrap --json
node --listen 127.0.0.1:0 --data unused
""".strip().splitlines()
"""Need no node."""

DEMO = ("demo --orders 3 --json",)

BUSY = ("status", "members list", "groups list")
"""Ask all nodes and wait for a second: of one that is late they tell less."""


OFFICE = """
cert authority ca --json
cert node node-1 --host localhost --json
cert client alice --role operator --type Approval --json
cert show node-1 alice --json
cert renew alice --json
cert browser alice --json
cert revoke alice --json
cert token bob --role reader --json
health --connect $FLOWACTOR_CONNECT --ready --json
start Approval '"tea"' --id asks --attribute tenant=acme --retention 7d --json
show asks --json
resolve {promises.0.token} true --json
result asks --json
start Approval '"jam"' --id denied --json
show denied --json
reject {promises.0.token} never --json
result denied --json
stream asks progress --json
list 'type=Approval tenant=acme' --json
list type=Approval --limit 1 --json
list --count --json
start Parent --id parent --json
show parent --json
update parent add 2 --id first --json
update parent add '[-1]' --json
pause parent --reason lunch --json
show parent --json
resume parent --json
signal-all type=Parent poke --yes --json
bulk {operation} --json
versions --json
check office:app --json
check office:changed --json
start Flaky --id flaky --json
list --failing --json
retry-now flaky --json
terminate --where type=Flaky --yes --json
start Flaky --id later --delay 9000 --json
show later --json
fork denied --id again --json
show again --json
export asks -o asks.history.jsonl --json
delete asks --json
delete parent --json
import asks.history.jsonl --json
start Diamond 1 --id diamond --wait --json
show diamond --graph --json
update Counter/a add 1 --json
signal Counter/a wait --json
show Counter/a --json
skip Counter/a --reason stuck --json
query Counter/a value --json
queues pause line --note closed --json
start Flaky --id queued --queue line --key a --priority 1 --json
show queued --json
queues list --json
queues change line --concurrency 2 --rate 5/1m --json
queues resume line --json
debounce Report --id typing --quiet 9000 --json
schedules put yearly Report --cron '0 0 1 1 *' --timezone Europe/Paris --json
schedules trigger yearly --json
schedules backfill yearly 2024-06-01 2025-06-01 --json
schedules pause yearly --note holiday --json
schedules show yearly --json
schedules list --json
schedules resume yearly --json
schedules delete yearly --json
schedules show yearly --json
""".strip().splitlines()
"""The commands that are new in 0.2.0, asked of one node. ``{path}`` is a value from the JSON
that the previous command printed.
"""

OPERATIONS = """
level hold --json
level release --json
status --json
workers --json
keys add ring first --json
keys add ring second --json
keys use ring second --json
keys list ring --json
keys import copy ring --json
keys remove ring first --yes --json
start Approval '"tea"' --id asks --json
start Report --id done --wait --json
update Counter/a add 1 --json
redeliver Counter/a --json
discard Counter/a --json
backup create backups --json
backup create backups --keep 1 --dry-run --json
backup list backups --json
backup verify backups --json
backup restore backups --data restored --listen 127.0.0.1:7499 --json
backup verify nowhere --json
""".strip().splitlines()
"""The commands that are new in 0.3.0, asked of a node like that of ``OFFICE``."""

REPAIRS = """
start Approval '"jam"' --id denied --json
show denied --json
reject {promises.0.token} never --json
result denied --json
retry denied --id again --json
show denied --json
list status=failed --json
backup create backups --blobs blobs --take-over-blobs --json
status --json
""".strip().splitlines()
"""What is new in version 0.4.0. These follow ``OPERATIONS`` and ``report_an_outbox``."""

LIMITS = """
queues change line --rate-per-key 5/1s --json
queues change line --key acme --per-key 3 --rate-per-key 50/1s --json
queues keys line --prefix ac --limit 5 --json
queues resume line --key acme --json
queues reset line --key acme --json
schedules put acme.trial Report --every 1d --since 2040-12-24 --runs 3 --skip 2040-12-25 --json
schedules put acme.offer Report --every 1d --until 2040-12-24 --json
schedules list --prefix acme. --json
groups settings failures=1 --json
status --json
""".strip().splitlines()
"""What is new in version 0.5.0. These follow ``REPAIRS``."""

DECISIONS = """
start Approval '"figs"' --id refused --json
show refused --json
reject {promises.0.token} never --json
result refused --json
retry refused --id third --matching arguments --json
reuse third --call ask --remaining --json
rerun --where type=Approval --yes --json
start Flaky --id failing --json
list --failing --json
status --json
queues pause line --json
start Flaky --id behind --queue line --key acme --json
show behind --json
queues keys line --json
""".strip().splitlines()
"""What is new in version 0.6.0. These follow ``LIMITS``."""

SCHEDULES = """
schedules stop-backfill acme.offer --json
schedules reset acme.offer --json
""".strip().splitlines()
"""What is new in version 0.10.0. These follow ``DECISIONS``."""

READING = ("health", "list", "show", "queues list", "schedules show", "schedules list", "versions")
"""Commands that change nothing, so they can be repeated until the runs have got far enough."""

_last_output = [""]
"""What the previous command printed."""


def unpack(folder: Path) -> None:
    """Put the frozen programs where they can run."""
    for file in PROGRAMS.rglob("*.*"):
        place = folder / file.relative_to(PROGRAMS)
        place.parent.mkdir(exist_ok=True)
        place.with_name(place.name.removesuffix(".txt")).write_bytes(file.read_bytes())


def play(command: str, address: str = "") -> Record:
    """Run a command in this process. Returns its exit code and the form of its output.

    Without an address the command gets a reserved one, where nothing listens.
    """
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        environment = {"FLOWACTOR_CONNECT": address or f"127.0.0.1:{reserved.getsockname()[1]}"}
        line = command.replace("$FLOWACTOR_CONNECT", environment["FLOWACTOR_CONNECT"])
        words = shlex.split(re.sub(r"\{([\w.]+)\}", _printed_before, line))
        ended = CliRunner().invoke(main, words, env=environment)
    _last_output[0] = ended.stdout
    return {
        "command": command,
        "code": ended.exit_code,
        "stdout": form_of_lines(ended.stdout),
        "stderr": form_of_lines(ended.stderr),
    }


def _printed_before(path: re.Match[str]) -> str:
    value = json.loads(_last_output[0])
    for key in path[1].split("."):
        value = value[int(key) if key.isdecimal() else key]
    return shlex.quote(value)


@contextmanager
def office_node(folder: Path, *more: str) -> Iterator[NodeProcess]:
    """One node process with a dashboard, and with the app that ``OFFICE`` uses."""
    (folder / "office.py").write_bytes(OFFICE_APP.read_bytes())
    options = ["--listen", "127.0.0.1:0", "--data", "office", "--app", "office:app", "--bootstrap"]
    options += ["--web", "127.0.0.1:0", "--metrics", "127.0.0.1:0", *more]
    node = NodeProcess(options, folder / "office.log", cwd=folder)
    try:
        node.start()
        yield node
    finally:
        node.close()


@contextmanager
def two_nodes(folder: Path) -> Iterator[list[NodeProcess]]:
    """Two node processes, both in the first group."""
    nodes: list[NodeProcess] = []
    try:
        for name in ("first", "second"):
            way = ["--join", nodes[0].address] if nodes else ["--bootstrap"]
            options = ["--listen", "127.0.0.1:0", "--data", name, "--app", "desk:app", *way]
            nodes.append(NodeProcess(options, folder / f"{name}.log", cwd=folder))
            nodes[-1].start()
        environment = {"FLOWACTOR_CONNECT": nodes[0].address}
        voters: list[int] = []
        while voters != [1, 2]:
            shown = CliRunner().invoke(main, ["groups", "list", "--json"], env=environment)
            voters = json.loads(shown.stdout)["placements"][0]["voters"]
        yield nodes
    finally:
        for node in nodes:
            node.close()


def report_an_outbox(node: NodeProcess) -> None:
    """Do what a relay does, so that ``status`` has an outbox to show."""

    async def report() -> None:
        async with fa.connect(node.address) as client:
            now = time.time()
            await report_outbox(client, "shop", OutboxReport(2, now - 1, 1, "NotFound"), now)

    trio.run(report)


def end_of(node: NodeProcess) -> Record:
    """Stop a node; tell the form of what it printed from its start."""
    ready = form_of_lines(json.dumps(node.ready))
    code = node.stop()
    log = form_of_lines(node.log_text())
    assert isinstance(log, dict)
    common = {path: log.get(path, "") for path in ("", "time", "level", "event")}
    return {"command": "node --json", "code": code, "stdout": ready, "stderr": common}


def form_of_lines(text: str) -> Form | str:
    """The form of JSON, one document or one to a line, or that it is text for people."""
    try:
        documents = [json.loads(line) for line in text.splitlines()]
    except ValueError:
        return "for people"
    form: dict[str, set[str]] = {}
    for document in documents:
        # Rows of an exported history are records, whose form tests of the codec pin.
        _add(form, "", [] if isinstance(document, list) else document)
    return {path: " or ".join(sorted(kinds)) for path, kinds in form.items()}


def _add(form: dict[str, set[str]], path: str, value: Any) -> None:
    kind = "list" if isinstance(value, list) else "object"
    form.setdefault(path, set()).add(KINDS.get(type(value), kind))
    if isinstance(value, list):
        for inner in value:
            _add(form, f"{path}[]", inner)
    if isinstance(value, dict):
        is_data = path.rpartition(".")[2] in DATA or all(key.isdecimal() for key in value)
        for key, inner in value.items():
            _add(form, f"{path}.{'*' if is_data else key}".lstrip("."), inner)


def breaks(old: Record, new: Record) -> Iterator[str]:
    """What a script that runs the command, and reads what it prints, would stumble over."""
    where = f"breaks scripts: `flowactor {old['command']}`"
    if old["code"] != new["code"]:
        yield f"{where} ended with code {old['code']}, and ends with {new['code']}"
    for stream in ("stdout", "stderr"):
        was, now = old[stream], new[stream]
        if isinstance(was, str):
            continue  # text for people may change
        if isinstance(now, str):
            yield f"{where} printed JSON on {stream}, and prints text"
            continue
        yield from (f"{where}, {stream}: {what}" for what in _form_breaks(was, now))


def _form_breaks(old: Mapping[str, str], new: Mapping[str, str]) -> Iterator[str]:
    for path, kinds in old.items():
        if path not in new:
            yield f"`{path}` is gone"
            continue
        known = set(kinds.split(" or "))
        if "number" in known:
            known.add("whole")
        if strange := set(new[path].split(" or ")) - known:
            yield f"`{path}` was {kinds}, and is {' or '.join(sorted(strange))}"
