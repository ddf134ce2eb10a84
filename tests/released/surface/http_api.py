"""The HTTP API of the app in ``office.py.txt``: what it accepts, and the form of its answers."""

import json
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

from tests.processes.nodes import NodeProcess
from tests.released.surface import session
from tests.released.surface.session import Record

REQUESTS = """
POST /workflows/Approval/start?id=web {"item": "tea"}
POST /workflows/Approval/start?id=web {"item": "tea"}
POST /workflows/Approval/start?id=web {"item": "jam"}
POST /workflows/Approval/start {"item": 5}
POST /workflows/Nothing/start {}
GET /run?id=web
GET /runs?q=type%3DApproval&limit=1
POST /promises/wrong true
POST /run/pause?id=web {"reason": "lunch"}
POST /run/resume?id=web {}
POST /run/cancel?id=web {}
GET /workflows/Approval/result?id=web&wait=20
POST /workflows/Parent/start?id=parent {}
POST /workflows/Parent/updates/add?id=parent {"number": 2}
POST /workflows/Parent/updates/add?id=parent {"number": -1}
POST /workflows/Parent/signals/poke?id=parent {}
GET /workflows/Parent/result?id=parent&wait=0
GET /workflows/Report/result?id=done
GET /workflows/Report/result?id=nobody
POST /actors/Counter/updates/add?id=b {"number": 1}
POST /actors/Counter/queries/value?id=b {}
""".strip().splitlines()
"""The method, the path below ``/api``, and the body. They follow ``session.OPERATIONS``."""

KEYED_REQUESTS = """
POST /workflows/Approval/start#first {"item": "tea"}
POST /workflows/Approval/start#first { "item":"tea" }
POST /workflows/Approval/start#first {"item": "jam"}
POST /actors/Counter/updates/add?id=b#first {"number": 1}
POST /actors/Counter/updates/add?id=b#first {"number": 2}
POST /workflows/Parent/signals/poke?id=parent#first {}
GET /run?id=denied
""".strip().splitlines()
"""What is new in version 0.4.0. The ``Idempotency-Key`` follows the ``#``. These requests follow
``session.REPAIRS``.
"""


def _ask(node: NodeProcess, request: str) -> tuple[int, str]:
    method, path, *body = request.split(" ", 2)
    with closing(HTTPConnection(node.ready["web"], timeout=30)) as connection:
        headers = {"Content-Type": "application/json"} if body else {}
        path, _, key = path.partition("#")
        headers |= {"Idempotency-Key": key} if key else {}
        connection.request(method, f"/api{path}", "".join(body) or None, headers)
        answer = connection.getresponse()
        return answer.status, answer.read().decode()


def play(node: NodeProcess, request: str) -> Record:
    """Send a request. Returns its status and the form of its answer."""
    status, text = _ask(node, request)
    return {"command": request, "code": status, "stdout": session.form_of_lines(text), "stderr": {}}


def broken(records: Iterable[Sequence[Record]], node: NodeProcess) -> Iterator[str]:
    """Send the requests in order, and compare each answer with the records of the releases. Reads
    are repeated until the runs catch up.
    """
    for olds in records:
        (request,) = {old["command"] for old in olds}
        for _ in range(500 if request.startswith("GET") else 1):
            new = play(node, request)
            if not (worse := [each for old in olds for each in session.breaks(old, new)]):
                break
        yield from worse


def operations(node: NodeProcess) -> dict[str, Any]:
    """What generated clients depend on, from the OpenAPI document."""
    paths = json.loads(_ask(node, "GET /openapi.json")[1])["paths"]
    return {
        f"{method.upper()} {path}": {
            "id": operation["operationId"],
            "statuses": sorted(operation["responses"]),
            "parameters": {
                f"{each['in']} {each['name']}": each.get("required", False)
                for each in operation.get("parameters", ())
            },
        }
        for path, methods in paths.items()
        for method, operation in methods.items()
    }


def operation_breaks(old: dict[str, Any], new: dict[str, Any]) -> Iterator[str]:
    """The calls of a generated client that would no longer work."""
    for name, was in old.items():
        if (now := new.get(name)) is None or now["id"] != was["id"]:
            yield f"the operation {name} is gone, or is no longer called {was['id']}"
            continue
        for part in ("statuses", "parameters"):
            yield from (f"{name} has lost {x}" for x in was[part] if x not in now[part])
        for parameter, is_required in now["parameters"].items():
            if is_required and not was["parameters"].get(parameter):
                yield f"{name} now requires {parameter}"
