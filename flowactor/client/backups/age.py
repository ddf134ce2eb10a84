"""The time of a cluster's newest backup, from which nodes report the backup's age.

It is a cluster variable, so it survives restarts and failovers. The variable has the same name as
the actor of the backup schedule, which keeps both in one group.
"""

from contextlib import suppress
from typing import Final

from flowactor.backups.manifest import Backup
from flowactor.client.cluster_variable import ClusterVariable
from flowactor.client.connection.request_sender import RequestSender
from flowactor.codec.payloads import api as payloads
from flowactor.errors import InvalidInput
from flowactor.identity import BACKUP_SCHEDULE, SCHEDULE_TYPE
from flowactor.machine import Machine

_NAME: Final = f"{SCHEDULE_TYPE}/{BACKUP_SCHEDULE}"


async def record_backup(sender: RequestSender, backup: Backup) -> None:
    """Tell the cluster that a backup of it is complete."""
    await ClusterVariable(sender, _NAME, int).update(lambda known: max(known or 0, backup.time_ns))


def unprotected_since_ns(machine: Machine) -> int | None:
    """Return the time of the newest backup or, before the first one, the time when backups were
    scheduled. None if there is neither, or if another group knows the answer.
    """
    if (value := machine.variable(_NAME).value) is not None:
        with suppress(InvalidInput):  # any operator can overwrite a variable
            return int(payloads.decode_payload(value, int, "the time of the newest backup"))
    schedule = machine.find(_NAME, "")
    return None if schedule is None else schedule.started_ns
