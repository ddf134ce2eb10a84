"""Finds out whether a row in an outbox would reach the cluster that the option ``connect`` names.

Usually the database has the answer (see ``outbox.readers``). Otherwise this process asks the
cluster to run its relay once, and looks whether that has renewed the lease in this database.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from attrs import define
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, Error, connections

import flowactor as fa
from flowactor.ext import outbox, system
from flowactor.ext.django import conf
from flowactor.ext.django.tables import Tables
from flowactor.ext.outbox import readers
from flowactor.ext.outbox.lease import Lease

_TRUST_SECONDS: Final = 5
"""For how long a process relies on a positive answer before it reads the evidence again."""
_ASK_SECONDS: Final = 10
"""The pause between two questions to the cluster, so that they slow few requests."""


@define
class _Knowledge:
    """What this process has learned about the outbox of one database.

    Attributes:
        trusted_at: when the evidence last showed that the cluster reads it.
        asked_at: when the cluster was last asked.
        cluster: the cluster that answered, in the form of ``Lease.holder``, or an empty string.
        lease: the lease before that question.
    """

    trusted_at: float = 0.0
    asked_at: float = 0.0
    cluster: str = ""
    lease: Lease | None = None


_KNOWN: Final[dict[tuple[str, ...], _Knowledge]] = {}


def relay_name(alias: str) -> str:
    """The name of the step that delivers the outbox of a database, and of its schedule."""
    return "django_outbox" if alias == DEFAULT_DB_ALIAS else f"django_outbox_{alias}"


def route_to(alias: str) -> str:
    """The route that the settings name now. An application may switch the name for each tenant."""
    return readers.route_of(conf.load().connect, str(connections[alias].settings_dict["NAME"]))


def is_known_as_unread(alias: str) -> bool:
    """True if the database shows that the project's cluster does not read its outbox."""
    with suppress(Error, ImproperlyConfigured):  # the tables may be missing
        return _evidence(alias).is_unread
    return False


def reaches_cluster(alias: str, connect: Callable[[], "fa.sync.Client"], seconds: float) -> bool:
    """True if the project's cluster reads this outbox, or is expected to after an outage.

    Args:
        alias: the database. It must not be in a transaction.
        connect: returns a client whose requests give up after ``seconds``.
        seconds: how long to wait for the relay.

    Raises:
        Error: the database cannot be read.
    """
    settings = connections[alias].settings_dict
    key = (alias, route_to(alias), str(settings["HOST"]), str(settings["PORT"]))
    known = _KNOWN.setdefault(key, _Knowledge())
    if 0 <= system.now() - known.trusted_at < _TRUST_SECONDS:
        return True
    evidence = _evidence(alias)
    is_undecided = not (evidence.is_read or _is_confirmed(known, evidence))
    if is_undecided and not 0 <= evidence.now - known.asked_at < _ASK_SECONDS:
        known.asked_at = evidence.now
        with suppress(fa.FlowactorError):  # the evidence decides, as far as it goes
            _ask(connect(), alias, known, evidence, seconds)
        evidence = _evidence(alias)
    if not evidence.is_read:
        if not known.cluster:
            return evidence.fits_an_outage
        if not _is_confirmed(known, evidence):
            return _may_take_over(known.cluster, evidence)
        _note(alias, known.cluster)
    known.trusted_at = evidence.now
    return True


def _evidence(alias: str) -> readers.Evidence:
    return readers.read(Tables(alias), route_to(alias), system.now())


def _is_confirmed(known: _Knowledge, evidence: readers.Evidence) -> bool:
    """True if the cluster that answered has renewed the lease since. Its id alone proves nothing,
    because a tenant's database may be a copy that includes the lease.
    """
    lease = evidence.lease
    return lease is not None and lease.holder == known.cluster and lease != known.lease


def _may_take_over(cluster: str, evidence: readers.Evidence) -> bool:
    """True if the cluster was restored from a backup of the holder, and the holder has stopped. New
    rows must then follow those that the cluster is about to deliver again.
    """
    lease = evidence.lease
    if lease is None or evidence.is_held or lease.holder == cluster:
        return False
    return cluster.startswith(f"{lease.origin}/")


def _ask(
    client: "fa.sync.Client",
    alias: str,
    known: _Knowledge,
    evidence: readers.Evidence,
    seconds: float,
) -> None:
    """Identify the cluster, and have its relay look at the lease, unless that would be useless."""
    view = client.cluster.view()
    cluster = Lease(view.origin, view.cluster, evidence.now).holder
    if cluster == known.cluster:  # its schedule has run the relay since the last question
        return
    known.cluster, known.lease = cluster, evidence.lease
    if evidence.lease is None or evidence.lease.holder == cluster:
        with suppress(fa.NotFound, fa.UnknownWorkflowType):
            if client.schedules.describe(relay_name(alias)).paused:
                return  # no row may be delivered now, so the answer has to wait
            client.start(outbox.relay_call(relay_name(alias))).wait(seconds)
    evidence = _evidence(alias)
    if not (_is_confirmed(known, evidence) or _may_take_over(cluster, evidence)):
        _note(alias, readers.ELSEWHERE)


def _note(alias: str, cluster: str) -> None:
    with suppress(Error):  # another process has been faster, or SQLite is locked
        readers.note(Tables(alias), route_to(alias), cluster, system.now())
