"""Child processes and ``dev`` see the project as ``manage.py`` has prepared it."""

import pytest

import flowactor as fa
from tests.ext.django.conftest import exists

pytestmark = pytest.mark.processes

MANAGE = """
import builtins, socket, sys

def main():
    sys.path.append("apps")
    builtins.PREPARED = True  # like the importer of class-based settings, the settings need it
    {more}
    from django.core.management import execute_from_command_line
    execute_from_command_line()

{guard}main()
"""
GUARD = "if __name__ == '__main__': "
HOLD_A_PORT = "builtins.PORT = socket.create_server(('127.0.0.1', {port}))"
OWN_OPTION = "if '--production' in sys.argv: sys.argv.remove('--production'); builtins.LIVE = True"
NODE = ("node", "--bootstrap", "--data=data")
TASKS = """
from jobs import task

@task
def prepared():
    return "prepared"
"""


def prepare(make_site, *, guard=GUARD, more="", settings="assert PREPARED"):
    site = make_site({"extra.tasks.prepared": {"process": True}})
    (site.folder / "apps" / "extra").mkdir(parents=True)
    (site.folder / "apps" / "extra" / "__init__.py").touch()
    (site.folder / "apps" / "extra" / "tasks.py").write_text(TASKS)
    port = int(site.address.rpartition(":")[2]) + 1
    script = MANAGE.format(guard=guard, more=more.format(port=port))
    (site.folder / "manage.py").write_text(script)
    with (site.folder / "site_settings.py").open("a") as file:
        file.write(f"{settings}\nINSTALLED_APPS += ['extra']\n")
    code = "from extra.tasks import prepared; print(prepared.enqueue().id, file=open('id', 'w'))"
    assert site.spawn("manage.py", "shell", "-c", code).wait() == 0, site.read("console")
    return site


def check_result(site):
    task_id = site.read("id").strip()
    with fa.sync.connect(site.address, connect_timeout=90) as client:
        site.until(lambda: exists(client, task_id))
        assert client.get_handle(task_id).result(90) == "prepared"


@pytest.mark.parametrize(
    ("command", "guard"),
    [(NODE, GUARD), (NODE, ""), (("dev", "--web=127.0.0.1:0"), GUARD)],
    ids=["node", "no guard", "dev"],
)
def test_a_task_in_a_process_sees_what_the_script_has_prepared(make_site, command, guard):
    """The settings need a change that only the script makes, and an app needs its ``sys.path``."""
    site = prepare(make_site, guard=guard)
    site.spawn("manage.py", "flowactor", *command)
    check_result(site)


def test_a_script_that_cannot_run_twice_does_not_stop_the_tasks(make_site):
    """It listens on a port, as a debugger does."""
    site = prepare(make_site, more=HOLD_A_PORT, settings="")
    site.node()
    check_result(site)
    assert "has failed in a child process" in site.read("console")


def test_the_script_gets_the_options_that_it_has_removed_from_its_arguments(make_site):
    """Otherwise it would choose other settings in a child process than in the node."""
    site = prepare(make_site, more=OWN_OPTION, settings="import sys\n'shell' in sys.argv or LIVE")
    site.spawn("manage.py", "--production", "flowactor", *NODE)
    check_result(site)
