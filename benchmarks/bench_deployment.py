"""Soak a typical deployment: a Django site under gunicorn, PostgreSQL, and three machines with two
processes each. The cluster starts on one machine, grows under load, and later replaces its founder.

The views of ``soaks/django_site.py`` start workflows, send signals and enqueue tasks through the
outbox, under a steady load with bursts. The cluster starts with many finished runs. A seeded
schedule freezes machines, and kills single processes, whole machines, the processes of tasks,
workers of gunicorn, database connections and the database. Some runs fail until their bug is fixed,
and are then retried in bulk. An agent answers tickets with parallel tools, one of which fails once.

Every few minutes, a rolling deploy brings a new release of the site. It is not an outage, so it
must not repeat any step. Every other deploy signals all processes of a server, as systemd does.
Tasks have their own options, and a periodic task hangs in a process. Many trials sleep throughout
the soak. One of them is woken every few seconds. The first deploy adds the tasks of a service that
has SQLAlchemy instead of Django (``soaks/billing.py``).

With ``--upgrade-from``, everything starts on that release. The machines are upgraded one by one,
and then the site. Each of these restarts meets a burst, and the mixed clusters get faults too.

The effects in the database are checked all the time, and the ledger of plain steps at the end. Each
minute, a line shows the memory and the disk space in use. A wrong result is printed at once, and
the soak continues. The exit code is then 1, and the logs and the data are kept.

Progress is judged too. A probe task goes through the outbox every two seconds, and must never wait
for more than 30. An order or a bill may take longer only behind a burst. Each such period is listed
at the end, with what happened during it, how quickly the site answered, and how much CPU time a
shared host has withheld.

    sudo apt-get install postgresql
    pip install -e '.[pydantic-ai,sqlalchemy]' 'django>=6' 'psycopg[binary]' 'gunicorn>=26'

    python benchmarks/bench_deployment.py [--minutes 60] [--rate 1] [--upgrade-from 0.9.0]
"""

import argparse
import asyncio
import json
import math
import os
import signal
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import psycopg
from soaks.harness import (
    PATIENCE_SECONDS,
    CommandError,
    NotYetError,
    Server,
    Soak,
    connected,
    insist,
    option_parser,
    python,
)
from soaks.ledger import FOLDER, Spans, read_ledger
from soaks.orders import PROBES, REPORTS, Effect, Fate, Sale, Stage, fix_below, peaks, wrong_tools
from soaks.progress import CpuSample, events_during, sample_cpu, stalls, stolen_share
from support.programs import POSTGRES, Postgres, free_ports, send

from flowactor import Retention
from flowactor.extending import RunView
from flowactor.limits import LEVEL

CUSTOMERS = 8
"""This many orders are being placed and paid at once, at most."""
FOR_A_WEEK = Retention(completed=7 * 86_400)
TYPES = "type=Checkout,django_task"


class Deployment(Soak):
    program = ("-m", "soaks.manage", "flowactor")
    kinds = (*["process", "machine", "freeze", "connection"] * 2, "child", "gunicorn", "database")

    def __init__(self, options: argparse.Namespace) -> None:
        super().__init__(options)
        *ports, self.port, postgres = free_ports(10)
        self.addresses = [f"127.0.0.1:{port}" for port in ports[::2]]
        """Clients know all four, although only three machines run for most of the time."""
        nodes = ",".join(self.addresses)
        os.environ.update(SOAK_NODES=nodes, FLOWACTOR_CONNECT=nodes, SOAK_POSTGRES=str(postgres))
        is_old = bool(options.upgrade_from)
        gunicorn = ("-m", "gunicorn", f"--bind=127.0.0.1:{self.port}", "--no-control-socket")
        self.site = Server("site", (*gunicorn, "--workers=2", "soaks.django_site"), is_old=is_old)
        self.servers = [self.site]
        self.add_machine()
        self.tickets: list[str] = []
        self.probes: list[float] = []
        """The time at which each probe was sent."""
        self.probe_requests: Spans = []
        """For each probe that the site has accepted, when it was sent and when it was accepted."""
        self.cpu_samples: list[CpuSample] = []
        self.bursts: list[float] = []
        self.database = Postgres(options.postgres, FOLDER / "postgres", postgres)
        self.customers, self.repairing = asyncio.Semaphore(CUSTOMERS), asyncio.Lock()
        self.sleeping = self.random.sample(range(options.trials), options.trials)
        """The numbers of the trials that have not been woken, in random order."""

    def close(self) -> None:
        super().close()
        self.database.crash()

    async def sql(self, statement: str, *values: object) -> list[tuple]:
        def execute() -> list[tuple]:
            server = {"host": "127.0.0.1", "port": self.database.port}
            login = {"user": "postgres", "password": "benchmark"}
            with psycopg.connect(**server, **login, autocommit=True) as connection:
                cursor = connection.execute(statement, values)
                return cursor.fetchall() if cursor.description else []

        return await insist(lambda: asyncio.to_thread(execute), psycopg.OperationalError)

    async def request(self, method: str, path: str) -> str:
        """Repeat a request until it succeeds."""

        def attempt() -> str:
            with closing(HTTPConnection("127.0.0.1", self.port, timeout=60)) as connection:
                connection.request(method, path)
                if (response := connection.getresponse()).status != 200:
                    raise HTTPException(f"{path} has the status {response.status}")
                return response.read().decode()

        return await insist(lambda: asyncio.to_thread(attempt), OSError, HTTPException)

    async def retry_all(self) -> dict:
        """Run the documented command, with the version that the site has."""
        words = ("fork", f"--where={TYPES}", "--yes", "--json")
        try:
            return json.loads(await self.command(*words, is_old=self.site.is_old))
        except CommandError as error:
            raise NotYetError(error) if error.code == 3 else error from None

    # -- load -------------------------------------------------------------------------------------

    def add_orders(self, count: int) -> None:
        for _ in range(count):
            self.sales.append(sale := Sale(len(self.sales)))
            self.tasks.create_task(self.buy(sale))

    async def buy(self, sale: Sale) -> None:
        async with self.customers:
            with self.checking(sale.id):
                await self.request("POST", f"/orders/{sale.number}")
                for part in (1, 2, 3) if sale.number % 5 else (1, 9, 2, 3):
                    await self.request("POST", f"/orders/{sale.number}/pay/{part}")

    async def sell(self) -> None:
        while await self.pause(1 / self.options.rate):
            self.add_orders(1)

    def burst(self) -> None:
        self.say(f"a burst of {self.options.burst} orders")
        self.bursts.append(time.monotonic())
        self.add_orders(self.options.burst)

    async def keep_bursting(self) -> None:
        while await self.pause(self.options.every):
            self.burst()

    async def keep_probing(self) -> None:
        while await self.pause(2):
            self.probes.append(time.monotonic())
            self.tasks.create_task(self.send_probe(len(self.probes) - 1))

    async def keep_sampling_cpu(self) -> None:
        while await self.pause(1):
            self.cpu_samples.append(sample_cpu(time.monotonic()))

    async def send_probe(self, number: int) -> None:
        with self.checking(f"probe {number}"):
            await self.request("POST", f"/probes/{number}")
            self.probe_requests.append((self.probes[number], time.monotonic()))

    async def start_many(self, workflow: str, count: int, **options: object) -> None:
        async def start_each(numbers: Iterator[int]) -> None:
            for number in numbers:
                name = f"{workflow.lower()}-{number}"
                await insist(partial(self.client.start, workflow, number, id=name, **options))

        numbers = iter(range(count))
        await asyncio.gather(*(start_each(numbers) for _ in range(32)))
        self.say(f"started {count} runs of {workflow}")

    async def keep_waking_trials(self) -> None:
        while self.sleeping and await self.pause(3):
            number = self.sleeping.pop()
            run = self.client.get_handle(f"trial-{number}")
            with self.checking(run.id):
                await insist(partial(run.signal, "subscribe", "gold", id="subscription"))
                if (result := await insist(partial(run.result, timeout=60))) != f"{number}: gold":
                    self.wrong(f"{run.id} has the result {result!r}")
                self.counts["woken trials"] += 1

    async def keep_opening_tickets(self) -> None:
        while await self.pause(3):
            self.tickets.append(ticket := f"ticket-{len(self.tickets)}")
            self.tasks.create_task(self.ask_agent(ticket))

    async def ask_agent(self, ticket: str) -> None:
        with self.checking(ticket):
            run = await insist(partial(self.client.start, "Support", "Refund me", id=ticket))
            answer = await insist(partial(run.result, timeout=60))
            if answer != "refunded, found, notified":
                self.wrong(f"{ticket} has the answer {answer!r}")
            self.counts["tickets"] += 1

    async def repair(self, below: int) -> None:
        """Fix the bug for some orders, and retry all failed runs. The others fail again."""
        async with self.repairing:
            fix_below(below)
            for run in await insist(self.failed):
                await self.count_failure(run)
            done = await insist(self.retry_all, NotYetError)
            self.counts["retried runs"] += done["changed"]
            self.say(f"retried {done['changed']} of {done['total']} failed runs")

    async def failed(self) -> list[RunView]:
        """The failed runs that have not been retried."""
        runs = self.client.search(f"{TYPES} status=failed")
        return [run async for run in runs if not run.repair.replaced_by]

    async def count_failure(self, run: RunView) -> None:
        """A task without a retry policy also fails if it loses its connection."""
        handle = self.client.get_handle(run.workflow_id, run.run_id)
        error = (await insist(handle.wait)).failure.error_type
        self.counts[f"runs that failed with {error.rpartition('.')[2]}"] += 1
        is_cut_off = run.workflow_type == "django_task" and error.endswith(".OperationalError")
        closed = run.closed_ns / 1e9 - time.time() + time.monotonic()
        is_in_outage = any(since - 1 < closed < to + 10 for since, to in self.outages)
        if not ((is_cut_off and is_in_outage) or error.endswith(".BugError")):
            self.wrong(f"a run has failed with {error}: {run}")

    async def keep_repairing(self) -> None:
        while await self.pause(3 * self.options.calm):
            with self.checking("the retry in bulk"):
                await self.repair(len(self.sales))

    # -- machines ---------------------------------------------------------------------------------

    def add_machine(self) -> None:
        """It gets the site's version and release. The next ``check_whole`` starts it."""
        name = f"machine-{len(self.machines) + 1}"
        address = self.addresses[len(self.machines)]
        others = ",".join(machine.address for machine in self.machines)
        origin = f"--join={others}" if others else "--bootstrap"
        node = (*self.program, "node", f"--listen={address}", f"--data={FOLDER / name}", origin)
        self.machines.append(Server(name, node, address, self.site.is_old, self.site.release, 2))
        self.servers = [*self.machines, self.site]

    async def grow(self) -> None:
        async def add_two() -> None:
            self.add_machine()
            self.add_machine()

        await asyncio.sleep(self.options.calm)
        await self.outage("grow to three machines", add_two)

    async def replace_founder(self) -> None:
        """As docs/operating/cluster.md says: add the new machine first."""

        async def slots() -> dict[int, int]:
            view = await insist(self.client.status)
            return {group.group: group.slots for group in view.placements}

        async def replace() -> None:
            before = await slots()
            self.add_machine()
            await insist(self.check_whole, NotYetError)
            founder = self.machines[0]
            nodes = (await insist(self.client.status)).nodes
            (node,) = (each.node for each in nodes if each.address == founder.address)
            await self.command("members", "remove", node, "--wait")
            if code := await asyncio.to_thread(founder.process.wait, PATIENCE_SECONDS):
                self.wrong(f"{founder.name} has left the cluster with exit code {code}")
            self.machines.remove(founder)
            self.servers.remove(founder)
            if (after := await slots()) != before:
                self.wrong(f"replacing a machine has changed the groups from {before} to {after}")

        await self.outage("replace the founder", replace)

    # -- faults -----------------------------------------------------------------------------------

    async def kill_one(self, kind: str) -> None:
        if kind == "freeze":
            await self.freeze_one()
            return
        if kind in ("process", "machine"):
            await super().kill_one(kind)
            return
        choice, down_seconds = self.random.choice((1, 2)), self.random.choice((0.5, 3, 15))
        await self.await_step([pid for machine in self.machines for pid in machine.pids()])

        async def kill_worker() -> None:
            send([self.site.pids()[choice]], signal.SIGKILL)

        async def kill_child() -> None:
            """The process that has rendered the latest receipt."""
            last = (x[-1] for (_, stage), x in read_ledger().items() if stage == Stage.RECEIPT)
            pid = max(last, key=lambda execution: execution.began).pid
            if any(pid in machine.pids() for machine in self.machines):
                send([pid], signal.SIGKILL)
            await asyncio.sleep(1)

        async def kill_connections() -> None:
            for _ in range(2 * choice - 1):
                await self.sql(
                    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
                    " WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()"
                )
                await asyncio.sleep(1)

        async def crash_database() -> None:
            await asyncio.to_thread(self.database.crash)
            await asyncio.sleep(down_seconds)
            await asyncio.to_thread(self.database.start)

        faults = {
            "child": ("kill the process of a task", kill_child),
            "gunicorn": ("kill a worker of gunicorn", kill_worker),
            "connection": ("kill all database connections", kill_connections),
            "database": ("crash the database", crash_database),
        }
        await self.outage(*faults[kind])

    async def upgrade(self) -> None:
        """As docs/operating/upgrades.md says. Some runs fail before the level rises, some of them
        twice, and are retried afterwards.
        """
        await asyncio.sleep(self.options.calm)
        for machine in self.random.sample(self.machines, 3):
            await self.check_levels(is_cluster_old=True)
            self.burst()
            await self.restart(machine, is_old=False)
            await self.next_fault()
            if sum(each.is_old for each in self.machines) == 2:
                with self.checking("the retry in a mixed cluster"):
                    await self.repair(len(self.sales) // 4)
        await self.check_levels(is_cluster_old=False)
        self.burst()
        await self.restart(self.site, is_old=False)
        await self.check_levels(is_cluster_old=False)

    async def deploy(self) -> None:
        """Restart every server with the next release of the site, in a random order."""
        release = self.site.release + 1
        for server in self.random.sample(self.servers, len(self.servers)):
            await self.restart(server, signals_all=release % 2 == 0, release=release)
            self.outages.pop()  # so that it excuses neither a repeated step nor a failed task
        with self.checking("the periodic task"):
            await insist(self.check_reports, NotYetError)
        self.counts["deploys"] += 1
        if self.counts["deploys"] == 1:
            self.tasks.create_task(self.bills.keep_billing())

    async def kill_and_deploy(self, minutes: float) -> None:
        end = time.monotonic() + 60 * minutes
        while (left := end - time.monotonic()) > 0:
            await self.kill_for(min(left, self.options.deploy_every))
            await self.deploy()

    # -- checks -----------------------------------------------------------------------------------

    async def check_levels(self, *, is_cluster_old: bool) -> None:
        """Make sure that the old servers really run the old code."""
        cluster = (await insist(self.client.status)).level
        site = await self.request("GET", "/level")
        self.say(f"the cluster is at level {cluster}, and the site's version has level {site}")
        if (cluster < LEVEL, int(site) < LEVEL) != (is_cluster_old, self.site.is_old):
            self.wrong("these are not the expected levels")

    async def check_effects(self, sales: list[Sale]) -> None:
        """Report wrong effects, and note which of these orders have finished."""
        statement = (
            "SELECT number, what, run, at, wall_time FROM shop_effect"
            " WHERE number = ANY(%s) ORDER BY id"
        )
        effects = defaultdict(list)
        for number, *row in await self.sql(statement, [sale.number for sale in sales]):
            effects[number].append(Effect(*row))
        for sale in sales:
            try:
                if sale.is_complete(effects[sale.number]):
                    last = max((each.at for each in effects[sale.number]), default=sale.placed)
                    if sale.finished == math.inf and not self.is_over.is_set():
                        self.tasks.create_task(self.check_invoice(sale))
                    sale.finished = last
            except ValueError as error:
                sale.finished = time.monotonic()
                self.wrong(str(error))

    async def check_invoice(self, sale: Sale) -> None:
        """The site can read the result of a task, also after a retry."""

        async def check() -> None:
            found = await self.request("GET", f"/orders/{sale.number}/invoice")
            if found != str(sale.number):
                raise NotYetError(f"the result is {found}")

        if sale.fate is Fate.BUG_IN_TASK or sale.number % 23 == 0:
            with self.checking(f"the invoice of {sale.id}"):
                await insist(check, NotYetError)

    async def check_reports(self) -> None:
        """The schedule has followed the deploy, and no killed attempt has left an effect."""
        rows = await self.sql("SELECT what, run FROM shop_effect WHERE number = %s", REPORTS)
        if len(set(rows)) < len(rows):
            raise ValueError(f"a report has a repeated effect: {rows}")
        if all(int(release) != self.site.release for release, _ in rows):
            raise NotYetError(f"release {self.site.release} has written no report")
        self.counts["reports"] = len(rows)

    def unfinished(self) -> list[Sale]:
        return [sale for sale in self.sales if sale.finished == math.inf]

    async def watch(self) -> None:
        while await self.pause(5):
            with self.checking("the effects"):
                await self.check_effects(self.unfinished())

    async def check_drained(self) -> None:
        """Nothing stays in the outbox, open or failed, except for the sleeping trials."""
        for table in ("flowactor_start", "flowactor_message"):
            if rows := await self.sql(f"SELECT workflow_id, error FROM {table}"):  # noqa: S608
                raise NotYetError(f"{table} has {len(rows)} rows: {rows[:5]}")
        for query in ("status=open", "type=Trial status=running"):
            if (count := await self.client.search(query).count()) != len(self.sleeping):
                raise NotYetError(f"{count} runs have {query}, instead of {len(self.sleeping)}")
        if (count := await self.client.search("type=visit").count()) != self.options.finished:
            raise NotYetError(f"{count} finished runs are left of {self.options.finished}")
        if count := len(await self.failed()):
            await self.repair(len(self.sales))
            raise NotYetError(f"{count} runs have failed")
        self.bills.check_drained()
        await self.check_effects(self.unfinished())
        if sales := self.unfinished():
            raise NotYetError(f"{len(sales)} orders lack effects: {sales[:5]}")

    async def check_ledger(self) -> None:
        await self.check_effects(self.sales)
        stored = {number for (number,) in await self.sql("SELECT number FROM shop_order")}
        if odd := stored ^ {x.number for x in self.sales if x.fate is not Fate.ROLLED_BACK}:
            self.wrong(f"these orders are missing, or were not rolled back: {sorted(odd)}")
        ledger = self.count_steps()
        for sale in self.sales:
            for text in sale.wrong_steps(ledger, self.outages):
                self.wrong(text)
        for text in wrong_tools(ledger, self.tickets, self.outages):
            self.wrong(text)
        for text in self.bills.wrong_effects(ledger):
            self.wrong(text)
        for name, peak, bound in peaks(ledger):
            (self.wrong if peak > bound else self.say)(f"{name}: {peak}, at most {bound}")

    async def check_progress(self) -> None:
        """List the periods in which work has waited too long. Only a burst excuses slow orders."""
        statement = "SELECT what, min(at) FROM shop_effect WHERE number = %s GROUP BY what"
        ran = {int(number): at for number, at in await self.sql(statement, PROBES)}
        probes = [(sent, ran.get(number, math.inf)) for number, sent in enumerate(self.probes)]
        self.say(f"the slowest of {len(probes)} probes took {max(b - a for a, b in probes):.1f} s")
        self.report_stalls("probes", probes, [])
        orders = [(x.placed, x.finished) for x in self.sales if not x.waits_for_repair]
        self.report_stalls("orders", orders, self.bursts)
        self.report_stalls("tasks of the billing service", self.bills.waits(), self.bursts)

    def report_stalls(self, work: str, waits: Spans, bursts: list[float]) -> None:
        for stall in stalls(waits):
            has_burst = any(stall.overlaps(at - 1, at + 1) for at in bursts)
            events = ["a burst"] * has_burst + events_during(stall, self.events)
            requests = [
                to - since for since, to in self.probe_requests if stall.overlaps(since, to)
            ]
            (self.say if has_burst else self.wrong)(
                f"from {stall.since - self.began:.0f} to {stall.to - self.began:.0f} s,"
                f" {stall.waits} {work} waited for up to {stall.longest_seconds:.0f} s, during:"
                f" {'; '.join(events) or 'no fault'}. The site took up to"
                f" {max(requests, default=0):.0f} s to accept a probe, and the host withheld"
                f" {stolen_share(stall, self.cpu_samples):.0%} of the CPU time"
            )

    # -- the whole soak ---------------------------------------------------------------------------

    async def run(self) -> None:
        fix_below(0)
        self.database.start()
        await python("-m", "soaks.manage", "migrate", is_old=self.site.is_old)
        create_tables = "from soaks.django_site import create_tables; create_tables()"
        await python("-c", create_tables, is_old=self.site.is_old)
        await self.sql("CREATE DATABASE billing")
        from soaks.bills import Bills  # its engine needs the port in the environment

        self.bills = Bills(self)
        for server in self.servers:
            server.start()
        async with connected(",".join(self.addresses)) as self.client:
            await insist(self.check_whole, NotYetError)
            await self.start_many("visit", self.options.finished, retention=FOR_A_WEEK)
            await self.start_many("Trial", self.options.trials)
            async with asyncio.TaskGroup() as self.tasks:
                self.tasks.create_task(self.keep_waking_trials())
                self.tasks.create_task(self.keep_opening_tickets())
                self.tasks.create_task(self.keep_probing())
                self.tasks.create_task(self.keep_sampling_cpu())
                for task in (self.sell(), self.watch(), self.report("postgres")):
                    self.tasks.create_task(task)
                await self.grow()
                if self.options.upgrade_from:
                    await self.upgrade()
                for task in (self.keep_bursting(), self.keep_repairing()):
                    self.tasks.create_task(task)
                await self.kill_and_deploy(self.options.minutes / 2)
                await self.replace_founder()
                await self.kill_and_deploy(self.options.minutes / 2)
                self.is_over.set()
            with self.checking("the cluster at the end"):
                await insist(self.check_drained, NotYetError)
                await insist(self.check_whole, NotYetError)
        await self.check_ledger()
        await self.check_progress()


if __name__ == "__main__":
    parser = option_parser(__doc__, rate=1)
    parser.add_argument("--burst", type=int, default=200, help="the orders in a burst")
    parser.add_argument("--every", type=float, default=300, help="seconds between bursts")
    parser.add_argument("--trials", type=int, default=50_000, help="the sleeping runs")
    parser.add_argument("--finished", type=int, default=150_000, help="the old, finished runs")
    parser.add_argument("--deploy-every", type=float, default=240, help="seconds between deploys")
    parser.add_argument("--postgres", type=Path, default=POSTGRES, help="the folder of pg_ctl")
    if (chosen := parser.parse_args()).postgres is None:
        parser.error("this needs PostgreSQL: install it, or pass --postgres")
    sys.exit(Deployment(chosen).main())
