"""Workflows that misbehave where they are told to, for ``--app
tests.cluster.user_code.careless:app``.
"""

import os
import sys
import threading
import time
from contextlib import suppress
from dataclasses import dataclass, field

import trio

import flowactor as fa
from tests.processes.outside import Outside

BLOCKED_SECONDS = 4.0
RELEASED = threading.Event()


def misbehave(how: str) -> None:
    """Do what careless code does."""
    if how == "blocks":
        time.sleep(BLOCKED_SECONDS)
    while how == "loops":
        pass
    while how == "spins" and not RELEASED.is_set():
        pass
    while how == "resists" and not RELEASED.is_set():
        with suppress(BaseException):
            misbehave("spins")
    if how == "exits":
        sys.exit(7)
    if how == "interrupts":
        raise KeyboardInterrupt
    if how == "locks":
        lock = threading.Lock()
        lock.acquire()
        lock.acquire()


@dataclass
class Parcel:
    """A payload whose class misbehaves."""

    how: str

    def __post_init__(self) -> None:
        misbehave(self.how)


def note_thread() -> None:
    """Note which thread touches an object of a user."""
    file = os.open(
        Outside.of_this_process().folder / "threads", os.O_WRONLY | os.O_APPEND | os.O_CREAT
    )
    os.write(file, f"{threading.current_thread().name}\n".encode())
    os.close(file)


@dataclass
class Witness:
    """A payload that knows who touches it."""

    words: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        note_thread()

    def __eq__(self, other: object) -> bool:
        note_thread()
        return isinstance(other, Witness) and self.words == other.words

    def __hash__(self) -> int:
        note_thread()
        return len(self.words)

    def __del__(self) -> None:
        note_thread()


@fa.step
async def extend(witness: Witness, word: str) -> Witness:
    await trio.lowlevel.checkpoint()
    return Witness([*witness.words, word])


@fa.workflow(version=1)
class Watched:
    """Holds witnesses wherever code can."""

    def __init__(self) -> None:
        self.witness = Witness()
        self.others: set[Witness] = set()

    async def run(self, witness: Witness, count: int) -> Witness:
        for number in range(count):
            witness = self.witness = await extend(witness, str(number))
        await fa.compute("last", lambda: witness.words[-1])
        await fa.wait_condition(lambda: self.others)
        return witness

    @fa.signal
    def add(self, witness: Witness) -> None:
        self.others.add(witness)

    @fa.query
    def look(self, like: Witness) -> Witness:
        return self.witness if self.witness == like else Witness(["none"])


@fa.step
async def add_one(number: int) -> int:
    await trio.lowlevel.checkpoint()
    return number + 1


@fa.workflow(version=1)
class Quick:
    async def run(self) -> int:
        return await add_one(1)


@fa.workflow(version=1)
class Careless:
    """Misbehaves where it is told to."""

    def __init__(self) -> None:
        self.how = ""

    async def run(self, how: str) -> str:
        misbehave(how)
        await fa.wait_condition(lambda: self.how)
        misbehave(self.how)
        return "done"

    @fa.signal
    def go_on(self, how: str) -> None:
        self.how = how

    @fa.signal
    def take(self, parcel: Parcel) -> None:
        self.how = parcel.how

    @fa.query
    def ask(self, how: str) -> str:
        misbehave(how)
        return "answered"


app = fa.App([Careless, Quick, Watched])
