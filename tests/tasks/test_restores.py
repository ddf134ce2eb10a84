"""Tasks that a restored cluster repeats."""

from contextlib import closing

import pytest
import trio

import flowactor as fa
from flowactor.backups.restore import restore_backup
from flowactor.stores import MemoryStore
from tests.cluster.harness import InlineDisk, Member, SeededEntropy, cluster

pytestmark = pytest.mark.long

KEYS: list[tuple[str, str]] = []


def charge(origin: str) -> None:
    KEYS.append((origin, fa.step_info().idempotency_key))


def shop():
    @fa.workflow(name="order")
    async def order() -> None:
        await fa.sleep(10)
        await task("workflow")

    app = fa.App([order])
    task = app.task(charge)
    return app, task


async def test_a_prepared_task_keeps_its_idempotency_key(tmp_path, autojump_clock):
    """The restored cluster starts and admits it at other times than the lost cluster did."""
    KEYS.clear()
    (app, task), store = shop(), MemoryStore()

    async def finish(client):
        await client.queues.resume("default")
        for name in ("call", "order"):
            await client.get_handle(name).result()

    async with cluster(tmp_path, app, 1) as c:
        await trio.sleep(1)
        await c.client(1).queues.pause("default")
        await c.client(1).start(fa.call(task, "call"), id="call")
        await c.client(1).start("order", id="order")
        backup = await c.client(1).backup(store)
        await finish(c.client(1))
        await c.stop()
        await trio.sleep(100)
        member = c.members[4] = Member(4, app, tmp_path, seed="memory:1")
        with closing(InlineDisk(member.data)) as disk:
            entropy = SeededEntropy("restore")
            restore_backup(store, backup, disk, address=member.address, entropy=entropy, now_ns=0)
        await c.start(4)
        await finish(c.client(4))
    assert (len(KEYS), len(set(KEYS))) == (4, 2)


async def test_a_prepared_task_keeps_its_key_through_a_restart_and_a_retry(
    tmp_path, autojump_clock
):
    """A replay and a fork both derive the key from the recorded call."""
    keys = []
    app = fa.App()

    @app.task(retry=fa.RetryPolicy(maximum_attempts=2, initial_interval=30))
    def send() -> None:
        keys.append(fa.step_info().idempotency_key)
        if len(keys) < 3:
            raise ConnectionError

    async with cluster(tmp_path, app, 1) as c:
        await trio.sleep(1)
        await c.client(1).start(fa.call(send), id="mail")
        await trio.sleep(5)
        await c.stop()
        await c.start()
        run = c.client(1).get_handle("mail")
        await run.wait()
        await (await run.fork()).result()
    assert (len(keys), len(set(keys))) == (3, 1)
