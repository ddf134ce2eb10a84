"""Waits for retries, and executes scripts with a real journal but without a process."""

import os
import sys
import tempfile
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import cbor2
import pytest

import flowactor as fa
from flowactor.codec.payloads.context_envelope import without_context
from flowactor.codec.sealing import Sealer
from flowactor.protocol.requests import Ended
from flowactor.script_journal import journal as journals
from flowactor.script_journal.entries import FinishedCall
from flowactor.script_journal.retries import VARIABLE
from flowactor.workflow import definition_of

SEALER = Sealer(None, compress=False, token_hex=None)
IDS = count(1000)


async def settled(run):
    """The status of a run, once it has ended or is parked."""
    while (status := (await run.describe()).status) is fa.RunStatus.RUNNING:
        with suppress(fa.DeadlineExceeded, fa.DeterminismViolation):
            await run.wait(0.05)
    return status


def wait_for_question(run):
    for _ in range(1500):
        if reason := run.describe().reason:
            return reason
        with suppress(fa.DeadlineExceeded, fa.DeterminismViolation):
            run.wait(0.02)
    return ""


@contextmanager
def without_a_process():
    """Prepare for ``execute_script``, and yield a folder for the journals."""
    with pytest.MonkeyPatch.context() as patch, tempfile.TemporaryDirectory() as folder:
        patch.setattr(os, "fsync", lambda _: None)
        patch.setattr(journals, "_signals", lambda: SimpleNamespace(is_stopping=lambda: False))
        patch.delattr(sys, "last_exc", raising=False)
        yield Path(folder)


def execute_with_a_node(folder, script, app=None, **variables):
    """Execute ``script(run)`` like a main program, and return its error. ``run`` is ``fa.run``."""
    with pytest.MonkeyPatch.context() as patch:
        for name, value in variables.items():
            patch.setenv(name, value)
        journal = journals.ScriptJournal(folder / "journal", [])
        patch.setattr("flowactor.script.journal_in", lambda *_: journal)
        patch.setattr(journals, "_signals", lambda: SimpleNamespace(is_stopping=lambda: False))
        patch.delattr(sys, "last_exc", raising=False)
        patch.setattr(sys, "last_value", None, raising=False)
        try:
            script(partial(fa.run, data=folder / "data", app=app))
        except Exception as error:  # noqa: BLE001  # any error ends a script
            sys.last_value = error
        try:
            journal.close()
        except fa.DeterminismViolation as question:
            sys.last_value = question
        if journal._file:
            journal._file.close()
        return sys.last_value


def execute_script(path, script, choice=""):
    """Like ``_execute_once``, for a script whose calls undo nothing."""
    end = _execute_once(path, script, choice)
    is_about_cleanup = isinstance(end, fa.DeterminismViolation) and "may have undone" in str(end)
    return _execute_once(path, script, "reuse") if is_about_cleanup else end


def _execute_once(path, script, choice):
    """Return the result or the error of ``await script(call)``. ``call`` is like ``fa.run``."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(VARIABLE, choice)
        patch.setattr(sys, "last_value", None, raising=False)
        journal = journals.ScriptJournal(path, [])
        try:
            end = script(partial(_call, journal)).send(None)
        except StopIteration as stop:
            end = stop.value
        except (ExceptionGroup, fa.DeterminismViolation) as error:
            end = sys.last_value = error
        try:
            journal.close()
        except fa.DeterminismViolation as question:
            end = question
        if journal._file:
            journal._file.close()
        return end


async def _call(journal, step, *args):
    call = fa.call(step.run, *args)
    begun = journal.begin(call, definition_of(step.run).run, SEALER, reuses=True)
    finished = begun.finished
    if not finished:
        name = f"id {next(IDS)}"
        run_id = f"{next(IDS):032x}"
        journal.claimed(begun, name)
        try:
            result = cbor2.dumps(await step.function(*args))
            ended = Ended(run_id, fa.RunStatus.COMPLETED, result, None, "")
        except ConnectionError:
            ended = Ended(run_id, fa.RunStatus.FAILED, b"", None, "")
        finished = FinishedCall(call.name, without_context(call.arguments), name, ended)
        journal.finished(begun, finished)
        journal.delivered(run_id)
    if finished.ended.status is fa.RunStatus.FAILED:
        raise ConnectionError
    return cbor2.loads(finished.ended.result)
