"""A stop with the default settings repeats no task that could have finished."""

import time

import pytest

from flowactor.cli.cores.supervisor import ECHO_SECONDS
from flowactor.limits import DRAIN_SECONDS
from tests.processes.services import descendants, signal_each

pytestmark = pytest.mark.processes

ON_WORKER = {"on": "heavy", "queue": "remote"}
UNKNOWN = "flowactor.errors.StepOutcomeUnknown"


@pytest.mark.parametrize("cores", [1, 2])
def test_a_node_waits_for_its_tasks_and_keeps_its_workers_busy(make_site, cores):
    """It says what it waits for, and starts no task of its own."""
    site = make_site({"jobs.quick": ON_WORKER})
    node = site.node(f"--cores={cores}")
    site.worker()
    running = site.begin("hold", "running")
    node.terminate()
    site.until(lambda: f"jobs.hold ({running})" in site.read("console"))
    later = site.ask("enqueue", "jobs.hold", "later")
    time.sleep(DRAIN_SECONDS + 1)
    site.begin("quick", "remote")
    site.release("running")
    assert node.wait(60) == 0
    assert not site.attempts("later")
    site.release("later")
    site.node(f"--cores={cores}")
    assert {site.outcome(each)["status"] for each in (running, later)} == {"SUCCESSFUL"}
    assert [site.attempts(name) for name in ("running", "remote", "later")] == [[1], [1], [1]]


def test_a_task_that_waits_for_a_process_does_not_begin_during_a_stop(make_site):
    """It would only prolong the stop. It also keeps its only attempt if it is at-most-once."""
    site = make_site({"*": {"process": True, "at_most_once": True}})
    node = site.node("--processes=1")
    site.begin("hold", "first")
    second = site.ask("enqueue", "jobs.hold", "second")
    site.until(lambda: site.ask("result", second)["status"] == "RUNNING")
    node.terminate()
    site.until(lambda: "or until a second signal" in site.read("console"))
    site.release("first")
    assert node.wait(60) == 0
    assert not site.attempts("second")
    site.release("second")
    site.node()
    assert site.outcome(second)["status"] == "SUCCESSFUL"


def test_a_node_and_its_worker_can_be_stopped_together(make_site):
    """The node stays to record the task for which the worker waits."""
    site = make_site({"jobs.hold": ON_WORKER})
    processes = [site.node(), site.worker()]
    running = site.begin("hold", "running")
    for process in processes:
        process.terminate()
    time.sleep(DRAIN_SECONDS + 1)
    site.release("running")
    assert [process.wait(60) for process in processes] == [0, 0]
    site.node()
    assert site.outcome(running)["status"] == "SUCCESSFUL"
    assert site.attempts("running") == [1]


@pytest.mark.parametrize("is_worker_stopped", [False, True])
def test_a_worker_keeps_its_tasks_while_the_node_restarts_slowly(make_site, is_worker_stopped):
    """The node is away for longer than the lease. One task ends meanwhile, and one afterwards."""
    site = make_site({"jobs.hold": ON_WORKER})
    node = site.node()
    worker = site.worker("--lease=5")
    ids = [site.begin("hold", name) for name in ("short", "long")]
    node.terminate()
    assert node.wait(60) == 0
    if is_worker_stopped:
        worker.terminate()
    site.release("short")
    time.sleep(7)
    site.node()
    site.outcome(ids[0])
    site.release("long")
    assert {site.outcome(each)["status"] for each in ids} == {"SUCCESSFUL"}
    assert site.attempts("short") == site.attempts("long") == [1]


@pytest.mark.parametrize("end", ["second signal", "kill", "--drain"])
def test_an_interrupted_task_runs_again_unless_it_is_at_most_once(make_site, end):
    """Neither is suspected of a crash. The at-most-once task was retried after its own error."""
    site = make_site({"jobs.retried_then_hold": {"at_most_once": True}})
    node = site.node(*["--drain=0.5"] * (end == "--drain"))
    ordinary, once = site.begin("hold", "ordinary"), site.begin("retried_then_hold", "once")
    site.until(lambda: site.attempts("once") == [1, 2])
    node.terminate()
    if end != "--drain":
        site.until(lambda: "or until a second signal" in site.read("console"))
        time.sleep(ECHO_SECONDS if end == "second signal" else 0)
        node.kill() if end == "kill" else node.terminate()
    node.wait(60)
    for name in ("ordinary", "once"):
        site.release(name)
    site.node()
    assert site.outcome(ordinary)["status"] == "SUCCESSFUL"
    assert site.outcome(once)["errors"][-1] == UNKNOWN
    assert site.attempts("ordinary") == site.attempts("once") == [1, 2]
    assert "suspected" not in site.read("console")


def test_an_operator_can_retry_an_at_most_once_task_after_its_own_error(make_site):
    """Only an unknown outcome needs a confirmation."""
    site = make_site({"*": {"at_most_once": True}})
    site.node()
    failed = site.ask("enqueue", "catalog.tasks.fail")
    assert site.outcome(failed)["status"] == "FAILED"
    assert site.spawn("manage.py", "flowactor", "retry", failed).wait(60) == 0


def test_a_task_that_keeps_the_gil_is_not_taken_for_a_hang(make_site):
    """The supervisor of ``--cores`` would otherwise kill its process during the wait."""
    site = make_site()
    node = site.node("--cores=2")
    site.begin("keep_the_gil", "running")
    node.terminate()
    site.until(lambda: "or until a second signal" in site.read("console"))
    site.release("running")
    assert node.wait(90) == 0
    assert site.attempts("ended") == [1]


@pytest.mark.parametrize("signalled", ["node", "all"])
@pytest.mark.parametrize("programs", ["ended", "running"])
def test_a_failure_is_repeated_only_if_the_signal_can_have_hit_a_program(
    make_site, signalled, programs
):
    """That holds in a thread and in a process, but never for an at-most-once task."""
    places = {"thread": {}, "process": {"process": True}, "once": {"at_most_once": True}}
    site = make_site({f"jobs.fail_in_{name}": options for name, options in places.items()})
    node = site.node()
    ids = {name: site.begin(f"fail_in_{name}", name, programs) for name in places}
    signal_each([node.pid, *descendants(node.pid)] if signalled == "all" else [node.pid])
    site.until(lambda: "or until a second signal" in site.read("console"))
    for name in places:
        site.release(name)
    node.wait(60)
    site.node()
    errors = {name: site.outcome(result_id)["errors"][-1:] for name, result_id in ids.items()}
    is_hit = (signalled, programs) == ("all", "running")
    attempts = {name: [1, 2] if is_hit and name != "once" else [1] for name in places}
    assert {name: site.attempts(name) for name in places} == attempts
    assert errors["once"] == ["builtins.KeyError"]
