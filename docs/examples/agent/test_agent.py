"""An ordinary test of the agent. Run it with ``pytest --crash-test``."""

from pathlib import Path

import pytest
from refunds import app, refunds, reset

import flowactor as fa
from flowactor.testing import SkippingClock


def test_an_approved_refund_is_paid(
    flowactor_clock: SkippingClock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    reset()
    config = fa.NodeConfig(data="data", listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(app, config) as node:
        run = node.client.start("support", "Please refund order 7")
        flowactor_clock.skip_blocking()
        [approval] = run.describe().calls.promises
        node.client.resolve(approval.token, value=True)
        run.result(timeout=60)
    assert refunds()["refunds"]
