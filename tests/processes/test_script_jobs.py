"""Which calls of a script get stored outcomes. These tests drive a real journal without a node."""

import os
import random
import subprocess
import sys
import time
from itertools import count

import pytest

import flowactor as fa
from flowactor.codec.payloads.context_envelope import without_context
from flowactor.codec.sealing import Sealer
from flowactor.machine.replies import RunStatus
from flowactor.protocol.requests import Ended
from flowactor.script_journal import journal as journals
from flowactor.script_journal.entries import FinishedCall, JournalFile
from flowactor.script_journal.process import SignalWatch
from flowactor.workflow import definition_of


@fa.workflow
async def pay(name: str) -> None:
    pass


SIGNATURE = definition_of(pay).run
SEALER = Sealer(None, compress=False, token_hex=None)
ASKS = "(asks)"
HOUR_NS = 3600 * 10**9


class NoSignals(SignalWatch):
    def __init__(self):
        pass

    def is_stopping(self):
        return False


@pytest.fixture
def execute(tmp_path, monkeypatch, caplog):
    """Executes a loop over rows, and returns the rows that it has paid.

    The script is killed at "!" between two calls, and during the call that follows a "?".
    ``context`` returns the context of a row, and ``row[0]`` is the input. A question ends the
    result with ``ASKS``, and ``choice`` answers it. ``code`` is the exit code, if it is known.
    """
    monkeypatch.setattr(os, "fsync", lambda _: None)
    monkeypatch.setattr(journals, "_signals", NoSignals)
    monkeypatch.delattr("sys.last_value", raising=False)
    monkeypatch.delattr("sys.last_exc", raising=False)
    numbers = count()

    def run(rows, *command, context=lambda _: {}, choice="", code=0):
        written = b"" if code is None else bytes([code])
        monkeypatch.setattr(journals, "record_exit_code", lambda path: path.write_bytes(written))
        monkeypatch.setenv("FLOWACTOR_RETRY", choice)
        caplog.clear()
        journal, paid = journals.ScriptJournal(tmp_path / "journal", list(command)), []
        for row in rows.split():
            if row == "!":
                break
            with fa.context(context(row.lstrip("?"))):
                call = fa.call(pay, row.lstrip("?")[0])
            try:
                begun = journal.begin(call, SIGNATURE, SEALER, reuses=True)
            except fa.DeterminismViolation:
                paid.append(ASKS)
                break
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


@pytest.mark.parametrize("polls", ["a a !", "a a a ?a", "a b a b a ?b", "a " * 30 + "!"])
@pytest.mark.parametrize("choice", ["reuse", "rerun"])
def test_a_loop_that_may_be_polling_is_asked_about(execute, caplog, polls, choice):
    """It cannot be told from equal rows."""
    made = execute(polls)
    assert execute(made) == ASKS
    assert "give each call its own id=" in caplog.text
    assert execute(made, choice=choice) == (made if choice == "rerun" else "")


@pytest.mark.parametrize(("choice", "paid"), [("reuse", "c"), ("rerun", "a b c")])
def test_old_outcomes_are_asked_about(execute, caplog, monkeypatch, choice, paid):
    """One answer covers the whole job, and an answer before the question does not count."""
    now = time.time_ns()
    execute("a b ?c")
    monkeypatch.setattr(time, "time_ns", lambda: now + 11 * HOUR_NS)
    assert execute("a b !") == ""
    monkeypatch.setattr(time, "time_ns", lambda: now + 13 * HOUR_NS)
    assert execute("a b c", choice=choice) == ASKS
    assert "more than 12 hours old" in caplog.text
    assert execute("a b c", choice=choice) == paid
    assert execute("a b c") == "a b c"


@pytest.mark.parametrize(("hours", "paid"), [(1, "b"), (13, ASKS)])
def test_the_outcomes_of_an_old_journal_have_the_age_of_its_file(execute, tmp_path, hours, paid):
    """The first journals have neither times nor command lines."""
    ended = Ended("f" * 32, RunStatus.COMPLETED, b"", None, "a")
    file = JournalFile(tmp_path / "journal")
    file.append(FinishedCall("pay", fa.call(pay, "a").arguments, "id", ended))
    file.close()
    os.utime(tmp_path / "journal", ns=(0, time.time_ns() - hours * HOUR_NS))
    assert execute("x !") == "x"
    assert execute("a b") == paid


@pytest.mark.parametrize(("code", "paid"), [(0, "a b c"), (1, ASKS), (None, ASKS)])
def test_an_execution_that_leaves_its_job_early_does_not_discard_it(execute, code, paid):
    """Only the exit code 0 shows that it has ended on purpose."""
    execute("a ?b")
    assert execute("a", code=code) == ""
    assert execute("a b c") == paid


def test_a_job_survives_other_executions_with_the_same_command_line(execute, tmp_path):
    """They read other rows from a file. Their own outcomes are deleted when they end."""
    execute("a b ?c")
    size = (tmp_path / "journal").stat().st_size
    assert (execute("x y"), execute("x y")) == ("x y", "x y")
    assert (tmp_path / "journal").stat().st_size < size + 100
    assert execute("a b c d") == "c d"
    assert not (tmp_path / "journal").exists()


@pytest.mark.parametrize(
    ("choice", "paid", "then"), [("reuse", "c", "a b c"), ("rerun", "a b c", "c")]
)
def test_another_command_line_is_asked_about(execute, caplog, choice, paid, then):
    """It may only add ``--verbose``, or it may select another account."""
    execute("a b !")
    assert execute("x a b c", "--verbose") == f"x {ASKS}"
    assert "with another command line" in caplog.text
    assert execute("x a b c", "--verbose", choice=choice) == paid
    assert execute("a b c") == then


def test_a_job_whose_list_shrinks_is_finished_too(execute):
    """It only reads the pending rows, so nobody asks for the stored outcomes."""
    execute("a b ?c")
    execute("c d ?e")
    assert (execute("e f"), execute("a d")) == ("e f", "a d")


@pytest.mark.parametrize("per_call", [False, True])
def test_a_fresh_request_id_is_asked_about_once(execute, caplog, per_call):
    """The question names it, because it could also be a tenant."""
    requests = count()

    def attempt(rows, choice=""):
        request = next(requests)

        def context(_):
            return {"id": str(next(requests) if per_call else request)}

        return execute(rows, context=context, choice=choice)

    assert [attempt("a c ?b"), attempt("a c ?b")] == ["a c", ASKS]
    assert "another value of 'id' in fa.context" in caplog.text
    assert [attempt("a c !", "reuse"), attempt("a c b d")] == ["", "b d"]


@pytest.mark.parametrize(
    ("first", "second", "paid"),
    [
        ("m1 m2 ?m3", "m3 m2 m1", "m3"),
        ("m1 m2 ?m3", "m4 m1 m2 m3", "m4 m3"),
        ("m1 n1 m2 ?n2", "n2 m3 n3 m1", "n2 m3 n3"),
        ("m1 !", "m1 m2", "m2"),
    ],
)
def test_a_tenant_never_gets_the_outcome_of_another(execute, caplog, first, second, paid):
    """The digit of a row is its tenant. A request id beside it makes no difference."""
    requests = count()

    def context(row):
        return {"tenant": row[1], "request": str(next(requests))}

    execute(first, context=context)
    printed = [execute(second, context=context)]
    while ASKS in printed[-1]:
        assert len(printed) < 4
        choice = "rerun" if "'tenant'" in caplog.text else "reuse"
        printed.append(execute(second, context=context, choice=choice))
    assert " ".join(printed).replace(ASKS, "").split() == paid.split()


@pytest.mark.long
@pytest.mark.parametrize("seed", range(40))
def test_interleaved_jobs_pay_each_row_once(execute, caplog, seed):
    """Three command lines have overlapping lists with equal rows, and are killed anywhere."""
    rng = random.Random(seed)
    lists = {name: rng.choices("abcdef", k=8) for name in "xyz"}
    paid = {name: [] for name in lists}
    waiting = list(lists)
    while waiting:
        name = rng.choice(waiting)
        rows, at = lists[name], rng.randrange(11)
        if at < len(rows):
            rows = [*rows[:at], rng.choice(["!", f"?{rows[at]} !"])]
        else:
            waiting.remove(name)
        if rows != ["!"]:
            made = execute(" ".join(rows), name).split()
            while ASKS in made[-1:]:  # equal rows at the end look like polling
                choice = "rerun" if "another command line" in caplog.text else "reuse"
                made[-1:] = execute(" ".join(rows), name, choice=choice).split()
            paid[name] += made
    for name, rows in lists.items():
        assert paid[name] == rows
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
    with open("sent", "a") as file:
        file.write(address)
    time.sleep(0.3 * (address == "x"))

for address in sys.argv[1]:
    fa.run(send.run, address)
"""


@pytest.mark.long
def test_the_run_of_another_job_waits_for_that_job(tmp_path):
    """The script was killed, so its step was running when the next node started."""
    (tmp_path / "mail.py").write_text(MAILS)
    for addresses in ("ab", "xy", "ab"):
        subprocess.run(
            [sys.executable, "mail.py", addresses], cwd=tmp_path, check=False, timeout=60
        )
    assert (tmp_path / "sent").read_text() == "xyab"
