"""A deploy into an empty directory does not replace the site's cluster."""

import re
import shlex
import shutil
import sqlite3
from contextlib import closing

import pytest

pytestmark = [pytest.mark.processes, pytest.mark.long]


@pytest.mark.parametrize("cores", [1, 2])
def test_the_node_refuses_until_it_is_run_as_it_says(make_site, cores):
    """The task that was enqueued meanwhile then runs."""
    site = make_site()
    old = site.node()
    site.outcome(site.begin("quick", "before"))
    old.terminate()
    old.wait(60)
    shutil.rmtree(site.folder / "data")
    with closing(sqlite3.connect(site.folder / "db")) as database, database:
        database.execute("UPDATE flowactor_lease SET renewed = 0")  # saves the wait for its expiry
    site.ask("enqueue", "jobs.quick", "meanwhile")
    assert site.node(f"--cores={cores}").wait(60) == 4
    _python, *words = shlex.split(re.search(r"run `(.*--take-over.*)`", site.read("console"))[1])
    site.spawn(*words)
    site.until(lambda: site.attempts("meanwhile"))
