"""Code that misbehaves until a test releases it, for ``--app tests.processes.mischief:app``.

``serve`` runs a node of this app with an observer, which the command line cannot give it.
"""

import argparse
import asyncio
import ctypes
import sys
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import trio

import flowactor as fa
from flowactor.observability.events import ObservedEvent, StepStarted
from tests.processes.outside import Outside

LOOK_SECONDS = 0.05
GIL_MICROSECONDS = 100_000


def is_released(name: str) -> bool:
    return (Outside.of_this_process().folder / f"gate {name} released").exists()


def hold_the_interpreter() -> None:
    """As code in C does that keeps the interpreter's lock."""
    ctypes.PyDLL(None).usleep(GIL_MICROSECONDS)


def misbehave(name: str) -> None:
    """Say that it begins, and do what the last part of ``name`` says until it is released."""
    Outside.of_this_process().open(f"{name} begun")
    while not is_released(name):
        match name.rpartition("-")[2]:
            case "blocks":
                time.sleep(LOOK_SECONDS)
            case "loops":
                for _ in range(1_000_000):
                    pass
            case "clutches":
                hold_the_interpreter()
            case "exits":
                sys.exit(7)


def body(name: str) -> None:
    Outside.of_this_process().bump()
    misbehave(name)


@fa.step
async def on_trio(name: str) -> None:
    if not name.endswith("swallows"):
        return body(name)
    Outside.of_this_process().bump()
    Outside.of_this_process().open(f"{name} begun")
    while not is_released(name):
        try:
            await trio.sleep(LOOK_SECONDS)
        except trio.Cancelled:  # not raised again: that is the mischief
            Outside.of_this_process().open(f"{name} swallowed")
    return None


@fa.step(loop="asyncio")
async def on_asyncio(name: str) -> None:
    if not name.endswith("swallows"):
        return body(name)
    Outside.of_this_process().bump()
    Outside.of_this_process().open(f"{name} begun")
    while not is_released(name):
        try:
            await asyncio.sleep(LOOK_SECONDS)
        except asyncio.CancelledError:  # not raised again: that is the mischief
            Outside.of_this_process().open(f"{name} swallowed")
    return None


@fa.step
def in_thread(name: str) -> None:
    body(name)


@fa.step(process=True)
def in_process(name: str) -> None:
    body(name)


STEPS = {"trio": on_trio, "asyncio": on_asyncio, "thread": in_thread, "process": in_process}


@fa.step
async def counted() -> None:
    Outside.of_this_process().bump()
    await trio.lowlevel.checkpoint()


@dataclass
class Parcel:
    """A payload whose class misbehaves."""

    name: str

    def __post_init__(self) -> None:
        misbehave(self.name)


@fa.workflow(version=1)
class Culprit:
    """Its id is ``PLACE-HOW``: where it misbehaves, and how. It swallows its cancellation, so that
    it can be terminated as well.
    """

    def __init__(self) -> None:
        self.notes: list[str] = []

    async def run(self) -> None:
        name = fa.workflow_info().workflow_id
        place = name.partition("-")[0]
        with suppress(fa.Cancelled):
            if place in STEPS:
                await STEPS[place](name)
            else:
                with fa.CancelScope(shield=True):
                    await counted()
            if place == "workflow":
                misbehave(name)
            await fa.sleep_forever()
        self.notes.append("cancelled")
        while name == "cancellation-insists":
            with suppress(fa.Cancelled):
                await fa.sleep_forever()
        with fa.CancelScope(shield=True):
            await fa.sleep_forever()

    @fa.signal
    def note(self, text: str) -> None:
        self.notes.append(text)

    @fa.query
    def noted(self) -> list[str]:
        return self.notes

    @fa.signal
    def payload(self, parcel: Parcel) -> None:
        self.notes.append(parcel.name)

    @fa.query
    def query(self, name: str) -> None:
        misbehave(name)

    @fa.update
    async def validated(self, name: str) -> None:
        self.notes.append(name)

    @validated.validator
    def _(self, name: str) -> None:
        misbehave(name)


@fa.workflow(version=1)
class Quick:
    async def run(self) -> None:
        await counted()


@fa.step
def waits(name: str) -> None:
    Outside.of_this_process().bump()
    while not is_released(name):
        time.sleep(LOOK_SECONDS)


@fa.workflow(version=1)
class Bystander:
    """Has a step under way, which another owner would execute again."""

    async def run(self, name: str) -> None:
        await waits(name)


app = fa.App([Bystander, Culprit, Quick])


def observe(event: ObservedEvent) -> None:
    """Misbehaves at the first step after the test has opened the gate for it."""
    if isinstance(event, StepStarted):
        for name in ("observer-blocks", "observer-loops"):
            if (Outside.of_this_process().folder / f"gate {name}").exists():
                misbehave(name)


async def serve() -> None:
    """Takes the options that ``Cluster`` gives to ``flowactor node``."""
    parser = argparse.ArgumentParser()
    for option in ("--listen", "--peers", "--data"):
        parser.add_argument(option)
    given, _ = parser.parse_known_args()
    peers = tuple(given.peers.split(","))
    config = fa.NodeConfig(
        listen=given.listen, peers=peers, data=Path(given.data), on_event=observe
    )
    async with fa.Node(app, config, embedded=False) as node:
        sys.stdout.write(f"{node.address}\n")
        sys.stdout.flush()
        await trio.sleep_forever()
