"""The same tasks behave alike under Django, Flask with gunicorn, and FastAPI with uvicorn."""

import json
import shutil
import socket
from contextlib import ExitStack, suppress
from importlib.metadata import version

import pytest

import flowactor as fa
from tests.ext.django.hosts.conftest import PATIENCE_SECONDS, Site

httpx = pytest.importorskip("httpx")  # the environment for Django 6 has no other frameworks

pytestmark = pytest.mark.processes

OPTIONS = {
    "portable.time_out": {"start_to_close": 0.2},
    "portable.expire": {"expires": 0.001},
    "portable.enqueue_in_process": {"process": True},
}
TASKS = ("collect", "sleep", "fail", "retried_in_vain", "ask_for_a_retry", "time_out")
GUNICORN = ("-m", "gunicorn", "--preload", "--workers=2", "--worker-tmp-dir=.")
if int(version("gunicorn").partition(".")[0]) >= 26:  # by default, it is in the home directory
    GUNICORN += ("--no-control-socket",)


def serve(site, stack, framework):
    """Start the web server on a socket that is listening already, and return a client for it."""
    listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    number, port = listener.fileno(), listener.getsockname()[1]
    server = (*GUNICORN, f"--bind=fd://{number}")
    if framework == "fastapi":
        server = ("-m", "uvicorn", f"--fd={number}")
    site.spawn(*server, f"{framework}_site:web", pass_fds=[number])
    address = f"http://127.0.0.1:{port}"
    return stack.enter_context(
        httpx.Client(base_url=address, timeout=PATIENCE_SECONDS, trust_env=False)
    )


def observe(site, web):
    """Enqueue the tasks through the web server, and collect what an operator would see."""

    def enqueue(name, *args, **kwargs):
        response = web.post(f"/{name}", json=[args, kwargs])
        assert response.is_success, site.read("console")[-3000:]
        return response.json()[0]

    def ending(task_id):
        run = client.get_handle(task_id)
        site.until(lambda: exists(run))
        ended, view = run.wait(PATIENCE_SECONDS), run.describe()
        events = [event.kind for event in run.history()]
        return {
            "outcome": ended.failure.error_type.split(".")[-1] if ended.failure else run.result(),
            "failed attempts": events.count("attempt_failed"),
            "type": view.workflow_type,
            "attributes": view.filing.attributes,
            "retention": view.filing.keep,
        }

    with fa.sync.connect(site.address, connect_timeout=PATIENCE_SECONDS) as client:
        ids = {name: enqueue(name) for name in (*TASKS, "enqueue_in_process")}
        ids["keywords"] = enqueue("collect", 1, [2], to="ada", id=None)
        seen = {name: ending(task_id) for name, task_id in ids.items()}
        collected = client.select(attributes={"task": "portable.collect"})
        site.until(lambda: len(list(collected)) == 3)
        held = [enqueue("hold", number) for number in range(11)]
        site.until(lambda: len(site.attempts("held")) >= 10)
        expiring = enqueue("expire")
        site.until(lambda: client.queues.describe("default").waiting == 2)
        seen["at once"] = len(site.attempts("held"))
        site.release("held")
        seen["held"] = [ending(task_id) for task_id in held]
        seen["expire"] = ending(expiring)
        seen["queue"] = client.queues.describe("default").queue
    return seen


def exists(run):
    with suppress(fa.NotFound):
        return run.describe()
    return None


def wait_for_node(site):
    site.until(lambda: " listening on " in site.read("console"))


@pytest.fixture(scope="module")
def expected(tmp_path_factory, migrated):
    with ExitStack() as stack:
        site = Site(tmp_path_factory.mktemp("django") / "site", stack, OPTIONS)
        shutil.copy(migrated, site.folder)
        site.node(f"--listen={site.address}")
        web = serve(site, stack, "django")
        wait_for_node(site)
        return observe(site, web)


@pytest.mark.parametrize("embeds", [False, True], ids=["separate node", "embedded node"])
@pytest.mark.parametrize("framework", ["flask", "fastapi"])
def test_tasks_behave_as_they_do_under_django(expected, tmp_path, monkeypatch, framework, embeds):
    """That covers their results, errors, retries, limits, expiry, retention and queue."""
    with ExitStack() as stack:
        site = Site(tmp_path / "site", stack, OPTIONS, backend="")
        choices = site.folder / "choices.json"
        choices.write_text(json.dumps(json.loads(choices.read_text()) | {"embeds": embeds}))
        # With an embedded node, the variable leads nowhere, and must not be used.
        silent = stack.enter_context(socket.socket())
        silent.bind(("127.0.0.1", 0))
        nowhere = f"127.0.0.1:{silent.getsockname()[1]}"
        monkeypatch.setenv("FLOWACTOR_CONNECT", nowhere if embeds else site.address)
        web = serve(site, stack, framework)
        if not embeds:
            options = ("--app=portable:app", "--bootstrap", "--data=data")
            site.spawn("-m", "flowactor", "node", *options, f"--listen={site.address}")
            wait_for_node(site)
        assert observe(site, web) == expected
    assert expected["keywords"]["outcome"] == [[1, [2]], {"to": "ada", "id": None}]
    assert expected["retried_in_vain"]["failed attempts"] == 3
    assert expected["expire"]["outcome"] == "TaskExpired"
    assert expected["enqueue_in_process"]["outcome"] is True
    assert expected["at once"] == 10
