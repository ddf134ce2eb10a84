"""An ordinary week of a Django site, played in minutes with real processes and default settings.

Nothing crashes. On workdays, the site is deployed again and again under a generated load. Each
deploy adds a task and a parameter, and renames a queue. Half of the deploys signal every process of
a node. On the weekend, the same processes keep running, so that a leak can show. This must hold:

- Every short job runs exactly once.
- Every job that hangs runs once, and ends with its timeout.
- Every node exits cleanly, before Docker would kill it.
- The memory and the open files of each node level off.

Set ``WEEK_SEED`` to play another week.
"""

import os
import random
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress

import pytest

import flowactor as fa
from tests.ext.week.deployment import PATIENCE_SECONDS, Deployment

pytestmark = pytest.mark.processes

SEED = int(os.environ.get("WEEK_SEED", "0"))
DOCKER_SECONDS = 10


@pytest.fixture
def site(tmp_path, postgres):
    with closing(Deployment(tmp_path, postgres)) as deployment:
        deployment.start()
        yield deployment


@pytest.fixture
def client(site):
    with fa.sync.connect(site.addresses) as connected:
        yield connected


@contextmanager
def under_load(site, choose):
    is_over = threading.Event()

    def enqueue_jobs():
        while not is_over.wait(choose.expovariate(4)):
            in_transaction = choose.random() < 0.5
            kind = choose.random()
            if kind < 0.1:
                site.enqueue("import_feed", in_transaction=in_transaction)
            elif kind < 0.3:
                site.enqueue(f"greet_{site.web_release}", in_transaction=in_transaction)
            elif kind < 0.5:
                newest = {f"option_{site.web_release}": True}
                site.enqueue("tag", in_transaction=in_transaction, **newest)
            elif kind < 0.65:
                site.enqueue("make_report", in_transaction=in_transaction)
            else:
                site.enqueue("send_receipt", choose.uniform(0, 2), in_transaction=in_transaction)

    with ThreadPoolExecutor(1) as pool:
        load = pool.submit(enqueue_jobs)
        try:
            yield
        finally:
            is_over.set()
        load.result()


def final_view(client, job):
    deadline = time.monotonic() + PATIENCE_SECONDS
    while time.monotonic() < deadline:
        with suppress(fa.NotFound):  # it is still in the outbox
            view = client.get_handle(job.id).describe()
            if not view.status.is_open:
                return view
        time.sleep(0.05)
    pytest.fail(f"{job} has not ended")


def play_workdays(site, client, deploys):
    choose = random.Random(SEED)
    for _ in range(3):
        site.enqueue("call_webhook")
    for _ in range(deploys):
        # A burst after a quiet period, whose threads then hang during the deploy.
        uploads = [site.enqueue("upload") for _ in range(choose.randint(8, 10))]
        with under_load(site, random.Random(choose.random())):
            for job in uploads:
                assert "start_to_close" in str(final_view(client, job))
            site.deploy(choose)


def check_jobs(site, client):
    for job in site.jobs:
        if job.task not in {"upload", "call_webhook"}:
            assert final_view(client, job).status is fa.RunStatus.COMPLETED
    executions = site.executions()
    counts = Counter(each["job"] for each in executions)
    failing = [job for job in site.jobs if job.task == "call_webhook"]
    assert [job for job in site.jobs if job not in failing and counts[job.number] != 1] == []
    assert all(counts[job.number] > 1 for job in failing)
    assert {each["release"] for each in executions} == set(range(1, site.release + 1))
    assert max(site.stop_seconds) < DOCKER_SECONDS


def end_failing_jobs(site, client):
    """Leave the nodes idle. Otherwise a retry can begin on the last node just before it loses its
    majority. It cannot record that attempt, and rightly reports it as cut off.
    """
    for job in site.jobs:
        if job.task == "call_webhook":
            client.get_handle(job.id).terminate()


def play_weekend(site, client):
    """Return the executions of each node's process."""
    first = len(site.jobs)
    for _ in range(60):
        for job in [site.enqueue("import_feed") for _ in range(3)]:
            final_view(client, job)
    by_process = defaultdict(list)
    for execution in site.executions():
        if execution["job"] >= first:
            by_process[execution["pid"]].append(execution)
    return by_process.values()


def growth(executions, measure):
    values, half = [each[measure] for each in executions], len(executions) // 2
    return max(values[half:]) - max(values[:half])


def test_a_day(site, client):
    """One deploy repeats no job. Then the idle nodes stop one by one, and cut nothing off."""
    play_workdays(site, client, deploys=1)
    check_jobs(site, client)
    end_failing_jobs(site, client)
    for address in site.addresses:
        site.stop_node(address)
    assert "cut off" not in site.log()


@pytest.mark.timeout(1100)
def test_a_week(site, client):
    """Twenty deploys repeat no job, and the nodes do not grow over the weekend."""
    play_workdays(site, client, deploys=20)
    busy_nodes = [each for each in play_weekend(site, client) if len(each) >= 40]
    check_jobs(site, client)
    assert busy_nodes
    for executions in busy_nodes:
        assert growth(executions, "megabytes") < 80
        assert growth(executions, "files") < 15
