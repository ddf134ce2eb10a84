"""``Backups``: an ordinary schedule and workflow that back up the cluster.

The location stays in the app of each node. It is not an argument of the workflow, so credentials in
a URL never reach the log or a history.
"""

import datetime as dt
import os
from collections.abc import Sequence
from typing import Final

from flowactor.backups.blob_collection import BlobLocations, checked_blobs, checked_grace
from flowactor.backups.writer import checked_keep
from flowactor.client.backups.taking import make_backup
from flowactor.client.bulk_run import OwnNode
from flowactor.client.calls.typed import call
from flowactor.client.connection.request_sender import RequestSender
from flowactor.client.connection.system import SystemEntropy
from flowactor.concurrency.bridge import has_mock_clock
from flowactor.errors import ConfigurationError, InvalidInput
from flowactor.identity import BACKUP_SCHEDULE, BACKUP_TYPE
from flowactor.protocol.built_ins import ENGINE_STEPS, SERVE
from flowactor.stores import open_store
from flowactor.workflow import Retention, RetryPolicy, Schedule, logger, step, workflow
from flowactor.workflow.functions import WorkflowType
from flowactor.workflow.scopes import Span

_RETRY: Final = RetryPolicy(initial_interval=5, maximum_attempts=5)
"""Outlasts a failover or a short outage of the store. After that, the next scheduled run tries."""
_RUNS_KEPT: Final = Retention(completed=dt.timedelta(days=7), failed=dt.timedelta(days=7))


class Backups:
    """Backs up the cluster on a schedule. Pass it to ``App(backups=...)``.

    It adds the schedule ``flowactor.backups`` and the workflow ``flowactor.Backup`` to the app. A
    run is skipped while the previous backup is in progress. In a simulation or a test with virtual
    time, the runs write nothing.

    To find the references to ``blobs``, flowactor reads each new backup once, which needs room in
    ``TMPDIR`` for the state of one group. If it cannot tell which blobs are still needed, it
    deletes none and gives a warning. Keep ``blob_grace`` well above the longest time between
    storing a blob and recording its reference, such as the duration of your slowest step.

    Even after a backup with ``take_over_blobs=True``, blobs from another cluster's steps are never
    deleted, unless this cluster was restored from that cluster's backup.

    If you back up to several locations, do so at different times, and give the blob stores to all
    of them. For each location, the folder ``in-backups`` of the blob store has a list of the blobs
    that its backups need. When you stop using a location, delete its list. Once you have taken the
    store over, blobs are deleted only by backups to the location that you used for that.

    Args:
        url: ``s3://BUCKET/PREFIX``, or a directory that all nodes share. Any node may take the
            backup. Object storage needs the extra ``flowactor[objects]``.
        cron: when to take backups, as for ``Schedule``.
        every: an interval to use instead of ``cron``.
        timezone: the time zone of ``cron``.
        keep: how many of this cluster's backups to keep. By default, none is deleted.
        blobs: the ``Blobs`` or their URLs. After each backup, their blobs are deleted if no kept
            backup refers to them. A backup does not copy blobs.
        blob_grace: younger blobs are never deleted. The default is 7 days.

    Raises:
        ConfigurationError: a setting is invalid.
    """

    def __init__(
        self,
        url: str | os.PathLike[str],
        *,
        cron: str | Sequence[str] = (),
        every: Span | None = None,
        timezone: str = "UTC",
        keep: int | None = None,
        blobs: BlobLocations = (),
        blob_grace: Span | None = None,
    ) -> None:
        try:
            self._store: Final = open_store(url)
            self._keep: Final = checked_keep(keep)
            self._blobs: Final = checked_blobs(blobs)
            self._blob_grace: Final = checked_grace(blob_grace)
            self.workflow: Final = self._define_workflow()
            start = call(BACKUP_TYPE, retention=_RUNS_KEPT)
            self.schedule: Final = Schedule(
                BACKUP_SCHEDULE, start, cron=cron or (), every=every, timezone=timezone
            )
        except (InvalidInput, ConfigurationError) as error:
            raise ConfigurationError(f"Backups: {error}") from None

    def __repr__(self) -> str:
        return f"Backups({self._store.where!r}, {self.schedule.when}, keep={self._keep})"

    def _define_workflow(self) -> WorkflowType:
        @step(name="flowactor.backup", retry=_RETRY)
        async def take_backup() -> str:
            return await self._take()

        # Open runs are replayed by later versions, so its commands must not change.
        @workflow(name=BACKUP_TYPE)
        class BackupRun:
            async def run(self) -> str:
                return await take_backup()

        ENGINE_STEPS.add(take_backup.function)  # so that it never waits for a step slot
        return BackupRun

    async def _take(self) -> str:
        """Take a backup, and return its name."""
        # ``SERVE`` holds the node's request router. It is unset in a simulation without whole
        # nodes.
        has_node = SERVE.get(None) is not None
        # Only a store that does real I/O blocks. A store in memory does not.
        is_real = any(store.blocks for store in (self._store, *self._blobs))
        if not has_node or (has_mock_clock() and is_real):
            return "skipped in virtual time"  # a test of the app must not write to its real store
        entropy = SystemEntropy()
        sender = RequestSender(OwnNode(), entropy)
        backup = await make_backup(
            sender,
            self._store,
            keep=self._keep,
            entropy=entropy,
            blobs=self._blobs,
            blob_grace=self._blob_grace,
        )
        for each in backup.collected:
            if each.deleted:
                logger.info("deleted %d unreferenced blobs from %s", len(each.deleted), each.where)
        if backup.warning:
            logger.warning("%s: %s", backup.name, backup.warning)
        return backup.name
