"""Finds the interrupted runs in data directories of version 0.9.0 and earlier."""

import re
from collections.abc import Sequence
from contextlib import suppress

from flowactor import sync
from flowactor.errors import NotFound
from flowactor.identity import ACTOR_VERSION
from flowactor.protocol.run_views import RunView


def default_ids(client: sync.Client) -> list[str]:
    """The ids that ``fa.run`` has derived from arguments. Versions up to 0.3 did not list them."""
    types = {run.workflow_id: run.workflow_type for run in client.select(actors=False)}
    return [
        workflow_id
        for workflow_id, name in types.items()
        if re.fullmatch(re.escape(name[:200]) + "-[0-9a-f]{16}", workflow_id)
    ]


def callers_of(client: sync.Client, runs: Sequence[RunView], own_id: str) -> dict[str, str]:
    """For the workflow id of each open run, the id of the interrupted call to which it belongs.

    Several calls may have left open runs, so each belongs to its oldest ancestor. Actors have no
    parent. They belong to any call other than ``own_id``, or else to none.
    """
    roots = {run.workflow_id: _root_of(client, run.workflow_id) for run in runs}
    calls = {x: root.workflow_id for x, root in roots.items() if root.version != ACTOR_VERSION}
    other_call = min(set(calls.values()) - {own_id}, default="")
    return {workflow_id: calls.get(workflow_id, other_call) for workflow_id in roots}


def _root_of(client: sync.Client, workflow_id: str) -> RunView:
    run = client.get_handle(workflow_id).describe()
    seen = {"", workflow_id}
    with suppress(NotFound):  # the parent has been deleted
        while (parent := run.family.parent) not in seen:
            seen.add(parent)
            run = client.get_handle(parent).describe()
    return run
