"""The rows of the outbox reach runs that use other features."""

import pytest
from sqlalchemy.orm import Session

import flowactor as fa
from flowactor.security.key_file import change_ring
from flowactor.security.keys import KeyRing
from tests.waiting import until

pytestmark = pytest.mark.processes

SECRET = "the code of the safe"


@fa.step(retry=fa.FAIL_ON_ERROR)
def read(folder: str, blob: fa.Blob[str]) -> str:
    if fa.step_info().original_key == fa.step_info().idempotency_key:
        raise ConnectionError("only a fork succeeds")
    return fa.Blobs(folder).get_sync(blob)


@fa.workflow
class Collector:
    """Continues as new after each word."""

    def __init__(self):
        self.words = []

    async def run(self, count: int, before: list[str]) -> list[str]:
        await fa.wait_condition(lambda: bool(self.words))
        words = before + self.words
        return words if len(words) >= count else fa.continue_as_new(self.run, count, words)

    @fa.signal
    def add(self, word: str) -> None:
        self.words.append(word)


@fa.workflow
class Parent:
    def __init__(self):
        self.last = ""

    async def run(self, folder: str, blob: fa.Blob[str]) -> list[str]:
        words = await fa.execute_child(Collector.run, 3, [], id="child")
        words.append(await read(folder, blob))
        await fa.wait_condition(lambda: bool(self.last))
        return [*words, self.last]

    @fa.signal
    def finish(self, word: str) -> None:
        self.last = word


def test_queues_children_forks_blobs_and_encryption(small_shop, tmp_path):
    """Signals reach a child across its new histories, and a fork instead of its origin."""
    db, folder = small_shop.db, str(tmp_path / "files")
    app = fa.App([Parent, Collector, db.relay], queues=[fa.Queue("few", concurrency=1)])
    keys = tmp_path / "keys"
    change_ring(keys, lambda _: KeyRing(b"h" * 32).add("k1", b"1" * 32).use("k1"))
    config = fa.NodeConfig(data=tmp_path / "node", listen="127.0.0.1:0", bootstrap=True, keys=keys)

    def send(*messages):
        with Session(small_shop.engine) as session, session.begin():
            for message in messages:
                db.send(session, message)
        node.client.execute(db.relay.run)

    with Session(small_shop.engine) as session, session.begin():
        call = fa.call(Parent.run, folder, fa.Blobs(folder).put_sync("blob"), queue="few")
        db.start(session, call, id="parent")
    with fa.sync.Node(app, config) as node:
        send()
        until(lambda: list(node.client.select(type=Collector)))
        send(*(fa.Message.signal("child", Collector.add, word) for word in ("a", "b", SECRET)))
        assert node.client.get_handle("parent").wait().status is fa.RunStatus.FAILED
        fork = node.client.get_handle("parent").fork(keys="new")
        send(fa.Message.signal("parent", Parent.finish, "end"))
        assert fork.result() == ["a", "b", SECRET, "blob", "end"]
    stored = [path.read_bytes() for path in (tmp_path / "node").rglob("*") if path.is_file()]
    assert not any(SECRET.encode() in data for data in stored)
