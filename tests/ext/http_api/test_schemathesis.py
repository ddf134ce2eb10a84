"""Schemathesis checks a running API against its own OpenAPI document."""

import subprocess
import sys

import flowactor as fa
from flowactor.security import Account, Role
from flowactor.security.tokens import Tokens, add_token, new_token
from tests.web.api_app import Order, app

CONFIG = """
seed = 33
color = false
warnings = false

[generation]
database = "none"

[parameters]
# Requests must not wait for runs that stay open.
"query.wait" = 0.01
"query.follow" = "false"

# Handlers need a run that exists.
[[operations]]
include-path-regex = "/Order/(updates|signals|queries|result)|^/(run|stream)$"
parameters = { "query.id" = "open", "query.run" = "RUN_ID" }
# No schema can say what the workflow's code refuses.
checks.positive_data_acceptance.expected-statuses = ["2xx", "404", "409", "422"]

# Promises have no type in the document, and a search must not repeat a name.
[[operations]]
include-path-regex = "^/(promises|runs)"
checks.positive_data_acceptance.expected-statuses = ["2xx", "400", "404", "409"]

# Schemathesis repeats an Idempotency-Key with other bodies.
[[operations]]
include-path-regex = "/start$|^/actors/.*/updates/"
checks.positive_data_acceptance.expected-statuses = ["2xx", "404", "409", "422"]

# Pydantic converts some values of other types, such as 0 for a date.
[[operations]]
include-path = "/workflows/register/start"
checks.negative_data_rejection.enabled = false
"""


def check_with_schemathesis(folder, *options):
    """No request may get a 500 or an undocumented answer, and each invalid one must be refused."""
    token = new_token("1" * 64)
    add_token(folder / "tokens", Tokens.line_of(token, Account("tester", Role.OPERATOR)))
    config = fa.NodeConfig(
        data=folder / "data",
        listen="127.0.0.1:0",
        bootstrap=True,
        web="127.0.0.1:0",
        tokens=folder / "tokens",
        api=True,
    )
    with fa.sync.Node(app, config) as node:
        run = node.client.start(Order.run, [], id="open")
        (folder / "schemathesis.toml").write_text(CONFIG.replace("RUN_ID", run.run_id))
        url = f"http://{node.web_address}/api/openapi.json"
        command = [sys.executable, "-m", "schemathesis.cli", "run", url, "--checks", "all"]
        command += ["--header", f"Authorization: Bearer {token}", *options]
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        assert len(run.history()) > 3, f"no valid request reached the run\n{done.stdout}"


def test_each_kind_of_route_keeps_to_the_document(tmp_path):
    """A few random requests go to one route of each kind."""
    routes = "register|Order/(updates|signals/gift|queries/share)|^/(runs?|stream|run/pause)$|prom"
    options = ["--phases", "fuzzing", "--max-examples", "4", "--include-path-regex", routes]
    check_with_schemathesis(tmp_path, *options)


def test_the_whole_api_keeps_to_the_document(tmp_path):
    """Every route gets the boundary values of its schemas, and random requests."""
    check_with_schemathesis(tmp_path, "--phases", "examples,coverage,fuzzing", "-n", "20")
