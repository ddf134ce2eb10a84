"""``replay``: checks exported histories against the current code."""

import os
from pathlib import Path
from typing import Any

import click

from flowactor.cli.commands.node import load_app
from flowactor.cli.exit_codes import Exit
from flowactor.cli.hash_seed import fix_hash_seed
from flowactor.cli.options import app_option, call_to_exit, json_option, keys_option
from flowactor.cli.output import Output
from flowactor.errors import ConfigurationError
from flowactor.testing.replay import Replayed, Report, replay_histories

COLUMNS = ("id", "type", "status", "activations", "replay")


@click.command(
    epilog="""\b
Example:
  python -m flowactor export --all --folder histories
  python -m flowactor replay histories --app orders:app
"""
)
@click.argument(
    "paths",
    metavar="FILE...",
    nargs=-1,
    required=True,
    type=click.Path(path_type=Path, exists=True),
)
@app_option("The flowactor App with the workflows to check.")
@click.option(
    "--lenient", is_flag=True, help="Allow workflow code to use clocks, random numbers and files."
)
@keys_option("The key file of the nodes, if the histories are encrypted.")
@json_option
def replay(
    paths: tuple[Path, ...], app_path: str, lenient: bool, keys: Path | None, as_json: bool
) -> None:
    """Check that the current code can continue exported runs.

    Replays exported histories (files, or folders with them) and compares the commands that the code
    issues with the recorded ones. Shows every difference. Executes no steps and needs no node. Exit
    code 1 if there is any difference.

    In a folder, it reads all files that end in .history.jsonl, at any depth.
    """
    # Sets must have the same order as on the nodes. This may restart the command line.
    fix_hash_seed(os.environ, os.execve)
    output = Output(as_json)

    def body() -> Exit:
        try:
            report = replay_histories(load_app(app_path), paths, strict=not lenient, keys=keys)
        except OSError as error:
            raise ConfigurationError(
                f"{error.filename} cannot be read: {error.strerror}"
            ) from error
        show(output, report)
        return Exit.OK if report.agrees else Exit.RUN_ENDED_BADLY

    call_to_exit(body, output)


def show(output: Output, report: Report) -> None:
    """Print all results, then the differences."""
    if output.as_json:
        output.document(
            {
                "agrees": report.agrees,
                "histories": len(report.results),
                "failed": len(report.failed),
                "results": list(map(document, report.results)),
            }
        )
        return
    output.table("", COLUMNS, map(row, report.results))
    output.text("")
    output.block(str(report))


def row(result: Replayed) -> tuple[object, ...]:
    info = result.info
    kind = f"{info.workflow_type} v{info.version}" if info else "-"
    return result.name, kind, result.status or "-", result.activations, result.verdict.value


def document(result: Replayed) -> dict[str, Any]:
    """Return one result as JSON. Without ``info`` or ``mismatch``, their fields are null.

    Keys:
        file, id, run_id, type, version: where the history comes from, and its run.
        status, activations: ``open`` or how the run has ended, and the number of turns of its code.
        replay: ``ok``, ``mismatch``, ``escape`` if the code reads a clock, random numbers or a
            file, ``unregistered`` if the app lacks this type and version, or ``unreadable`` if the
            history is incomplete or in a newer format.
        position, recorded, produced: for a mismatch, the turn of the code (counted from 0), what
            the history has, and what the code has produced instead.
        problem: the details of an ``escape`` or an ``unreadable`` history.
    """
    info = result.info
    mismatch = result.mismatch
    return {
        "file": result.source,
        "id": info and info.workflow_id,
        "run_id": info and info.run_id,
        "type": info and info.workflow_type,
        "version": info and info.version,
        "status": result.status or None,
        "activations": result.activations,
        "replay": result.verdict.value,
        "position": result.position,
        "recorded": mismatch and mismatch.recorded_text,
        "produced": mismatch and mismatch.produced_text,
        "problem": result.problem or None,
    }
