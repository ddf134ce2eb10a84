"""Keeps the result ids of periodic tasks below 64 characters, as Django promises.

A result's id is normally the workflow id of its run. A scheduled run has the id ``NAME@TIME``,
which can be longer. Its result then gets ``PREFIX~HASH@TIME``, where the prefix begins the name.

**Why not shorter names.** A renamed schedule would lose its pause, and during a deploy both
schedules would start a run for the same time.
"""

import hashlib
import re
from collections.abc import Iterator, Mapping
from typing import Final

from flowactor.ext.django import conf
from flowactor.ext.django.clients import get_client
from flowactor.tasks.adapters import name_of

_LENGTH_MAX: Final = 63
_PREFIX_LENGTH: Final = 24
_HASH_LENGTH: Final = 12
_TIME: Final = r"@\d{4}-\d\d-\d\dT.*"
_SHORTENED: Final = re.compile(rf"(.{{{_PREFIX_LENGTH}}})~[0-9a-f]{{{_HASH_LENGTH}}}({_TIME})")


def result_id_of(workflow_id: str) -> str:
    """Return the id under which Django knows a run. An id that a caller has chosen is kept."""
    if len(workflow_id) <= _LENGTH_MAX or not (time := re.search(_TIME, workflow_id)):
        return workflow_id
    digest = hashlib.sha256(workflow_id.encode()).hexdigest()[:_HASH_LENGTH]
    return f"{workflow_id[:_PREFIX_LENGTH]}~{digest}{time[0]}"[:_LENGTH_MAX]


def workflow_id_of(result_id: str) -> str:
    """The inverse of ``result_id_of``. It may have to ask the cluster."""
    if shortened := _SHORTENED.fullmatch(result_id):
        for workflow_id in _candidates(*shortened.groups()):
            if result_id_of(workflow_id) == result_id:
                return workflow_id
    return result_id


def _candidates(prefix: str, time: str) -> Iterator[str]:
    """Try the schedules in the settings first. Other runs need a search."""
    for path, given in conf.load().tasks.schedules():
        if isinstance(given, Mapping):
            yield f"{name_of(path, given)}{time}"
    for run in get_client().select(id_prefix=prefix):
        yield run.workflow_id
