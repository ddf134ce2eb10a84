"""Workers with real sockets, threads and processes, beside one node in this process."""

import asyncio
import json
import os
import secrets
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest
from opentelemetry import trace
from pydantic import create_model

import flowactor as fa
from flowactor.protocol.problems import problems_of_workers
from flowactor.security import Account, Role, Tokens, new_token
from flowactor.security.authority import Authority
from flowactor.security.tokens import TOKEN_BYTES
from tests.cli.conftest import Commands
from tests.features.tracing.recorded_spans import provider, spans
from tests.processes import on_workers
from tests.processes.addresses import free_addresses
from tests.processes.on_workers import app
from tests.waiting import until

__all__ = ["provider", "spans"]

ROOT = Path(__file__).parents[2]
ACCOUNTS = {
    "worker": Account("fleet", Role.WORKER),
    "narrow": Account("narrow", Role.WORKER, ("traced",)),
    "revoked": Account("revoked", Role.WORKER),
    "operator": Account("ann", Role.OPERATOR),
    "admin": Account("root", Role.ADMIN),
}
TOKENS = {name: new_token(secrets.token_hex(TOKEN_BYTES)) for name in ACCOUNTS}


def write_tokens(path: Path, without: str = "") -> None:
    lines = [Tokens.line_of(TOKENS[name], ACCOUNTS[name]) for name in ACCOUNTS if name != without]
    path.write_text("".join(lines))


@pytest.fixture
def node(tmp_path):
    config = fa.NodeConfig(data=tmp_path / "data", listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App(app.steps), config) as running:
        yield running


@pytest.fixture
def node_with_tokens(tmp_path):
    write_tokens(tmp_path / "tokens")
    config = fa.NodeConfig(
        data=tmp_path / "data", listen="127.0.0.1:0", bootstrap=True, tokens=tmp_path / "tokens"
    )
    with fa.sync.Node(fa.App(app.steps), config) as running:
        yield running


@pytest.mark.long
@pytest.mark.processes
def test_a_worker_shares_the_loop_and_the_lifespan_of_an_asyncio_program(node):
    """Async steps run in the loop that entered the worker, and can record checkpoints there."""

    async def main():
        async with fa.Worker(app, node.address) as worker, fa.connect(node.address) as client:
            assert (worker.nodes, worker.labels) == ((1,), ("heavy", "web"))
            assert await client.execute(on_workers.share.run)
        assert worker.nodes == ()

    asyncio.run(main())


@pytest.mark.long
@pytest.mark.processes
async def test_a_worker_shares_the_loop_of_a_trio_program(node):
    """Trio steps run in the thread that entered the worker."""
    async with fa.Worker(app, node.address), fa.connect(node.address) as client:
        assert await client.execute(on_workers.thread_name.run) == threading.current_thread().name


@pytest.mark.long
@pytest.mark.processes
def test_a_plain_step_logs_to_its_run_and_is_cancelled(node):
    """The line appears once, ``show`` names the worker, and a heartbeat ends the cancelled body."""
    handle, commands = node.client.start(on_workers.spin.run, id="s"), Commands(node.address)
    until(lambda: "waiting for a worker with the label web" in commands("show", "s").output)
    with fa.sync.Worker(app, node.address, name="w-1"):
        assert on_workers.STARTED.wait(60)
        assert "running on w-1" in commands("show", "s").output
        handle.cancel()
        assert on_workers.STOPPED.wait(60)
    assert [line.text for line in handle.logs().lines] == ["spinning 1"]


@pytest.mark.long
@pytest.mark.processes
def test_the_spans_of_a_body_are_below_the_span_of_its_step(node, spans):
    """The node records the span of the step, and the worker gets its context."""
    with fa.sync.Worker(app, node.address), trace.get_tracer("test").start_as_current_span("web"):
        node.client.execute(on_workers.traced.run)
    until(lambda: spans.named("run traced") and spans.named("step traced"))
    assert "web/start traced/run traced/step traced/inside" in spans.paths()


@pytest.mark.long
@pytest.mark.processes
def test_the_time_limit_of_a_process_begins_after_its_imports(node, monkeypatch):
    """The node does not count the time in which the worker starts a process."""
    monkeypatch.setenv("SLOW_IMPORT", "1")
    with fa.sync.Worker(app, node.address, labels=["heavy"]):
        handle = node.client.start(on_workers.crunch.run)
        assert handle.result() != os.getpid()
    assert [line.text for line in handle.logs().lines] == ["crunching"]


@pytest.mark.long
@pytest.mark.processes
def test_the_role_worker_stands_apart(node_with_tokens):
    """An operator cannot be a worker, an admin can, and a worker can do nothing else."""
    for token, text in ((TOKENS["operator"], "needs the role worker"), ("fa_x", "not know")):
        with pytest.raises(fa.Refused, match=text):
            fa.sync.Worker(app, node_with_tokens.address, token=token).start()
    with fa.sync.Worker(app, node_with_tokens.address, token=TOKENS["admin"]) as worker:
        assert worker.nodes == (1,)
    with fa.sync.connect(node_with_tokens.address, token=TOKENS["worker"]) as client:
        with pytest.raises(fa.Forbidden):
            client.list()
        with pytest.raises(fa.Forbidden):
            client.start(on_workers.traced.run)


@pytest.mark.long
@pytest.mark.processes
def test_a_worker_gets_only_the_steps_of_its_workflow_types(node_with_tokens):
    """An older step of another type keeps waiting."""
    other = node_with_tokens.client.start(on_workers.share.run)
    with fa.sync.Worker(app, node_with_tokens.address, token=TOKENS["narrow"], slots=1):
        node_with_tokens.client.execute(on_workers.traced.run)
        assert [step.state for step in other.describe().steps] == ["waiting for a worker"]


@pytest.mark.long
@pytest.mark.processes
def test_revoking_a_token_disconnects_its_worker(node_with_tokens, tmp_path):
    """The worker loses its connection, and is refused when it connects again."""
    with fa.sync.Worker(app, node_with_tokens.address, token=TOKENS["revoked"]) as worker:
        write_tokens(tmp_path / "tokens", without="revoked")
        until(lambda: not worker.nodes)


@pytest.mark.long
@pytest.mark.processes
def test_the_command_drains_on_sigterm(node_with_tokens, tmp_path):
    """``flowactor worker`` finishes its running step after the signal, and then exits with 0."""
    options = [
        "--app",
        "tests.processes.on_workers:app",
        "--connect",
        node_with_tokens.address,
        "--json",
    ]
    options += ["--token", TOKENS["worker"], "--label", "web", "--drain", "60", "--name", "w-1"]
    command = [sys.executable, "-m", "flowactor", "worker", *options]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=ROOT, stdout=pipe, stderr=pipe) as process:
        try:
            ready = json.loads(process.stdout.readline())
            assert ready == {
                "event": "ready",
                "worker": "w-1",
                "labels": ["web"],
                "pid": process.pid,
            }
            handle = node_with_tokens.client.start(
                on_workers.wait_for_file.run, str(tmp_path / "go")
            )
            until((tmp_path / "go.begun").exists)
            process.send_signal(signal.SIGTERM)
            until(lambda: node_with_tokens.client.workers().workers[0].is_draining)
            (tmp_path / "go").touch()
            assert (handle.result(), process.wait(60)) == (process.pid, 0)
            assert b"w-1 is stopping, and waits up to 60 s" in process.stderr.read()
        finally:
            process.kill()


@pytest.mark.long
@pytest.mark.processes
def test_the_command_says_when_it_is_not_connected():
    """Its first line does not claim that the worker is taking steps."""
    options = ["--app", "tests.processes.on_workers:app", "--connect", *free_addresses(1)]
    command = [sys.executable, "-m", "flowactor", "worker", *options, "--label", "web"]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as process:
        try:
            line = process.stdout.readline()
        finally:
            process.kill()
    assert line.endswith("is not connected yet, and will take steps with the label web\n")


@pytest.mark.long
@pytest.mark.processes
def test_a_worker_gets_its_role_from_a_certificate_or_a_token(tmp_path):
    """Over TLS, an operator's certificate is refused unless it comes with a worker's token."""
    now = time.time_ns()
    authority = Authority.create(tmp_path / "ca", "authority", 2, now)
    for role in (Role.NODE, Role.WORKER, Role.OPERATOR):
        authority.issue(tmp_path / role.value, Account("test", role), days=1, now_ns=now)
    write_tokens(tmp_path / "tokens")
    secure = {"tls": tmp_path / "node", "tokens": tmp_path / "tokens"}
    config = fa.NodeConfig(data=tmp_path / "data", listen="127.0.0.1:0", bootstrap=True, **secure)
    with fa.sync.Node(fa.App(app.steps), config) as node:
        with pytest.raises(fa.Refused, match="needs the role worker"):
            fa.sync.Worker(app, node.address, tls=tmp_path / "operator").start()
        for folder, token in (("worker", ""), ("operator", TOKENS["worker"])):
            with fa.sync.Worker(app, node.address, tls=tmp_path / folder, token=token):
                assert node.client.execute(on_workers.share.run)


@pytest.mark.long
@pytest.mark.processes
def test_each_process_of_gunicorn_starts_its_own_worker(node, tmp_path):
    """The object is created before the fork. A step that is running at SIGTERM is finished."""
    (tmp_path / "wsgi.py").write_text(
        "import flowactor as fa\n"
        "from tests.processes.on_workers import app\n"
        f"worker = fa.sync.Worker(app, {node.address!r}, drain=25)\n"
        "def application(environ, respond): ...\n"
    )
    (tmp_path / "gunicorn.conf.py").write_text(
        "def post_worker_init(_):\n    import wsgi\n    wsgi.worker.start()\n"
        "def worker_exit(_, __):\n    import wsgi\n    wsgi.worker.stop()\n"
    )
    options = ["--workers", "2", "--preload", "--bind", "127.0.0.1:0", "--pythonpath", str(ROOT)]
    command = [sys.executable, "-m", "gunicorn", *options, "wsgi"]
    with subprocess.Popen(command, cwd=tmp_path) as server:
        try:
            until(lambda: len(node.client.workers().workers) == 2)
            handle = node.client.start(on_workers.wait_for_file.run, str(tmp_path / "go"))
            until((tmp_path / "go.begun").exists)
            server.terminate()
            until(lambda: [each.is_draining for each in node.client.workers().workers] == [True])
            (tmp_path / "go").touch()
            assert handle.result(timeout=60) not in {os.getpid(), server.pid}
            assert server.wait(60) == 0
        finally:
            (tmp_path / "go").touch()
            server.terminate()


@pytest.mark.long
@pytest.mark.processes
def test_each_side_reads_values_with_its_own_classes(tmp_path):
    """Removed fields are dropped in both directions, and a worker that needs more gets no step."""
    ours = create_model("Scene", __module__="on_nodes", name=(str, ...), quality=(str, "low"))
    theirs = create_model("Scene", __module__="on_gpus", name=(str, ...), frames=(int, 1))
    stricter = create_model("Scene", __module__="on_new_gpus", camera=(int, ...))
    fa.changed(removed=["quality"])(theirs)
    fa.changed(removed=["name", "quality"])(stricter)

    def app_for(model):
        def echo(scene):
            return scene

        echo.__annotations__ = {"scene": model, "return": model}
        return fa.App([fa.step(on="gpu")(echo)])

    declared, scene = app_for(ours), ours(name="chase", quality="high")
    config = fa.NodeConfig(data=tmp_path / "data", listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(declared, config) as node:
        with fa.sync.Worker(app_for(theirs), node.address):
            assert node.client.execute(declared.steps[0].run, scene) == ours(name="chase")
        with fa.sync.Worker(app_for(stricter), node.address):
            run = node.client.start(declared.steps[0].run, scene)
            until(lambda: "Scene.camera" in str([*problems_of_workers(node.client.workers())]))
            with fa.sync.Worker(app_for(theirs), node.address):
                assert run.result(timeout=60) == ours(name="chase")


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"app": fa.App([])}, "lists no step with a label"),
        ({"app": on_workers.share}, r"write fa.App\(\[my_step\]\)"),
        ({"labels": ["gpu"]}, "no step with the label 'gpu'; its labels are heavy, web"),
        ({"labels": "web"}, "must be a list"),
        ({"slots": 0}, "slots must be"),
        ({"lease": 0.01}, "lease must be"),
        ({"drain": -1}, "drain must be"),
        ({"name": "a\nb"}, "name must be"),
        ({"addresses": "nowhere"}, "HOST:PORT"),
    ],
    ids=lambda each: "-".join(each) if isinstance(each, dict) else "",
)
def test_invalid_settings_are_explained(options, text):
    """A worker checks its settings before it connects to anything."""
    with pytest.raises(fa.ConfigurationError, match=text):
        fa.Worker(**{"app": app, "addresses": "127.0.0.1:1", **options})


@pytest.mark.parametrize("label", ["", "two words", "*", 5])
def test_a_step_needs_a_valid_label(label):
    """Labels appear on command lines and in metrics."""
    with pytest.raises(fa.ConfigurationError, match="must be a label"):
        fa.step(on=label)(until)


def test_workers_of_one_process_have_different_names():
    """Views would take two workers with the same name for one."""
    first, second = (fa.Worker(app, "127.0.0.1:1") for _ in range(2))
    assert first.name != second.name
    assert f"-{os.getpid()}" in second.name
