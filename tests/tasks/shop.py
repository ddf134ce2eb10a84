"""An app with tasks, which child processes and workers can import."""

import asyncio
import os
import threading
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import Any

import flowactor as fa
from tests.tasks import pictures

QUICK = fa.RetryPolicy(initial_interval=0.01, maximum_attempts=3)
EVENTS: list[Any] = []
GATE = threading.Event()


@dataclass(frozen=True)
class Line:
    name: str
    price: Decimal


@fa.workflow
async def checkout(name: str) -> list[object]:
    line = await reprice(Line(name, Decimal(1)), date(2030, 1, 1))
    handle = await note.using(priority=3).aenqueue(name)
    return [line == Line(name, Decimal(2)), await handle.result()]


@fa.workflow
async def leave_behind() -> str:
    handle = await note.using(delay=0.05).aenqueue("later")
    return handle.id


@fa.workflow
async def careless(mistake: str) -> None:
    if mistake == "enqueue":
        note.enqueue("never")
    else:
        note("never")


app = fa.App([careless, checkout, leave_behind])


@app.task
def reprice(line: Line, day: date, *extras: Decimal, **others: date) -> Line:
    EVENTS.append((line, day, extras, others))
    return Line(line.name, line.price * 2)


@app.task
def note(text: str) -> str:
    EVENTS.append(text)
    return text.upper()


@app.task
async def loop_of_task() -> int:
    await asyncio.sleep(0)
    return id(asyncio.get_running_loop())


@app.task(start_to_close=0.05)
async def hang() -> None:
    try:
        await asyncio.Event().wait()
    finally:
        EVENTS.append("cancelled")


@app.task
def fail() -> None:
    EVENTS.append("attempt")
    raise ValueError("no")


@app.task(retry=QUICK, retry_on=["builtins.ConnectionError"])
async def flaky(is_retried: bool) -> None:
    EVENTS.append("attempt")
    raise ConnectionError if is_retried else KeyError


@app.task(retry=QUICK)
def wrong_result() -> int:
    EVENTS.append("attempt")
    return "seven"  # type: ignore[return-value]


@app.task(queue="slow")
def wait_at_gate() -> None:
    EVENTS.append("waiting")
    GATE.wait(60)


@app.task(expires=0.001, queue="slow")
def perishable() -> None:
    EVENTS.append("perishable")


def resize(width: int) -> int:
    return width // 2


resize_later = app.task(process=True)(resize)
crop_later = app.task(process=True)(pictures.crop)


@app.task(process=True)
def process_id(line: Line) -> tuple[int, Line]:
    return os.getpid(), line


@app.task(on="heavy", queue="heavy")
async def on_worker(line: Line) -> Line:
    return line
