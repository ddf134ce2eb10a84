"""Ranges, parents, error types and flags in a state file, compared with a plain filter."""

import operator
from collections import Counter
from datetime import UTC, datetime, timedelta, timezone
from random import Random

import pytest
from attrs import evolve

import flowactor as fa
from flowactor.client.ranges import encode_conditions
from flowactor.cluster.service.listing import check_selection
from flowactor.codec import records
from flowactor.machine import TABLES
from flowactor.machine.failures import Failure
from flowactor.machine.messages.kinds import Address
from flowactor.machine.retention.attributes import encode_attributes
from flowactor.machine.retention.index import phase_of
from flowactor.machine.state import RunState
from flowactor.ports import RowWrite
from flowactor.protocol.selection import Bound, Criteria, SelectRuns
from tests.cluster.service.stored_runs import OLDER_TABLES, ask, opened, row_of, shorten, write

SLOTS = RowWrite("slots", (0,), (1023, "served", 0, 0))
NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)
MICROSECOND = timedelta(microseconds=1)
PARENTS = ("p", "é" * 12, "p" * 300)
"""Their lengths take zero, one and two extra bytes in CBOR."""
ERRORS = ("shop.Declined", "bank.Declined", "shop.NotDeclined")
VALUES = {
    "nine": 9,
    "ten": 10,
    "small": -2.5e-7,
    "odd": 2**53 + 1,
    "digits": "10",
    "word": "pear",
    "weight": "12 kg",
    "flag": True,
    "noon": NOON,
    "later": NOON + MICROSECOND,
    "date": "2026-03-01",
    "offset": "2026-03-02T01:00:00+14:00",
    "old": datetime(1999, 1, 1, tzinfo=UTC),
}


def rows_of(run, attributes):
    place = (run.workflow_type, phase_of(run.status), run.started_ns)
    yield row_of(run)
    for name, value in encode_attributes(attributes):
        yield RowWrite("attributes", (run.run_id, name), (value[1:], *place))


@pytest.fixture(scope="module")
def values(tmp_path_factory):
    with opened(tmp_path_factory.mktemp("values")) as store:
        write(store, [SLOTS, row_of(RunState("none", "none", "A", 1, b"", 1, 0))])
        for name, value in VALUES.items():
            write(store, [*rows_of(RunState(name, name, "A", 1, b"", 1, 0), {"v": value})])
        yield store


@pytest.mark.parametrize(
    ("bounds", "wanted"),
    [
        ({"gt": 9}, "ten digits odd"),
        ({"ge": 9, "lt": 10}, "nine"),
        ({"le": 0.5}, "small"),
        ({"gt": 2**53}, "odd"),
        ({"ge": "p"}, "word flag"),
        ({"gt": "10", "lt": "13"}, "weight"),
        ({"gt": NOON}, "later"),
        ({"ge": NOON.astimezone(timezone(timedelta(hours=-9)))}, "noon later"),
        ({"lt": NOON + MICROSECOND}, "noon date offset old"),
        ({"gt": NOON - timedelta(hours=2), "lt": NOON}, "offset"),
        ({"le": datetime.max.replace(tzinfo=UTC)}, "noon later date offset old"),
        ({"ge": datetime.min.replace(tzinfo=UTC)}, "noon later date offset old"),
    ],
)
def test_the_bounds_decide_how_values_are_compared(values, bounds, wanted):
    """Numbers and times match only their own kind, and a missing attribute never matches."""
    criteria = Criteria(bounds=encode_conditions({"v": fa.Range(**bounds)})[1])
    assert {run.workflow_id for run in ask(values, criteria, 50).runs} == {*wanted.split()}


@pytest.mark.parametrize(
    "fields",
    [
        {"bounds": (Bound("a", "!=", "i1"),)},
        {"bounds": (Bound("a", ">", "btrue"),)},
        {"bounds": (Bound("a", ">", ""),)},
        {"bounds": (Bound("a", ">", "i1"), Bound("a", "<", "sx"))},
        {"bounds": (Bound("a", ">", "i1"),) * 65},
    ],
)
def test_the_node_checks_the_criteria_again(fields):
    """It does not rely on the client's checks."""
    with pytest.raises(fa.InvalidInput):
        check_selection(SelectRuns(Criteria(**fields), 1, 1))


def draw_run(random, number):
    """A run, its rows, and what a search can know about it."""
    status = random.choice([fa.RunStatus.RUNNING, fa.RunStatus.COMPLETED, fa.RunStatus.FAILED])
    name, version = random.choice("ab") + random.choice("xyz"), random.choice([0, 1, 2])
    run = RunState(name, f"{number:03}", random.choice("AB"), version, b"", random.randint(1, 9), 0)
    run.status, run.closed_ns = status, 0 if status.is_open else random.randint(1, 9)
    facts = {
        "attributes": {"n": random.randrange(20), "half": number % 2},
        "parent": random.choice([*PARENTS, ""]),
        "error": random.choice(ERRORS) if status is fa.RunStatus.FAILED else "",
        "paused": status.is_open and random.random() < 0.5,
        "failing": status.is_open and random.random() < 0.5,
    }
    if random.random() < 0.2:
        facts["attributes"]["parent"] = random.choice(["p", "q"])
    run.failure = Failure(facts["error"], "no") if facts["error"] else None
    rows = [*rows_of(run, facts["attributes"])]
    if facts["parent"]:
        parent = records.encode(Address(facts["parent"], "1", ((), "child", 0)))
        rows.append(RowWrite("relations", (run.slot, run.run_id), (0, 0, 0, 0, parent)))
    if facts["paused"]:
        rows.append(RowWrite("holds", (run.run_id, "pause"), (b"",)))
    if facts["failing"]:
        rows.append(RowWrite("failed_counts", (run.run_id, ""), (b"",)))
    return run, facts, rows


def draw_criteria(random):
    def maybe(*values):
        return random.choice(values) if random.random() < 0.25 else None

    ranges = maybe({"n": fa.Range(ge=3)}, {"n": fa.Range(gt=4, le=12), "half": 1}, {"half": 0})
    attributes, bounds = encode_conditions(ranges)
    parent = maybe(*PARENTS, "p") or ""
    return Criteria(
        failing=bool(maybe(True, False)),
        id_prefix=maybe("a", "ax") or "",
        started_since_ns=maybe(3) or 0,
        closed_before_ns=maybe(7) or 0,
        attributes=attributes,
        bounds=bounds,
        paused=maybe(True, False),
        parent=parent,
        error_type=maybe("Declined", "shop.Declined") or "",
        actors=maybe(True, False),
    )


def matches(c, run, facts):
    attributes, parent = facts["attributes"], facts["parent"]
    compare = {">": operator.gt, ">=": operator.ge, "<=": operator.le}
    return (
        run.workflow_id.startswith(c.id_prefix)
        and run.started_ns >= c.started_since_ns
        and (not c.closed_before_ns or 0 < run.closed_ns < c.closed_before_ns)
        and {*c.attributes} <= {*encode_attributes(attributes)}
        and all(compare[b.operator](attributes[b.name], int(b.value[1:])) for b in c.bounds)
        and c.parent in ("", parent)
        and c.error_type in ("", facts["error"], facts["error"].partition(".")[2])
        and c.paused in (None, facts["paused"])
        and (facts["failing"] or not c.failing)
        and c.actors in (None, run.version == 0)
    )


@pytest.mark.long
def test_every_plan_agrees_with_a_plain_filter(tmp_path, monkeypatch):
    """Also for runs that a version without the indexes wrote, before and after they existed."""
    random, runs = Random(1), []
    released = [
        evolve(table, tallies=(("type", "status"),)) if table.name == "runs" else table
        for table in OLDER_TABLES
    ]
    for tables in (released, TABLES, released):
        with opened(tmp_path, tables) as store:
            runs += [draw_run(random, len(runs) + number) for number in range(50)]
            write(store, [SLOTS, *(row for _, _, rows in runs[-50:] for row in rows)])
            write(store, [RowWrite(row.table, row.key, None) for row in runs[-50][2]])
            runs[-50] = (runs[-50][0], None, [])
    with opened(tmp_path) as store:
        assert not store.select("SELECT 1 FROM sqlite_schema WHERE name = 'runs_per_type_status'")
        children = sum(bool(facts and facts["parent"]) for _, facts, _ in runs)
        assert store.select("SELECT count(*) FROM parents") == [(children,)]
        for _ in range(120):
            shorten(monkeypatch, random.choice([0, 0, 4, 1000]))
            c, count_max = draw_criteria(random), random.choice([0, 5, 1000, 1000])
            wanted = sorted(
                (r for r, facts, _ in runs if facts and matches(c, r, facts)), key=c.order
            )
            page, size = None, max(2, len(wanted) // 4)
            for start in range(0, len(wanted) + 1, size):
                page = ask(store, c, size, page and page.runs[-1], count_max)
                assert [r.run_id for r in page.runs] == [r.run_id for r in wanted[start:][:size]], c
            counts = Counter((run.workflow_type, run.status.value) for run in wanted)
            for found in (page, ask(store, c, 0, None, count_max)):
                if found.is_exact:
                    assert {(name, status): n for name, status, n in found.counts} == counts, c
                else:
                    assert found.total == count_max < len(wanted), c
