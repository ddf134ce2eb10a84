"""Crosses hosts, kinds of work and events, with real processes, and lets a ledger judge.

In each scenario, every kind of work is in progress in threads, event loops and processes, on nodes
and on a worker. The seed chooses one event, its timing, and whether the node is embedded. The rules
are in ``ledger``. The seed does not fix the timing of the processes themselves.

``python -m tests.ext.attempts.campaign FIRST COUNT --jobs 6`` runs a range of seeds side by side,
and keeps the folders of those that fail. Consecutive seeds go through all events.
"""

# ruff: noqa: T201

import argparse
import json
import os
import shutil
import signal
import sys
import tempfile
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random

import django
import psycopg
from django.core.management import call_command
from django.db import connection

import flowactor as fa
from flowactor.limits import LEVEL
from tests import waiting
from tests.ext.attempts import ledger
from tests.ext.conftest import HOST, USER, postgres_server
from tests.processes.addresses import free_addresses
from tests.processes.nodes import ROOT, Start
from tests.processes.services import descendants, signal_each
from tests.processes.warm import WarmProcess, warm_starter

EVENTS = (
    "stop node",
    "kill node",
    "move",
    "failed import",
    "remove",
    "stop worker",
    "kill process",
    "read-only database",
    "stop node",
    "kill worker",
)
PATIENCE_SECONDS = 90
TEMPLATE = "migrated"
BUSY = (fa.Unavailable, fa.DeadlineExceeded)


@dataclass(frozen=True)
class Plan:
    """What a seed has chosen.

    Attributes:
        pool: where the work in processes runs. Starting them costs most of the CPU time, so only
            one place has such work.
        is_importing: the event comes while the first process is still importing the project.
        signals_all: a stop signals the host's child processes too.
        seconds: from the event until the bodies may end.
    """

    event: str
    nodes: int
    is_embedded: bool
    pool: str
    is_importing: bool
    signals_all: bool
    seconds: float

    @classmethod
    def of(cls, seed):
        random, event = Random(seed), EVENTS[seed % len(EVENTS)]
        has_several = event == "remove" or (event.endswith("node") and random.random() < 0.25)
        pool = random.choice(ledger.PLACES)
        # A kill between the record of a start and the body leaves the outcome unknown. Only with a
        # single pool can the ledger show that no attempt is at that point.
        if event.endswith("worker") or (has_several and event == "kill node"):
            pool = "worker"
        is_long = event.startswith(("stop", "move", "remove")) and random.random() < 0.6
        return cls(
            event,
            nodes=3 if has_several else 1,
            is_embedded=not has_several and random.random() < 0.35,
            pool=pool,
            is_importing=event.startswith(("stop", "kill")) and random.random() < 0.35,
            signals_all=random.random() < 0.5,
            seconds=round(random.uniform(9, 11) if is_long else random.uniform(0.3, 2), 1),
        )


class SharedStarter:
    """Lets several threads use one ``WarmStarter``."""

    def __init__(self, starter):
        self._starter, self.lock = starter, threading.Lock()

    def ask(self, **request):
        with self.lock:
            return self._starter.ask(**request)

    def __call__(self, start):
        with self.lock:
            return WarmProcess(self._starter(start).pid, self)


until = partial(waiting.until, seconds=PATIENCE_SECONDS, interval=0.2, tolerated=BUSY)


def sql(port, database, statement):
    address = {"host": HOST, "port": port, "user": USER, "dbname": database}
    with psycopg.connect(**address, autocommit=True) as session:
        cursor = session.execute(statement)
        return cursor.fetchall() if cursor.description else None


def environment(port, database, addresses):
    choices = {
        "database": {"HOST": HOST, "PORT": port, "USER": USER, "NAME": database},
        "connect": ",".join(addresses),
    }
    return {
        "ATTEMPTS_CHOICES": json.dumps(choices),
        "DJANGO_SETTINGS_MODULE": "tests.ext.attempts.settings",
        "PYTHONPATH": str(ROOT),
    }


class Scenario:
    """One seed, with its own folder, database and cluster."""

    def __init__(self, seed, folder, starter, port):
        self.plan, self.random = Plan.of(seed), Random(f"timing {seed}")
        self.folder, self.starter, self.port = folder, starter, port
        self.database = f"seed_{seed}"
        with starter.lock:
            self.addresses = free_addresses(self.plan.nodes)
        self.hosts, self.jobs = {}, {}

    def run(self):
        """Return the violations."""
        (self.folder / "ledger").touch()
        with ExitStack() as stack:
            self.administer(f"CREATE DATABASE {self.database} TEMPLATE {TEMPLATE}")
            stack.callback(self.administer, f"DROP DATABASE {self.database} WITH (FORCE)")
            stack.callback(self.kill_all)
            for number in range(1, self.plan.nodes + 1):
                self.spawn(number)
            self.client = stack.enter_context(
                fa.sync.connect(",".join(self.addresses), connect_timeout=PATIENCE_SECONDS)
            )
            until(self.is_formed, "the cluster had formed")
            self.spawn("worker")
            until(lambda: self.client.workers().workers, "the worker had joined")
            getattr(self, self.plan.event.replace(" ", "_").replace("-", "_"))()
            try:
                until(self.is_done, "all runs had ended")
            finally:
                self.describe_runs()
            rows = sql(self.port, self.database, "SELECT job FROM bookings")
            lines = ledger.read(self.folder)
        return list(ledger.violations(self.plan, self.jobs, lines, [job for (job,) in rows]))

    # -- the hosts --------------------------------------------------------------------------------

    def spawn(self, host):
        """Start the worker, or the node with this number."""
        if host == "worker":
            arguments = ["worker", "--label=far", "--slots=100", "--processes=1"]
        elif self.plan.is_embedded:
            arguments = ["embedded", self.addresses[0]]
        else:
            peers = f"--peers={','.join(self.addresses)}" if self.plan.nodes > 1 else "--bootstrap"
            listen = f"--listen={self.addresses[host - 1]}"
            arguments = ["node", f"--data=data-{host}", listen, peers, "--processes=1"]
        variables = os.environ | environment(self.port, self.database, self.addresses)
        out, log = self.folder / f"{host}.out", self.folder / f"{host}.log"
        with out.open("wb") as stdout, log.open("ab") as stderr:
            start = Start(arguments, self.folder, variables, stdout, stderr)
            self.hosts[host] = self.starter(start)

    def is_formed(self):
        view = self.client.cluster.view()
        has_voters = all(len(group.voters) == self.plan.nodes for group in view.placements)
        return has_voters and view.level == view.level_supported == LEVEL

    def kill_all(self):
        for process in self.hosts.values():
            process.kill()
            process.wait()

    def busy_node(self):
        """The number of a node that has begun some work."""
        busy = {line.process for line in ledger.read(self.folder, "begin")}
        numbers = range(1, self.plan.nodes + 1)
        return self.random.choice([x for x in numbers if self.hosts[x].pid in busy])

    def administer(self, statement):
        sql(self.port, "postgres", statement)

    # -- the work ---------------------------------------------------------------------------------

    def start(self, batch):
        """Start one job of each work. ``early`` jobs wait for the release; ``late`` ones do not."""
        from tests.ext.attempts.project import DEFINED

        works = [x for x in ledger.WORKS if x.runner != "process" or x.place == self.plan.pool]
        self.random.shuffle(works)
        for work in works if batch == "early" else works[::2]:
            job = f"{batch}-{work.name}"
            self.jobs[job] = work
            target = DEFINED[work] if work.is_task else DEFINED[work].run
            self.client.start(fa.call(target, job), id=job)

    def begin_work(self):
        """Start the early jobs, and wait until all have begun that can."""
        if self.plan.is_importing:
            (self.folder / "import waits").touch()
        self.start("early")

        def has_begun():
            begun = {line.job for line in ledger.read(self.folder, "begin")}
            in_processes = {job for job, work in self.jobs.items() if work.runner == "process"}
            is_importing = ledger.read(self.folder, "importing")
            is_refused = ledger.read(self.folder, "refused")
            has_process = begun & in_processes or is_importing or is_refused
            return has_process and begun >= self.jobs.keys() - in_processes

        until(has_begun, "the work had begun")
        time.sleep(self.random.uniform(0.3, 1))

    def note_event(self):
        ledger.write(self.folder, "event")

    def release_later(self):
        time.sleep(self.plan.seconds)
        (self.folder / "release").touch()
        ledger.write(self.folder, "release")

    def finish_imports(self):
        (self.folder / "import waits").unlink(missing_ok=True)

    def is_done(self):
        """True once no run is open and no body is at work, even in an abandoned thread."""
        if self.client.select(status="running").count():
            return False
        time.sleep(0.5)
        return True

    def describe_runs(self):
        """Write the runs that have not completed to a file, for whoever investigates a failure."""
        with (self.folder / "runs").open("w") as file:
            for run in self.client.select():
                if run.status.value != "completed":
                    print(self.client.get_handle(run.workflow_id).describe(), file=file)

    # -- the events -------------------------------------------------------------------------------

    def _plan_event(self):
        self.begin_work()
        self.start("late")
        time.sleep(self.random.uniform(0, 0.2))
        self.note_event()

    def _stop(self, host):
        process = self.hosts[host]
        children = descendants(process.pid) if self.plan.signals_all else []
        signal_each([process.pid, *children])
        self.finish_imports()
        self.release_later()
        process.wait(PATIENCE_SECONDS)
        self.spawn(host)

    def stop_node(self):
        self._plan_event()
        self._stop(self.busy_node())

    def stop_worker(self):
        self._plan_event()
        self._stop("worker")

    def move(self):
        self.client.cluster.configure(slots_per_move=512)
        self._plan_event()
        self.client.cluster.split(1)
        until(self.is_moving, "the move had begun")
        self.release_later()
        until(lambda: not self.client.cluster.view().moves, "the move had ended")

    def is_moving(self):
        view = self.client.cluster.view()
        return view.moves or sum(bool(group.slots) for group in view.placements) > 1

    def remove(self):
        self._plan_event()
        number = self.busy_node()
        nodes = self.client.cluster.view().nodes
        [node] = [each.node for each in nodes if each.address == self.addresses[number - 1]]
        self.client.cluster.remove(node)
        self.release_later()

    def _kill(self, host):
        self.note_event()
        self.hosts[host].kill()
        self.hosts[host].wait()
        self.finish_imports()
        self.spawn(host)
        self.release_later()

    def kill_node(self):
        self.begin_work()
        self._kill(self.busy_node())

    def kill_worker(self):
        self.begin_work()
        self._kill("worker")

    def kill_process(self):
        self.begin_work()
        self.note_event()
        hosts = {process.pid for process in self.hosts.values()}
        children = {line.process for line in ledger.read(self.folder)} - hosts - {os.getpid()}
        signal_each(children, signal.SIGKILL)
        self.finish_imports()
        self.start("late")
        self.release_later()

    def failed_import(self):
        trouble = self.folder / self.random.choice(["import raises", "import exits"])
        trouble.touch()
        self.note_event()
        self.begin_work()
        self.start("late")
        trouble.unlink()
        self.release_later()

    def read_only_database(self):
        self.begin_work()
        self.note_event()
        self.administer(f"ALTER DATABASE {self.database} SET default_transaction_read_only = on")
        self._end_idle_sessions()
        self.start("late")
        self.release_later()
        time.sleep(self.random.uniform(0.5, 2))
        self.administer(f"ALTER DATABASE {self.database} RESET ALL")

    def _end_idle_sessions(self):
        """They would stay writable."""
        self.administer(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
            f" WHERE datname = '{self.database}' AND state = 'idle'"
        )


def run_seed(starter, port, seed):
    """Print the result, and return True if the seed is clean."""
    folder, began = Path(tempfile.mkdtemp(prefix=f"attempts-{seed}-")), time.monotonic()
    scenario = Scenario(seed, folder, starter, port)
    try:
        found = scenario.run()
    except Exception:  # noqa: BLE001
        found = [traceback.format_exc()]
    if not found:
        shutil.rmtree(folder)
    outcome = f"FAILED, see {folder}" if found else "ok"
    summary = f"seed {seed}: {outcome} in {time.monotonic() - began:.0f} s; {scenario.plan}"
    print("\n  ".join([summary, *found]), flush=True)
    return not found


def create_template(port):
    """Set Django up in this process, and create the database that each scenario copies."""
    sql(port, "postgres", f"CREATE DATABASE {TEMPLATE}")
    os.environ.update(environment(port, TEMPLATE, free_addresses(1)))
    django.setup()
    call_command("migrate", verbosity=0, skip_checks=True)
    connection.close()
    sql(port, TEMPLATE, "CREATE TABLE bookings (job text)")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("first", type=int)
    parser.add_argument("count", type=int)
    parser.add_argument("--jobs", type=int, default=4, help="how many seeds run side by side")
    parser.add_argument("--step", type=int, default=1, help=f"{len(EVENTS)} repeats one event")
    options = parser.parse_args()
    seeds = [options.first + options.step * number for number in range(options.count)]
    with (
        postgres_server(max_connections=100 * options.jobs) as port,
        warm_starter(ROOT, "tests.ext.attempts.hosts") as starter,
        ThreadPoolExecutor(options.jobs) as threads,
    ):
        create_template(port)
        results = list(threads.map(partial(run_seed, SharedStarter(starter), port), seeds))
    failed = [seed for seed, is_clean in zip(seeds, results, strict=True) if not is_clean]
    print(f"{len(seeds) - len(failed)} of {len(seeds)} seeds are clean; failed: {failed}")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
