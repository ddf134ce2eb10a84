"""What a replay sees after a deploy, in the cases that the generated programs do not have."""

import sys
from decimal import Decimal
from types import ModuleType

import pytest

import flowactor as fa
from flowactor.cluster.user_code import hosted_run
from flowactor.codec.changes.classes import KEEP_OLD_CODE, collecting_doubts
from flowactor.limits import LEVEL
from flowactor.machine.events import StepEnded
from flowactor.machine.failures import Failure
from flowactor.testing import replay_histories
from flowactor.workflow import definition_of, encode_failure
from tests.workflow.driver import Driver


def cart_with(number):
    @fa.step(name="discount")
    def discount() -> number:
        return 20

    @fa.workflow(name="Cart")
    class Cart:
        seen = None

        async def run(self) -> None:
            try:
                self.seen = await discount()
            except Exception as error:  # noqa: BLE001
                self.seen = type(error).__name__
            await fa.sleep_forever()

        @fa.signal
        def add(self, count: number) -> None:
            self.seen = count

        @fa.query
        def look(self):
            return self.seen

    return Cart


def test_an_older_run_replays_as_before_and_its_losses_are_reported():
    """Its history does not say whether it could read the result and the signal."""
    driver = Driver(old := cart_with(int), level=9)
    driver.execute()
    driver.signal(old.add, 1)
    driver.definition = definition_of(cart_with(Decimal))
    with collecting_doubts() as doubts:
        driver.fail_over()
    assert driver.query(old.look) == "InvalidInput"
    assert [KEEP_OLD_CODE in each.text and each.is_unsafe for each in doubts] == [True, True]


def provide_error(monkeypatch, name):
    module = ModuleType(name)
    module.Declined = type("Declined", (Exception,), {})
    monkeypatch.setitem(sys.modules, name, module)


def test_an_unknown_error_stays_unknown(monkeypatch):
    """Its class is imported only after the run has handled it."""
    driver = Driver(cart := cart_with(int))
    driver.fail_step(driver.pending[0], Failure("late_bank.Declined", "no"))
    provide_error(monkeypatch, "late_bank")
    driver.fail_over()
    assert driver.query(cart.look) == "StepFailed"


def test_only_the_error_that_was_unknown_stays_unknown():
    """Of two errors of one class in one activation, only the second cannot be rebuilt."""
    seen = []

    @fa.step
    def pay() -> None: ...

    async def try_to_pay():
        try:
            await pay()
        except Exception as error:  # noqa: BLE001
            seen.append(type(error))

    @fa.workflow
    async def pay_twice() -> None:
        await fa.gather(try_to_pay(), try_to_pay())
        await fa.sleep_forever()

    driver = Driver(pay_twice)
    whole = encode_failure(ExceptionGroup("declined", [KeyError("card")]), level=LEVEL)
    empty = Failure(whole.error_type, "no members")
    first, second = driver.steps
    driver.activate(StepEnded(first, 1, whole), StepEnded(second, 1, empty))
    driver.fail_over()
    assert seen[:2] == seen[-2:] == [ExceptionGroup, fa.StepFailed]


def test_an_error_parks_the_run_only_if_its_module_is_gone(monkeypatch, tmp_path):
    """After a restart, a module that a step imports in its body is merely not imported yet."""
    driver = Driver(cart_with(int))
    with monkeypatch.context() as patch:
        provide_error(patch, "lazy_bank")
        driver.fail_step(driver.pending[0], Failure("lazy_bank.Declined", "no"))
    with pytest.raises(fa.DeterminismViolation, match=r"lazy_bank\.Declined"):
        driver.replay()
    (tmp_path / "lazy_bank.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    driver.replay().close()


def started(workflow, folder):
    config = fa.NodeConfig(data=folder, listen="127.0.0.1:0", bootstrap=True)
    return fa.sync.Node(fa.App([workflow]), config)


def order_with(total):
    @fa.workflow(name="Order")
    class Order:
        async def run(self) -> None:
            await fa.sleep_forever()

        @fa.update
        def add_up(self) -> float:
            return total

    return Order


@pytest.mark.long
def test_a_mismatch_after_an_upgrade_of_python_names_both_versions(tmp_path, monkeypatch):
    """Both the replay before the upgrade and the reason of the parked run have them."""
    with monkeypatch.context() as patch, started(order_with(0.61), tmp_path) as node:
        patch.setattr(hosted_run, "PYTHON", 10)
        (run := node.client.start("Order", id="order")).update("add_up")
        history = run.export()
    both = f"with Python 3.10, and this process runs Python 3.{sys.version_info.minor}"
    assert both in str(replay_histories(fa.App([order_with(0.6)]), [history]))
    with started(order_with(0.6), tmp_path) as node:
        (run := node.client.get_handle("order")).cancel()
        assert both in next(event.detail for event in run.events() if event.kind == "parked")


def wallet_with(default):
    @fa.actor(name="Wallet")
    class Wallet:
        def __init__(self, key: str) -> None:
            self.paid = key

        @fa.signal
        async def pay(self, currency: str = default) -> None:
            await fa.sleep(1)
            self.paid = currency

        @fa.update
        def last(self) -> str:
            return self.paid

    return Wallet


@pytest.mark.long
def test_a_message_of_an_actor_keeps_its_default(tmp_path):
    """The deploy comes while the handler waits."""
    with started(wallet_with("EUR"), tmp_path) as node:
        node.client.get_actor("Wallet", "a").signal("pay")
        next(x for x in node.client.get_handle("Wallet/a").events() if x.kind == "timer_armed")
    with started(wallet_with("USD"), tmp_path) as node:
        assert node.client.get_actor("Wallet", "a").update("last") == "EUR"
