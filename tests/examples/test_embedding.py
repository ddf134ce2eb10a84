"""Runs each program of ``docs/examples/embedding`` in real processes, as its docstring says."""

import re
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest

from tests.examples.programs import (
    PROGRAMS,
    READY_SECONDS,
    ROOT,
    ask,
    environment,
    program,
    uvicorn,
)
from tests.processes.addresses import free_addresses

PAGE = ROOT / "docs/guides/embedding.md"
CHARGED = '["tea paid 450 cents","label of tea"]'

pytestmark = pytest.mark.processes


@pytest.fixture
def addresses():
    """One for the web server, one for the node."""
    return free_addresses(2)


def hypercorn(web, module):
    return ["hypercorn", "--worker-class", "trio", "--bind", web, f"{module}:web"]


def gunicorn(web, module):
    options = ["--workers", "2", "--threads", "4", "--preload"]
    return ["gunicorn", *options, "--bind", web, f"{module}:web"]


@contextmanager
def node(folder, address):
    """The node beside a web server."""
    options = ["--app", "workflows:app", "--data", "data", "--bootstrap", "--listen", address]
    with program(folder, "flowactor", "node", *options) as process:
        yield process


@pytest.mark.long
@pytest.mark.parametrize("serve", [uvicorn, hypercorn], ids=["uvicorn", "trio"])
def test_a_web_application_has_a_node_inside(tmp_path, addresses, serve):
    """Under asyncio, and under Trio: a run starts in one request, and ends for another."""
    web, listen = addresses
    get = partial(ask, web, "GET")
    for _ in range(2):  # the second process finds the runs of the first
        with program(tmp_path, *serve(web, "fastapi_node"), NODE=listen):
            assert ask(web, "POST", "/orders/tea?cents=450") == (200, '"tea"')
            assert get("/orders/tea") == (200, CHARGED)
            assert ask(web, "POST", "/orders/tea?cents=1")[0] == 409
            assert get("/orders/milk")[0] == 404


@pytest.mark.long
def test_several_workers_use_a_separate_node(tmp_path, addresses):
    """Whichever worker answers."""
    web, listen = addresses
    with ExitStack() as running:
        running.enter_context(node(tmp_path, listen))
        workers = uvicorn(web, "fastapi_client", "--workers", "2")
        ask(listen, "GET", "/")  # it listens
        running.enter_context(program(tmp_path, *workers, NODE=listen))
        for _ in range(4):
            assert ask(web, "POST", "/orders/tea?cents=450") == (200, CHARGED)


@pytest.mark.long
def test_flask_under_gunicorn_has_a_client(tmp_path, addresses):
    """The module is imported before the workers are forked, and each has many threads."""
    web, listen = addresses
    with ExitStack() as running:
        running.enter_context(node(tmp_path, listen))
        ask(listen, "GET", "/")
        running.enter_context(program(tmp_path, *gunicorn(web, "flask_client"), NODE=listen))
        for _ in range(8):
            assert ask(web, "POST", "/orders/tea?cents=450") == (202, "tea")
            assert ask(web, "GET", "/orders/tea") == (200, CHARGED)


@pytest.mark.long
@pytest.mark.parametrize("server", ["uvicorn", "gunicorn"])
def test_several_workers_share_a_node(tmp_path, addresses, server):
    """No request fails, although gunicorn replaces each worker after two requests."""
    web, listen = addresses
    recycling = ["--max-requests", "2", "--config", "python:gunicorn_hooks", "--threads", "1"]
    command = {
        "uvicorn": uvicorn(web, "fastapi_shared", "--workers", "2"),
        "gunicorn": [*gunicorn(web, "flask_shared"), *recycling],
    }[server]
    with program(tmp_path, *command, NODE=listen):
        for number in range(6):
            status, text = ask(web, "POST", f"/orders/tea{number}?cents=450")
            assert (status, text) == (200, CHARGED.replace("tea", f"tea{number}"))
    assert not (tmp_path / "data/shared/socket").exists()  # the last holder has stopped cleanly


def run(folder, name, **given):
    """What a script prints."""
    command = [sys.executable, str(PROGRAMS / f"{name}.py")]
    ended = subprocess.run(
        command, cwd=folder, env=environment(**given), capture_output=True, text=True, check=False
    )
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


@pytest.mark.long
def test_a_script_has_a_node(tmp_path):
    """The notebook finds the result of the script."""
    for name in ("script", "notebook"):
        assert run(tmp_path, name) == "['tea paid 450 cents', 'label of tea']\n"


class Page(BaseHTTPRequestHandler):
    """A page of six letters."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"Hello!")

    def log_message(self, *_: object) -> None:
        """Nobody reads it."""


@pytest.mark.long
def test_steps_use_the_libraries_of_a_service(tmp_path):
    """HTTP, databases, a blocking client and a processor, in one run."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Page) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        try:
            printed = run(tmp_path, "steps", URL=f"http://127.0.0.1:{server.server_port}/")
        finally:
            server.shutdown()
    assert printed == "[6, 1, 200, 2, 3, 1000003]\n"


@pytest.mark.long
def test_a_step_submits_to_dask(tmp_path, addresses):
    """Scheduler and worker are processes of their own."""
    address = addresses[0]
    local = ["--host", "127.0.0.1", "--no-dashboard", "--dashboard-address", "127.0.0.1:0"]
    with (
        program(
            tmp_path, "distributed.cli.dask_scheduler", "--port", address.split(":")[1], *local
        ),
        program(tmp_path, "distributed.cli.dask_worker", address, "--no-nanny", *local),
    ):
        printed = subprocess.check_output(
            [sys.executable, "-c", "import dask_step; dask_step.main()"],
            cwd=tmp_path,
            env=environment(DASK=address),
            timeout=READY_SECONDS,
        )
    assert int(printed) == sum(number * number for number in range(4000))


def test_the_page_shows_tested_programs():
    """Each program on the page is an exact copy of a file that the tests above run."""
    shown = re.findall(r"^```py\n(.*?)^```$", PAGE.read_text(), re.DOTALL | re.MULTILINE)
    assert shown
    assert set(shown) <= {path.read_text() for path in PROGRAMS.glob("*.py")}


@pytest.mark.long
def test_the_programs_are_typed():
    """A type checker knows the arguments and the results of workflows in them."""
    mypy = [sys.executable, "-m", "mypy", *map(str, PROGRAMS.glob("*.py"))]
    checked = subprocess.run(mypy, cwd=ROOT, capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stdout
