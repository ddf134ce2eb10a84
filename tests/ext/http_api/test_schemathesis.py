"""Schemathesis checks a running API against its own OpenAPI document."""

import subprocess
import sys

import pytest

import flowactor as fa
from flowactor.security import Account, Role
from flowactor.security.tokens import Tokens, add_token, new_token
from tests.web.api_app import app

SOAK = [pytest.mark.soak, pytest.mark.timeout(600)]
CONFIG = """
seed = 33
color = false

[generation]
max-examples = {examples}
database = "none"

[phases.stateful]
enabled = false

[phases.coverage]
enabled = {coverage}

[phases.examples]
enabled = {coverage}

[checks]
# A schema cannot say that a priority needs a queue, or which strings are searches.
positive_data_acceptance.expected-statuses = ["2xx", "400", "404", "409", "422"]

[parameters]
# Requests must not wait for runs that stay open.
"query.wait" = 0.01
"query.follow" = "false"
"""


@pytest.mark.parametrize(
    ("examples", "coverage"),
    [pytest.param(3, "false", id="short"), pytest.param(20, "true", id="long", marks=SOAK)],
)
def test_the_api_keeps_to_its_document(tmp_path, examples, coverage):
    """No request gets a 500 or an undocumented answer, and each invalid one is refused."""
    token = new_token("1" * 64)
    add_token(tmp_path / "tokens", Tokens.line_of(token, Account("tester", Role.OPERATOR)))
    (tmp_path / "schemathesis.toml").write_text(CONFIG.format(examples=examples, coverage=coverage))
    config = fa.NodeConfig(
        data=tmp_path / "data",
        listen="127.0.0.1:0",
        bootstrap=True,
        web="127.0.0.1:0",
        tokens=tmp_path / "tokens",
        api=True,
    )
    with fa.sync.Node(app, config) as node:
        url = f"http://{node.web_address}/api/openapi.json"
        command = [sys.executable, "-m", "schemathesis.cli", "run", url, "--checks", "all"]
        command += ["--header", f"Authorization: Bearer {token}"]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        assert node.client.select(type="Order").count(), done.stdout
