"""``fa.run`` in scripts that are killed, interrupted, edited and run again."""

import asyncio
import os
import signal
import subprocess
import sys
import uuid
from pathlib import Path

import pydantic
import pytest

import flowactor as fa

pytestmark = pytest.mark.long

SCRIPT = """\
import os, sys, time
import flowactor as fa

@fa.step
def say(word: str) -> str:
    print(word, flush=True)
    if word == "c" and os.environ.get("STOP"):
        os.kill(os.getpid(), int(os.environ["STOP"]))
        time.sleep(60)
    return word

@fa.workflow
async def child(words: set[str]) -> str:
    return "".join([await say(word) for word in words])

@fa.workflow
async def main(words: set[str]) -> str:
    return await fa.execute_child(child, words)

print(fa.run(main, set("abcd")))
"""


def python(script: Path, stop: int = 0) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, script.name],
        cwd=script.parent,
        env=os.environ | {"STOP": str(int(stop) or "")},
        text=True,
        capture_output=True,
        timeout=50,
        check=False,
    )


def test_a_killed_script_continues_once_its_code_fits_again(tmp_path: Path):
    """A second script is unaffected, an edit that parks a child is reported, and a revert works."""
    script, other = tmp_path / "one.py", tmp_path / "two.py"
    script.write_text(SCRIPT)
    other.write_text(SCRIPT)
    assert python(script, signal.SIGKILL).stdout.split() == ["a", "b", "c"]
    done = python(other, signal.SIGINT)
    assert (done.stdout.split(), done.returncode) == (["a", "b", "c"], -signal.SIGINT), done
    assert "Run it again to continue" in done.stderr
    assert "flowactor/sync" not in done.stderr
    script.write_text(SCRIPT.replace("say(word) for", "say(word * 2) for"))
    done = python(script)
    assert "DeterminismViolation: run 'child-" in done.stderr
    assert 'if_running="replace"' in done.stderr
    script.write_text(SCRIPT)
    assert python(script).stdout.split() == ["c", "d", "abcd"]


class Order(pydantic.BaseModel):
    item: str
    fails: bool = False


CALLS: list[str] = []
INTERRUPT: set[str] = set()


@fa.step
async def ship(order: Order) -> Order:
    CALLS.append(order.item)
    if order.item in INTERRUPT:
        INTERRUPT.clear()
        os.kill(os.getpid(), signal.SIGINT)
        await asyncio.sleep(60)
    if order.item == "late":
        await asyncio.sleep(0.5)
    if order.fails:
        raise fa.NonRetryableError("out of stock")
    return order


@fa.workflow
async def process(order: Order, seconds: float = 0) -> Order:
    await fa.sleep(seconds)
    return await ship(order)


@pytest.fixture(autouse=True)
def _fresh(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.chdir(tmp_path)
    CALLS.clear()


def test_a_finished_run_is_repeated_unless_it_has_an_id():
    """Successes and failures both start over, also when an event loop runs in the caller."""

    async def in_a_loop() -> Order:
        return fa.run(process, Order(item="a"))

    assert fa.run(process, Order(item="a")) == asyncio.run(in_a_loop()) == Order(item="a")
    for _ in range(2):
        with pytest.raises(fa.WorkflowFailed, match="out of stock"):
            fa.run(process, Order(item="b", fails=True))
        assert fa.run(process, Order(item="c"), id="once").item == "c"
    assert CALLS == ["a", "a", "b", "c", "b"]


def test_another_call_leaves_an_interrupted_run_alone(caplog: pytest.LogCaptureFixture):
    """The run continues only when it is asked for again."""
    INTERRUPT.add("late")
    with pytest.raises(KeyboardInterrupt):
        fa.run(process, Order(item="late"))
    fa.run(process, Order(item="early"), 0.7)
    assert "FLOWACTOR_DISCARD=process-" in caplog.text
    assert CALLS == ["late", "early"]
    assert fa.run(process, Order(item="late")).item == "late"
    assert CALLS == ["late", "early", "late"]


@fa.actor
class Warehouse:
    @fa.update
    async def dispatch(self, order: Order) -> Order:
        return await ship(order)


@fa.workflow
async def delegate(way: str, order: Order) -> Order:
    if way == "child":
        return await fa.execute_child(process, order)
    return await fa.get_actor(Warehouse, order.item).update(Warehouse.dispatch, order)


@pytest.mark.parametrize("way", ["child", "actor"])
@pytest.mark.parametrize("is_old", [False, True])
def test_children_and_actors_stay_with_their_run(way, is_old):
    """They are paused and continued with it. Version 0.9.0 did not note which call was running."""
    INTERRUPT.add("typo")
    with pytest.raises(KeyboardInterrupt):
        fa.run(delegate, way, Order(item="typo"), data="data", id="mistake")
    if is_old:
        config = fa.NodeConfig(
            data=Path("data"), listen="127.0.0.1:0", bootstrap=True, may_execute=lambda: False
        )
        with fa.sync.Node(fa.App([delegate, process, Warehouse]), config) as node:
            assert node.client.variable("flowactor.run/current", str).delete()
    fa.run(process, Order(item="right"), 0.3, data="data")
    assert CALLS == ["typo", "right"]
    assert fa.run(delegate, way, Order(item="typo"), data="data", id="mistake").item == "typo"
    assert CALLS == ["typo", "right", "typo"]


@fa.workflow
async def restock(item: str) -> Order:
    return await fa.get_actor(Warehouse, item).update(Warehouse.dispatch, Order(item="more"))


def test_a_paused_actor_continues_when_another_run_needs_it():
    """Otherwise that run would wait forever."""
    INTERRUPT.add("a")
    with pytest.raises(KeyboardInterrupt):
        fa.run(delegate, "actor", Order(item="a"))
    assert fa.run(restock, "a").item == "more"


def test_an_interrupted_run_can_be_discarded(caplog, monkeypatch):
    """Its child ends too, and a later call with its arguments starts a new run."""
    INTERRUPT.add("typo")
    with pytest.raises(KeyboardInterrupt):
        fa.run(delegate, "child", Order(item="typo"))
    fa.run(process, Order(item="a"))
    monkeypatch.setenv(*caplog.text.split()[-1].split("="))
    caplog.clear()
    fa.run(process, Order(item="b"), 0.3)
    monkeypatch.delenv("FLOWACTOR_DISCARD")
    fa.run(process, Order(item="c"))
    assert (CALLS, caplog.text) == (["typo", "a", "b", "c"], "")
    assert fa.run(delegate, "child", Order(item="typo")).item == "typo"


ONE_AT_A_TIME = fa.Queue("one", concurrency=1)
ONE_FOR_EACH_KEY = fa.Queue("keyed", per_key=1)
TWO_AT_A_TIME = fa.Queue("two", concurrency=2)


@pytest.mark.parametrize("queue", [ONE_AT_A_TIME, ONE_FOR_EACH_KEY])
def test_a_call_does_not_wait_for_the_slot_of_a_paused_run(monkeypatch, queue):
    """The slot may protect work that is half done, so the user finishes or discards that run."""
    INTERRUPT.add("typo")
    with pytest.raises(KeyboardInterrupt):
        fa.run(process, Order(item="typo"), queue=queue, key="ann")
    with pytest.raises(fa.DeterminismViolation, match="holds a slot") as question:
        fa.run(process, Order(item="right"), queue=queue, key="ann")
    monkeypatch.setenv(*str(question.value).split()[-1].split("="))
    fa.run(process, Order(item="right"), queue=queue, key="ann")
    assert CALLS == ["typo", "right"]


def test_a_free_slot_is_used_beside_a_paused_run():
    """Nothing blocks the call, so it asks nothing."""
    INTERRUPT.add("typo")
    with pytest.raises(KeyboardInterrupt):
        fa.run(process, Order(item="typo"), queue=TWO_AT_A_TIME)
    fa.run(process, Order(item="right"), 0.7, queue=TWO_AT_A_TIME)
    assert CALLS == ["typo", "right"]


def test_a_replaced_run_executes_nothing_more():
    """Its pending step does not start between the start of the node and the replacement."""
    INTERRUPT.add("a")
    with pytest.raises(KeyboardInterrupt):
        fa.run(process, Order(item="a"))
    fa.run(process, Order(item="a"), if_running="replace")
    assert CALLS == ["a", "a"]


@fa.step(retry=fa.RetryPolicy(initial_interval=0.01))
async def ship_the_rest() -> None:
    for item in [each for each in "ab" if each not in CALLS]:
        await fa.compute("ship", CALLS.append, item)
        if fa.step_info().attempt == 1:
            raise ConnectionError


def test_a_script_answers_the_question_of_a_checkpoint(monkeypatch):
    """The answer is in the environment of the next call."""
    with pytest.raises(fa.DeterminismViolation, match="FLOWACTOR_RETRY=rerun"):
        fa.run(ship_the_rest.run)
    monkeypatch.setenv("FLOWACTOR_RETRY", "rerun")
    fa.run(ship_the_rest.run)
    assert CALLS == ["a", "b"]


def test_a_run_of_a_missing_version_is_reported_and_can_be_replaced():
    """The call does not wait for code that will never come."""

    @fa.workflow(name="process", version=2)
    async def newer(order: Order, seconds: float = 0) -> Order:
        return Order(item="new")

    INTERRUPT.add("a")
    with pytest.raises(KeyboardInterrupt):
        fa.run(process, Order(item="a"))
    app = fa.App([newer])
    with pytest.raises(fa.DeterminismViolation, match="cannot continue"):
        fa.run(newer, Order(item="a"), app=app)
    assert fa.run(newer, Order(item="a"), app=app, if_running="replace").item == "new"


def test_a_pause_between_calls_is_not_a_warning(caplog, monkeypatch):
    """Log time catches up whenever a script is run again later, which is nothing to report."""
    fa.run(process, Order(item="a"))
    monkeypatch.setattr("flowactor.cluster.group.log_clock._LEAP_NS", 0)
    fa.run(process, Order(item="a"))
    assert "log time" not in caplog.text


def test_a_directory_in_use_is_reported():
    """The advice fits a script, which has no ``NodeConfig``."""
    config = fa.NodeConfig(data=Path("data"), listen="127.0.0.1:0", bootstrap=True)
    with (
        fa.sync.Node(fa.App([]), config),
        pytest.raises(fa.StorageError, match="its own directory"),
    ):
        fa.run(process, Order(item="a"), data="data")


class Stamped(pydantic.BaseModel):
    items: dict[str, int]
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)


@fa.workflow
async def checkout(order: Stamped) -> uuid.UUID:
    await ship(Order(item="charge"))
    await ship(Order(item="ship"))
    return order.id


@pytest.mark.parametrize("is_listed", [True, False])
def test_an_interrupted_run_is_found_by_the_same_input(is_listed):
    """Its arguments have other bytes. Versions up to 0.3 kept no list of such runs."""
    INTERRUPT.add("ship")
    first = Stamped(items={"tea": 1, "jam": 2})
    with pytest.raises(KeyboardInterrupt):
        fa.run(checkout, first, data="data")
    if not is_listed:
        config = fa.NodeConfig(data=Path("data"), listen="127.0.0.1:0", bootstrap=True)
        with fa.sync.Node(fa.App([checkout]), config) as node:
            assert node.client.variable("flowactor.run/awaited", list[str]).delete()
    assert fa.run(checkout, Stamped(items={"tea": 2}), data="data") != first.id
    assert fa.run(checkout, Stamped(items={"jam": 2, "tea": 1}), data="data") == first.id
    assert CALLS.count("charge") == 2


@fa.step(retry=fa.RetryPolicy(initial_interval=0.01))
def misspelled() -> None:
    if fa.step_info().attempt < 4:
        raise NameError("name 'pritn' is not defined")


def test_a_step_that_keeps_failing_shows_its_traceback_once(caplog):
    """The first warning also says how to stop the retries, and the others take one line each."""
    fa.run(misspelled.run)
    first, *others = (x.getMessage() for x in caplog.records if "attempt failed" in x.getMessage())
    assert "in misspelled" in first
    assert "press Ctrl-C" in first
    assert [text.count("\n") for text in others] == [0, 0]
