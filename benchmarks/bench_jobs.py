"""Background jobs of a Django site on flowactor, and on four other tools.

Each view enqueues one job in its transaction, and each job inserts one row (apps/jobs_site.py). The
delay lasts from the beginning of a view until its job inserts the row. A backlog is placed while
the workers are stopped with SIGSTOP, and then drained. The CPU time is that of the whole machine,
so run nothing else. The memory is the proportional set size of the processes that run jobs, without
PostgreSQL and Redis. Every contender gets new servers on loopback in each round.

The contender "task" is a Django task with the default settings, which needs Django 6. "direct"
starts a step for each job instead, and "queued" does so in a queue. "app-outbox" is a task of
``@app.task`` that commits with a SQLAlchemy session. "app" has no outbox: like Celery, it sends the
task after the commit. That needs a running node, so its backlog is placed in a paused queue.

With "--job report", each job also computes, by formatting 400 numbers in a template. With
"--job mail", it waits for 0.5 s. With "--against", the first contender also runs on another version
of flowactor, in the same alternating rounds.

With "--kill", the node or one process of its pool gets SIGKILL three times during each backlog. The
tasks then have retries. The benchmark fails if a job is lost, and counts those that ran twice.

    sudo apt-get install postgresql redis-server
    pip install -e '.[django,sqlalchemy]' 'psycopg[binary,pool]' 'celery[redis]' procrastinate
    pip install django-tasks-db 'django-vtasks[valkey]'

    python benchmarks/bench_jobs.py --rounds 5 --steady 50
    python benchmarks/bench_jobs.py --contenders task queued --backlogs 3000 30000
    python benchmarks/bench_jobs.py --contenders task app --against main
    python benchmarks/bench_jobs.py --job report --backlogs 400 --contenders task task-process
    python benchmarks/bench_jobs.py --contenders task-process --kill node
"""

import argparse
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from comparison.workload import wait_for_port
from support.common import checkout, describe_machine
from support.programs import POSTGRES, Postgres, family, free_ports, send
from support.tables import print_row, print_table

HERE = Path(__file__).resolve().parent
CONTENDERS = {
    "task": "flowactor, a Django task",
    "task-40": "a task, `concurrency` 40",
    "task-cores": "a task, `--cores 2`",
    "task-pinned": "a task, with the node on one core",
    "task-process": "a task with `process`",
    "task-process-4": "a task with `process`, `--processes 4`",
    "task-workers": "a task on two workers",
    "app": "flowactor, `@app.task`",
    "app-outbox": "flowactor, `@app.task` with a session",
    "queued": "flowactor, a step in a queue",
    "direct": "flowactor, a step",
    "cores": "flowactor, a step, `--cores 2`",
    "procrastinate": "Procrastinate",
    "celery": "Celery with Redis",
    "django-vtasks": "django-vtasks with Redis",
    "django-tasks-db": "django-tasks-db",
}
PEERS = ("procrastinate", "celery", "django-vtasks", "django-tasks-db")
MANAGE = [sys.executable, "-m", "apps.jobs_manage"]
KILLS = 3
WARM_UP_JOBS, SINGLE_JOBS, TIMED_VIEWS = 200, 20, 200
STEADY_SECONDS, PATIENCE_SECONDS = 3, 90


def worker_command(contender: str, folder: str, port: str) -> list[str]:
    options = ["--bootstrap", "--data", f"{folder}/node", "--listen", f"127.0.0.1:{port}"]
    if contender.startswith("app"):
        return [sys.executable, "-m", "flowactor", "node", "--app", "apps.jobs_site:app", *options]
    node = [*MANAGE, "flowactor", "node", *options]
    celery = [sys.executable, "-m", "celery", "-A", "apps.jobs_site"]
    return {
        "celery": [*celery, "worker", "-c", "4", "--without-mingle"],
        "procrastinate": [*MANAGE, "procrastinate", "worker", "-c", "4"],
        "django-vtasks": [*MANAGE, "runworker", "--concurrency", "4"],
        "django-tasks-db": [*MANAGE, "db_worker", "--no-startup-delay"],
        "cores": [*node, "--cores=2"],
        "task-cores": [*node, "--cores=2"],
        "task-pinned": ["taskset", "--cpu-list", str(min(os.sched_getaffinity(0))), *node],
        "task-process-4": [*node, "--processes=4"],
    }.get(contender, node)


@contextmanager
def running(command: list[Any], log: Path, **options: Any) -> Iterator[int]:
    """Run a program during the block, and yield its process id."""
    with log.open("w") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, **options)
    try:
        yield process.pid
    except Exception:
        print(f"{log.name}:", log.read_text()[-1500:], file=sys.stderr)
        raise
    finally:
        send(family(process.pid), signal.SIGKILL)
        process.wait()


def cpu_seconds() -> float:
    """This includes the processes of the database that have already ended."""
    user, nice, system, _, _, irq, soft = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + soft) / os.sysconf("SC_CLK_TCK")


def context_switches() -> int:
    return int(Path("/proc/stat").read_text().partition("ctxt")[2].split()[0])


def megabytes(process: int) -> float:
    sizes = Path(f"/proc/{process}/smaps_rollup").read_text()
    return int(sizes.partition("Pss:")[2].split()[0]) / 1024


class Race:
    """Measures running workers. The site is imported only in the process of one contender.

    Args:
        start: starts the first of the ``workers``, and returns its process id.
        victim: the value of ``--kill``.
    """

    def __init__(self, site: Any, start: Callable[[], int], victim: str | None) -> None:
        self.site, self.start, self.victim = site, start, victim
        self.workers = [start()]
        self.placed = self.repeated = 0

    def processes(self) -> list[int]:
        return [each for worker in self.workers for each in family(worker)]

    def kill_at(self, receipts: int) -> None:
        """Kill the victim once there are so many receipts. A node is started again."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while self.site.Receipt.objects.count() < receipts:
            if time.monotonic() > deadline:
                raise TimeoutError(f"the jobs have stopped before {receipts} were done")
            time.sleep(0.05)
        node = self.workers[0]
        if self.victim == "child":  # the pool's processes are the node's only grandchildren
            pool = [each for child in family(node)[1:] for each in family(child)[1:]]
            os.kill(pool[0], signal.SIGKILL)
        else:
            os.kill(node, signal.SIGKILL)
            os.waitid(os.P_PID, node, os.WEXITED | os.WNOWAIT)
            self.workers[0] = self.start()

    def place(self, count: int, pause: float = 0.0) -> Any:
        """Call the view, and return a query for the receipts."""
        before, began = self.placed, time.monotonic()
        for number in range(count):
            if pause:
                time.sleep(max(0, began + number * pause - time.monotonic()))
            self.placed = self.site.view()
        return self.site.Receipt.objects.filter(order__gt=before)

    def wait(self) -> None:
        done, since = 0, time.monotonic()
        orders = self.site.Receipt.objects.values("order").distinct()  # a job may run twice
        while done < self.placed or orders.count() < self.placed:
            time.sleep(0.2)
            if (count := self.site.Receipt.objects.count()) > done:
                done, since = count, time.monotonic()
            elif time.monotonic() > since + PATIENCE_SECONDS:
                raise TimeoutError(f"the jobs have stopped after {done} of {self.placed}")
        if (repeated := self.site.Receipt.objects.count() - self.placed) > self.repeated:
            print(f"{repeated} of the first {self.placed} jobs have run twice", file=sys.stderr)
            self.repeated = repeated

    def delay_ms(self, count: int, pause: float) -> float:
        receipts = self.place(count, pause)
        self.wait()
        times = receipts.values_list("sent", "order__placed")
        return 1000 * statistics.median(sent - placed for sent, placed in times)

    @contextmanager
    def held_back(self) -> Iterator[None]:
        """Let no job run during the block."""
        if self.site.CONTENDER == "app":
            with self.site.fa.sync.connect(self.site.NODE) as client:
                client.queues.pause("default")
                yield
                client.queues.resume("default")
        else:
            send(processes := self.processes(), signal.SIGSTOP)
            yield
            send(processes, signal.SIGCONT)

    def drain(self, count: int) -> dict[str, float]:
        with self.held_back():
            began, timed = time.monotonic(), min(count, TIMED_VIEWS)
            receipts = self.place(timed)
            placing = time.monotonic() - began
            with self.site.transaction.atomic():  # this only saves time
                self.place(count - timed)
            before, switches = cpu_seconds(), context_switches()
        for remaining in range(KILLS if self.victim else 0, 0, -1):
            self.kill_at(self.placed - count * remaining // (KILLS + 1))
        self.wait()
        switches = context_switches() - switches
        used, times = cpu_seconds() - before, sorted(receipts.values_list("sent", flat=True))
        return {
            f"jobs per second from a backlog of {count:,}": count / (times[-1] - times[0]),
            f"ms of CPU time per job, backlog of {count:,}": 1000 * used / count,
            f"context switches per job, backlog of {count:,}": switches / count,
            "ms of a view": 1000 * placing / timed,
            "MB of memory": sum(map(megabytes, self.processes())),
        }


def measure(contender: str, folder: str, chosen: argparse.Namespace) -> dict[str, float]:
    os.environ |= {"JOB": chosen.job, "KILL": chosen.kill or ""}
    from apps import jobs_site as site
    from django.core.management import call_command
    from django.db import connection

    call_command("migrate", verbosity=0)
    with connection.schema_editor() as editor:
        editor.create_model(site.Order)
        editor.create_model(site.Receipt)
    with ExitStack() as programs:

        def start(command: list[str], name: str) -> int:
            return programs.enter_context(running(command, Path(folder, f"{name}.log"), cwd=HERE))

        command = worker_command(contender, folder, site.BROKER)
        race = Race(site, partial(start, command, "worker"), chosen.kill)
        for name in ("first", "second") if contender == "task-workers" else ():
            race.workers.append(start([*MANAGE, "flowactor", "worker", "--label=jobs"], name))
        if contender == "app":  # without an outbox, the first view needs the node
            wait_for_port(int(site.BROKER))
        race.delay_ms(1, 0)
        # Runs move to the second process when it joins, and that would interrupt their steps.
        time.sleep(6 if contender.endswith("cores") else 0)
        race.place(WARM_UP_JOBS if chosen.job == "empty" else WARM_UP_JOBS // 4)
        race.wait()
        time.sleep(1)
        figures = {"ms from the view to a finished job": race.delay_ms(SINGLE_JOBS, 0.137)}
        if rate := chosen.steady:
            delay = race.delay_ms(STEADY_SECONDS * rate, 1 / rate)
            figures[f"the same, at {rate} jobs per second"] = delay
        for count in chosen.backlogs:
            figures |= race.drain(count)
        return figures | {"jobs that ran twice": race.repeated}


def run_once(contender: str, code: Path, programs: Path) -> dict[str, float]:
    """Start the servers, and measure in a new process. PostgreSQL keeps its defaults."""
    with tempfile.TemporaryDirectory() as folder, ExitStack() as servers:
        ports = free_ports(3)
        database, broker = Postgres(programs, Path(folder), ports[0]), str(ports[1])
        database.start()
        servers.callback(database.crash)
        if contender in ("celery", "django-vtasks"):
            redis = ["redis-server", "--bind", "127.0.0.1", "--port", broker, "--appendonly", "yes"]
            servers.enter_context(running(redis, Path(folder, "redis.log"), cwd=folder))
        variables = {"CONTENDER": contender, "PORTS": f"{database.port} {broker}"}
        output = subprocess.check_output(
            [sys.executable, __file__, *sys.argv[1:], "--measure", folder],
            env=os.environ | variables | {"PYTHONPATH": str(code)},
        )
        return json.loads(output)


def print_results(results: dict[str, list[dict[str, float]]]) -> None:
    """Each cell has the median of the rounds, with the lowest and the highest."""

    def cell(values: list[float]) -> str:
        digits = 0 if min(values) >= 20 else 1
        numbers = (statistics.median(values), min(values), max(values))
        return "{} ({}-{})".format(*(f"{each:,.{digits}f}" for each in numbers))

    print(describe_machine())
    print_table("Background jobs", ["", *results])
    for figure in next(iter(results.values()))[0]:
        print_row(figure, *(cell([each[figure] for each in x]) for x in results.values()))


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--contenders", nargs="+", choices=CONTENDERS, default=["task", "task-process", *PEERS])
    add("--job", choices=["empty", "report", "mail"], default="empty")
    add("--rounds", type=int, default=3, help="the order is reversed from round to round")
    add("--backlogs", nargs="*", type=int, default=[3000], metavar="JOBS")
    add("--steady", type=int, metavar="RATE", help="also measure the delay at this many jobs/s")
    add("--kill", choices=["child", "node"], help='for "task-process"; "task" has only a node')
    add("--against", metavar="COMMIT", help="a commit, or the checkout in a folder")
    add("--postgres", type=Path, metavar="FOLDER", help="the folder of initdb and pg_ctl")
    add("--measure", help=argparse.SUPPRESS)
    chosen = parser.parse_args()
    if chosen.measure:
        print(json.dumps(measure(os.environ["CONTENDER"], chosen.measure, chosen)))
        return
    programs = chosen.postgres or POSTGRES
    if programs is None or min(chosen.rounds, *(count - 1 for count in chosen.backlogs), 1) < 1:
        parser.error("this needs PostgreSQL (see --postgres), a round, and two jobs in a backlog")
    plan = [(CONTENDERS[each], each, HERE.parent) for each in chosen.contenders]
    with checkout(chosen.against or str(HERE.parent)) as other:
        if chosen.against:
            title, contender, _ = plan[0]
            plan.insert(1, (f"{title}, at {chosen.against}", contender, other))
        results: dict[str, list[dict[str, float]]] = {title: [] for title, _, _ in plan}
        for number in range(chosen.rounds):
            for title, contender, code in reversed(plan) if number % 2 else plan:
                results[title].append(figures := run_once(contender, code, programs))
                rounded = [round(each, 1) for each in figures.values()]
                print(f"round {number + 1}, {title}: {rounded}", file=sys.stderr)
    print_results(results)


if __name__ == "__main__":
    main()
