"""Runs the tasks and workflows of a project in its tests."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from typing import Any, Final

import attrs
from django.db import connections

import flowactor as fa
from flowactor.ext import outbox
from flowactor.ext.django import conf, under_test
from flowactor.ext.django.tables import Tables
from flowactor.ext.outbox.tables import IS_WAITING, load
from flowactor.testing import SkippingClock, skipping_time

_OUTBOX: Final[tuple[outbox.Table, ...]] = ("starts", "messages")


@attrs.frozen
class LocalNode:
    """The node of a test. ``clock.now`` is the time that its workflows see."""

    client: "fa.sync.Client"
    clock: SkippingClock

    def run(
        self,
        seconds: float | timedelta = 0.0,
        *,
        minutes: float = 0.0,
        hours: float = 0.0,
        days: float = 0.0,
    ) -> None:
        """Deliver what is in the outbox, and wait until all runs have finished or are waiting. With
        a duration, also move the clock forward, so that timers and retries fire. Runs that steps
        put into the outbox while the clock moves are started at the end.

        Raises:
            DeadlineExceeded: a step did not end within 30 seconds.
            CallerError: the node has refused a start or a message, for example of an unknown
                workflow.
        """
        self._empty_the_outbox()
        if seconds or minutes or hours or days:
            self.clock.skip_blocking(seconds, minutes=minutes, hours=hours, days=days)
            self._empty_the_outbox()

    def _empty_the_outbox(self) -> None:
        """Let the relay, which delivers the outbox's rows, run until no row is left.

        It runs once in each skip of the clock. One round is not enough, because steps may add rows,
        and a message may have to wait until its run has reached a promise.
        """
        before = None
        while True:
            self.clock.skip_blocking()
            outboxes = [each for each in map(Tables, conf.load().databases) if each.has("starts")]
            remaining = [
                (tables, table, key, error)
                for tables in outboxes
                for table in filter(tables.has, _OUTBOX)
                for key, error in tables.select(table, ["key", "error"], order=["created"])
            ]
            if not remaining:
                return
            if remaining == before:
                # No progress. Prefer a row with an error, since the others may wait behind it.
                failed = (
                    (tables, table, key, error) for tables, table, key, error in remaining if error
                )
                self._raise_refusal(*next(failed, remaining[0]))
            # Let the relay retry the rows without waiting for their backoff. ``IS_WAITING`` leaves
            # out the rows that it has given up.
            for tables, table, key, _ in remaining:
                tables.update(table, ("key", "exact", key), IS_WAITING, due=0)
            before = remaining

    def _raise_refusal(self, tables: Tables, table: outbox.Table, key: str, error: str) -> None:
        """Remove a row that the relay could not deliver, and give the test its error."""
        has_key: outbox.Condition = ("key", "exact", key)
        starts = load(tables, "starts", outbox.Start, has_key)
        is_given_up = not tables.count(table, has_key, IS_WAITING)
        tables.delete(table, [key])
        if table == "messages":
            raise fa.Refused(f"a message could not be delivered: {error or 'no relay has run'}")
        if is_given_up:
            raise fa.Refused(f"a start could not be delivered: {error}")
        # The row only has the text of the error. Send the start again to get the real exception.
        start = starts[0]
        run = start.send(self.client).describe()
        if obstacle := start.obstacle(run):
            raise obstacle


@contextmanager
def local_node(app: fa.App | None = None) -> Iterator[LocalNode]:
    """Run an empty node in this process, on the test database. It executes the steps of all labels.
    Inside the block, ``get_client`` and the results of tasks use this node.

    Other connections cannot see the transaction of a ``TestCase``. So steps share the test's
    connection there, and run one at a time. The same holds for an in-memory SQLite database.

    Args:
        app: the result of ``make_app``. The default is the app in the settings.
    """
    if app is None:
        from flowactor.ext.django.project import load_app

        app = load_app()
    shared = {each.alias: each for each in connections.all() if _must_be_shared(each)}
    config = fa.NodeConfig(data="test", listen="127.0.0.1:0", bootstrap=True)  # gets redirected
    with ExitStack() as stack:
        for connection in shared.values():
            connection.inc_thread_sharing()
            stack.callback(connection.dec_thread_sharing)
        clock = stack.enter_context(skipping_time())
        state = under_test.LocalNodeState(shared)
        under_test.NODES.append(state)
        stack.callback(under_test.NODES.remove, state)
        config = attrs.evolve(config, slots=1) if shared else config
        state.client = stack.enter_context(fa.sync.Node(app, config)).client
        yield LocalNode(state.client, clock)


def _must_be_shared(connection: Any) -> bool:
    is_in_memory = connection.vendor == "sqlite" and connection.is_in_memory_db()
    return bool(connection.in_atomic_block or is_in_memory)
