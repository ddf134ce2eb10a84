"""The context variables and the decimal context with which the code of a run executes."""

import decimal
import re
from contextvars import ContextVar
from decimal import ROUND_DOWN, ROUND_HALF_EVEN, ROUND_HALF_UP, ROUND_UP, Decimal, localcontext
from pathlib import Path

import attrs
import pytest

import flowactor as fa
from flowactor.levels import RUN_CONTEXTS
from flowactor.machine.commands import MarkReading
from flowactor.workflow.engine.interpreter import UnreadableValue
from tests.workflow.driver import Driver

OLD = RUN_CONTEXTS - 1
tenant = ContextVar("tenant", default="nobody")


@fa.step
async def ask(question: str) -> str:
    return question


@fa.workflow
class Order:
    constructed = "acme"

    def __init__(self) -> None:
        self.seen = {"before": tenant.get()}
        self.is_done = False
        tenant.set(Order.constructed)

    async def run(self) -> dict[str, str]:
        self.seen["run"] = tenant.get()
        await fa.wait_condition(self.has_finished)
        return {**self.seen, "end": tenant.get()}

    def has_finished(self) -> bool:
        self.seen["condition"] = tenant.get()
        return self.is_done

    @fa.signal
    def finish(self) -> None:
        self.seen["handler"] = tenant.get()
        self.is_done = True

    @fa.signal
    def move(self, to: str) -> None:
        tenant.set(to)

    @fa.signal
    async def visit(self, other: str) -> None:
        self.seen["async handler"] = tenant.get()
        tenant.set(other)

    @fa.query
    def meddle(self) -> str:
        before = tenant.get()
        tenant.set("query")
        decimal.getcontext().rounding = ROUND_UP
        return before

    @fa.query
    def rounding(self) -> str:
        return decimal.getcontext().rounding


@pytest.mark.parametrize("level", [OLD, RUN_CONTEXTS])
def test_a_run_never_sees_the_variables_of_another(level, monkeypatch):
    """That also holds for older runs, whose tasks keep starting without the constructor's."""
    acme = Driver(Order, level=level)
    monkeypatch.setattr(Order, "constructed", "globex")
    Driver(Order, level=level)
    monkeypatch.undo()
    assert acme.query(Order.meddle) == "acme"
    acme.signal(Order.visit, "initech")
    acme.signal(Order.finish)
    of_tasks = "nobody" if level == OLD else "acme"
    assert acme.result() == {
        "before": "nobody",
        "run": of_tasks,
        "async handler": of_tasks,
        "handler": "acme",
        "condition": "acme",
        "end": of_tasks,
    }
    assert tenant.get() == "nobody"


def test_a_plain_handler_changes_the_variables_of_its_run():
    """Queries and async handlers change only their copies."""
    driver = Driver(Order)
    driver.signal(Order.move, "globex")
    assert [driver.query(Order.meddle) for _ in range(2)] == ["globex", "globex"]
    assert driver.query(Order.rounding) == ROUND_HALF_EVEN
    driver.signal(Order.visit, "initech")
    driver.signal(Order.finish)
    assert driver.result()["async handler"] == driver.result()["end"] == "globex"


@fa.workflow
class Branches:
    def __init__(self) -> None:
        self.turn = ""

    async def run(self) -> list[str]:
        found = await fa.gather(self.serve("acme", ROUND_UP), self.serve("globex", ROUND_DOWN))
        return [*found, f"{tenant.get()} {decimal.getcontext().rounding}"]

    async def serve(self, name: str, rounding: str) -> str:
        tenant.set(name)
        decimal.getcontext().rounding = rounding
        await fa.wait_condition(lambda: self.turn == tenant.get())
        return f"{tenant.get()} {decimal.getcontext().rounding}"

    @fa.signal
    def call(self, name: str) -> None:
        self.turn = name


def test_a_branch_and_its_conditions_have_their_own_copy():
    """The copy includes the decimal context, although code changes that in place."""
    driver = Driver(Branches)
    driver.signal(Branches.call, "globex")
    driver.signal(Branches.call, "acme")
    assert driver.result() == ["acme ROUND_UP", "globex ROUND_DOWN", "nobody ROUND_HALF_EVEN"]


@fa.workflow
class Estimate:
    def __init__(self) -> None:
        decimal.setcontext(decimal.Context(prec=6))
        self.thirds = list[str]()

    async def run(self) -> list[str]:
        with localcontext(prec=2):
            await fa.wait_condition(lambda: len(self.thirds) == 2)
            return [*self.thirds, str(Decimal(1) / 3)]

    @fa.signal
    def plain(self) -> None:
        self.thirds.append(str(Decimal(1) / 3))

    @fa.signal
    async def awaited(self) -> None:
        self.plain()

    @fa.query
    def third(self) -> str:
        return str(Decimal(1) / 3)


def test_handlers_are_outside_the_localcontext_in_which_the_run_waits():
    """Their amounts do not depend on the moment at which a message arrives."""
    driver = Driver(Estimate)
    assert driver.query(Estimate.third) == "0.333333"
    driver.signal(Estimate.plain)
    driver.signal(Estimate.awaited)
    assert driver.result() == ["0.333333", "0.333333", "0.33"]


def test_the_variables_of_the_engine_are_recognized_by_their_names():
    """A variable with another name would put handlers inside the saga in which the run waits."""
    root = Path(fa.__file__).parent
    sources = [*(root / "workflow").rglob("*.py"), *(root / "library").rglob("*.py")]
    declaration = re.compile(r'ContextVar(?:\[[^\n=]*\])?\(\s*"([^"]+)"')
    names = [name for path in sources for name in declaration.findall(path.read_text())]
    assert len(names) > 10
    assert [name for name in names if not name.startswith("flowactor")] == []


@fa.workflow
class Bill:
    def __init__(self) -> None:
        self.amounts = [tax()]

    async def run(self) -> list[str]:
        self.amounts += [tax(), await ask("paid?"), tax()]
        return self.amounts


def tax() -> str:
    return str((Decimal("10.50") * Decimal("0.05")).quantize(Decimal("0.01")))


@pytest.mark.parametrize(
    ("level", "at_start", "after_deploy", "amount"),
    [
        (RUN_CONTEXTS, ROUND_HALF_UP, ROUND_HALF_EVEN, "0.53"),
        (RUN_CONTEXTS, ROUND_HALF_EVEN, ROUND_HALF_UP, "0.52"),
        (OLD, ROUND_HALF_UP, ROUND_HALF_UP, "0.52"),
    ],
)
def test_a_run_keeps_the_decimal_context_of_its_start(level, at_start, after_deploy, amount):
    """That is the program's context. Older runs have had the default one, and keep it."""
    with localcontext(rounding=at_start):
        driver = Driver(Bill, level=level)
    with localcontext(rounding=after_deploy):
        driver.fail_over()
        driver.execute()
    assert driver.result() == [amount, amount, "paid?", amount]


def test_a_deploy_that_changes_the_template_of_decimal_contexts_changes_no_run(monkeypatch):
    """``decimal.DefaultContext`` is the documented way to change the context of all threads."""
    driver = Driver(Bill)
    monkeypatch.setattr(decimal.DefaultContext, "rounding", ROUND_HALF_UP)
    driver.fail_over()
    driver.execute()
    assert driver.result() == ["0.52", "0.52", "paid?", "0.52"]


@fa.workflow
async def describe() -> str:
    await ask("ready?")
    return repr(decimal.getcontext())


def test_every_setting_is_recorded_but_no_flag():
    """Flags say what the program has computed, which is of no concern to a run."""
    settings = decimal.Context(9, ROUND_UP, -50, 60, 0, 1, [], [decimal.Inexact, decimal.Clamped])
    with localcontext(settings) as program:
        program.flags[decimal.Rounded] = True
        driver = Driver(describe)
    driver.fail_over()
    driver.execute()
    assert driver.result() == repr(settings)


def test_the_standard_context_takes_no_room_in_the_history():
    """Most programs never change it."""
    (first,) = Driver(describe).history
    assert not any(isinstance(command, MarkReading) for command in first.commands)


def test_damaged_settings_park_the_run():
    """An imported history may contain any text, and the run must not compute with a guess."""
    with localcontext(prec=9):
        driver = Driver(describe)
    mark, *commands = driver.history[0].commands
    damaged = (attrs.evolve(mark, parameter="nine"), *commands)
    driver.history[0] = attrs.evolve(driver.history[0], commands=damaged)
    with pytest.raises(UnreadableValue, match="decimal context"):
        driver.replay()
