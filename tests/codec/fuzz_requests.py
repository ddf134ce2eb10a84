"""Fuzzes Pydantic validation, the dashboard's forms and the worker protocol, with a real node.

    python -m tests.codec.fuzz_requests SEED CASES

Like ``fuzz``, it runs under a cap on memory, and reports each case that takes too long. JSON must
give a value or the typed error, no form may answer 500, and nothing that a worker sends may cause
an internal error or break the page or the stream of its run.
"""

import contextlib
import json
import logging
import random
import re
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from typing import Any

import cbor2
import httpx
import pydantic
import trio

import flowactor as fa
from flowactor.codec import records
from flowactor.codec.json.api import from_api_json
from flowactor.codec.payloads import api as payloads
from flowactor.codec.truncation import shown
from flowactor.limits import LEVEL
from flowactor.machine.failures import Failure, Frame
from flowactor.protocol.workers import Join
from flowactor.transport.hello import Hello, with_facts
from flowactor.transport.link import dial_and_greet
from flowactor.transport.websocket import WebSocketTransport
from tests.codec.fuzz import ATOMS, as_bytes, as_json, cap_memory, made_up
from tests.features.workers.remote import RawWorker
from tests.web.typed_app import Fulfilment, Home, Kennel, Purse, Sale, Tree, assorted

CASE_SECONDS_MAX = 10.0
"""CPU time. Inputs have up to 2 MB, and the slowest case takes about 3 seconds."""
SAME_HASH = 2**61 - 1
LINE = {"sku": "tea", "quantity": 1, "price": "2"}
SALE = {"email": "a@b", "lines": [LINE], "payment": {"kind": "card", "number": "4242"}}
TEXTS = ["", " ", "0", "-1", "1.5", "null", "true", "{", "[]", "\x00", "é\U0001f600", "a" * 3000]
TEXTS += ['"\\ud83d"', '{"\\ud83d": 1}', '{"$type": "\\udfff"}', "9" * 5000, "1e999", "NaN", "٣"]
TEXTS += ["[" * 150 + "]" * 150, "[" * 900 + "]" * 900, "[" * 5000, "0,1,2", "../..", "\r\n"]
TEXTS += ["0001-01-01T00:00", "9999-12-31T23:59", "+23:59", "Europe/Berlin", "999999999999d", "9:3"]


class Left(pydantic.BaseModel):
    inner: "Left | Right | None" = None
    ids: set[int] = set()


class Right(pydantic.BaseModel):
    inner: "Left | Right | None" = None
    stock: dict[int, list[str]] = {}


Left.model_rebuild()
VALID = [
    (Sale, SALE | {"labels": {"a": 1}}),
    (Kennel, {"pets": [{"name": "Tom"}], "stay": "90s"}),
    (list[Home], [{"pet": {"name": "Rex"}, "since": "2030-01-02"}]),
    (Tree, {"children": [{"children": []}]}),
    (Left | Right, {"inner": {"stock": {"1": ["a"]}}, "ids": [1]}),
]


@fa.step(on="gpu", retry=fa.FAIL_ON_ERROR, start_to_close=60)
def render() -> Any:
    raise NotImplementedError


@fa.workflow
async def film() -> Any:
    return await render()


APP = fa.App([Fulfilment, assorted, Purse, film])


def inflated(rng: random.Random, value: Any) -> Any:
    """JSON in which one part is replaced, repeated many times, or nested inside itself."""
    if isinstance(value, dict | list) and value and rng.random() < 0.65:
        key = rng.choice(list(value) if isinstance(value, dict) else range(len(value)))
        copy = value.copy()
        copy[key] = inflated(rng, value[key])
        return copy
    count, item = rng.choice([3, 300, 30_000]), rng.choice([0, "x", {}, [], as_json(made_up(rng))])
    choice = rng.randrange(5)
    if choice == 0:
        return [item] * min(count * 10, 2_000_000 // len(json.dumps(item)))
    if choice == 1:
        return {str(number * SAME_HASH): [] for number in range(count)}
    if choice == 2:
        return [number * SAME_HASH for number in range(count)]
    for _ in range(rng.choice([3, 40]) if choice == 3 else 0):
        item = {"children": [item]} if count == 3 else {"inner": item}
    return item


async def validate_json(rng: random.Random, _node: fa.Node, _http: httpx.AsyncClient) -> str:
    hint, value = rng.choice(VALID)
    text = json.dumps(inflated(rng, value))
    with contextlib.suppress(fa.InvalidInput):
        payloads.encode_exact(from_api_json(payloads.parse_json(text, ""), hint, ""), hint, "")
    await trio.lowlevel.checkpoint()
    return ""


async def send_form(rng: random.Random, _node: fa.Node, http: httpx.AsyncClient) -> str:
    """Fill in a form, and then the form that comes back, which may have further fields."""
    pages = ["/start?type=Assorted", "/start?type=Fulfilment", "/start?type=Assorted&json=1"]
    pages += ["/call?actor=Purse", "/call?id=sale&kind=signal", "/run?id=sale", "/schedules"]
    path, form = rng.choice(pages), {}
    page = await http.get(path)
    for _ in range(3):
        names = re.findall(r'<(?:input|select|textarea)[^>]* name="([^"]+)"', page.text)
        buttons = re.findall(r'<button[^>]* name="(edit)" value="([^"]+)"', page.text)
        names = [*dict.fromkeys(names), "arguments", "name", "action"]
        for name in rng.sample(names, min(len(names), rng.choice([1, 4, 12]))):
            form[name] = rng.choice(rng.choice([TEXTS, ["0", "1", "2"]]))
        sent = form | dict(rng.choice([[], [("edit", "json")], rng.choices(buttons or [("", "")])]))
        page = await http.post(path, data=sent | {"form_token": http.cookies["flowactor_form"]})
        if page.status_code >= 500:
            return f"{path} answered {page.status_code} to {sent!r:.600}"
    return ""


def worker_value(rng: random.Random) -> bytes | str:
    count = rng.choice([3, 3000, 30_000])
    keys = b"".join(cbor2.dumps(number * SAME_HASH) + b"\x00" for number in range(count))
    padded = cbor2.dumps(["x" * 40_000, made_up(rng)])
    choices = [as_bytes(rng, made_up(rng)), padded, b'"' + b"x" * 40_000 + b'"', rng.choice(TEXTS)]
    choices += [b"\xb9" + count.to_bytes(2) + keys, json.dumps(as_json(made_up(rng)))]
    return rng.choice(choices)


def worker_message(rng: random.Random, number: int) -> tuple[Any, ...]:
    value, atom = worker_value(rng), rng.choice(ATOMS)
    details = value if isinstance(value, bytes) else b""
    failure = records.to_plain(Failure("builtins.ExceptionGroup", "", details))
    frame = records.to_plain(
        Frame("a.py", rng.choice([1, 2**40]), "f" * rng.choice([1, 10**6]), "")
    )
    message = rng.choice(
        [
            (1282, number, True, value),
            (1282, number, False, None, (("words", value),)),
            (1282, number, False, None, (("words", value),), ((1286, 1, "info", str(value)),)),
            (1283, number, rng.choice([value, failure, (1287, str(value), str(value))])),
            (1283, number, (1288, (frame,))),
            (1289, number, 1, "key", details),
            (1290, number, 1, rng.choice([None, -1, 7, 2**70])),
            (1285, 1, ("key",) * 1000),
        ]
    )
    at = rng.randrange(1, len(message))
    return message if rng.random() < 0.85 else (*message[:at], atom, *message[at + 1 :])


async def be_worker(rng: random.Random, node: fa.Node, http: httpx.AsyncClient) -> str:
    hello = with_facts(Hello(), level=LEVEL, worker=1)
    raw = RawWorker((await dial_and_greet(WebSocketTransport(), node.address, hello))[0])
    await raw.send(Join("w", (("gpu", "render"),), 1, 60_000, rng.choice(["json", "payload"])))
    run = await node.client.start(film)
    number = (await raw.take()).number
    messages = [worker_message(rng, number) for _ in range(2)]
    try:
        await raw.connection.send(cbor2.dumps([*messages, (1283, number, "1"), (1285, 1)]))
        while type(await raw.receive()).__name__ != "Nodes":
            pass
    except fa.Unavailable as error:
        if "internal error" in str(error):
            return f"an internal error after {shown(messages)}"
    await raw.connection.aclose()
    with contextlib.suppress(fa.WorkflowFailed, fa.InvalidInput):
        await run.result(10)
    page = await http.get("/run", params={"id": run.id})
    stream = await http.get("/api/stream", params={"id": run.id, "name": "words"})
    is_readable = page.status_code == 200 and "event: end" in stream.text
    return "" if is_readable else f"the run cannot be read after {shown(messages)}"


Case = Callable[[random.Random, fa.Node, httpx.AsyncClient], Awaitable[str]]
CASES: list[Case] = [validate_json, send_form, be_worker]


async def fuzz(seed: int, cases: int, folder: str) -> int:
    """Print each case that breaks a rule. Returns how many did."""
    config = fa.NodeConfig(
        data=folder, listen="127.0.0.1:0", bootstrap=True, web="127.0.0.1:0", api=True
    )
    faults = 0
    async with (
        fa.Node(APP, config) as node,
        httpx.AsyncClient(
            base_url=f"http://{node.web_address}", trust_env=False, timeout=60
        ) as http,
    ):
        await node.client.start(Fulfilment.run, Sale.model_validate(SALE), id="sale")
        cap_memory()
        for number in range(cases):
            case, began = CASES[number % len(CASES)], time.process_time()
            fault = await case(random.Random(f"{seed} {number}"), node, http)
            if (seconds := time.process_time() - began) > CASE_SECONDS_MAX:
                fault += f" took {seconds:.1f} s"
            if fault:
                faults += 1
                sys.stderr.write(f"case {number}, {case.__name__}: {fault}\n")
    sys.stdout.write(f"{cases} cases, {faults} faults\n")
    return faults


if __name__ == "__main__":
    logging.getLogger("flowactor").setLevel(logging.ERROR)
    with tempfile.TemporaryDirectory() as data:
        sys.exit(bool(trio.run(fuzz, int(sys.argv[1]), int(sys.argv[2]), data)))
