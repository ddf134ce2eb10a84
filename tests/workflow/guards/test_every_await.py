"""Any call without ``await`` fails its run and names its line, and correct code is left alone."""

import asyncio
import contextlib
import datetime as dt
import gc
import inspect
import linecache
import logging
import re
import warnings
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any
from unittest import mock

import pytest
import trio

import flowactor as fa
from flowactor import flows
from flowactor.levels import EVERY_AWAIT_IS_CHECKED
from flowactor.machine.commands import FailRun
from flowactor.workflow import summary
from tests.cluster.harness import cluster
from tests.workflow.driver import Driver, complete
from tests.workflow.flows import echo
from tests.workflow.guards import forgetful

pytestmark = [
    pytest.mark.filterwarnings("ignore:coroutine .* was never awaited"),
    # CPython fails to issue that warning if it collects garbage while it builds a named tuple.
    pytest.mark.filterwarnings("ignore:Exception ignored in. <coroutine object"),
]


@pytest.fixture(autouse=True, scope="module")
def no_garbage_is_left():
    """Python would warn of the abandoned coroutines in the middle of a later test."""
    yield
    gc.collect()


@fa.step
async def pay() -> None:
    pass


def workflow_of(code: Callable[[Any], Any]) -> type:
    @fa.workflow(name="Payout")
    class Payout:
        async def run(self) -> str:
            await code(self)
            await pay()
            return "paid"

        async def helper(self) -> bool:
            return bool(await echo(0))

        def plain_helper(self) -> Any:
            return fa.sleep(1)  # here

    return Payout


def assert_names_its_line(text: str) -> None:
    found = re.search(r"test_every_await\.py:(\d+)", text)
    assert found, text
    assert linecache.getline(__file__, int(found[1])).rstrip().endswith("# here"), text


def assert_fails_before_paying(code: Callable[[Any], Any]) -> None:
    driver = Driver(workflow_of(code))
    with pytest.raises(fa.WorkflowMisuse, match="without await") as raised:
        driver.run()
    assert_names_its_line(str(raised.value))
    assert "pay" not in [key[1] for key in driver.attempts]


# -- all public coroutines ------------------------------------------------------------------------


def is_async(function: object) -> bool:
    return inspect.isfunction(function) and inspect.iscoroutinefunction(inspect.unwrap(function))


def public_coroutines() -> dict[str, Any]:
    """The async functions and methods that ``fa`` and ``fa.flows`` offer to workflow code."""
    found = {}
    for module in (fa, flows):
        for value in (getattr(module, name) for name in module.__all__):
            if not getattr(value, "__module__", "").startswith(
                ("flowactor.workflow.", "flowactor.library.")
            ):
                continue
            members = [value]
            if isinstance(value, type):
                names = [name for name in dir(value) if name[0] != "_" or name == "__call__"]
                members = [inspect.getattr_static(value, name) for name in names]
            for member in members:
                if is_async(function := getattr(member, "__func__", member)):
                    found[function.__qualname__] = function
    del found["GraphWorkflow.run"]  # the engine calls it
    return found | {"flows.retry": flows.retry(echo, flows.linear(1), attempts=2)}


def test_the_list_of_public_coroutines_is_complete():
    """The search finds functions, methods and class methods in all parts of the API."""
    assert public_coroutines().keys() >= {
        *("sleep", "gather", "compute", "supervise", "start_child", "Variable.get", "Saga.step"),
        *("Lock.acquire", "Promise.wait", "RunHandle.result", "ActorRef.update"),
        *("GraphWorkflow.call", "NodeFunction.__call__"),
    }


@pytest.mark.parametrize("name", public_coroutines())
def test_every_public_coroutine_must_be_awaited(name):
    """A new async function of the API fails this test until it is marked with ``must_await``."""
    function = public_coroutines()[name]
    required = [
        each
        for each in inspect.signature(function).parameters.values()
        if each.default is each.empty and each.kind is not each.VAR_KEYWORD
    ]
    args = [None for each in required if each.kind is not each.KEYWORD_ONLY]
    kwargs = {each.name: None for each in required if each.kind is each.KEYWORD_ONLY}

    async def code(self):
        self.approved = function(*args, **kwargs)  # here
        if not self.approved:
            raise LookupError

    assert_fails_before_paying(code)


@pytest.mark.parametrize("name", ["sleep", "gather", "wait_condition", "compute", "Lock.acquire"])
def test_checked_functions_still_look_async(name):
    """Decorators and ``mock.patch`` choose what to do by asking ``inspect`` or ``asyncio``."""
    assert inspect.iscoroutinefunction(public_coroutines()[name])
    with mock.patch(f"flowactor.{name}") as patched:
        assert isinstance(patched, mock.AsyncMock)


# -- all ways to lose a call ----------------------------------------------------------------------


class Mistakes:
    """Each function forgets one ``await``. ``self`` is the workflow object."""

    async def discarded(self):
        fa.sleep(86_400)  # here

    async def tested(self):
        if not fa.wait_condition(lambda: False, timeout=3600):  # here
            raise LookupError

    async def tested_later(self):
        approved = fa.wait_condition(lambda: False, timeout=3600)  # here
        if not approved:
            raise LookupError

    async def tested_by_all(self):
        assert all(echo(number) for number in (0, 1))  # here

    async def compared(self):
        if echo(1) == 0:  # here
            raise LookupError

    async def compared_with_none(self):
        found = echo(1)  # here
        if found is None:
            raise LookupError

    async def compared_with_false(self):
        found = echo(1)  # here
        if found is False:
            raise LookupError

    async def formatted(self):
        self.text = f"{echo(1)}"  # here

    async def used_as_its_result(self):
        state = fa.variable("state", "new")  # here
        await state.set("paid")

    async def as_an_argument(self):
        await echo(echo(1))  # here

    async def as_the_value_of_a_variable(self):
        await fa.variable("rate", echo(1))  # here

    async def never_read(self):
        waited = fa.sleep_until(fa.now() + dt.timedelta(days=1))  # noqa: F841  # here

    async def in_a_comprehension(self):
        [echo(number) for number in (1, 2)]  # here

    async def never_gathered(self):
        calls = [echo(number) for number in (1, 2)]  # noqa: F841  # here

    async def gather_itself(self):
        fa.gather(echo(1), echo(2))  # here

    async def returned(self):
        return fa.sleep(1)  # here

    async def returned_by_a_plain_helper(self):
        self.plain_helper()

    async def in_a_condition(self):
        state = await fa.variable("state", "new")
        await fa.wait_condition(lambda: state.get() == "approved")  # here

    async def async_predicate(self):
        await fa.wait_condition(self.helper)  # here

    async def async_predicate_without_waiting(self):
        await fa.wait_condition(self.helper, timeout=0)  # here

    async def own_method(self):
        self.helper()  # here

    async def own_method_tested(self):
        if not self.helper():  # here
            raise LookupError

    async def sleep_of_asyncio(self):
        asyncio.sleep(60)  # noqa: RUF100  # here


MISTAKES = [name for name in vars(Mistakes) if name[0] != "_"]


@pytest.mark.parametrize("name", MISTAKES)
def test_a_forgotten_await_fails_the_run_before_its_next_step(name):
    """It does not matter what the code does with the value, or whose function it calls."""
    assert_fails_before_paying(getattr(Mistakes, name))


@pytest.mark.parametrize("name", ["discarded", "tested", "tested_later", "compared", "own_method"])
def test_older_runs_keep_their_result(name):
    """Their histories were written without these checks."""
    workflow = workflow_of(getattr(Mistakes, name))
    assert Driver(workflow, level=EVERY_AWAIT_IS_CHECKED - 1).run() == "paid"


@fa.workflow
class Stores:
    """Stores a call in the way that it is told, and never uses it."""

    async def run(self, how: str, continues: bool) -> int:
        calls, by_name = [], {}
        match how:
            case "attribute":
                self.delay = fa.sleep(86_400)  # here
            case "append":
                for number in (1, 2):
                    calls.append(echo(number))  # noqa: PERF401  # here
            case "item":
                by_name["first"] = echo(1)  # here
            case "counted":
                calls = [echo(number) for number in (1, 2)]  # here
            case "helper":
                self.remember()
            case _:
                await fa.gather(*calls)
        await pay()
        await fa.sleep(len(calls))
        if continues:
            fa.continue_as_new(self.run, "", False)
        return len(calls)

    def remember(self) -> None:
        self.receipt = echo(1)  # here


@pytest.mark.parametrize("how", ["attribute", "append", "item", "counted", "helper"])
def test_a_stored_call_that_never_runs_fails_the_run_at_its_end(how):
    """That includes continue-as-new. Older runs keep their result."""
    for continues in (False, True):
        with pytest.raises(fa.WorkflowMisuse, match="without await") as raised:
            Driver(Stores, how, continues).run()
        assert_names_its_line(str(raised.value))
    assert Driver(Stores, how, False, level=EVERY_AWAIT_IS_CHECKED - 1).run() in (0, 2)


@fa.workflow
class Backlog:
    """A handler stores calls, and the run awaits only the first one."""

    def __init__(self) -> None:
        self.calls: list[Any] = []

    async def run(self) -> int:
        await fa.wait_condition(lambda: len(self.calls) == 2)
        return await self.calls[0]

    @fa.signal
    def add(self, number: int) -> None:
        self.calls.append(echo(number))


def test_another_task_may_await_a_stored_call():
    """One awaited call shows that its line stores calls on purpose."""
    driver = Driver(Backlog)
    driver.signal(Backlog.add, 1)
    driver.signal(Backlog.add, 2)
    assert driver.run() == 1


@pytest.mark.parametrize("how", forgetful.WAYS)
def test_what_older_runs_found_is_still_found(how):
    """The rule of level 6 includes the rule that it replaces."""
    driver = forgetful.ended(how, level=EVERY_AWAIT_IS_CHECKED)
    assert isinstance(driver.ended, FailRun)
    assert "calls step echo without await" in summary(driver.ended.failure)


@pytest.mark.parametrize("in_branch", [False, True])
def test_catching_the_error_does_not_hide_it(in_branch):
    """``except Exception`` around the next step must not turn the mistake into a result."""

    async def forgets():
        fa.sleep(1)  # here
        await echo(1)

    async def code(_):
        with contextlib.suppress(Exception):
            await (fa.gather(forgets()) if in_branch else forgets())

    with pytest.raises(fa.WorkflowMisuse) as raised:
        Driver(workflow_of(code)).run()
    assert_names_its_line(str(raised.value))


def test_a_forgotten_await_in_cleanup_fails_a_cancelled_run():
    """The run would otherwise end as cancelled, as if it had cleaned up."""

    async def code(_):
        try:
            await fa.sleep_forever()
        finally:
            with fa.CancelScope(shield=True):
                echo(1)  # here

    driver = Driver(workflow_of(code))
    driver.cancel()
    assert_names_its_line(summary(driver.ended.failure))


@fa.workflow
class Handles:
    """Forgets ``await`` in a query and in a plain signal handler."""

    async def run(self) -> None:
        self.state = await fa.variable("state", "new")
        await echo(1)

    @fa.query
    def is_new(self) -> bool:
        return bool(self.state.get())  # here

    @fa.signal
    def approve(self) -> Any:
        return self.state.set("approved")  # here


def test_a_forgotten_await_in_a_query_fails_only_the_query():
    """Replays do not repeat queries, so a query must leave no trace in the run."""
    driver = Driver(Handles)
    with pytest.raises(fa.WorkflowMisuse) as raised:
        driver.query(Handles.is_new)
    assert_names_its_line(str(raised.value))
    assert driver.run() is None


def test_a_plain_handler_cannot_return_a_call():
    """Nobody would await it."""
    driver = Driver(Handles)
    driver.signal(Handles.approve)
    assert_names_its_line(summary(driver.ended.failure))


@fa.actor
@dataclass
class Account:
    """Forgets ``await`` in an update."""

    paid: int = 0

    @fa.update
    async def pay_out(self) -> None:
        approved = fa.wait_condition(lambda: False, timeout=60)  # here
        if approved:
            self.paid += 1

    @fa.query
    def total(self) -> int:
        return self.paid


async def approve(_context: dict[str, Any], amount: int) -> flows.Transition[int]:
    fa.sleep(60)  # here
    return flows.Next(amount)


Approval = flows.flow("approval", approve, context={})


@pytest.mark.long
async def test_a_forgotten_await_fails_a_message_of_an_actor_and_a_flow(autojump_clock, tmp_path):
    """The message changes nothing."""
    async with cluster(tmp_path, fa.App([Account, Approval]), 1) as c:
        account = c.client(1).get_actor(Account, "ann")
        with pytest.raises(fa.FlowactorError) as raised:
            await account.update(Account.pay_out)
        assert_names_its_line(str(raised.value))
        assert await account.query(Account.total) == 0
        with pytest.raises(fa.WorkflowFailed) as failed:
            await c.client(1).execute(Approval.run, 5)
        assert_names_its_line(str(failed.value.__cause__))


class Correct:
    """Each function keeps a coroutine for later, or drops it for a good reason."""

    async def optional(self):
        self.pending = fa.sleep(1)
        if self.pending:
            await fa.race(self.pending, fa.sleep_forever())

    async def tested_long_before(self):
        pending = echo(1)
        if pending:
            await echo(2)
            await pending

    async def inspected(self):
        self.value = echo(1)
        assert inspect.iscoroutine(self.value)
        assert inspect.getcoroutinestate(self.value) == inspect.CORO_CREATED
        assert await self.value == 1

    async def closed(self):
        calls = {"a": echo(1), "b": echo(2)}
        await calls.pop("a")
        calls.pop("b").close()

    async def removed_from_a_list(self):
        calls = [echo(1), echo(2)]
        while calls:
            call = calls[-1]
            calls.remove(call)
            await call

    async def loop_left_early(self):
        for call in [echo(1), echo(2)]:
            if await call:
                break

    async def without_a_checkpoint(self):
        state = await fa.variable("state", "new")

        async def made_later():
            return state.get()

        assert await (await made_later()) == "new"

    async def started_by_a_lambda(self):
        async with fa.open_nursery() as nursery:
            nursery.start_soon(lambda: fa.sleep(1))

    async def compensation_that_is_not_needed(self):
        async def roll_back():
            await fa.gather(*self.compensations)

        try:
            self.compensations = [echo(-1)]
            await echo(1)
        except LookupError:
            await roll_back()

    async def returns_before_it_gathers(self):
        calls = [echo(number) for number in (1, 2)]
        if await echo(0):
            await fa.gather(*calls)

    async def beside_a_careless_finalizer(self):
        class Connection:
            def __del__(self):
                asyncio.sleep(0)

        def lines():
            try:
                yield
            finally:
                asyncio.sleep(0)

        garbage: list[Any] = [Connection(), lines()]
        next(garbage[1])
        garbage.append(garbage)
        del garbage
        gc.collect(1)

    async def beside_a_careless_log_handler(self):
        class Handler(logging.Handler):
            def emit(self, _record):
                asyncio.sleep(0)

        Handler().handle(logging.makeLogRecord({}))

    async def in_a_reference_cycle(self):
        cycle: list[object] = [echo(1), self.helper()]
        cycle.append(cycle)
        del cycle
        gc.collect(1)
        await self.helper()  # might have awaited the calls


@pytest.mark.parametrize("name", [name for name in vars(Correct) if name[0] != "_"])
def test_correct_code_is_left_alone(name):
    """Coroutines that are kept work as before, and the garbage collector decides nothing."""
    assert Driver(workflow_of(getattr(Correct, name))).run() == "paid"


def test_a_kept_call_shows_where_it_waits():
    """The place of a run is the user's innermost line, also behind a call that was kept."""

    async def waits():
        await fa.sleep_forever()  # here

    async def code(_):
        async with fa.saga() as saga:
            calls = [saga.step(waits, undo=pay)]
            await calls[0]

    assert_names_its_line(Driver(workflow_of(code)).interpreter.wait_locations[0])


def test_python_still_warns_outside_workflows():
    """The rest of the program gets the usual warning, with the usual file."""
    Driver(workflow_of(Correct.optional)).run()
    with pytest.warns(RuntimeWarning, match="coroutine 'sleep' was never awaited") as warned:
        asyncio.sleep(1)
    assert warned[0].filename == __file__


def test_the_hook_of_another_library_keeps_working(monkeypatch):
    """It gets the coroutines outside workflows, and does not turn off the check inside them."""
    seen = []
    monkeypatch.setattr(warnings, "_warn_unawaited_coroutine", lambda it: seen.append(it.__name__))
    assert_fails_before_paying(Mistakes.own_method)
    asyncio.sleep(1)
    assert "sleep" in seen


# -- steps that call steps ------------------------------------------------------------------------

DONE: list[str] = []


@fa.step
def reserve() -> bool:
    DONE.append("reserved")
    return False


@fa.step
def plain_calls(how: str) -> None:
    match how:
        case "discarded":
            reserve()  # here
        case "async step":
            pay()  # here
        case "tested":
            is_reserved = reserve()  # here
            if not is_reserved:
                return
        case "collected":
            calls = [reserve() for _ in range(2)]  # here
            len(calls)
            return
        case "pool":
            with ThreadPoolExecutor(1) as pool:
                pool.submit(reserve).result()
        case "function":
            reserve.function()
        case "asyncio":
            asyncio.run(reserve())
        case "trio":
            trio.run(reserve)
    DONE.append("shipped")


@fa.step
async def async_calls() -> None:
    reserve()  # here


@pytest.mark.parametrize("how", ["discarded", "async step", "tested", "collected"])
def test_a_plain_step_cannot_skip_another_step(how):
    """The calling step fails without retries, and does not continue as if the call had run."""
    DONE.clear()
    driver = Driver(plain_calls.run, how)
    with pytest.raises(fa.WorkflowMisuse, match=r"in a plain step") as raised:
        driver.run()
    assert_names_its_line(str(raised.value))
    assert (DONE, list(driver.attempts.values())) == ([], [1])
    with pytest.raises(fa.WorkflowMisuse, match=r"in a plain step"):
        complete(plain_calls(how))  # as in a unit test


@pytest.mark.parametrize("how", ["function", "asyncio", "trio"])
def test_a_plain_step_can_run_another_step(how):
    """It calls the function, or runs the coroutine in an event loop of its own."""
    DONE.clear()
    Driver(plain_calls.run, how).run()
    assert DONE == ["reserved", "shipped"]


def test_a_plain_step_cannot_skip_another_step_in_a_thread_pool():
    """The pool would return the coroutine as if it were the result."""
    with pytest.raises(fa.WorkflowMisuse, match=r"Pass reserve\.function"):
        Driver(plain_calls.run, "pool").run()


def test_an_async_step_cannot_skip_another_step():
    """A forgotten ``await`` in the body of a step fails that step."""
    with pytest.raises(fa.WorkflowMisuse, match=r"await reserve\(") as raised:
        Driver(async_calls.run).run()
    assert_names_its_line(str(raised.value))


# -- cleanup in a cancelled run -------------------------------------------------------------------


class Cleanups:
    """Each function cleans up without a shield."""

    async def in_finally(self):
        try:
            await fa.sleep_forever()
        finally:
            await echo(1)  # here

    async def in_except(self):
        try:
            await fa.sleep_forever()
        except fa.Cancelled:
            await echo(1)  # here
            raise

    async def gathered(self):
        try:
            await fa.sleep_forever()
        finally:
            await fa.gather(echo(1))  # here

    async def in_a_context_manager(self):
        @contextlib.asynccontextmanager
        async def reserved():
            try:
                yield
            finally:
                await echo(1)  # here

        async with reserved():
            await fa.sleep_forever()


@pytest.mark.parametrize("name", [name for name in vars(Cleanups) if name[0] != "_"])
def test_a_skipped_cleanup_step_is_logged_once(name, caplog):
    """In an older run, the warning names the step and its line, and explains shielding. Replays are
    silent.
    """
    driver = Driver(workflow_of(getattr(Cleanups, name)), level=12)
    driver.cancel()
    assert driver.status == "cancelled"
    (record,) = caplog.records
    assert (record.levelno, record.workflow_id) == (logging.WARNING, "order-1")
    assert re.search(r"step echo is skipped.*fa\.CancelScope\(shield=True\)", record.message)
    assert_names_its_line(record.message)


@pytest.mark.long
def test_shielded_cleanup_and_plain_cancellation_log_nothing(caplog):
    """Only skipped cleanup code deserves the warning."""

    async def code(_):
        with fa.CancelScope() as scope:
            scope.cancel()
            await echo(0)
        async with fa.saga() as saga:
            await saga.step(echo, 1, undo=echo)
            try:
                await fa.sleep_forever()
            finally:
                with fa.CancelScope(shield=True):
                    await echo(2)

    driver = Driver(workflow_of(code))
    driver.execute()
    driver.cancel()
    driver.run()
    assert (driver.status, len(driver.recorded), caplog.records) == ("cancelled", 3, [])
