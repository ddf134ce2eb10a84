"""Runs that 0.9.0 has left open end as they would have there, although new runs do better."""

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import OUTSIDE
from tests.cluster.workflows import gated
from tests.released.recordings import recording


@fa.workflow
class OpenWallet:
    def __init__(self) -> None:
        self.cents = 0
        self.ending = ""

    async def run(self, cents: int, is_last: bool = False) -> int:
        self.cents += cents
        if not is_last and await fa.wait_condition(lambda: self.ending) and self.ending == "anew":
            fa.continue_as_new(self.run, self.cents, True)
        return self.cents

    @fa.signal
    async def deposit(self) -> None:
        await gated("deposit")
        self.cents += 50

    @fa.update
    async def withdraw(self) -> None:
        await gated("withdraw")

    @fa.signal
    def end(self, how: str) -> None:
        self.ending = how


@fa.workflow
async def open_sender() -> int:
    """It signals a run of its own age, and then a child that starts after the upgrade."""
    await gated("upgrade")
    await fa.get_handle("returns").signal("unknown")
    child = await fa.start_child(OpenWallet.run, 7)
    await child.signal("unknown")
    await child.signal("end", 404)
    await child.signal(OpenWallet.end, "return")
    return await child.result()


@fa.workflow
async def open_claim(is_waiting: bool) -> str:
    if not is_waiting:
        await gated("upgrade")
    try:
        await fa.wait_condition(lambda: False, timeout=30)
    except TimeoutError:
        return "expired"
    return "paid"


@fa.workflow
async def open_reminder(text: str, id: str = "all") -> str:  # noqa: A002
    return id


@fa.workflow
async def open_parent() -> str:
    await gated("upgrade")
    return await fa.execute_child(open_reminder, "Please pay", id="ann")


APP = fa.App([OpenWallet, open_sender, open_claim, open_reminder, open_parent])


@recording(APP, level=12)
async def open_mistakes(c):
    client = c.client(1)
    for name in ("has continued", "continues"):
        run = await client.start(OpenWallet.run, 100, id=name)
        await run.signal(OpenWallet.deposit)
    await client.get_handle("has continued").signal(OpenWallet.end, "anew")
    run = await client.start(OpenWallet.run, 100, id="returns")
    with pytest.raises(fa.DeadlineExceeded):
        await run.update(OpenWallet.withdraw, id="withdrawal", timeout=1)
    await client.start(open_sender, id="sender")
    await client.start(open_claim, True, id="waiting claim")
    await client.start(open_claim, False, id="later claim")
    await client.start(open_parent, id="parent")
    await trio.sleep(1)


@pytest.mark.long
async def test_open_runs_keep_their_effects(tmp_path, autojump_clock):
    """None is parked, gets a new error, or waits for an update."""
    async with open_mistakes.upgraded(tmp_path) as c:
        run = c.client(1).get_handle
        await run("continues").signal(OpenWallet.end, "anew")
        await trio.sleep(1)
        OUTSIDE.open("upgrade")
        OUTSIDE.open("deposit")
        assert await run("sender").result() == 7
        await run("returns").signal(OpenWallet.end, "return")
        for name in ("has continued", "continues", "returns"):
            assert await run(name).result() == 100
        with pytest.raises(fa.UpdateFailed):
            await run("returns").update_result("withdrawal", type(None))
        assert await run("waiting claim").result() == await run("later claim").result() == "paid"
        assert await run("parent").result() == "all"
