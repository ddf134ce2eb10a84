"""Workflows with compensations, and a record of their effects."""

from contextlib import suppress

import trio

import flowactor as fa

DOWN: set[str] = set()
EFFECTS: list[str] = []


@fa.step(retry=fa.FAIL_ON_ERROR)
async def do(what: str, seconds: float = 0) -> str:
    await trio.sleep(seconds)
    if what in DOWN or what == "ship early":
        raise ConnectionError("the network is down")
    EFFECTS.append(what)
    return what


@fa.step(retry=fa.FAIL_ON_ERROR)
async def undo(what: str, seconds: float = 0) -> None:
    if "undo" in DOWN:
        DOWN.remove("undo")
        raise ConnectionError("the network is down")
    if what in EFFECTS:
        EFFECTS.remove(what)


async def pay_and_ship(tag: str = "") -> None:
    async with fa.saga() as saga:
        await saga.step(do, f"charge{tag}", undo=undo)
        await saga.step(do, f"reserve{tag}", undo=undo)
        await do(f"ship{tag}", 1)


@fa.workflow
class Order:
    """Each way ends with one ``charge``, ``reserve`` and ``ship``, and has no effect twice."""

    async def run(self, way: str) -> None:
        await do("look")
        await getattr(self, way)()

    async def plain(self) -> None:
        async with fa.saga() as saga:
            await do("validate")
            await saga.step(do, "charge", undo=undo)
            await saga.step(do, "reserve", undo=undo)
            await saga.step(do, "ship", 1, undo=undo)

    async def registered_later(self) -> None:
        async with fa.saga() as saga:
            receipt = await do("charge")
            await fa.sleep(1)
            saga.on_failure(undo, receipt)
            await saga.step(do, "reserve", undo=undo)
            await do("ship")

    async def nested(self) -> None:
        async with fa.saga() as outer:
            await outer.step(do, "hold", undo=undo)
            await pay_and_ship()

    async def after_another(self) -> None:
        async with fa.saga() as saga:
            await saga.step(do, "hold", undo=undo)
        await pay_and_ship()

    async def branches(self) -> None:
        async with fa.saga() as saga:
            steps = (saga.step(do, what, undo=undo) for what in ("charge", "reserve"))
            await fa.gather(*steps)
            await do("ship")

    async def side_by_side(self) -> None:
        await fa.gather(pay_and_ship(), self._waiting_saga())

    async def _waiting_saga(self) -> None:
        async with fa.saga() as saga:
            await saga.step(do, "hold", undo=undo)
            await fa.sleep(5)

    async def beside_a_step(self) -> None:
        async with fa.open_nursery() as nursery:
            nursery.start_soon(do, "mail")
            await pay_and_ship()

    async def converted(self) -> None:
        try:
            await pay_and_ship()
        except ConnectionError:
            raise ValueError("the order has failed") from None

    async def raised_by_code(self) -> None:
        try:
            async with fa.saga() as saga:
                await saga.step(do, "charge", undo=undo)
                await saga.step(do, "reserve", undo=undo)
                shipped = ""
                with suppress(ConnectionError):
                    shipped = await do("ship")
                assert shipped
        finally:
            await undo("nothing")

    async def timed_out(self) -> None:
        with fa.fail_after(5):
            async with fa.saga() as saga:
                await saga.step(do, "charge", undo=undo)
                await saga.step(do, "reserve", undo=undo)
                try:
                    await do("ship")
                except ConnectionError:
                    await fa.sleep(10)

    async def handled_before(self) -> None:
        with suppress(ConnectionError):
            await pay_and_ship(" early")
        for what in ("charge", "reserve", "ship"):
            await do(what)

    async def with_children(self) -> None:
        async with fa.saga() as saga:
            await saga.step(do, "charge", undo=undo)
            await saga.step(self._reserve, undo=lambda: undo("reserve"))
            await fa.execute_child(do.run, "ship")

    async def _reserve(self) -> None:
        await fa.execute_child(do.run, "reserve", id="reservation")

    async def paid_before_the_block(self) -> None:
        receipt = await do("charge")
        async with fa.saga() as saga:
            saga.on_failure(undo, receipt)
            await fa.execute_child(do.run, "ship", id="shipment")

    async def through_a_helper(self) -> None:
        async with fa.saga() as saga:
            await saga.step(do, "charge", undo=lambda what: undo(what))  # noqa: PLW0108
            await saga.step(do, "reserve", undo=self._release)
            await do("ship")

    async def _release(self, what: str) -> None:
        await undo(what)

    async def started_above(self) -> None:
        child = await fa.start_child(do.run, "ship", 5)
        async with fa.saga() as saga:
            await saga.step(do, "charge", undo=undo)
            await child.result()

    async def spawned_above(self) -> None:
        async with fa.open_nursery() as nursery:
            nursery.start_soon(do, "ship", 5)
            async with fa.saga() as saga:
                await saga.step(do, "charge", undo=undo)
                await fa.sleep(10)

    async def reported(self) -> None:
        try:
            await do("ship", 1)
        finally:
            with fa.CancelScope(shield=True):
                await undo("nothing")

    async def reported_child(self) -> None:
        try:
            await fa.execute_child(do.run, "ship", 1)
        finally:
            with fa.CancelScope(shield=True):
                await undo("nothing")

    async def reported_sleep(self) -> None:
        try:
            await fa.sleep(1)
            await do("ship")
        finally:
            with fa.CancelScope(shield=True):
                await undo("nothing")

    async def reported_elsewhere(self) -> None:
        try:
            await fa.execute_child(do.run, "ship")
        finally:
            await self._release("nothing")

    async def beside_a_completed_saga(self) -> None:
        await fa.gather(pay_and_ship(" other"), self._slowly())

    async def _slowly(self) -> None:
        async with fa.saga() as saga:
            await saga.step(do, "charge", undo=undo)
            await do("ship", 5)


@fa.workflow
class Rounds:
    async def run(self, steps: int) -> None:
        async with fa.saga() as saga, fa.open_nursery():
            if steps > 1:
                await saga.step(do, "charge", undo=undo)
            if steps:
                fa.continue_as_new(self.run, steps - 1)


APP = fa.App([Order, Rounds, do])


def assert_everything_once():
    assert len(EFFECTS) == len(set(EFFECTS)), EFFECTS
    assert {"look", "charge", "reserve", "ship"} <= set(EFFECTS)
