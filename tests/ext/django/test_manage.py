"""A project with real node processes."""

import json
import os
import signal
import socket
import subprocess
import sys

import pytest

import flowactor as fa
from tests.ext.conftest import HOST, free_port
from tests.ext.django.conftest import result_of
from tests.waiting import until

pytestmark = pytest.mark.processes

FILES = {
    "manage.py": """
import sys
if __name__ == "__main__":
    from django.core.management import execute_from_command_line
    execute_from_command_line(sys.argv)
""",
    "project_settings.py": """
import json, os
INSTALLED_APPS = ["flowactor.ext.django", "store"]
DATABASES = {"default": json.loads(os.environ["DATABASE"])}
FLOWACTOR = {"connect": os.environ["NODE"], "app": "store.workflows:app"}
""",
    "store/__init__.py": "",
    "store/models.py": """
from django.db import models
class Sale(models.Model):
    pass
""",
    "store/workflows.py": """
import os
from django.core.management import call_command
from django.db import transaction
import flowactor as fa
from flowactor.ext.django import make_app, once
from store.models import Sale

@fa.step
def migrate() -> None:
    call_command("migrate", run_syncdb=True, verbosity=0)

@fa.step
@once
def sell() -> int:
    Sale.objects.create()
    transaction.on_commit(lambda: os.kill(os.getpid(), 9))
    return fa.step_info().attempt

@fa.step(process=True, retry=fa.FAIL_ON_ERROR)
def count() -> int:
    return Sale.objects.count()

@fa.step(on="gpu")
async def count_far_away() -> int:
    return await Sale.objects.acount()

@fa.workflow
async def checkout() -> list[int]:
    await migrate()
    return [await sell(), await count(), await count_far_away()]

app = make_app([checkout, count, count_far_away])
""",
    "store/tests.py": """
from django.test import TransactionTestCase
import flowactor as fa
from flowactor.ext.django import models, start
from flowactor.ext.django.testing import local_node
from store.models import Sale
from store.workflows import count

class Test(TransactionTestCase):
    def test_process(self):
        Sale.objects.create()
        start(fa.call(count.run), id="count")
        assert models.Start.objects.count() == 1
        with local_node() as node:
            node.run()
            assert node.client.get_handle("count").result() == 1
""",
}
MANAGE = [sys.executable, "manage.py"]


def make_project(folder, postgres, address):
    """Write the files, and return the options for ``subprocess``."""
    (folder / "store").mkdir()
    for name, text in FILES.items():
        (folder / name).write_text(text)
    database = {"NAME": postgres.name, "USER": postgres.user, "HOST": HOST, "PORT": postgres.port}
    database["ENGINE"] = "django.db.backends.postgresql"
    variables = {"NODE": address, "DATABASE": json.dumps(database), "PYTHONHASHSEED": "0"}
    return {"cwd": folder, "env": os.environ | variables}


def test_the_tests_of_a_project_touch_neither_its_cluster_nor_its_database(tmp_path, postgres):
    """This includes a step in another process, which reads the settings anew."""
    with socket.create_server((HOST, 0)) as cluster:
        options = make_project(tmp_path, postgres, f"{HOST}:{cluster.getsockname()[1]}")
        words = [*MANAGE, "test", "--noinput", "--settings", "project_settings", "store"]
        done = subprocess.run(words, capture_output=True, text=True, check=False, **options)
        assert done.returncode == 0, done.stderr
        assert "Ran 1 test" in done.stderr
        cluster.setblocking(False)
        with pytest.raises(BlockingIOError):
            cluster.accept()


def test_a_node_that_dies_after_the_commit_does_not_repeat_the_writes(tmp_path, postgres):
    """The node and a worker get the app and the address from the settings, and can use models."""
    address, nodes = f"{HOST}:{free_port()}", []
    options = make_project(tmp_path, postgres, address)

    def start(*words):
        command = [*MANAGE, "flowactor", *words, "--settings", "project_settings"]
        nodes.append(subprocess.Popen(command, **options))

    def start_node():
        start("node", "--bootstrap", "--data", "data")

    def is_accepted():
        assert nodes[0].poll() in (None, -signal.SIGKILL)
        try:
            return client.start("checkout", id="sale")
        except fa.WorldError:
            return nodes[0].poll()

    try:
        with fa.sync.connect(address, connect_timeout=60, request_timeout=60) as client:
            start_node()
            until(is_accepted)
            assert nodes[0].wait(60) == -signal.SIGKILL
            start_node()
            start("worker")
            assert result_of(client, "sale") == [1, 1, 1]
    finally:
        for node in nodes:
            node.kill()
            node.wait()
