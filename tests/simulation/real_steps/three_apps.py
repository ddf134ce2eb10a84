"""The test code for the three ordinary apps, on the database that ``DATABASE_URL`` names."""

import json
import os
import threading
import uuid
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from attrs import frozen
from click.testing import CliRunner
from sqlalchemy import NullPool, create_engine, event, text
from sqlalchemy.orm import Session

from flowactor.cli.main import main
from flowactor.testing import ScenarioFailed, check_every_crash, crash_point
from tests.simulation.real_steps.apps import bookings, charges, signups

TABLES = ("payments", "coupons", "shows", "reservations")
CHARGES = {}


class Provider(BaseHTTPRequestHandler):
    """A payment provider that honors idempotency keys."""

    def do_POST(self):
        body = CHARGES.setdefault(self.headers["Idempotency-Key"], f"ch_{uuid.uuid4()}").encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def connect():
    return create_engine(os.environ["DATABASE_URL"], poolclass=NullPool).begin()


def reset():
    CHARGES.clear()
    with connect() as db:
        for table in TABLES:
            db.execute(text(f"delete from {table}"))
        db.execute(text("insert into shows values ('Hamlet', 100)"))


def tables():
    """Whole rows, with their generated ids, random codes and timestamps."""
    with connect() as db:
        return {table: db.execute(text(f"select * from {table}")).all() for table in TABLES}


@frozen
class Case:
    """An app, the fault that exposes its bug, and the difference that results."""

    module: object
    workflow: str
    argument: int
    fault: str
    difference: str
    hold_seconds: float = 0.0


CASES = {
    "double charge": Case(
        charges,
        "checkout",
        450,
        "crash",
        "payments has 2 rows instead of 1 after a crash in `charge`",
    ),
    "select then insert": Case(
        signups,
        "sign_up",
        10,
        "partition",
        "coupons has 2 rows instead of 1 after a second attempt of `grant_coupon`",
        hold_seconds=3.0,
    ),
    "compensation": Case(
        bookings,
        "book",
        2,
        "crash",
        "shows has 1 different row after a crash in `release`; found (free_seats=102) instead of"
        " (free_seats=100)",
    ),
}
each_case = pytest.mark.parametrize("case", CASES.values(), ids=CASES.keys())


@contextmanager
def outside_systems(case, url, monkeypatch):
    """The tables, the provider, and a crash point after each transaction."""

    def at_end(_session, _transaction):
        crash_point(case.hold_seconds)

    monkeypatch.setenv("DATABASE_URL", url)
    monkeypatch.setenv("PYTHONHASHSEED", "0")  # or the command would replace this process
    with connect() as db:
        for module in (bookings, charges, signups):
            module.metadata.create_all(db)
    with HTTPServer(("127.0.0.1", 0), Provider) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        monkeypatch.setenv("PROVIDER_URL", f"http://127.0.0.1:{server.server_port}")
        event.listen(Session, "after_transaction_end", at_end)
        try:
            yield
        finally:
            event.remove(Session, "after_transaction_end", at_end)
            server.shutdown()


def search(case, workflow):
    kind = "owner-crash" if case.fault == "crash" else case.fault
    options = {"kind": kind, "real_steps": True, "setup": reset, "state": tables}
    return check_every_crash(case.module.app, workflow, (case.argument,), **options)


def check_that_the_search_finds_the_bug(case):
    with pytest.raises(ScenarioFailed) as caught:
        search(case, case.workflow)
    assert caught.value.failure.message.startswith(case.difference)


def check_that_the_fix_passes_the_search(case):
    assert search(case, f"fixed_{case.workflow}") > 5


def simulate(case, workflow, *options):
    """The exit code and the JSON of ``flowactor simulate`` with random faults."""
    words = [f"{case.module.__name__}:app", "--workflow", workflow, "--input", str(case.argument)]
    words += ["--real-steps", "--setup", f"{__name__}:reset", "--state", f"{__name__}:tables"]
    result = CliRunner().invoke(main, ["simulate", *words, *options, "--json"])
    assert result.stdout, result.output
    return result.exit_code, json.loads(result.stdout)


def check_that_seeds_find_and_shrink_the_bug(case, timeline):
    code, report = simulate(
        case, case.workflow, "--faults", case.fault, "--timeline", str(timeline)
    )
    assert code == 1
    [failure] = report["failures"]
    assert failure["checker"] == "state"
    assert 1 <= failure["shrunk"]["faults"] <= 2
    assert "the outside world" in timeline.read_text()
    with pytest.raises(SystemExit, match="state: " + case.difference.partition(" ")[0]):
        exec(failure["schedule"], {"__name__": "__main__"})


def check_that_the_fix_passes_all_kinds_of_faults(case):
    code, report = simulate(case, f"fixed_{case.workflow}", "--seeds", "10")
    assert (code, report["failures"]) == (0, [])
