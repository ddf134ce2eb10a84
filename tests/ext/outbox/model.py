"""The real relay and real tables, with a model of the cluster that can be copied and restored.

Faults strike before and after each request and each transaction, in virtual time. At the end, the
cluster must agree with the ``Oracle``.
"""

import pickle
import random
import zlib
from dataclasses import dataclass, field
from types import SimpleNamespace

import anyio
import sqlalchemy as sql
import trio
from attrs import asdict

import flowactor as fa
from flowactor.ext import outbox
from flowactor.ext.outbox import delivery
from flowactor.ext.outbox.relay import Round
from flowactor.ext.sqlalchemy.tables import Tables, define_tables
from flowactor.extending import repeatable_run_id
from flowactor.machine.requests import CancelOnce
from tests.ext.outbox.oracle import ACTORS, ATTACH, REPLACE, REUSE, Oracle, Written
from tests.ext.outbox.plain_tables import PlainTables

DAY = 86_400
KEEP = 1000 * DAY
GROUPS = 3
CONCURRENCY = {"serial": 1, "wide": 8, "new": 1}


def now():
    return 1e9 + trio.current_time()


def group_of(name):
    return zlib.crc32(name.encode()) % GROUPS


def cleanup_seconds(target):
    return 3 * (zlib.crc32(target.encode()) % 2)


def line_of(call):
    place = call.place
    is_ordered = place and (place.key or CONCURRENCY[place.queue] == 1)
    return (place.queue, place.key, place.priority) if is_ordered else None


@dataclass
class Run:
    """``log`` has its input, and then the messages that it has received."""

    run_id: str
    log: list
    started_ns: float = 0
    ends: float = float("inf")

    @property
    def cancel_requested(self):
        return "cancel" in self.log

    @property
    def status(self):
        return fa.RunStatus.RUNNING if now() < self.ends else fa.RunStatus.CANCELLED


@dataclass
class State:
    """What a backup contains. ``replies`` has the time and the run for each idempotency key."""

    runs: dict = field(default_factory=lambda: {x: [Run(x, ["actor"])] for x in ACTORS})
    lines: dict = field(default_factory=dict)
    joining: dict = field(default_factory=dict)
    replies: dict = field(default_factory=dict)
    variables: dict = field(default_factory=dict)
    restores: tuple = ()


class Cluster:
    """The part of ``fa.Client`` that the relay uses."""

    is_closed, lineage = False, None

    def __init__(self, world, state):
        self.world, self.state, self.id = world, state, f"{world.random.getrandbits(64):x}"
        self.cluster = self._sender = self.queues = self

    async def request(self, effect, name=""):
        await self.world.fault()
        if name and group_of(name) == self.world.stopped_group:
            raise fa.Unavailable("its group is stopped")
        if self.world.happens(0.02):
            raise fa.Overloaded("no room")
        for late in [
            x for x, (_, time) in reversed(self.state.joining.items()) if time < now() - 99
        ]:
            self.join(late)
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
            self.state.variables[name] = function(self.state.variables.get(name))
            return self.state.variables[name]

        def request(effect):
            self.world.is_stopped ^= self.world.happens(0.05)
            if self.world.is_stopped:
                raise fa.Unavailable("the group with the variable is stopped")
            return self.request(effect)

        return SimpleNamespace(
            read=lambda: request(lambda: SimpleNamespace(value=self.state.variables.get(name))),
            update=lambda function: request(lambda: update(function)),
        )

    async def describe(self, queue):
        limits = SimpleNamespace(concurrency=CONCURRENCY[queue])
        return await self.request(lambda: SimpleNamespace(queue=limits), queue)

    def remembered(self, key):
        time, run = self.state.replies.get(key, (0, None))
        return run if time > now() - DAY else None

    def open(self, call, target, options):
        """Apply the policies, and return the run that has the id afterwards."""
        (name,) = fa.decode_value(call.arguments, tuple[str])
        run_id, runs = repeatable_run_id(target, call.start_key), self.state.runs.get(target, [])
        if runs:
            policy = options.get("if_running" if runs[-1].status.is_open else "if_closed")
            if policy == "attach" or (not policy and runs[-1].log[0] == name):
                return runs[-1]
            if not policy:
                raise fa.AlreadyExists(f"workflow id {target!r} belongs to a run of another input")
            if own := [run for run in runs if run.run_id == run_id]:
                return own[0]
            runs[-1].ends = 0
        self.state.runs[target] = [*runs, Run(run_id, [name], now() * 1e9)]
        if call.place:
            self.state.joining[name] = line_of(call), now()
        return self.state.runs[target][-1]

    def join(self, name):
        self.state.lines.setdefault(self.state.joining.pop(name)[0], []).append(name)

    def wait_for_queue(self, name, queue):
        """The queue may be in another group than the run. If that is stopped, runs join later, in
        any order.
        """
        if group_of(queue) == self.world.stopped_group:
            error = fa.Unavailable("the group of the queue is stopped")
            error.outcome_unknown = True
            raise error
        self.join(name)

    async def start(self, call, **options):
        target = options["id"]

        def start():
            if call.name == "New" and not self.world.is_deployed:
                raise fa.UnknownWorkflowType("no node has registered 'New'")
            if not (run := self.remembered(call.start_key)):
                run = self.open(call, target, options)
                if "if_closed" in options:
                    self.state.replies[call.start_key] = now(), run
            if call.place and run.log[0] in self.state.joining:
                self.wait_for_queue(run.log[0], call.place.queue)
            return run

        if target.startswith("outbox-probe"):
            done = lambda *_: self.request(lambda: SimpleNamespace(filing=None))  # noqa: E731
            return SimpleNamespace(describe=done, terminate=done, delete=done)
        return await self.request(start, target)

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
            run = self.find(target, run_id)
            return SimpleNamespace(
                **vars(run),
                status=run.status,
                cancel_requested=run.cancel_requested,
                expires_ns=0,
                workflow_type=target.partition("-")[0],
            )

        return SimpleNamespace(describe=lambda: self.request(describe, target))

    def find(self, target, run_id=None):
        for run in reversed(self.state.runs.get(target, [])):
            if run_id in (None, run.run_id):
                return run
        raise fa.NotFound(target)

    async def change(self, request):
        def apply():
            if self.remembered(request.id):
                return
            if not (run := self.find(request.workflow_id)).status.is_open:
                raise fa.AlreadyClosed(request.workflow_id)
            self.state.replies[request.id] = now(), run
            if not isinstance(request, CancelOnce):
                run.log.append(request.name)
            elif not run.cancel_requested:
                run.log.append("cancel")
                run.ends = now() + cleanup_seconds(request.workflow_id)

        await self.request(apply, request.workflow_id)


class WatchedTables:
    """Collects the keys of the rows about which the relay cannot tell whether they have arrived.
    That includes a duplicate start that a restore repeats after its run has ended: a duplicate
    leaves no trace in the cluster, so it is reported as a conflict.
    """

    def __init__(self, tables, world):
        self.tables, self.world = tables, world

    def __getattr__(self, name):
        return getattr(self.tables, name)

    def update(self, table, *where, **values):
        if error := values.get("error"):
            is_duplicate = (key := where[0][2]) in self.world.oracle.duplicates
            is_repeated = is_duplicate and self.tables.count("journal", where[0])
            if error.startswith("Refused:") or (is_repeated and error.startswith("AlreadyExists")):
                self.world.doubtful.add(key)
        return self.tables.update(table, *where, **values)


class World:
    """One history. In a calm one, nothing fails, and the newest backup is restored. The relay may
    then be in doubt only about ``ambiguous`` rows: the restored backup was itself taken after a
    restore, before these rows had been repeated (see ``journal``).
    """

    def __init__(self, seed, *, is_calm):
        self.random, self.is_calm, self.has_faults = random.Random(seed), is_calm, not is_calm
        self.engine, metadata = sql.create_engine("sqlite://"), sql.MetaData()
        self.tables = define_tables(metadata)
        metadata.create_all(self.engine, checkfirst=False)
        with self.engine.connect() as connection:
            self.driver = connection.connection.driver_connection if seed % 50 else None
        self.cluster, self.backups = Cluster(self, State()), []
        self.oracle, self.committed, self.doubtful = Oracle(), [], set()
        self.is_stopped, self.stopped_group, self.is_deployed = False, None, False
        self.ambiguous = set()
        # Starts with a retention as long as the journal's are delivered with fewer requests.
        self.retention = fa.Retention(completed=KEEP, failed=KEEP) if seed % 3 == 2 else None
        self.back_up()

    def happens(self, probability):
        return self.has_faults and self.random.random() < probability

    async def fault(self):
        trio.lowlevel.current_clock().jump(self.random.uniform(0.001, 0.002))
        await trio.sleep(0.03 if self.random.random() < 0.02 else 0)
        self.is_deployed |= self.random.random() < 0.005
        if self.happens(0.02):
            self.stopped_group = self.random.choice([None] * 6 + [*range(GROUPS)])
        if self.happens(0.02):
            self.back_up()
        if self.happens(0.03) and len(self.committed) < 50:
            self.write()
        if self.happens(0.01):
            raise ConnectionError("the relay dies")

    def back_up(self):
        repeating = self.rows_to_repeat() if self.is_calm else set()
        self.backups.append((now(), pickle.dumps(self.cluster.state), repeating))

    def rows_to_repeat(self):
        """The keys of the rows that an earlier cluster has received, and that are waiting again."""
        with self.engine.connect() as connection:
            delivered = {row.key for row in connection.execute(self.tables["journal"].select())}
        return delivered & self.left().keys()

    def restore(self):
        backup = self.backups[-1] if self.is_calm else self.random.choice(self.backups)
        time, state, repeating = backup
        self.ambiguous |= repeating
        self.cluster.is_closed, self.cluster = True, Cluster(self, pickle.loads(state))
        self.cluster.state.restores += (time,)

    def write(self):
        """Write a row whose outcome does not depend on how long a cleanup takes."""
        oracle, name = self.oracle, f"row {len(self.committed)}"
        new = [f"{kind}-{len(oracle.runs)}" for kind in ("Order", "Order", "Mail", "New")]
        target = self.random.choice([*list(oracle.runs)[-4:] * 2, *new, *ACTORS])
        signal, cancel = Written("signal", target, name), Written("cancel", target, "cancel")
        plain, replace, attach, reuse = (
            Written("start", target, name, policies) for policies in ({}, REPLACE, ATTACH, REUSE)
        )
        if target in ACTORS:
            choices = [signal]
        elif not oracle.runs[target]:
            choices = [signal, plain, plain, replace, attach]
        elif oracle.waiting[target]:
            choices = [signal, replace, cancel if oracle.is_open(target) else replace]
        elif oracle.is_open(target):
            duplicate = Written("start", target, oracle.runs[target][-1][0])
            choices = [*[signal, cancel, replace] * 2, signal, attach, duplicate, plain, reuse]
        else:
            choices = [replace, attach, reuse, reuse if cleanup_seconds(target) else signal]
        self.insert(self.random.choice(choices), is_committed=self.random.random() < 0.9)

    def call_of(self, row):
        workflow, choice = row.target.partition("-")[0], self.random.choice
        queue, key = choice([("serial", None), ("wide", None), *[("wide", x) for x in "aab"]])
        if workflow == "Mail":
            return fa.call(workflow, row.name)
        queue, key = ("new", None) if workflow == "New" else (queue, key)
        return fa.call(workflow, row.name, queue=queue, key=key, priority=choice([0] * 5 + [1, -1]))

    def insert(self, row, *, is_committed=True):
        if row.kind == "start":
            call = self.call_of(row).with_options({"retention": self.retention})
            values = asdict(outbox.Start.of(call, row.target, **row.policies))
            row.line = line_of(call)
            if not row.line and self.random.random() < 0.3:  # a writer of 0.5.0 or 0.6.0
                values["key"] = self.random.choice(["1234567", "fff0042"]) + values["key"][7:]
        elif row.kind == "cancel":
            values = outbox.Message.values_of(fa.Message.cancel(row.target))
        else:
            values = outbox.Message.values_of(fa.Message.signal(row.target, row.name))
        row.key, table = values["key"], "starts" if row.kind == "start" else "messages"
        with self.engine.connect() as connection:
            connection.execute(self.tables[table].insert(), values)
            if is_committed:
                connection.commit()
                self.committed.append(row)
                self.oracle.deliver(row)

    def start_awaited_runs(self):
        """A message waits for its run for only 15 minutes."""
        for target, rows in list(self.oracle.waiting.items()):
            if rows and not self.oracle.runs[target]:
                self.insert(Written("start", target, f"row {len(self.committed)}"))

    async def use(self, function):
        await self.fault()
        with self.driver or self.engine.begin() as connection:
            tables = PlainTables(connection) if self.driver else Tables(connection, self.tables)
            result = function(WatchedTables(tables, self))
        await self.fault()
        return result

    async def wait(self):
        """Notifications come at any time, also without a new row."""
        await self.fault()
        await trio.sleep(self.random.choice([0, 1]))

    async def relay(self):
        is_scheduled = self.happens(0.03)
        wait = self.wait if is_scheduled else anyio.sleep_forever  # only such a round listens
        try:
            await Round("outbox", self.cluster, self.use, KEEP).run(
                is_forced=False, is_scheduled=is_scheduled, wait=wait
            )
        except* (ConnectionError, fa.FlowactorError):
            pass

    async def play(self):
        for _ in range(self.random.choice([2, 3, 4, 8])):
            self.is_stopped = self.happens(0.3)
            for _ in range(self.random.choice([0, 1, 2, 3, 4, 12])):
                self.write()
            async with trio.open_nursery() as relays:
                for _ in range(1 + self.happens(0.3)):
                    relays.start_soon(self.relay)
            self.start_awaited_runs()
            if self.random.random() < 0.3:
                self.back_up()
            await trio.sleep(self.random.choice([1, 70, 70, 70, 2 * DAY]))
            if self.random.random() < 0.3:
                self.restore()
        self.has_faults = self.is_stopped = False
        self.stopped_group, self.is_deployed = None, True
        history = []
        while len(history) < 2 or (history[-1] and history[-4:] != history[-1:] * 4):
            await trio.sleep(1000)
            await self.relay()
            # An operator deletes these starts, because a whole page of them holds up their line.
            await self.use(lambda tables: tables.delete("starts", sorted(self.doubtful)))
            history.append(self.left())

    def left(self):
        """For the key of each row in the outbox, whether the relay has given it up."""
        with self.engine.connect() as connection:
            return {
                row.key: row.due == delivery.NEVER
                for table in ("starts", "messages")
                for row in connection.execute(self.tables[table].select())
            }

    def check(self):
        """Each id has the oracle's runs, each run its messages, and each line its order. Only the
        relay's report that it cannot tell whether a row has arrived excuses a gap.
        """
        left, state, oracle = self.left(), self.cluster.state, self.oracle
        self.engine.dispose()
        if self.is_calm:
            assert self.doubtful <= self.ambiguous, "needless doubt"
        doubtful = [row for row in self.committed if row.key in self.doubtful]
        undecided = {row.target for row in doubtful if row.kind != "signal"}
        assert state.runs.keys() <= oracle.runs.keys()
        for target, logs in oracle.runs.items():
            found = [run.log for run in state.runs.get(target, [])]
            arrived = [name for log in found for name in log if name != "cancel"]
            assert len(set(arrived)) == len(arrived), ("repeated", target, found)
            if target not in undecided:
                missing = {row.name for row in doubtful if row.kind == "signal"} - set(arrived)
                expected = [[name for name in log if name not in missing] for log in logs]
                assert [x[0] for x in found] == [x[0] for x in logs], ("runs", target, found, logs)
                assert found == expected, ("messages", target, found, expected)
        excused = {row.name for row in self.committed if row.target in undecided}
        for line in filter(None, oracle.lines):
            expected = [name for name in oracle.lines[line] if name not in excused]
            found = [name for name in state.lines.get(line, []) if name in expected]
            assert found == expected, ("line", line, found, expected)
        staying = {row.key: False for rows in oracle.waiting.values() for row in rows}
        staying |= {row.key: True for row in oracle.given_up}
        for row in self.committed:
            if row.target not in undecided and row.key not in self.doubtful:
                assert left.get(row.key) == staying.get(row.key), ("left", row)
