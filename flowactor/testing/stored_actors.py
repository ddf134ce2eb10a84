"""Tells whether new code can read what a keyed actor has stored."""

from collections.abc import Sequence

from flowactor.client import Client
from flowactor.client.connection.request_sender import expect
from flowactor.codec import records
from flowactor.errors import InvalidInput
from flowactor.machine.actors.rows import PAST_ALL, REMINDER, StatePage
from flowactor.protocol.calls import ActorRowsPage, ReadActorRows
from flowactor.protocol.run_views import RunView
from flowactor.testing.replay import Replayed, Verdict
from flowactor.workflow import App, RunInfo
from flowactor.workflow.keyed.definition import ActorDefinition
from flowactor.workflow.keyed.message import read_all
from flowactor.workflow.keyed.rows import StateRows


def check_actor(app: App, run: RunView, rows: Sequence[tuple[bytes, bytes]]) -> Replayed:
    """Read all attributes, entries and reminders of an actor with the types of ``app``."""
    definition = app.get(run.workflow_type, run.version)
    assert isinstance(definition, ActorDefinition)
    info = RunInfo(run.workflow_id, run.run_id, run.workflow_type, run.version, run.started_ns)
    whole = StatePage(tuple(rows))
    try:
        read_all(definition, info, StateRows(lambda _: whole, whole))
        for reminder in (records.decode(row) for key, row in rows if key.startswith(REMINDER)):
            if handler := definition.signals.get(reminder.name):
                handler.signature.decode(reminder.arguments)
    except InvalidInput as error:
        return Replayed("", Verdict.MISMATCH, info, problem=str(error))
    return Replayed("", Verdict.OK, info)


async def rows_of(client: Client, run: RunView) -> Sequence[tuple[bytes, bytes]]:
    """Read the stored state of an active or idle actor."""
    rows, start = list[tuple[bytes, bytes]](), b""
    while start < PAST_ALL:
        body = ReadActorRows(run.workflow_id, run.run_id, start)
        page = expect(await client._sender.read(body), ActorRowsPage)  # noqa: SLF001  # no public API
        rows += page.rows
        start = page.end
    return rows
