"""A site whose node has keys leaves no argument and no result readable, on any host."""

import sqlite3
from contextlib import closing

import pytest

from tests.ext.planted_secret import SECRET, files_with_secret, tables_with_secret

pytestmark = pytest.mark.processes

TASKS = """
import flowactor as fa
from flowactor.ext.django import once
from jobs import task
from notes import note

def define(name):
    @once
    def commit(secret):
        note(f"{name} 1")
        return secret

    def function(secret):
        result = commit(secret)
        if fa.step_info().attempt == 1:
            raise ConnectionError("lost after the commit")
        return result

    function.__name__ = function.__qualname__ = name
    return task(function)

retried_here = define("retried_here")
retried_in_child = define("retried_in_child")
retried_on_worker = define("retried_on_worker")
retried_in_workers_child = define("retried_in_workers_child")
"""
HOSTS = {
    "retried_here": {},
    "retried_in_child": {"process": True},
    "retried_on_worker": {"on": "far"},
    "retried_in_workers_child": {"on": "far", "process": True},
}
PERIODIC = """
import os
FLOWACTOR["tasks"]["mails.retried_here"] = {
    "schedule": {"cron": "0 0 29 2 *", "args": [os.environ["PLANTED"]]}
}
"""


def test_no_file_and_no_table_has_the_secret(make_site, monkeypatch):
    """Only the node has the key file. Each task commits once, and its retry reads the result."""
    monkeypatch.setenv("PLANTED", SECRET)
    site = make_site({f"mails.{name}": options for name, options in HOSTS.items()})
    (site.folder / "mails.py").write_text(TASKS)
    with (site.folder / "site_settings.py").open("a") as file:
        file.write(PERIODIC)
    for action in ("add", "use"):
        assert site.spawn("-m", "flowactor", "keys", action, "keys.json", "k1").wait() == 0
    site.node("--keys=keys.json")
    site.worker("--label=far")
    ids = [site.ask("enqueue", f"mails.{name}", SECRET) for name in HOSTS]
    assert [site.outcome(each)["status"] for each in ids] == ["SUCCESSFUL"] * len(HOSTS)
    assert [site.attempts(name) for name in HOSTS] == [[1]] * len(HOSTS)
    assert site.spawn("manage.py", "flowactor", "backup", "create", "backups").wait() == 0
    with closing(sqlite3.connect(site.folder / "db", timeout=60)) as database:
        site.until(lambda: not database.execute("SELECT 1 FROM flowactor_start").fetchall())
        names = database.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
        assert tables_with_secret([name for (name,) in names], database.execute) == []
        assert database.execute("SELECT count(*) FROM flowactor_step").fetchall() == [(len(HOSTS),)]
    # SQLite may keep the bytes of the deleted rows, which the web server wrote, in its free pages.
    assert set(files_with_secret(site.folder)) <= {"db"}
