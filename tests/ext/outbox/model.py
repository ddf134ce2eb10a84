"""The real relay and real tables, with a model of the cluster that can be copied and restored.

Faults strike before and after each request and each transaction, in virtual time.
"""

import copy
import random
from contextlib import suppress
from dataclasses import dataclass, field
from types import SimpleNamespace

import sqlalchemy as sql
import trio

import flowactor as fa
from flowactor.ext import outbox
from flowactor.ext.outbox import delivery
from flowactor.ext.outbox.relay import Round
from flowactor.ext.sqlalchemy.tables import Tables, define_tables
from flowactor.extending import repeatable_run_id
from flowactor.machine.requests import CancelOnce

DAY = 86_400


def now():
    return 1e9 + trio.current_time()


@dataclass
class State:
    """What a backup contains. ``logs`` has what each run or actor has received."""

    logs: dict = field(default_factory=lambda: {"Cart/ann": [], "Cart/bob": []})
    started: dict = field(default_factory=dict)
    signal_ids: dict = field(default_factory=dict)
    variable: dict | None = None
    restores: tuple = ()


class Cluster:
    """The part of ``fa.Client`` that the relay uses."""

    is_closed, lineage = False, None

    def __init__(self, world, state):
        self.world, self.state, self.id = world, state, f"{world.random.getrandbits(64):x}"
        self.cluster = self._sender = self

    async def request(self, effect):
        await self.world.fault()
        if self.world.happens(0.02):
            raise fa.Overloaded("no room")
        result = effect()
        await self.world.fault()
        if self.world.happens(0.02):
            error = fa.DeadlineExceeded("no answer")
            error.outcome_unknown = True
            raise error
        return result

    async def view(self, **_options):
        restores = [SimpleNamespace(time_ns=time * 1e9) for time in self.state.restores]
        return SimpleNamespace(origin="shop", cluster=self.id, restores=restores, outboxes=())

    def variable(self, name, hint):
        def update(function):
            self.state.variable = function(self.state.variable)
            return self.state.variable

        def request(effect):
            self.world.is_stopped ^= self.world.happens(0.05)
            if self.world.is_stopped:
                raise fa.Unavailable("the group with the variable is stopped")
            return self.request(effect)

        return SimpleNamespace(
            read=lambda: request(lambda: SimpleNamespace(value=self.state.variable)),
            update=lambda function: request(lambda: update(function)),
        )

    async def start(self, call, **options):
        target = options["id"]

        def start():
            if target not in self.state.logs:
                self.state.logs[target], self.state.started[target] = ["start"], now()
            return SimpleNamespace(run_id=repeatable_run_id(target, call.start_key))

        if target.startswith("outbox-probe"):
            done = lambda *_: self.request(lambda: SimpleNamespace(filing=None))  # noqa: E731
            return SimpleNamespace(describe=done, terminate=done, delete=done)
        return await self.request(start)

    async def start_all(self, calls):
        async def start(item):
            try:
                return (await self.start(item[0], id=item[1])).run_id
            except fa.FlowactorError as error:
                return error

        answers = await delivery.for_each(list(calls), start)
        await self.world.fault()
        return answers

    def get_handle(self, target, run_id=None):
        def describe():
            self.log_of(target)
            return SimpleNamespace(started_ns=self.state.started[target] * 1e9, expires_ns=0)

        return SimpleNamespace(describe=lambda: self.request(describe))

    def log_of(self, target):
        if target not in self.state.logs:
            raise fa.NotFound(target)
        return self.state.logs[target]

    async def change(self, request):
        def apply():
            log = self.log_of(request.workflow_id)
            if isinstance(request, CancelOnce):
                log.extend({"cancel"} - set(log))
            elif self.state.signal_ids.get(request.id, 0) < now() - DAY:
                self.state.signal_ids[request.id] = now()
                log.append(request.name)

        await self.request(apply)


class World:
    """One history. In a calm one, nothing fails, and the newest backup is restored."""

    def __init__(self, seed, *, is_calm):
        self.random, self.is_calm, self.has_faults = random.Random(seed), is_calm, not is_calm
        self.engine, metadata = sql.create_engine("sqlite://"), sql.MetaData()
        self.tables = define_tables(metadata)
        metadata.create_all(self.engine)
        self.cluster, self.backups = Cluster(self, State()), []
        self.committed = copy.deepcopy(self.cluster.state.logs)
        self.is_stopped = False
        self.back_up()

    def happens(self, probability):
        return self.has_faults and self.random.random() < probability

    async def fault(self):
        await trio.sleep(self.random.uniform(0.001, 0.002))
        if self.happens(0.02):
            self.back_up()
        if self.happens(0.03):
            self.write()
        if self.happens(0.01):
            raise ConnectionError("the relay dies")

    def back_up(self):
        self.backups.append((now(), copy.deepcopy(self.cluster.state)))

    def restore(self):
        time, state = self.backups[-1] if self.is_calm else self.random.choice(self.backups)
        self.cluster.is_closed, self.cluster = True, Cluster(self, copy.deepcopy(state))
        self.cluster.state.restores += (time,)

    def write(self):
        """Commit a start, a signal or a cancellation, or roll it back."""
        waiting = [target for target, log in self.committed.items() if "cancel" not in log]
        target, kind = self.random.choice([*waiting, "new"]), self.random.random()
        table = "messages"
        if target == "new":
            target, name, table = f"run-{len(self.committed)}", "start", "starts"
            row = outbox.Start.of(fa.call(self.random.choice(["Order", "Mail", "Mail"])), target)
            values = {
                "key": row.key if self.random.random() < 0.8 else row.key[::-1],  # an older writer
                "id": target,
                "call": row.call,
                "created": now(),
                "not_before": 0,
            }
        elif kind < 0.15 and "/" not in target:
            name, values = "cancel", outbox.Message.values_of(fa.Message.cancel(target))
        else:
            name = f"signal {self.random.getrandbits(32)}"
            values = outbox.Message.values_of(fa.Message.signal(target, name))
        with self.engine.connect() as connection:
            connection.execute(self.tables[table].insert(), values)
            if self.random.random() < 0.9:
                connection.commit()
                self.committed.setdefault(target, []).append(name)

    async def use(self, function):
        await self.fault()
        with self.engine.begin() as connection:
            result = function(Tables(connection, self.tables))
        await self.fault()
        return result

    async def wait(self):
        """Notifications come at any time, also without a new row."""
        await self.fault()
        await trio.sleep(self.random.choice([0, 1]))

    async def relay(self):
        with suppress(ConnectionError, fa.FlowactorError, ExceptionGroup):
            await Round("outbox", self.cluster, self.use, 1000 * DAY).run(
                is_told=False, is_scheduled=self.happens(0.03), wait=self.wait
            )

    async def play(self):
        for _ in range(8):
            self.is_stopped = self.happens(0.3)
            for _ in range(self.random.randrange(6)):
                self.write()
            async with trio.open_nursery() as relays:
                for _ in range(1 + self.happens(0.3)):
                    relays.start_soon(self.relay)
            if self.random.random() < 0.3:
                self.back_up()
            await trio.sleep(self.random.choice([1, 70, 70, 70, 2 * DAY]))
            if self.random.random() < 0.3:
                self.restore()
        self.has_faults = self.is_stopped = False
        for _ in range(6):
            await trio.sleep(1000)
            await self.relay()

    def check(self):
        """Each committed row has arrived once and in order, unless the relay has reported that it
        cannot tell.
        """
        with self.engine.connect() as connection:
            assert not (starts := connection.execute(self.tables["starts"].select()).all()), starts
            left = connection.execute(self.tables["messages"].select()).all()
        self.engine.dispose()
        assert not (left and self.is_calm)
        doubtful = set()
        for row in left:
            assert row.due == delivery.NEVER, row
            assert "an earlier delivery" in row.error
            request = fa.Message.from_bytes(row.message)._request
            doubtful.add((row.id, getattr(request, "name", "cancel")))
        logs = self.cluster.state.logs
        assert logs.keys() == self.committed.keys()
        for target, names in self.committed.items():
            expected = [x for x in names if x in logs[target] or (target, x) not in doubtful]
            assert logs[target] == expected, (target, logs[target], expected, doubtful)
