"""Runs are found by their attributes, and by searches in text."""

from datetime import UTC, datetime, timedelta

import pytest

import flowactor as fa
from flowactor.client.search import parse_terms, term_of
from flowactor.machine.retention.attributes import check_attributes, encode_attributes
from tests.features.search.workflows import Parcel, app

NOW = datetime(2026, 3, 1, tzinfo=UTC)


@pytest.fixture
def flowactor_app():
    return app


@pytest.mark.long
@pytest.mark.simulated(seeds=2)
async def test_every_node_reads_what_was_acknowledged(simulated_cluster):
    """Through changes, a crash of the owner, and the end of the run."""
    c, client = simulated_cluster, simulated_cluster.client
    given = {"tenant": "a b", "items": 3, "kilos": 2.0, "rush": True, "due": NOW, "note": ""}
    run = client.get_handle("parcel")
    await run.update(Parcel.label, "new", start=fa.call(Parcel.run, "wait", attributes=given))
    await client.start(Parcel.run, attributes={"tenant": "other", "items": 3})
    for node in c.nodes:
        other = await c.client_of(node)
        await run.update(Parcel.label, f"at {node}")
        assert await other.select(attributes={"stage": f"at {node}", **given}).count() == 1
        assert await other.select(attributes={"stage": f"at {node - 1}"}).count() == 0
    c.crash(c.owner(run))
    await run.update(Parcel.label, None)
    with pytest.raises(fa.FlowactorError, match="set_attributes"):
        await run.query(Parcel.meddle)
    await run.terminate()
    terms = "status=closed tenant='a b' items=3 kilos=2 rush=true due=2026-03-01T00:00:00Z"
    (found,) = [each async for each in client.search(terms, now=NOW)]
    assert repr(sorted(found.attributes.items())) == repr(sorted(given.items()))
    flooded = await client.start(Parcel.run, "wait")
    with pytest.raises(fa.UpdateFailed, match="32 are allowed"):
        await flooded.update(Parcel.flood)
    await flooded.terminate()


@pytest.mark.parametrize(
    "given",
    [
        *({"a": value} for value in ([1], None, float("inf"), "é" * 129, "\ud800")),
        {"a": NOW.replace(tzinfo=None)},
        {"a b": 1},
        {1: 1},
        {f"a{number}": 1 for number in range(33)},
        ["a"],
    ],
)
def test_bad_attributes_are_refused(given):
    """In the caller's process."""
    with pytest.raises(fa.InvalidInput, match="attribute"):
        encode_attributes(given)


@pytest.mark.parametrize("value", ["", "x1", "ione", "t2026"])
def test_the_node_checks_attributes_again(value):
    """Every later list would have to decode them."""
    with pytest.raises(fa.InvalidInput):
        check_attributes((("a", value),))


def test_terms_become_arguments_of_select():
    """An attribute may have the name of a term."""
    text = f"type=A,B status=open since=2h closed_before=2026-03-01 {term_of('status', 'x y')}"
    assert parse_terms(text, NOW) == {
        "type": ["A", "B"],
        "status": ["running", "parked"],
        "started_since": NOW - timedelta(hours=2),
        "closed_before": NOW,
        "attributes": {"status": "x y"},
    }


@pytest.mark.parametrize(
    "text",
    ["acme", "a=1 a=2", "a='", "id_prefix=", "a!=3", "since=2", "since=9999999w", "version=0"],
)
def test_bad_terms_are_refused(text):
    """None of them may select more runs than were meant."""
    with pytest.raises(fa.InvalidInput):
        parse_terms(text, NOW)
