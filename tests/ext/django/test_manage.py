"""A project with real node processes."""

import json
import os
import signal
import subprocess
import sys

import pytest

import flowactor as fa
from tests.ext.conftest import HOST, free_port
from tests.ext.django.conftest import result_of, until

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

@fa.step(process=True, retry=fa.RetryPolicy(maximum_attempts=1))
def count() -> int:
    return Sale.objects.count()

@fa.workflow
async def checkout() -> list[int]:
    await migrate()
    return [await sell(), await count()]

app = make_app([checkout])
""",
}


def test_a_node_that_dies_after_the_commit_does_not_repeat_the_writes(tmp_path, postgres):
    """The node gets its app and address from the settings, and its worker processes use models."""
    (tmp_path / "store").mkdir()
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    address, nodes = f"{HOST}:{free_port()}", []
    database = {"NAME": postgres.name, "USER": postgres.user, "HOST": HOST, "PORT": postgres.port}
    database["ENGINE"] = "django.db.backends.postgresql"
    variables = {"NODE": address, "DATABASE": json.dumps(database), "PYTHONHASHSEED": "0"}
    command = [sys.executable, "manage.py", "flowactor", "node", "--bootstrap", "--data", "data"]

    def start_node():
        words = [*command, "--settings", "project_settings"]
        nodes.append(subprocess.Popen(words, cwd=tmp_path, env=os.environ | variables))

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
            assert result_of(client, "sale") == [1, 1]
    finally:
        for node in nodes:
            node.kill()
            node.wait()
