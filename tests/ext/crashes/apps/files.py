"""Files, subprocesses, and what the crash test cannot observe."""

import itertools
import multiprocessing
import os
import queue
import runpy
import secrets
import socket
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import pytest

import flowactor as fa
from flowactor.testing import Effect, observe

PUBLISHED = []
SHARED = {}
EXECUTIONS, RACES = itertools.count(), itertools.count()


class Broker:
    def publish(self, topic, key):
        PUBLISHED.append((topic, key))


observe(
    f"{__name__}:Broker.publish",
    lambda _, topic, key: Effect(f"a message to {topic}", is_message=True, key=key),
)


@fa.step
def export(bug: bool) -> None:
    target = Path("orders.csv")
    if target.exists():
        return
    if bug:
        target.write_text("lamp\n")
        return
    with tempfile.NamedTemporaryFile("w", dir=".", delete=False) as file:
        file.write("lamp\n")
    Path(file.name).replace(target)


@fa.step
def clean_up(bug: bool) -> None:
    Path("download").unlink(missing_ok=not bug)


@fa.step
def append(bug: bool) -> None:
    subprocess.run(["sh", "-c", f"echo lamp {'>>' if bug else '>'} log"], check=True)


@fa.step
def publish(bug: bool) -> None:
    Broker().publish("orders", None if bug else fa.step_info().idempotency_key)


@fa.step
def speak(port: int) -> None:
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall(b"hello")


@fa.step(process=True)
def elsewhere() -> int:
    return os.getpid()


@fa.step
def report(bug: bool) -> None:
    with tempfile.TemporaryDirectory(dir=".") as scratch:
        draft = Path(scratch, "report.txt")
        draft.write_text(f"token {secrets.token_urlsafe()}\n")
        draft.replace("report.txt")
    count = int(Path("count").read_text()) if bug and Path("count").exists() else 0
    Path("count").write_text("1")
    with Path("report.txt").open("a") as file:
        file.write(f"reports {count + 1}\n")


@fa.step
def store(name: str, bug: bool) -> None:
    path = Path(f"{name}.txt")
    (path.with_stem(f"{name}_2") if bug and path.exists() else path).write_text("lamp\n")


@fa.step
def stamp() -> None:
    Path("stamp").write_text("Monday" if next(EXECUTIONS) < 2 else "Tuesday")


@fa.step
def race() -> None:
    Path("winner").write_text("ann" if next(RACES) != 3 else "bob")


@fa.step
def in_pool() -> None:
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        pool.submit(os.getpid).result()


@fa.step
def publish_folder(bug: bool) -> None:
    count = int(Path("site/count").read_text()) if bug and Path("site/count").exists() else 0
    (draft := Path(f"draft-{os.urandom(8).hex()}")).mkdir()
    (draft / "count").write_text(str(count + 1))
    Path("site/count").unlink(missing_ok=True)
    draft.rename("site")


@fa.step
def use_open_file(bug: bool) -> None:
    if not bug:
        SHARED["journal"].truncate(SHARED["journal"].seek(0))
    SHARED["journal"].write("lamp\n")


@fa.step
def hand_over() -> None:
    if fa.step_info().attempt == 1:
        SHARED["jobs"].put(b"hello")
        SHARED["jobs"].join()


WORKFLOWS = [
    *(export, clean_up, append, publish, speak, elsewhere, report, store, stamp, in_pool),
    *(publish_folder, use_open_file, hand_over, race),
]


def test_renamed_folder(client, bug):
    """The bug is in a file that only the folder's rename publishes. A draft may stay behind."""
    client.execute(publish_folder.run, bug)


def test_open_file(client, bug):
    """The file was opened before the step began, as in a lifespan."""
    with Path("journal").open("w") as SHARED["journal"]:
        client.execute(use_open_file.run, bug)


def test_background_sender(client):
    """It passes with a note. The library's own thread sends what the step has queued."""
    (folder := Path("site-packages").absolute()).mkdir()
    (folder / "broker.py").write_text(
        "def send(jobs, connection):\n    connection.sendall(jobs.get())\n    jobs.task_done()\n"
    )
    send = runpy.run_path(folder / "broker.py", run_name="broker")["send"]
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as connection,
    ):
        SHARED["jobs"] = queue.Queue()
        threading.Thread(target=send, args=(SHARED["jobs"], connection)).start()
        client.execute(hand_over.run)


def test_scratch_folder(client, bug):
    """The dead attempt leaves its folder behind. A random line does not hide the other lines."""
    client.execute(report.run, bug)


@pytest.mark.parametrize("name", ["fixed", "random"])
def test_second_file(client, bug, name):
    """The bug picks another name if the file exists, as Django's storage does."""
    client.execute(store.run, secrets.token_urlsafe(16) if name == "random" else name, bug)


def test_slow_clock(client):
    """A value is the same in two executions, and then changes without any crash."""
    client.execute(stamp.run)


def test_race(client):
    """It passes with a note. A value differs only once, which happens to be after a crash."""
    client.execute(race.run)


def test_half_written_file(client, bug):
    """The bug takes an empty file for a finished one."""
    client.execute(export.run, bug)


def test_removal(client, bug):
    """The bug fails for good in its second attempt."""
    Path("download").touch()
    client.execute(clean_up.run, bug)


def test_subprocess(client, bug):
    """Only the assertion can see the damage."""
    client.execute(append.run, bug)
    assert Path("log").read_text() == "lamp\n"


def test_own_observer(client, bug):
    """The library is known only through ``observe``."""
    client.execute(publish.run, bug)


def test_unknown_protocol(client):
    """It passes with a note."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        client.execute(speak.run, server.getsockname()[1])


def test_process_pool(client):
    """It passes with a note."""
    client.execute(in_pool.run)


def test_other_process(client):
    """It passes with a note."""
    assert client.execute(elsewhere.run) != os.getpid()


@pytest.mark.parametrize("host", ["203.0.113.5", "203.0.113.6"], ids=["remote", "allowed"])
def test_host(client, host):
    """The test is repeated only if its host is allowed."""
    sys.audit("socket.connect", None, (host, 443))  # only the announcement: nothing is contacted
    PUBLISHED.append(host)
    client.execute(publish.run, False)
    assert PUBLISHED.count("203.0.113.5") == 1


def test_unrepeatable(client):
    """Its second execution gets the result of the first."""
    client.execute(publish.run, False, id="always the same")
