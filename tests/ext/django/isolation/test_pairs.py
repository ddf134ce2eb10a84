"""Work shares nothing by accident, in any kind of handler and on any host."""

import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.processes.addresses import free_addresses, is_listening
from tests.processes.services import descendants, signal_each
from tests.waiting import until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(300)]

NODES = {
    "command": ("manage.py", "flowactor", "node", "--bootstrap", "--data=data", "--processes=1"),
    "embedded": ("embedded.py",),
}


@pytest.fixture
def run_on_site(tmp_path, postgres):
    """Starts a node and a worker, and returns the items of a generator of the project."""
    folder = shutil.copytree(Path(__file__).parent / "project", tmp_path / "site")
    database = {"NAME": postgres.name, "HOST": postgres.host, "PORT": postgres.port}
    choices = {"connect": free_addresses(1)[0], "database": database | {"USER": postgres.user}}
    (folder / "choices.json").write_text(json.dumps(choices))
    environment = {"DJANGO_SETTINGS_MODULE": "site_settings", "PYTHONHASHSEED": "0"}
    options = {"cwd": folder, "env": os.environ | environment, "text": True}

    def run(*words):
        done = subprocess.run([sys.executable, *words], capture_output=True, check=False, **options)
        assert done.returncode == 0, done.stderr + (folder / "console").read_text()[-3000:]
        return done.stdout

    def spawn(*words):
        process = subprocess.Popen([sys.executable, *words], stdout=log, stderr=log, **options)
        stack.enter_context(process)
        stack.callback(
            lambda: signal_each([process.pid, *descendants(process.pid)], signal.SIGKILL)
        )

    def run_on_site(host, module, call):
        run("manage.py", "migrate")
        spawn(*NODES[host])
        until(lambda: is_listening(choices["connect"]))
        spawn("manage.py", "flowactor", "worker", "--label=far", "--processes=1")
        code = f"import json, {module}; print(json.dumps(list({module}.{call})))"
        return json.loads(run("manage.py", "shell", "--verbosity=0", "--command", code))

    with (folder / "console").open("w") as log, ExitStack() as stack:
        yield run_on_site


@pytest.mark.parametrize(("host", "seed"), [("command", 1), ("embedded", 2)])
def test_the_second_of_a_pair_behaves_as_if_it_ran_alone(run_on_site, host, seed):
    """The first has left a variable, a decimal setting, a schema, a transaction or a coroutine."""
    assert run_on_site(host, "pairs", f"faults({seed})") == []


def test_tasks_compute_with_the_decimal_context_that_their_import_leaves(run_on_site):
    """That holds for later tasks, and for another module with the same helper, but not for tasks
    whose code was imported before.
    """
    amounts = run_on_site("command", "late_imports", "thirds()")
    assert amounts == [["0.34", "0.34", "0.34", "0.33"]] * 3


def test_the_coroutines_of_a_task_end_before_its_timeout_is_recorded(run_on_site):
    """The task's thread cannot be cancelled, but its coroutine can, on a node and on a worker."""
    assert run_on_site("command", "timeouts", "still_running()") == [False, False]
