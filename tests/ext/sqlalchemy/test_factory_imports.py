"""Each process that needs the tasks of a Flask site calls its factory first, as a node does."""

import subprocess
import sys
from contextlib import contextmanager

import pytest

import flowactor as fa
from tests.processes.addresses import free_addresses, is_listening
from tests.waiting import until

pytestmark = pytest.mark.long

FILES = {
    "extensions.py": """
from flask_sqlalchemy import SQLAlchemy

orm = SQLAlchemy()
""",
    "steps.py": """
import flask, flowactor as fa

@fa.step(process=True, retry=fa.FAIL_ON_ERROR)
def site_name() -> str:
    return flask.current_app.name
""",
    "jobs.py": """
import extensions, flowactor as fa, steps
from flowactor.ext.sqlalchemy import Database

app = fa.App([steps.site_name], databases=[Database(extensions.orm, flask_app="web:create_app")])
""",
    "tasks.py": """
import flask

CRON = flask.current_app.config["CRON"]

from jobs import app

@app.task(cron=CRON, process=True)
def clean() -> str:
    return flask.current_app.name
""",
    "web.py": """
import extensions, flask, os

def create_app():
    site = flask.Flask("site")
    site.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{os.getcwd()}/shop.db?timeout=30"
    site.config["CRON"] = "0 3 1 1 *"
    extensions.orm.init_app(site)
    with site.app_context():
        import tasks
    return site
""",
    "wsgi.py": """
import flowactor as fa, jobs, sys, web

is_shared = "shared" in sys.argv
config = fa.NodeConfig(data="data", listen=sys.argv[1], bootstrap=True, shared=is_shared)
node = fa.sync.Node(jobs.app, config)
if is_shared:
    node.client.status()
else:
    node.start()
site = web.create_app()
print(node.client.schedules.trigger("tasks.clean").result())
node.stop()
""",
}
COMMAND = [sys.executable, "-m", "flowactor"]


@contextmanager
def running_site(folder):
    """Run a node of the site, and yield its address."""
    for name, source in FILES.items():
        (folder / name).write_text(source)
    (address,) = free_addresses(1)
    words = ["node", "--app", "jobs:app", "--bootstrap", "--data", "data", "--listen", address]
    with subprocess.Popen([*COMMAND, *words], cwd=folder) as node:
        try:
            until(lambda: is_listening(address))
            yield address
        finally:
            node.terminate()


def run_schedule(client, name):
    """Trigger a schedule once it has been declared, and return the handle of its run."""
    until(lambda: name in [each.name for each in client.schedules.list()])
    return client.schedules.trigger(name)


def test_check_sees_the_schedules_that_the_factory_declares(small_shop):
    """It would otherwise report that the unchanged code removes them."""
    folder = small_shop.folder
    with running_site(folder) as address, fa.sync.connect(address) as client:
        until(lambda: "tasks.clean" in [each.name for each in client.schedules.list()])
        words = ["check", "jobs:app", "--connect", address]
        report = subprocess.check_output([*COMMAND, *words], cwd=folder, text=True)
    assert "would remove" not in report


def test_a_process_creates_the_application_for_a_step_that_does_not_import_it(small_shop):
    """Only the module of the app knows the ``Database``."""
    with running_site(small_shop.folder) as address, fa.sync.connect(address) as client:
        assert client.execute("site_name") == "site"


def test_a_process_creates_the_application_before_it_imports_a_task(small_shop):
    """The task's module needs the application's settings."""
    with running_site(small_shop.folder) as address, fa.sync.connect(address) as client:
        assert run_schedule(client, "tasks.clean").result(20) == "site"


@pytest.mark.parametrize("kind", ["plain", "shared"])
def test_a_node_that_starts_during_an_import_keeps_the_factorys_schedules(small_shop, kind):
    """The module starts its node, or uses a shared one, before it creates the application."""
    folder = small_shop.folder
    with running_site(folder) as address, fa.sync.connect(address) as client:
        until(lambda: "tasks.clean" in [each.name for each in client.schedules.list()])
    words = [sys.executable, "-c", "import wsgi", address, kind]
    assert subprocess.check_output(words, cwd=folder, text=True) == "site\n"
