"""``@db.once`` in a healthy database that lacks flowactor's tables."""

from contextlib import nullcontext

import pytest
import sqlalchemy as sql

import flowactor as fa
from flowactor.ext.sqlalchemy import Database
from tests.waiting import until

pytestmark = [pytest.mark.processes, pytest.mark.long]


@pytest.mark.parametrize("label", [None, "db"])
def test_only_a_step_that_has_done_nothing_waits_for_the_tables(tmp_path, label):
    """A step that only calls the function follows its policy, or it would send mail forever."""
    engine = sql.create_engine(f"sqlite:///{tmp_path}/shop.db", poolclass=sql.NullPool)
    db = Database(engine, metadata := sql.MetaData())
    mails = []

    @db.once
    def record(_session) -> str:
        return "recorded"

    @fa.step(retry=fa.FAIL_ON_ERROR, on=label)
    def mail_and_record() -> str:
        mails.append("sent")
        return record()

    only_record = fa.step(retry=fa.FAIL_ON_ERROR, on=label)(record)
    app = fa.App([mail_and_record, only_record])
    config = fa.NodeConfig(data=tmp_path / "node", listen="127.0.0.1:0", bootstrap=True)
    with (
        fa.sync.Node(app, config) as node,
        fa.sync.Worker(app, node.address) if label else nullcontext(),
    ):
        waiting = node.client.start(only_record.run)
        with pytest.raises(fa.WorkflowFailed, match="no such table"):
            node.client.start(mail_and_record.run).result(30)
        until(lambda: any(each.reason == "database_lost" for each in waiting.history()))
        metadata.create_all(engine)
        assert waiting.result(30) == "recorded"
    assert mails == ["sent"]
