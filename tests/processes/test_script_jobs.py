"""Which calls of a script get stored outcomes. These tests drive a real journal without a node."""

import os
import random
import subprocess
import sys
from itertools import count

import pytest

import flowactor as fa
from flowactor.codec.payloads.context_envelope import without_context
from flowactor.codec.sealing import Sealer
from flowactor.machine.replies import RunStatus
from flowactor.protocol.requests import Ended
from flowactor.script_journal import journal as journals
from flowactor.script_journal.entries import FinishedCall
from flowactor.script_journal.polling import ROUNDS_MAX
from flowactor.script_journal.process import SignalWatch
from flowactor.workflow import definition_of


@fa.workflow
async def pay(name: str) -> None:
    pass


SIGNATURE = definition_of(pay).run
SEALER = Sealer(None, compress=False, token_hex=None)


class NoSignals(SignalWatch):
    def __init__(self):
        pass

    def is_stopping(self):
        return False


@pytest.fixture
def execute(tmp_path, monkeypatch, caplog):
    """Executes a loop over rows, and returns the rows that it has paid.

    The script is killed at "!" between two calls, and during the call that follows a "?".
    ``context`` returns the context of a row, and ``row[0]`` is the input.
    """
    monkeypatch.setattr(os, "fsync", lambda _: None)
    monkeypatch.setattr(journals, "_signals", NoSignals)
    monkeypatch.delattr("sys.last_value", raising=False)
    monkeypatch.delattr("sys.last_exc", raising=False)
    numbers = count()

    def run(rows, *command, context=lambda _: {}):
        caplog.clear()
        journal, paid = journals.ScriptJournal(tmp_path / "journal", list(command)), []
        for row in rows.split():
            if row == "!":
                break
            with fa.context(context(row.lstrip("?"))):
                call = fa.call(pay, row.lstrip("?")[0])
            begun = journal.begin(call, SIGNATURE, SEALER, reuses=True)
            if begun.finished:
                assert begun.finished.ended.reason == row.lstrip("?"), "another row's outcome"
                continue
            workflow_id = begun.match.workflow_id or f"id {next(numbers)}"
            journal.claimed(begun, workflow_id)
            if row.startswith("?"):
                break
            ended = Ended(f"{next(numbers):032x}", RunStatus.COMPLETED, b"", None, row)
            arguments = without_context(call.arguments)
            journal.finished(begun, FinishedCall(call.name, arguments, workflow_id, ended))
            journal.delivered(ended.run_id)
            paid.append(row)
        else:
            journal.close()
        journal._file.close()
        return " ".join(paid)

    return run


@pytest.mark.parametrize(
    ("first", "rest"),
    [("a b ?a", "a c"), ("a b a !", "c"), ("a ?a", "a c"), ("a a a ?b", "b"), ("a b a b c !", "d")],
)
def test_equal_rows_are_separate_calls(execute, first, rest):
    """Only the remaining rows are paid, and the next execution starts afresh."""
    rows = f"{execute(first)} {rest}"
    assert (execute(rows), execute(rows)) == (rest, rows)


@pytest.mark.parametrize("polls", ["a a !", "a a a ?a", "a b a b a ?b"])
def test_a_polling_loop_gets_new_runs_and_a_warning(execute, caplog, polls):
    """It cannot be told from equal rows."""
    made = execute(polls)
    assert execute(made) == made
    assert "give each its own id=" in caplog.text


def test_the_journal_of_an_endless_loop_stays_small(execute, tmp_path):
    """Its polls are never replayed, even if the script has moved on."""
    execute("a " * 30 * ROUNDS_MAX + "b !")
    assert (tmp_path / "journal").stat().st_size < 500 * ROUNDS_MAX
    assert execute("a b") == "a"


def test_a_job_survives_other_executions_with_the_same_command_line(execute, tmp_path):
    """They read other rows from a file. Their own outcomes are deleted when they end."""
    execute("a b ?c")
    size = (tmp_path / "journal").stat().st_size
    assert (execute("x y"), execute("x y")) == ("x y", "x y")
    assert (tmp_path / "journal").stat().st_size < size + 100
    assert execute("a b c d") == "c d"
    assert not (tmp_path / "journal").exists()


def test_a_job_whose_list_shrinks_is_finished_too(execute):
    """It only reads the pending rows, so nobody asks for the stored outcomes."""
    execute("a b ?c")
    execute("c d ?e")
    assert (execute("e f"), execute("a d")) == ("e f", "a d")


@pytest.mark.parametrize("per_call", [False, True])
def test_a_fresh_request_id_does_not_prevent_resuming(execute, caplog, per_call):
    """The warning names it, because it could also be a tenant."""
    requests = count()

    def attempt(rows):
        request = next(requests)
        return execute(rows, context=lambda _: {"id": str(next(requests) if per_call else request)})

    assert [attempt("a a ?b"), attempt("a a ?b"), attempt("a a b c")] == ["a a", "", "b c"]
    assert "another value of 'id' in fa.context" in caplog.text


@pytest.mark.parametrize(
    ("first", "second", "paid"),
    [
        ("m1 m2 ?m3", "m3 m2 m1", "m3"),
        ("m1 m2 ?m3", "m4 m1 m2 m3", "m4 m3"),
        ("m1 n1 m2 ?n2", "n2 m3 n3 m1", "n2 m3 n3"),
        ("m1 !", "m1 m2", "m2"),
    ],
)
def test_a_tenant_never_gets_the_outcome_of_another(execute, first, second, paid):
    """The digit of a row is its tenant. A request id beside it makes no difference."""
    requests = count()

    def context(row):
        return {"tenant": row[1], "request": str(next(requests))}

    execute(first, context=context)
    assert execute(second, context=context) == paid


@pytest.mark.long
@pytest.mark.parametrize("seed", range(40))
def test_interleaved_jobs_pay_each_row_once_or_warn(execute, caplog, seed):
    """Three command lines have overlapping lists with equal rows, and are killed anywhere."""
    rng = random.Random(seed)
    lists = {name: rng.choices("abcdef", k=8) for name in "xyz"}
    paid, warned = {name: [] for name in lists}, set()
    waiting = list(lists)
    while waiting:
        name = rng.choice(waiting)
        rows, at = lists[name], rng.randrange(11)
        if at < len(rows):
            rows = [*rows[:at], rng.choice(["!", f"?{rows[at]} !"])]
        else:
            waiting.remove(name)
        if rows != ["!"]:
            paid[name] += execute(" ".join(rows), name).split()
            if "as a polling loop does" in caplog.text:
                warned.add(name)
    for name, rows in lists.items():
        assert name in warned or paid[name] == rows
        assert execute(" ".join(rows), name).split() == rows


MAILS = """
import os, signal, sys, time
from pathlib import Path
import flowactor as fa

@fa.step
def send(address: str) -> None:
    if address == "a" and not Path("killed").exists():
        Path("killed").touch()
        os.kill(os.getpid(), signal.SIGKILL)
    while address == "x" and not Path("sent").exists():
        time.sleep(0.01)
    with open("sent", "a") as file:
        file.write(address)
    time.sleep(0.5 * (address == "a"))

for address in sys.argv[1]:
    fa.run(send.run, address)
"""


@pytest.mark.long
def test_a_call_lets_the_step_of_another_job_finish(tmp_path):
    """That step has had its effect by then, so cutting it off would repeat the effect."""
    (tmp_path / "mail.py").write_text(MAILS)
    for addresses in ("ab", "xy", "ab"):
        subprocess.run(
            [sys.executable, "mail.py", addresses], cwd=tmp_path, check=False, timeout=60
        )
    assert (tmp_path / "sent").read_text() == "axyb"
