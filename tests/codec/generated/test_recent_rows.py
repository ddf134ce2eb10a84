"""Remembered query results give exactly what the codec gives without them."""

from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import StrEnum
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowactor.codec.generated import recent_rows
from flowactor.codec.generated.common import CAN_FIND_TREES
from flowactor.codec.payloads import api as payloads
from flowactor.errors import InvalidInput
from flowactor.limits import RECENT_ROWS_BYTES_MAX

NEEDS_TREES = pytest.mark.skipif(not CAN_FIND_TREES, reason="this Python decodes each table once")


class Key(StrEnum):
    ID = "id"


CELLS = [
    *(1, 1.0, True, 0.0, -0.0, float("nan"), None, "1", b"1", 2**70, Key.ID, [1], {"a": 1}),
    *(Decimal("1.0"), Decimal("1.00"), Decimal("NaN"), UUID(int=1), date(2024, 1, 1)),
    datetime(2024, 1, 1, 12, tzinfo=UTC),
    datetime(2024, 1, 1, 13, tzinfo=timezone(timedelta(hours=1))),
    datetime(2024, 1, 1, 13, tzinfo=ZoneInfo("Europe/Berlin")),
]
EDITS = {
    "nothing": lambda rows, cell: None,
    "set a cell": lambda rows, cell: rows[3].update(id=cell),
    "add a column": lambda rows, cell: rows[3].update(more=cell),
    "reorder keys": lambda rows, cell: rows[3].update(id=rows[3].pop("id", 0)),
    "rename the last key": lambda rows, cell: rows[3].update(other=rows[3].popitem()[1]),
    "an equal key": lambda rows, cell: rows.insert(0, {Key.ID: 0} | rows.pop(0)),
    "swap rows": lambda rows, cell: rows.reverse(),
    "add an empty row": lambda rows, cell: rows.append({}),
    "repeat a row": lambda rows, cell: rows.append(rows[0]),
    "change inside a cell": lambda rows, cell: [
        each.append(2) for each in rows[3].values() if type(each) is list
    ],
}


def query(count=40):
    return [{"id": number, "title": f"Green tea, box {number} " * 4} for number in range(count)]


def passed(rows, hint):
    hints = {"name": str, "rows": hint, "more": Any}
    data = payloads.encode_arguments(("a", rows, [1]), hints, "call", compact=True)
    name, received, more = payloads.decode_arguments(data, hints, 3, "call")
    assert (name, more) == ("a", [1])
    return data, received


def returned(rows, hint):
    data = payloads.encode_payload(rows, hint, "result")
    return data, payloads.decode_payload(data, hint, "result")


def without_memory(function, rows, hint):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(recent_rows, "ROWS_MIN", 10**9)
        patch.setattr(recent_rows, "BYTES_MIN", 10**9)
        return function(rows, hint)


@given(
    st.sampled_from([list[dict], Any, list]),
    st.lists(
        st.tuples(
            st.sampled_from([*EDITS]),
            st.sampled_from(CELLS),
            st.sampled_from([passed, returned]),
            st.booleans(),
        ),
        min_size=3,
        max_size=8,
    ),
)
def test_bytes_and_values_are_those_of_the_codec(hint, actions):
    """Whatever either side changes between calls, remembered rows make no difference."""
    rows = query()
    for edit, cell, function, continues_with_copy in actions:
        EDITS[edit](rows, [1] if cell == [1] else cell)
        data, received = function(rows, hint)
        expected_data, expected = without_memory(function, rows, hint)
        assert (data, repr(received)) == (expected_data, repr(expected))
        assert len({*map(id, received)} - {*map(id, rows)}) == len(rows)
        if continues_with_copy:
            rows = received
        else:
            received[3].clear()


@pytest.mark.parametrize("edit", EDITS)
@pytest.mark.parametrize("cell", [True, 1.0, -0.0, Decimal("1.00"), [1]], ids=repr)
def test_each_edit_between_two_calls_is_noticed(edit, cell):
    """Also if the new cell is equal to the old one."""
    rows = query()
    rows[3]["id"] = [1] if cell == [1] else 1 if cell else 0.0
    passed(rows, list[dict])
    EDITS[edit](rows, cell)
    assert repr(passed(rows, list[dict])) == repr(without_memory(passed, rows, list[dict]))


@pytest.mark.parametrize(
    "rows",
    [
        query(),
        [row | {"price": Decimal("4.50"), "day": date(2024, 1, 1)} for row in query()],
        [tuple(row.values()) for row in query()],
    ],
    ids=["atoms", "decimals", "tuples"],
)
def test_rows_are_decoded_once_for_several_steps(rows):
    """The steps get equal rows that share their cells."""
    first, second = passed(rows, Any)[1], passed(rows, Any)[1]
    title = "title" if type(rows[0]) is dict else 1
    assert first == second == rows
    assert first is not second
    assert first[0][title] is second[0][title]


@NEEDS_TREES
def test_many_runs_can_take_turns():
    """Each of 32 runs passes its own rows to four steps, and no table displaces another."""
    results = [returned(query(100), list[dict])[1] for _ in range(32)]
    tables = [*recent_rows._BY_CELLS.values()][-32:]
    for rows in results * 4:
        assert passed(rows, list[dict])[1][0]["title"] is rows[0]["title"]
    assert [*recent_rows._BY_CELLS.values()][-32:] == tables


@NEEDS_TREES
def test_steps_that_start_together_all_get_copies():
    """``gather`` encodes the same rows several times before any step decodes them."""
    rows, hints = query(), {"rows": list[dict]}
    calls = [payloads.encode_arguments((rows,), hints, "call", compact=True) for _ in range(4)]
    for data in calls:
        (received,) = payloads.decode_arguments(data, hints, 1, "call")
        assert received[0] is not rows[0]
        assert received[0]["title"] is rows[0]["title"]
    assert not recent_rows.take(calls[0])


def test_a_nan_is_never_shared():
    """Rows with a NaN are unequal after a replay, so they must be unequal before it too."""
    rows = [row | {"weight": float("nan")} for row in query()]
    assert returned(rows, list[dict])[1] != returned(rows, list[dict])[1]


def test_another_hint_is_still_checked():
    """Remembered rows are not handed to a reader that expects something else."""
    data = payloads.encode_payload(query(), list[dict], "result")
    with pytest.raises(InvalidInput, match=r"\$\[0\]"):
        payloads.decode_payload(data, list[int], "result")


def test_old_rows_are_forgotten():
    """The memory is bounded, also for payloads that another process decodes."""
    results = [query(4000 + number) for number in range(15)]
    for rows in results:
        payloads.encode_payload(rows, list[dict], "result")
    sizes = [len(table.data) for table in recent_rows._BY_CELLS.values()]
    assert RECENT_ROWS_BYTES_MAX / 2 < sum(sizes) <= RECENT_ROWS_BYTES_MAX
    assert sum(map(len, recent_rows._BY_PAYLOAD)) <= RECENT_ROWS_BYTES_MAX
