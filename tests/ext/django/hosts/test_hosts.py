"""A task sees and does the same under django-tasks-db's worker and in each of our hosts."""

import json
import re
import shutil
from contextlib import ExitStack

import pytest

from tests.ext.django.hosts.conftest import Site

pytestmark = pytest.mark.processes

TASKS = [
    "catalog.tasks.save_group",  # first, because building a URL would import the URLconf
    "late.imported_late",
    *(
        f"catalog.tasks.{name}"
        for name in (
            *("look_around", "log", "mail", "fail", "retried_with_a_decimal"),
            *("query_in_a_loop", "is_in_the_same_loop", "is_in_the_main_thread"),
            *("activate_french", "inherited_language"),
        )
    ),
]
OPTIONS = {"process": {"*": {"process": True}}, "worker": {"*": {"on": "heavy"}}}


def intended_differences(host):
    """What our hosts report instead of the other worker's observations."""
    return {
        # The other worker creates a loop for each task, so clients cannot keep their connections.
        "is_in_the_same_loop": succeeded(True),
        # Tasks run side by side in threads, unless they have a process to themselves.
        "is_in_the_main_thread": succeeded(host == "process"),
        # The other worker leaves a task's language active for the next one.
        "inherited_language": succeeded("de"),
    }


def succeeded(value):
    return {"status": "SUCCESSFUL", "value": value, "errors": []}


def observe(site):
    """Run the tasks one after the other, and collect everything that they have left behind."""
    seen = {path.rpartition(".")[2]: site.outcome(site.ask("enqueue", path)) for path in TASKS}
    notes = site.read("notes")
    subjects = re.findall(r"^Subject: (.*)", site.read("mails/*"), re.MULTILINE)
    return seen | {
        "receivers": sorted(re.findall(r"(\w+) heard of editors", notes)),
        "invoices": notes.count("invoice sent"),
        "file": re.findall(r"^\w+ catalog\..*", site.read("site.log"), re.MULTILINE),
        "console": re.findall(r"^.*catalog\.(?:audit|stock).*", site.read("console"), re.MULTILINE),
        # The subject of a failed task has its id, and is wrapped at different places.
        "mails": sorted(subject.partition(" id=")[0] for subject in subjects),
    }


@pytest.fixture(scope="module")
def expected(tmp_path_factory, migrated):
    with ExitStack() as stack:
        folder = tmp_path_factory.mktemp("peer") / "site"
        site = Site(folder, stack, backend="django_tasks_db.DatabaseBackend")
        shutil.copy(migrated, folder)
        site.spawn("manage.py", "db_worker", "--interval=0.05", "--no-startup-delay")
        return observe(site)


@pytest.mark.parametrize("host", ["node", "cores", "process", "worker", "embedded"])
def test_tasks_see_and_do_what_they_do_under_another_worker(make_site, expected, host):
    """That covers their receivers, results, log lines and mails. Each difference has a reason."""
    site = make_site(OPTIONS.get(host))
    if host == "embedded":
        site.spawn("embedded.py")
    else:
        site.node(*["--cores=2"] * (host == "cores"))
    if host == "worker":
        site.worker()
    seen = observe(site)
    differences = intended_differences(host)
    if host == "cores":  # the two tasks may run in different processes
        seen["is_in_the_same_loop"] = succeeded(True)
    assert seen == expected | differences
    assert expected["file"][0] == "INFO catalog.audit card **** was refused"
    assert expected["receivers"] == ["middleware", "tags", "urls"]


@pytest.mark.parametrize("process", [False, True])
def test_the_log_stays_json_with_the_projects_console(make_site, process):
    """The project's filter and formatter apply, and the node's events keep their own level."""
    site = make_site({"*": {"process": process}})
    node = site.node("--json")
    site.outcome(site.ask("enqueue", "catalog.tasks.log"))
    node.terminate()
    node.wait()
    lines = [json.loads(line) for line in site.read("console").splitlines()]
    logged = [line for line in lines if line.get("logger", "").startswith("catalog.")]
    assert [line["message"] for line in logged] == [
        "INFO catalog.audit card **** was refused",
        "ERROR catalog.stock out of stock",
    ]
    assert all(line["workflow_id"] for line in logged)
    assert "state=" not in site.read("console")  # its logging does not ask for each task's lines
    assert "NodeStopped" in {line["event"] for line in lines}


def test_modules_that_cannot_be_imported_stop_no_other_task(make_site):
    """The node names them in its log."""
    site = make_site({"jobs.quick": {"process": True}})
    for name in ("urls.py", "middleware.py"):
        (site.folder / name).write_text("import a_library_of_the_web_servers")
    (site.folder / "catalog/tasks.py").write_text("raise SystemExit('no broker')")
    site.node()
    site.release("thread")
    for task, name in (("jobs.hold", "thread"), ("jobs.quick", "process")):
        assert site.outcome(site.ask("enqueue", task, name)) == succeeded(None)
    for part in ("the URLconf", "the middleware middleware.audit", "the module catalog.tasks"):
        assert f"{part} cannot be imported" in site.read("console")


def test_views_that_patch_with_gevent_do_not_stop_a_node(make_site):
    """The patch is meant for the web server. Their receivers are still connected."""
    pytest.importorskip("gevent")
    site = make_site()
    urls = site.folder / "urls.py"
    urls.write_text(f"from gevent import monkey\nmonkey.patch_all()\n{urls.read_text()}")
    site.node()
    assert site.outcome(site.ask("enqueue", TASKS[0])) == succeeded(None)
    assert "urls heard of editors" in site.read("notes")


def test_an_import_that_needs_a_service_is_tried_again(make_site):
    """The node may start before the services of its machine do."""
    site = make_site()
    urls = site.folder / "urls.py"
    needs_service = "import os\nif not os.path.exists('service.go'): raise ConnectionRefusedError"
    urls.write_text(f"{needs_service}\n{urls.read_text()}")
    site.node()
    site.until(lambda: " listening on " in site.read("console"))
    site.release("service")
    assert site.outcome(site.ask("enqueue", TASKS[0])) == succeeded(None)
    assert site.read("notes").count("urls heard of editors") == 1


def test_a_node_that_starts_during_an_import_loads_the_project_later(make_site):
    """The views may import the module that starts the node, as they do with ``wsgi.py``."""
    site = make_site()
    (site.folder / "wsgi.py").write_text(
        "import django, flowactor as fa\n"
        "django.setup()\n"
        "from flowactor.ext.django import make_app\n"
        f"config = fa.NodeConfig(data='data', listen={site.address!r}, bootstrap=True)\n"
        "node = fa.sync.Node(make_app(), config).start()\n"
    )
    with (site.folder / "urls.py").open("a") as file:
        file.write("from wsgi import node\n")
    site.spawn("-c", "import catalog, wsgi, catalog.tasks, signal; signal.pause()")
    assert site.outcome(site.ask("enqueue", TASKS[0])) == succeeded(None)
    assert site.read("notes").count("urls heard of editors") == 1


def test_an_async_task_that_blocks_does_not_stop_the_outbox(make_site):
    """Plain tasks that are enqueued in transactions still run."""
    site = make_site()
    site.node()
    blocking = site.begin("block_the_loop", "upload")
    site.begin("quick", "mail")
    site.release("upload")
    assert site.outcome(blocking) == succeeded(None)


ASYNC_HOST = """
import asyncio, contextlib, django, pathlib, flowactor as fa
from django.conf import settings
django.setup()
import catalog.tasks
from flowactor.ext.django import make_app

@contextlib.asynccontextmanager
async def lifespan():
    yield asyncio.get_running_loop()

async def main():
    listen = settings.FLOWACTOR["connect"]
    config = fa.NodeConfig(data="data", listen=listen, bootstrap=True, drain=5)
    async with fa.Node(make_app(lifespan=lifespan), config):
        while not pathlib.Path("shutdown.go").exists():
            await asyncio.sleep(0.05)
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
        await asyncio.sleep(0.5)

asyncio.run(main())
"""


def test_an_async_task_shares_the_loop_of_its_host_and_survives_its_shutdown(make_site):
    """It has the lifespan's resources. If the host cancels it, it runs again after the restart."""
    site = make_site()
    host = site.spawn("-c", ASYNC_HOST)
    waiting = site.begin("wait_in_the_lifespans_loop", "async")
    site.release("shutdown")
    assert host.wait(60) == 0
    (site.folder / "shutdown.go").unlink()
    site.spawn("-c", ASYNC_HOST)
    assert site.outcome(waiting) == succeeded(True)
