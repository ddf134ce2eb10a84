"""Builds the report in which a node tells a group about the queues and schedules of its app."""

from collections.abc import Mapping
from contextlib import suppress

from attrs import evolve

from flowactor.errors import InvalidInput
from flowactor.identity import NodeId
from flowactor.machine.queues.declared import Declaration, DeclareApp
from flowactor.workflow import App
from flowactor.workflow.starting.declared import declares_the_same


def report_of(app: App, node: NodeId, incarnation: str) -> DeclareApp:
    """The report at the current level."""
    name = str(app.name or "app")
    declarations = tuple(evolve(each, app=name) for each in app.declarations)
    return DeclareApp(node, incarnation, app.release, declarations, name, app.is_blank)


def old_report(report: DeclareApp, known: Mapping[str, Declaration]) -> DeclareApp:
    """The report for a group below ``FOLLOWED_DEPLOYS``, whose other nodes may run 0.9.0.

    Those rules compare bytes, and an upgrade must not count as an edit. So an unchanged declaration
    is repeated as the group knows it.
    """
    declarations = tuple(_old_form(each, known.get(each.actor)) for each in report.declarations)
    return evolve(report, declarations=declarations, name="", is_blank=False)


def _old_form(ours: Declaration, known: Declaration | None) -> Declaration:
    with suppress(InvalidInput):
        if known and known.release == ours.release and declares_the_same(known, ours):
            return evolve(known, withdrawn=False)
    # Only periodic Django tasks have a revision.
    return evolve(ours, app="", revision=ours.revision if known and known.revision else "")
