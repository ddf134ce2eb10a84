"""Kill the processes of a cluster under a steady load, and check a ledger outside the cluster.

Three machines with two processes each and two workers run the shop of ``soaks/shop.py``, with a SQL
outbox, limits for each key, encryption and retention. A seeded schedule kills single processes,
whole machines and workers. Backups are taken and verified meanwhile, and the last one is restored.

With ``--upgrade-from``, the cluster starts on that release with one process for each machine. Three
rolling restarts under load then bring today's version, ``--cores 2`` and release 2 of the app.

Each minute, a line shows the memory and the disk space in use. A wrong result is printed at once,
and the soak continues. The exit code is then 1, and the logs and the data are kept.

    python benchmarks/bench_soak.py [--minutes 60] [--rate 0.5] [--upgrade-from 0.9.0]
"""

import argparse
import asyncio
import itertools
import math
import sys
import time
from collections import Counter
from typing import Any

from soaks import shop
from soaks.harness import (
    PATIENCE_SECONDS,
    NotYetError,
    Server,
    Soak,
    connected,
    insist,
    option_parser,
)
from soaks.ledger import FOLDER
from support.programs import free_ports

import flowactor as fa

KEYS, BACKUPS, APP = FOLDER / "keys.json", FOLDER / "backups", "--app=soaks.shop:app"
BURST = 3
"""A tenant places this many orders at once, which is more than its limit."""


def expect_once(what: str, found: list[str], sales: list[shop.Sale]) -> None:
    counts, wanted = Counter(found), Counter(sale.id for sale in sales)
    if surplus := counts - wanted:
        raise RuntimeError(f"{what} has a surplus of {[*surplus]}")
    if missing := wanted - counts:
        raise NotYetError(f"{what} lacks {[*missing]}")


class ShopSoak(Soak):
    def __init__(self, options: argparse.Namespace) -> None:
        super().__init__(options)
        *addresses, spare = (f"127.0.0.1:{port}" for port in free_ports(8)[::2])
        self.peers, is_old = ",".join(addresses), bool(self.options.upgrade_from)
        shape = {"is_old": is_old, "release": 1 if is_old else 2}
        self.machines = [
            self.node(f"machine-{n}", address, f"--peers={self.peers}", cores=2 - is_old, **shape)
            for n, address in enumerate(addresses, start=1)
        ]
        worker = (*self.program, "worker", f"--connect={self.peers}", APP)
        self.workers = [Server(f"worker-{n}", worker, **shape) for n in (1, 2)]
        self.restored = self.node("restored", spare, "--label=soak")
        self.servers = [*self.machines, *self.workers]
        self.is_limited = False

    def node(self, name: str, address: str, option: str, **shape: Any) -> Server:
        options = (f"--listen={address}", f"--data={FOLDER / name}", f"--keys={KEYS}", option)
        return Server(name, (*self.program, "node", *options, APP), address, **shape)

    def close(self) -> None:
        super().close()
        self.restored.kill()

    # -- load -------------------------------------------------------------------------------------

    async def sell(self, tasks: asyncio.TaskGroup) -> None:
        began, tenants = time.monotonic(), math.ceil(5 * self.options.rate)
        for burst in itertools.count():
            if not await self.pause(began + burst * BURST / self.options.rate - time.monotonic()):
                return
            for number in range(burst * BURST, (burst + 1) * BURST):
                sale = shop.Sale(f"order-{number}", f"tenant-{burst % tenants}", self.is_limited)
                self.sales.append(sale)
                tasks.create_task(self.follow(sale, by_outbox=number % 2 == 0))

    async def follow(self, sale: shop.Sale, *, by_outbox: bool) -> None:
        arguments = (shop.Fulfil.run, sale.order(), sale.is_limited)
        options = {"id": sale.id, "queue": shop.ORDERS, "key": sale.tenant}
        with self.checking(sale.id):
            if not by_outbox:
                await insist(lambda: self.client.start(*arguments, **options))
            await asyncio.to_thread(shop.commit, sale, starts=by_outbox)
            await self.check_result(self.client, sale, *([fa.NotFound] if by_outbox else []))
            sale.finished = time.monotonic()

    async def check_result(self, client: fa.Client, sale: shop.Sale, *also: type) -> None:
        run = client.get_handle(sale.id, workflow=shop.Fulfil.run)
        async with asyncio.timeout(PATIENCE_SECONDS + 10):
            result = await insist(run.result, *also)
        if result != sale.result():
            self.wrong(f"{sale.id} returned {result[1:]} and {result[0]}")

    async def back_up(self, *, is_old: bool = False) -> None:
        """A backup may fail during an outage, and is then repeated."""
        create = ("backup", "create", BACKUPS, "--keep=2", f"--connect={self.peers}")
        for attempt in range(5):
            began = time.monotonic()
            try:
                await self.command(*create, is_old=is_old)
                break
            except RuntimeError as error:
                if attempt == 4 or all(to < began for _, to in self.outages):
                    raise
                self.say(f"a backup failed during an outage: {error}")
                await asyncio.sleep(5)
        await self.command("backup", "verify", BACKUPS, f"--keys={KEYS}")
        self.counts["verified backups"] += 1

    async def keep_backing_up(self) -> None:
        while await self.pause(self.options.backups):
            with self.checking("a backup"):
                await self.back_up()

    # -- the whole soak ---------------------------------------------------------------------------

    async def upgrade(self) -> None:
        rounds = [{"is_old": False}, {"cores": 2}, {"release": 2}]
        if self.options.at_once:
            rounds = [rounds[0] | rounds[1] | rounds[2]]
        await asyncio.sleep(self.options.calm / 3)
        for changes in rounds:
            for machine in self.random.sample(self.machines, 3):
                await self.restart(machine, **changes)
                if old := sum(each.is_old for each in self.machines):
                    with self.checking("a backup of a mixed cluster"):
                        await self.back_up(is_old=old == 2)
        for worker in self.workers:
            await self.restart(worker, is_old=False, release=2)

    async def run(self) -> None:
        with shop.ENGINE.begin() as connection:
            connection.exec_driver_sql("PRAGMA journal_mode = WAL")
            shop.METADATA.create_all(connection)
        for action in ("add", "use"):
            await self.command("keys", action, KEYS, "k1", is_old=bool(self.options.upgrade_from))
        for server in self.servers:
            server.start()
        async with connected(self.peers) as self.client:
            await insist(self.check_whole, NotYetError)
            async with asyncio.TaskGroup() as tasks:
                for task in (self.sell(tasks), self.keep_backing_up(), self.report()):
                    tasks.create_task(task)
                if self.options.upgrade_from:
                    await self.upgrade()
                limit = {"key": shop.PREMIUM, "per_key": shop.PUSHES_OF_PREMIUM}
                await insist(lambda: self.client.queues.change(shop.CRM, **limit), fa.NotFound)
                self.is_limited = True
                await self.kill_for(60 * self.options.minutes)
                self.is_over.set()
                with self.checking("the last backup"):
                    await self.back_up()
            await self.check_effects(self.client)
            with self.checking("the cluster at the end"):
                await insist(self.check_whole, NotYetError)
            with self.checking("retention"):
                await self.check_retention()
        for server in self.servers:
            server.kill()
        with self.checking("the ledger"):
            self.check_ledger()
        with self.checking("the restore"):
            await self.restore()

    async def check_effects(self, client: fa.Client) -> None:
        async def check() -> None:
            expect_once("charges", shop.charged(), self.sales)
            for tenant in sorted({sale.tenant for sale in self.sales}):
                credited = await client.get_actor(shop.Account, tenant).query(shop.Account.content)
                expect_once(tenant, credited, [x for x in self.sales if x.tenant == tenant])

        with self.checking("the effects of the outbox and of `once`"):
            await insist(check, NotYetError)

    async def check_retention(self) -> None:
        expired = time.monotonic() - shop.RETENTION_SECONDS - 20
        for sale in [sale for sale in self.sales if sale.finished < expired][::10]:
            try:
                await insist(self.client.get_handle(sale.id).describe)
                self.wrong(f"{sale.id} has outlived its retention period")
            except fa.NotFound:
                self.counts["sampled orders that had expired"] += 1

    def check_ledger(self) -> None:
        ledger = self.count_steps()
        for text in shop.wrong_steps(ledger, self.sales, self.outages):
            self.wrong(text)
        for name, peak, bound in shop.peaks(ledger, self.sales):
            (self.wrong if peak > bound else self.say)(f"{name}: {peak}, at most {bound}")

    async def restore(self) -> None:
        """The last backup has open runs. They finish again, and no effect is doubled."""
        node = self.restored
        where = (f"--data={FOLDER / node.name}", f"--listen={node.address}")
        await self.command("backup", "restore", BACKUPS, *where)
        node.start()
        async with connected(node.address) as client:
            for sale in reversed(self.sales):
                if sale.placed > time.monotonic() - shop.RETENTION_SECONDS + 60:
                    await self.check_result(client, sale, fa.NotFound)
                    self.counts["results read from the restored backup"] += 1
            await self.check_effects(client)


if __name__ == "__main__":
    parser = option_parser(__doc__, rate=0.5)
    parser.add_argument("--backups", type=float, default=180, help="seconds between backups")
    parser.add_argument("--at-once", action="store_true", help="upgrade in one rolling restart")
    sys.exit(ShopSoak(parser.parse_args()).main())
