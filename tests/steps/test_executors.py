"""``App(executors=)``: the same steps on a thread pool, a process pool and a Dask cluster."""

import os
import threading
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from multiprocessing import get_context

import pytest

import flowactor as fa
from tests.steps import on_executors as steps
from tests.steps.on_executors import Point
from tests.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.processes]


def process_pool():
    return ProcessPoolExecutor(1, get_context("spawn"))


def dask_executors(closing: ExitStack):
    """Start a scheduler and a worker process on loopback."""
    import dask  # slow to import
    from distributed import Client, LocalCluster

    closing.enter_context(dask.config.set({"distributed.scheduler.allowed-failures": 0}))
    cluster = LocalCluster(
        n_workers=1,
        threads_per_worker=1,
        host="127.0.0.1",
        dashboard_address="127.0.0.1:0",
        scheduler_kwargs={"dashboard": False},
        worker_dashboard_address=None,
    )
    closing.enter_context(cluster)
    client = closing.enter_context(Client(cluster, set_as_default=False))
    return partial(client.get_executor, pure=False)


def start_node(closing: ExitStack, directory, create, **options):
    """Return the client of a node that has an executor for the steps' label."""
    app = fa.App(steps.LISTED, executors={"engine": create})
    config = fa.NodeConfig(data=directory, listen="127.0.0.1:0", bootstrap=True, **options)
    return closing.enter_context(fa.sync.Node(app, config)).client


@pytest.fixture(scope="module", params=["threads", "processes", "dask"])
def engine(request):
    """The kind of executor."""
    return request.param


@pytest.fixture(scope="module")
def client(engine, tmp_path_factory):
    """The client of a node whose executor runs one body at a time."""
    with ExitStack() as closing:
        create = {
            "threads": lambda: partial(ThreadPoolExecutor, 1, "pool"),
            "processes": lambda: process_pool,
            "dask": partial(dask_executors, closing),
        }[engine]()
        yield start_node(closing, tmp_path_factory.mktemp(engine), create)


def error_of(client, step):
    with pytest.raises(fa.WorkflowFailed) as caught:
        client.execute(step.run)
    return caught.value.__cause__


# -- every engine ---------------------------------------------------------------------------------


def test_a_body_runs_on_the_executor(client, engine):
    """Typed values travel both ways, and the body runs where the executor puts it."""
    point, pid, thread = client.execute(steps.mirror.run, Point(1, 2))
    assert point == Point(2, 1)
    assert thread.startswith("pool") if engine == "threads" else pid != os.getpid()


def test_failed_attempts_are_retried(client):
    """Each attempt sees its own ``step_info``."""
    assert client.execute(steps.fails_twice.run, id="again") == ("again", 3)


def test_errors_keep_their_types(client):
    """``SystemExit`` fails the step too, and does not end the executor."""
    assert repr(error_of(client, steps.sold_out)) == "OutOfStock('no tea')"
    assert "raised SystemExit: enough" in str(error_of(client, steps.exits))


def test_async_bodies_get_their_event_loop(client):
    """An async step runs under the library that it declares."""
    assert client.execute(steps.with_trio.run) == "trio"
    assert client.execute(steps.with_asyncio.run) == "asyncio"


def test_heartbeats_and_streams_are_refused(client):
    """The step fails without a retry, and the error says why."""
    for step in (steps.beats, steps.streams, steps.watched):
        error = error_of(client, step)
        assert isinstance(error, fa.WorkflowMisuse)
        assert "runs on the executor for the label 'engine'" in str(error)


def test_a_body_that_takes_too_long_is_abandoned(client, tmp_path):
    """The run continues while the body is still at work."""
    client.execute(steps.mirror.run, Point(0, 0))  # the executor is up
    busy = tmp_path / "busy"
    assert client.execute(steps.impatient, str(busy)) == "start_to_close"
    until(busy.exists)
    busy.unlink()


def test_a_cancelled_run_ends_without_its_body(client, tmp_path):
    """The executor takes further steps afterwards."""
    busy = tmp_path / "busy"
    run = client.start(steps.waits.run, str(busy))
    until(busy.exists)
    run.cancel()
    with pytest.raises(fa.WorkflowCancelled):
        run.result()
    busy.unlink()
    assert client.execute(steps.mirror.run, Point(1, 2))[0] == Point(2, 1)


def test_cleanup_waits_for_a_cancelled_body(client, tmp_path):
    """Dask cancels a future even if its body is running, so that does not prove its end."""
    busy = tmp_path / "busy"
    run = client.start(steps.cleans_up, str(busy))
    until(busy.exists)
    run.cancel()
    with pytest.raises(fa.DeadlineExceeded):
        run.result(timeout=1)
    busy.unlink()
    with pytest.raises(fa.WorkflowCancelled):
        run.result()


@pytest.mark.parametrize("step", [steps.pays, steps.pays_in_one_attempt])
def test_a_step_that_must_not_be_repeated(client, engine, tmp_path, step):
    """In a pool, it waits until its start is recorded. Dask would repeat it if its worker died."""
    ledgers = [tmp_path / name for name in "abc"]
    for run in [client.start(step.run, str(ledger)) for ledger in ledgers]:
        if engine == "dask":
            with pytest.raises(fa.WorkflowFailed, match=r"ConfigurationError.*FAIL_ON_ERROR"):
                run.result()
        else:
            run.result()
    paid = [ledger.read_text() for ledger in ledgers if ledger.exists()]
    assert paid == ([] if engine == "dask" else ["paid"] * 3)


def test_a_replaced_step_runs_in_the_test(client):
    """A fake cannot be imported by another process, so it does not go to the executor."""
    with steps.mirror.replaced(lambda point: (point, os.getpid(), "fake")):
        assert client.execute(steps.mirror.run, Point(1, 2)) == (Point(1, 2), os.getpid(), "fake")


def test_a_process_that_dies_costs_one_attempt(client, engine):
    """A broken pool is replaced, and Dask restarts its worker."""
    if engine != "threads":  # a thread cannot die alone
        assert client.execute(steps.dies_once.run) == 2
    assert client.execute(steps.mirror.run, Point(1, 2))[0] == Point(2, 1)


# -- the life of an executor ----------------------------------------------------------------------


class Watched:
    """Makes a pool keep its futures, and note its shutdown."""

    def __init__(self, *options):
        super().__init__(1, *options)
        self.futures = []
        self.was_shut_down = threading.Event()

    def submit(self, *args):
        self.futures.append(super().submit(*args))
        return self.futures[-1]

    def shutdown(self, *args, **kwargs):
        super().shutdown(*args, **kwargs)
        self.was_shut_down.set()


class WatchedPool(Watched, ThreadPoolExecutor):
    pass


class WatchedProcesses(Watched, ProcessPoolExecutor):
    def __init__(self):
        super().__init__(get_context("spawn"))


@pytest.mark.parametrize("kind", [WatchedPool, WatchedProcesses])
def test_an_at_most_once_step_that_waits_for_a_pool_survives_its_node(tmp_path, kind):
    """The node ends without a drain, while another body occupies the pool."""
    pool, busy, ledger = kind(), tmp_path / "busy", tmp_path / "ledger"
    with ExitStack() as closing:
        client = start_node(closing, tmp_path / "data", lambda: pool, drain=0)
        first = client.start(steps.waits.run, str(busy))
        until(busy.exists)
        client.start(steps.pays.run, str(ledger), id="payment")
        until(lambda: len(pool.futures) == 2)
        first.terminate()
    busy.unlink()
    with ExitStack() as closing:
        start_node(closing, tmp_path / "data", kind).get_handle("payment").result()
    assert ledger.read_text() == "paid"


def test_an_at_most_once_step_that_waits_for_a_pool_survives_its_crash(tmp_path):
    """The process dies in the body of another step."""
    pools, busy, ledger = [WatchedProcesses()], tmp_path / "busy", tmp_path / "ledger"
    futures = pools[0].futures
    with ExitStack() as closing:
        client = start_node(closing, tmp_path, lambda: pools.pop() if pools else process_pool())
        client.start(steps.waits_and_dies.run, str(busy))
        until(busy.exists)
        payment = client.start(steps.pays.run, str(ledger))
        until(lambda: len(futures) == 2)
        busy.unlink()
        payment.result()
        assert [each.reason for each in payment.history() if each.reason] == ["not_begun"]
    assert ledger.read_text() == "paid"


def test_a_queued_body_is_cancelled(tmp_path):
    """Cancelling a run cancels its future, and the node's end shuts the executor down."""
    pool, busy, queued = WatchedPool(), tmp_path / "busy", tmp_path / "queued"
    with ExitStack() as closing:
        client = start_node(closing, tmp_path / "data", lambda: pool)
        first = client.start(steps.waits.run, str(busy))
        until(busy.exists)
        second = client.start(steps.waits.run, str(queued))
        until(lambda: len(pool.futures) == 2)
        second.cancel()
        until(pool.futures[1].cancelled)
        busy.unlink()
        first.result()
    assert pool.was_shut_down.wait(steps.PATIENCE_SECONDS)
    assert not queued.exists()


def test_an_executor_that_cancels_a_body_fails_the_attempt(tmp_path):
    """Dask does this when it loses its scheduler. The run must not wait forever."""
    pool, busy = WatchedPool(), tmp_path / "busy"
    with ExitStack() as closing:
        client = start_node(closing, tmp_path / "data", lambda: pool)
        client.start(steps.waits.run, str(busy))
        until(busy.exists)
        second = client.start(steps.sold_out.run)
        until(lambda: len(pool.futures) == 2)
        pool.futures[1].cancel()
        with pytest.raises(fa.WorkflowFailed, match=r"WorkerLost.*cancelled step sold_out"):
            second.result()
        busy.unlink()


def test_an_unusable_executor_is_created_again(tmp_path):
    """Neither a failed creation nor an executor that was shut down uses up an attempt."""
    closed = ThreadPoolExecutor(1)
    closed.shutdown()
    results = [ConnectionError("no scheduler"), closed, ThreadPoolExecutor(1)]

    def create():
        if isinstance(result := results.pop(0), Exception):
            raise result
        return result

    with ExitStack() as closing:
        client = start_node(closing, tmp_path, create)
        run = client.start(steps.sold_out.run)
        run.wait()
        first, second, third = (each for each in run.history() if each.reason)
        assert [first.reason, second.reason, third.reason] == ["not_begun", "not_begun", "raised"]
        assert "could not be created: ConnectionError: no scheduler" in first.detail
        assert "did not accept step sold_out" in second.detail
        assert "OutOfStock" in third.detail


def test_a_worker_has_executors_too(tmp_path):
    """The node only knows the label, and the worker submits the body to its pool."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    listed = [steps.mirror, steps.pays]
    app = fa.App(listed, executors={"engine": partial(ThreadPoolExecutor, 1, "pool")})
    with fa.sync.Node(fa.App(listed), config) as node, fa.sync.Worker(app, node.address):
        assert node.client.execute(steps.mirror.run, Point(1, 2))[2].startswith("pool")
        node.client.execute(steps.pays.run, str(tmp_path / "ledger"))
    assert (tmp_path / "ledger").read_text() == "paid"


def test_the_function_must_return_an_executor(tmp_path):
    """Returning a Dask client instead of its executor is an easy mistake."""
    with ExitStack() as closing:
        error = error_of(start_node(closing, tmp_path, dict), steps.exits)
    assert "must return a concurrent.futures.Executor" in str(error)


@pytest.mark.parametrize(
    ("executors", "advice"),
    [
        (lambda: {"pool": ThreadPoolExecutor(1)}, "must be a function"),
        (lambda: {"no spaces": process_pool}, "must be a label"),
        (lambda: [process_pool], "must be a dict"),
    ],
    ids=["instance", "label", "list"],
)
def test_wrong_declarations(executors, advice):
    """The app says what to write instead."""
    with pytest.raises(fa.ConfigurationError, match=advice):
        fa.App([], executors=executors())
