"""The TypeScript worker and the generated client of the guide, against real nodes."""

import importlib.util
import os
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import ExitStack
from types import SimpleNamespace

import httpx
import pytest

import flowactor as fa
from flowactor.security import Account, Role
from flowactor.security.tokens import Tokens, add_token, new_token
from tests.docs.blocks import DOCS, files_of

PAGE = DOCS / "guides/other_languages.md"
WORDS = fa.Stream("words", str)
TOKENS = {
    Role.OPERATOR: new_token("1" * 64),
    Role.WORKER: new_token("2" * 64),
    Role.ADMIN: new_token("3" * 64),
}


def run(folder, *command, **environment):
    done = subprocess.run(
        command,
        cwd=folder,
        env=os.environ | {"NPM_CONFIG_UPDATE_NOTIFIER": "false"} | environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def load_app(folder, closing):
    (folder / "words.py").write_text(files_of(PAGE)["words.py"])
    spec = importlib.util.spec_from_file_location("words", folder / "words.py")
    sys.modules["words"] = module = importlib.util.module_from_spec(spec)
    closing.callback(sys.modules.pop, "words")
    spec.loader.exec_module(module)
    return module.app


def build(folder, api):
    """Follow the guide, with a document that needs a token."""
    headers = {"authorization": f"Bearer {TOKENS[Role.OPERATOR]}"}
    (folder / "openapi.json").write_text(httpx.get(f"{api}/openapi.json", headers=headers).text)
    (folder / "package.json").write_text('{"type": "module"}')
    for name in ("worker.ts", "client.ts"):
        shutil.copy(DOCS / "examples" / name, folder)
    client = (folder / "client.ts").read_text()
    wrong = client.replace("body: { text },", "// @ts-expect-error\n  body: { text: 1 },")
    assert wrong != client
    (folder / "wrong.ts").write_text(wrong)  # compiles only if the types are not `any`
    for line in re.findall(r"(?m)^np[mx] .*", PAGE.read_text()):
        command = shlex.split(re.sub(r"http://\S+", "openapi.json", line))
        run(folder, *command, *["wrong.ts"] * ("tsc" in command))


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """Two nodes with tokens, and the compiled programs."""
    folder = tmp_path_factory.mktemp("typescript")
    for role, token in TOKENS.items():
        add_token(folder / "tokens", Tokens.line_of(token, Account(role.value, role)))
    with ExitStack() as closing:
        app, settings = load_app(folder, closing), {"tokens": folder / "tokens"}
        config = fa.NodeConfig(
            data=folder / "1",
            listen="127.0.0.1:0",
            bootstrap=True,
            web="127.0.0.1:0",
            api=True,
            **settings,
        )
        first = closing.enter_context(fa.sync.Node(app, config))
        config = fa.NodeConfig(
            data=folder / "2",
            listen="127.0.0.1:0",
            join=(first.address,),
            join_token=TOKENS[Role.ADMIN],
            **settings,
        )
        closing.enter_context(fa.sync.Node(app, config))
        api = f"http://{first.web_address}/api"
        build(folder, api)
        yield SimpleNamespace(folder=folder, api=api, node=first)


@pytest.fixture
def start_worker(site):
    """Starts a worker that knows one address, and waits until it has found both nodes."""
    environment = {"FLOWACTOR_CONNECT": site.node.address, "FLOWACTOR_TOKEN": TOKENS[Role.WORKER]}
    with ExitStack() as closing:

        def start():
            worker = subprocess.Popen(
                ["node", "worker.js"],
                cwd=site.folder,
                env=os.environ | environment,
                stdout=subprocess.PIPE,
                text=True,
            )
            closing.enter_context(worker)
            closing.callback(worker.kill)
            lines = {worker.stdout.readline() for _ in range(2)}
            assert lines == {"connected to node 1\n", "connected to node 2\n"}
            return worker

        yield start


def test_the_worker_is_short():
    """It is meant to be read."""
    assert len((DOCS / "examples/worker.ts").read_text().splitlines()) <= 200


def test_the_generated_client_gets_the_worker_s_result(site, start_worker):
    """An error that must not be retried arrives as well, and more runs than slots all finish."""
    start_worker()
    environment = {"FLOWACTOR_API": site.api, "FLOWACTOR_TOKEN": TOKENS[Role.OPERATOR]}
    printed = run(site.folder, "node", "client.js", "a", "the quick brown fox", **environment)
    assert printed == '4 words, the longest is "quick"\n'
    assert printed in PAGE.read_text()
    printed = run(site.folder, "node", "client.js", "b", " ", **environment)
    assert re.fullmatch("failed .*the text is empty\n", printed)
    client = site.node.client
    assert list(client.get_handle("a").stream(WORDS)) == ["the", "quick", "brown", "fox"]
    handles = [client.start("analyze", "x " * count, 0.001) for count in range(1, 21)]
    assert [handle.result(60).words for handle in handles] == list(range(1, 21))


def test_the_worker_cancels_a_step(site, start_worker):
    """The step would otherwise pause for a minute."""
    worker = start_worker()
    handle = site.node.client.start("analyze", "slow", 60)
    assert next(handle.stream(WORDS)) == "slow"
    handle.cancel()
    assert worker.stdout.readline() == "count_words was cancelled\n"


def test_a_step_survives_a_killed_worker_and_a_draining_one(site, start_worker):
    """The first attempt is lost, and the second one finishes after SIGTERM."""
    first = start_worker()
    handle = site.node.client.start("analyze", "one two", 1)
    words = handle.stream(WORDS)
    assert next(words) == "one"
    first.kill()
    second = start_worker()
    assert "one" in words  # reads until the second attempt has begun
    second.terminate()
    assert handle.result(60).words == 2
    assert second.wait(60) == 0
