"""The end of a run, and continue-as-new, lose no handler's work."""

import logging
from dataclasses import dataclass, field
from functools import cached_property

import pytest

import flowactor as fa
from flowactor.levels import FINISHED_UPDATES
from flowactor.machine.commands import AnswerUpdate, ContinueAsNew
from flowactor.machine.events import MessageAnswered, UpdateReceived
from flowactor.machine.replies import Done
from flowactor.workflow import definition_of
from flowactor.workflow.engine.interpreter import RefusedCall
from tests.workflow.driver import Driver


@fa.step
async def verify() -> None: ...


@dataclass
class Ledger:
    entries: list[int] = field(default_factory=list)


@fa.workflow
class Till:
    def __init__(self) -> None:
        self.cents = self.viewers = 0
        self.ledger = Ledger()
        self.raw = bytearray(1)
        self.ending = ""
        self.lock = fa.Lock()
        self.never = fa.Semaphore(0)
        self.log = logging.getLogger(__name__)

    @cached_property
    def currency(self) -> str:
        return "EUR"

    async def run(self, cents: int = 0) -> int:
        self.cents = cents
        await fa.wait_condition(lambda: self.ending)
        try:
            if self.ending == "continue":
                fa.continue_as_new(self.run, self.cents)
            if self.ending == "continue later":
                fa.continue_as_new(self.run, arguments=lambda: (self.cents,))
            if self.ending == "continue badly":
                fa.continue_as_new(self.run, arguments=lambda: (1 // (1 - self.cents),))
            if self.ending == "raise":
                raise ValueError("closed")
        finally:
            self.ending = "ended"
        return self.cents

    @fa.signal
    def end(self, how: str) -> None:
        self.ending = how

    @fa.update
    async def act(self, actions: str) -> None:
        for action in actions.split():
            await getattr(self, action)()

    @fa.signal
    async def act_unanswered(self, actions: str) -> None:
        await self.act(actions)

    async def step(self) -> None:
        await verify()

    async def branches(self) -> None:
        await fa.race(verify(), fa.sleep(60))

    async def locked_step(self) -> None:
        async with self.lock:
            await verify()

    async def locked_poll(self) -> None:
        async with self.lock:
            await self.poll()

    async def locked_add(self) -> None:
        async with self.lock:
            self.cents += 1

    async def poll(self) -> None:
        self.viewers += 1
        try:
            await fa.wait_condition(lambda: False)
        finally:
            self.viewers -= 1

    async def shielded_add(self) -> None:
        with fa.CancelScope(shield=True):
            await fa.sleep(1)
        self.cents += 1

    async def sleep(self) -> None:
        await fa.sleep(60)

    async def event(self) -> None:
        await self.never.acquire()

    async def tell(self) -> None:
        await fa.get_handle("other").signal("note")

    async def child(self) -> None:
        await fa.execute_child("endless")

    async def add(self) -> None:
        self.cents += 1

    async def append(self) -> None:
        self.ledger.entries.append(1)

    async def overwrite(self) -> None:
        self.raw[0] = 1

    async def read(self) -> None:
        self.log.debug("in %s", self.currency)


def update(driver: Driver, actions: str, update_id: str = "") -> None:
    arguments = definition_of(Till).updates["act"].signature.encode((actions,), {})
    driver.activate(UpdateReceived(update_id or actions, "act", arguments))


def ended(how: str, *updates: str, **options: int) -> Driver:
    """A run whose ``run`` has ended while these updates were in progress."""
    driver = Driver(Till, **options)
    for number, actions in enumerate(updates):
        update(driver, actions, str(number))
    driver.signal(Till.end, how)
    return driver


def successes(driver: Driver) -> dict[str, bool]:
    commands = (command for each in driver.history for command in each.commands)
    return {each.id: each.failure is None for each in commands if isinstance(each, AnswerUpdate)}


def continued(driver: Driver) -> int:
    """Finish the handlers, and return the argument with which the run continues."""
    driver.run(until=lambda: driver.interpreter.closed)
    last = driver.history[-1].commands[-1]
    assert isinstance(last, ContinueAsNew)
    (cents,), _ = driver.definition.run.decode(last.arguments)
    return cents


@pytest.mark.parametrize(
    ("updates", "outcomes"),
    [
        (["step step"], [True]),
        (["branches"], [True]),
        (["locked_step"] * 3, [True] * 3),
        (["locked_poll", "locked_step"], [False, True]),
        (["poll", "step", "sleep", "child"], [False, True, False, False]),
        (["step poll"], [False]),
        (["event", "step"], [False, True]),
    ],
)
def test_a_run_waits_for_the_updates_that_work(updates, outcomes):
    """A step and a lock are awaited, but nothing that could keep the run open forever."""
    driver = ended("return", *updates)
    assert driver.run() == 0
    assert successes(driver) == {str(number): each for number, each in enumerate(outcomes)}


def test_a_run_waits_for_the_delivery_of_a_signal():
    """The handler continues with its next step."""
    driver = ended("return", "tell step")
    (send,) = driver.history[1].commands
    driver.activate(MessageAnswered(send.key, "other", Done()))
    driver.run()
    assert successes(driver) == {"0": True}


def test_new_updates_cannot_keep_the_run_open():
    """They fail at once, and execute no step."""
    driver = ended("return", "step")
    update(driver, "step", "late")
    assert successes(driver) == {"late": False}
    assert len(driver.steps) == 1


@pytest.mark.parametrize(("how", "level"), [("raise", 13), ("return", FINISHED_UPDATES - 1)])
def test_failing_and_older_runs_cancel_all_updates(how, level):
    """They end in the same activation as ``run``."""
    driver = ended(how, "step", "poll", level=level)
    assert driver.status != "running"
    assert successes(driver) == {"0": False, "1": False}


@pytest.mark.parametrize(
    ("updates", "attribute"),
    [
        (["step add"], "cents"),
        (["step append"], "ledger"),
        (["step overwrite"], "raw"),
        (["locked_poll", "locked_add"], "cents"),
        (["shielded_add"], "cents"),
    ],
)
def test_a_late_change_parks_the_run(updates, attribute):
    """The reason names the attribute, even if it was changed in place."""
    with pytest.raises(RefusedCall, match=rf"changed self\.{attribute} after continue_as_new"):
        continued(ended("continue", *updates))


def test_a_late_change_is_noticed_after_a_failover():
    """The new owner finds the change in its replay, and parks the run at the end."""
    driver = Driver(Till)
    driver.signal(Till.act_unanswered, "step add step")
    driver.signal(Till.end, "continue")
    driver.execute()
    driver.fail_over()
    with pytest.raises(RefusedCall, match="arguments=lambda"):
        driver.execute()


def test_harmless_handlers_let_the_run_continue():
    """Locks, caches, ``run`` itself and the cleanup of a cancelled poll do not count."""
    driver = ended("continue", "add", "locked_step read", "poll", "locked_step")
    assert continued(driver) == 1
    assert successes(driver) == {"0": True, "1": True, "2": False, "3": True}


def test_a_function_computes_the_arguments_after_the_handlers():
    """Both deposits are in the balance."""
    assert continued(ended("continue later", "step add", "poll", "step add")) == 2


def test_an_error_in_that_function_fails_the_run():
    """It is the run's own error."""
    with pytest.raises(ZeroDivisionError):
        ended("continue badly", "step add").run()


@pytest.mark.parametrize("arguments", [(1,), lambda: 1])
def test_the_arguments_must_be_a_function_that_returns_a_tuple(arguments):
    """The error shows the right form."""

    @fa.workflow
    async def count(number: int) -> None:
        fa.continue_as_new(count, arguments=arguments)

    with pytest.raises(fa.WorkflowMisuse, match="returns all arguments as a tuple"):
        Driver(count, 1).result()
