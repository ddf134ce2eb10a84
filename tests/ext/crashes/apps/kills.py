"""Four bugs. pytest crash-tests this file, and Python runs it as a real node that can be killed.

``python FILE STEP`` executes a step to its end. With a line number as another argument, the process
stops as soon as it has executed that line, and waits to be killed.
"""

import os
import sqlite3
import sys
import threading
import urllib.request
from contextlib import closing
from pathlib import Path

import pytest

import flowactor as fa


def post(path):
    urllib.request.urlopen(os.environ["PROVIDER"] + path, b"{}").close()


def connect():
    return closing(sqlite3.connect("shop.db"))


@fa.step
def charge() -> None:
    post("/charges")


@fa.step
def debit() -> None:
    with connect() as db:
        if not db.execute("select 1 from done").fetchall():
            db.execute("update accounts set cents = cents - 10")
            db.commit()
            db.execute("insert into done values (1)")
            db.commit()


@fa.step
def ship() -> None:
    with connect() as db:
        is_new = db.execute("insert or ignore into done values (1)").rowcount
        db.commit()
    if is_new:
        post("/parcels")


@fa.step
def export() -> None:
    if not Path("orders.csv").exists():
        with Path("orders.csv").open("w") as file:
            file.write("lamp\n")


WORKFLOWS = [charge, debit, ship, export]
STEPS = {step.function.__name__: step for step in WORKFLOWS}


def create_tables():
    with connect() as db:
        db.executescript("""
            create table if not exists accounts as select 100 as cents;
            create table if not exists done (job unique);
        """)


@pytest.mark.parametrize("name", STEPS)
def test_step(client, name):
    """Each step works without a crash."""
    create_tables()
    client.execute(STEPS[name].run)


def stop_after(line):
    """Trace the threads of steps. This has nothing in common with the crash test's observers."""
    frames = []

    def trace(frame, _event, _argument):
        if frame.f_code.co_filename != __file__:
            return None
        if frame in frames:
            os.write(1, b"stopped\n")
            threading.Event().wait()
        if frame.f_lineno == line:
            frames.append(frame)
        return trace

    threading.settrace(trace)


if __name__ == "__main__":
    create_tables()
    if sys.argv[2:]:
        stop_after(int(sys.argv[2]))
    config = fa.NodeConfig(data="data", listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App(WORKFLOWS), config) as node:
        node.client.execute(STEPS[sys.argv[1]].run, id="job")
