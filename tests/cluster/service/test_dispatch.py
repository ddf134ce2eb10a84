"""A request that is only partly added to flowactor fails at import or here, with advice."""

from typing import get_args

import pytest
from attrs import frozen

from flowactor.cluster.api.type_rights import check_has_rule
from flowactor.cluster.service import runs
from flowactor.cluster.service.context import check_complete, handler_table
from flowactor.cluster.service.dispatch import HANDLERS
from flowactor.limits import LEVEL
from flowactor.machine.requests import CONTROLS
from flowactor.protocol.requests import Body, ClusterRequest, GetResult
from flowactor.protocol.validation import check_request_class
from flowactor.security import Role


@frozen
class AddNote:
    needs = Role.OPERATOR
    level = LEVEL

    workflow_id: str
    run_id: str
    note: str


async def add_note(context, request, body: AddNote):
    return await context.change(request, body)


GROUP_REQUESTS = set(get_args(Body)) - set(get_args(ClusterRequest))


def test_a_handler_answers_every_class_in_its_annotation():
    """A new member of ``RunControl`` therefore needs no handler of its own."""
    assert handler_table(runs.control) == dict.fromkeys(CONTROLS, runs.control)


def test_a_request_needs_a_handler_and_a_handler_needs_a_request():
    """The error names the request and the place where something is missing."""
    with pytest.raises(AssertionError, match="no handler for AddNote: add one to here"):
        check_complete(HANDLERS, GROUP_REQUESTS | {AddNote}, "here")
    with pytest.raises(AssertionError, match=r"handles AddNote, .* protocol/requests\.py"):
        check_complete(HANDLERS | handler_table(add_note), GROUP_REQUESTS, "here")


def test_a_request_has_only_one_handler():
    """A second handler does not silently replace the first."""

    async def other(context, request, body: GetResult | AddNote):
        return await add_note(context, request, body)

    with pytest.raises(AssertionError, match="GetResult has two handlers"):
        handler_table(runs.result, other)


def test_a_request_declares_its_role_and_has_limited_fields():
    """Each omission is reported."""

    @frozen
    class NoRole:
        level = LEVEL

    @frozen
    class Unlimited(AddNote):
        tags: frozenset[str]

    for cls in (AddNote, *get_args(Body)):
        check_request_class(cls)
    for cls, advice in ((NoRole, "needs = "), (Unlimited, r"\.tags")):
        with pytest.raises(AssertionError, match=advice):
            check_request_class(cls)


def test_a_request_without_a_run_needs_a_rule_for_limited_accounts():
    """A request about one run is checked against that run's type without further code."""

    @frozen
    class ListNotes:
        needs = Role.READER

    check_has_rule(AddNote)
    with pytest.raises(AssertionError, match=r"type_rights\.py whether ListNotes"):
        check_has_rule(ListNotes)
