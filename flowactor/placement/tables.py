"""Converts the topology to and from rows, for the store and for SQL queries.

The state in memory is small, so all its rows are generated each time, and those that differ from
the last write are stored. Lists of ids are stored as text such as ``1-3 7``.

The rows are a stored format, and their values are positional: ``TABLES``, each ``_..._values``
function and its ``_..._from_row`` must agree on the order of the columns.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from typing import Any, Final

import attrs

from flowactor.codec import records
from flowactor.errors import StorageRefused
from flowactor.identity import GroupId, NodeId, Slot
from flowactor.limits import SCHEMA_VERSION
from flowactor.machine.clients.sessions import SESSION_REPLIES, SESSIONS
from flowactor.placement.settings import Settings
from flowactor.placement.state import (
    GroupMembers,
    GroupRecord,
    GroupReport,
    GroupState,
    Liveness,
    NodeRecord,
    NodeState,
    SlotMove,
    Topology,
)
from flowactor.placement.terms import MoveId, MovePhase, Pin
from flowactor.ports import RowReader, Table

META_KEY: Final = ("management",)
_PROMISE_SECRET_KEY: Final = ("promises",)
_LATER_SETTINGS: Final = ("failures", "new_group_after_seconds")
"""Older versions do not know these settings, so they have no row while they have their default."""

Row = tuple[str, tuple[Any, ...], tuple[Any, ...]]
"""Table, key columns, value columns."""

TABLES: Final[tuple[Table, ...]] = (
    Table(
        "meta",
        (("name", "TEXT"),),
        (
            ("schema", "INTEGER"),
            ("clock_ns", "INTEGER"),
            ("last_node", "INTEGER"),
            ("last_group", "INTEGER"),
            ("last_move", "INTEGER"),
            ("slots_version", "INTEGER"),
            ("feature_level", "INTEGER"),
        ),
    ),
    Table("settings", (("name", "TEXT"),), (("value", "INTEGER"),)),
    Table(
        "nodes",
        (("node", "INTEGER"),),
        (
            ("disk", "TEXT"),
            ("address", "TEXT"),
            ("state", "TEXT"),
            ("liveness", "TEXT"),
            ("liveness_epoch", "INTEGER"),
            ("suspected_ns", "INTEGER"),
            ("announcements", "INTEGER"),
            ("incarnation", "TEXT"),
            ("feature_level", "INTEGER"),
            ("pin", "TEXT"),
            ("voter", "INTEGER"),
        ),
    ),
    Table("node_labels", (("node", "INTEGER"), ("name", "TEXT")), (("value", "TEXT"),)),
    Table(
        "execution_groups",
        (("group_id", "INTEGER"),),
        (
            ("state", "TEXT"),
            ("members", "TEXT"),
            ("founders", "TEXT"),
            ("dismissed", "TEXT"),
            ("version", "INTEGER"),
            ("kept", "INTEGER"),
            ("placed", "INTEGER"),
            ("first", "INTEGER"),
        ),
    ),
    Table("group_metadata", (("group_id", "INTEGER"), ("name", "TEXT")), (("value", "TEXT"),)),
    Table(
        "reports",
        (("group_id", "INTEGER"),),
        (
            ("term", "INTEGER"),
            ("log_index", "INTEGER"),
            ("configuration_index", "INTEGER"),
            ("version", "INTEGER"),
            ("voters", "TEXT"),
            ("learners", "TEXT"),
            ("runs", "INTEGER"),
            ("bytes", "INTEGER"),
        ),
    ),
    Table(
        "slots",
        (("first", "INTEGER"),),
        (("last", "INTEGER"), ("group_id", "INTEGER"), ("version", "INTEGER")),
    ),
    Table(
        "moves",
        (("move", "INTEGER"),),
        (
            ("source", "INTEGER"),
            ("target", "INTEGER"),
            ("slots", "TEXT"),
            ("phase", "TEXT"),
            ("started_ns", "INTEGER"),
        ),
    ),
    Table("restores", (("number", "INTEGER"),), (("cluster", "TEXT"), ("time_ns", "INTEGER"))),
    Table("newcomers", (("machine", "INTEGER"),), (("joined_ns", "INTEGER"),)),
    Table("secrets", (("name", "TEXT"),), (("value", "TEXT"),)),
    Table("node_fields", (("node", "INTEGER"),), (("fields", "BLOB"),)),
    SESSIONS,
    SESSION_REPLIES,
)


def rows_of(topology: Topology, clock_ns: int) -> Iterator[Row]:
    """Yield all rows of the state, except the rows of sessions and archived nodes."""
    yield (
        "meta",
        META_KEY,
        (
            SCHEMA_VERSION,
            clock_ns,
            topology.last_node,
            topology.last_group,
            topology.last_move,
            topology.slots_version,
            topology.feature_level,
        ),
    )
    for name, value in sorted(attrs.asdict(topology.settings).items()):
        if name not in _LATER_SETTINGS or value != getattr(Settings(), name):
            yield ("settings", (name,), (int(value),))
    for node in topology.nodes_in_order():
        yield from rows_of_node(node)
    for group in topology.groups_in_order():
        yield ("execution_groups", (group.id,), _group_values(group))
    for group in topology.groups_in_order():
        for name, value in group.metadata:
            yield ("group_metadata", (group.id, name), (value,))
    for _, report in sorted(topology.reports.items()):
        yield ("reports", (report.group,), _report_values(report))
    for first, *values in _slot_ranges(topology):
        yield ("slots", (first,), tuple(values))
    for move in topology.moves_in_order():
        yield ("moves", (move.id,), _move_values(move))
    for number, restore in enumerate(topology.restores):
        yield ("restores", (number,), restore)
    for machine, joined_ns in sorted(topology.newcomers.items()):
        yield ("newcomers", (machine,), (joined_ns,))
    if topology.promise_secret:
        yield ("secrets", _PROMISE_SECRET_KEY, (topology.promise_secret,))
    for node_id, fields in sorted(topology.fields.items()):
        yield ("node_fields", (node_id,), (records.encode(fields),))


def rows_of_node(node: NodeRecord) -> Iterator[Row]:
    """Yield the rows of one node."""
    yield ("nodes", (node.id,), _node_values(node))
    for name, value in node.labels:
        yield ("node_labels", (node.id, name), (value,))


class NodeRows:
    """Reads the records of nodes from the store (``node_records.StoredNodes``)."""

    def __init__(self, rows: RowReader) -> None:
        self._rows: Final = rows

    def get(self, node: NodeId) -> NodeRecord | None:
        # The id may come from a peer's hello, and SQLite's integers have 64 bits.
        values = self._rows.get("nodes", (node,)) if 0 < node < 2**63 else None
        if values is None:
            return None
        return _node_from_row((node, *values), _read_pairs(self._rows, "node_labels", node))

    def __iter__(self) -> Iterator[NodeRecord]:
        labels = defaultdict[int, list[tuple[str, str]]](list)
        for node, name, value in self._rows.scan("node_labels"):
            labels[node].append((name, value))
        for row in self._rows.scan("nodes"):
            yield _node_from_row(row, tuple(labels.get(row[0], ())))


def read_clock_ns(rows: RowReader) -> int:
    """Return the log time in the rows."""
    _schema, clock_ns, *_ = _read_meta(rows)
    return clock_ns


def _read_meta(rows: RowReader) -> Sequence[int]:
    """Return the values of the ``meta`` row, or their initial values if nothing is stored yet."""
    # The clock and the four counters begin at 0, and the feature level at 1.
    meta = rows.get("meta", META_KEY) or (SCHEMA_VERSION, 0, 0, 0, 0, 0, 1)
    if meta[0] != SCHEMA_VERSION:
        raise StorageRefused(
            f"the state has schema {meta[0]}, but this version supports {SCHEMA_VERSION}"
        )
    return meta


def read_topology(rows: RowReader) -> Topology:
    """Return the state from the rows of ``rows_of``; an empty state if there are none.

    Raises:
        StorageRefused: the rows have a schema that this version does not know.
    """
    _, _, last_node, last_group, last_move, slots_version, feature_level = _read_meta(rows)
    topology = Topology(
        settings=_read_settings(rows),
        last_node=last_node,
        last_group=last_group,
        last_move=last_move,
        slots_version=slots_version,
        feature_level=feature_level,
        restores=tuple((cluster, time_ns) for _, cluster, time_ns in rows.scan("restores")),
        newcomers={NodeId(machine): joined_ns for machine, joined_ns in rows.scan("newcomers")},
        fields={NodeId(node): records.decode(data) for node, data in rows.scan("node_fields")},
    )
    if secret := rows.get("secrets", _PROMISE_SECRET_KEY):
        (topology.promise_secret,) = secret
    for node in NodeRows(rows):
        topology.nodes[node.id] = node
    for row in rows.scan("execution_groups"):
        group = _group_from_row(row, _read_pairs(rows, "group_metadata", row[0]))
        topology.groups[group.id] = group
    for row in rows.scan("reports"):
        report = _report_from_row(row)
        topology.reports[report.group] = report
    for row in rows.scan("moves"):
        move = _move_from_row(row)
        topology.moves[move.id] = move
    for first, last, owner, version in rows.scan("slots"):
        for slot in range(first, last + 1):
            topology.slots[slot] = GroupId(owner)
            topology.slot_versions[slot] = version
    return topology


def _slot_ranges(topology: Topology) -> Iterator[tuple[int, int, GroupId, int]]:
    """Yield ranges of adjacent slots with the same group and version: (first, last, group,
    version).
    """
    first = 0
    for version, same_version in groupby(topology.slot_versions):
        end = first + len(list(same_version))
        for owner, same_owner in groupby(topology.slots[first:end]):
            last = first + len(list(same_owner)) - 1
            yield first, last, owner, version
            first = last + 1


def _read_settings(rows: RowReader) -> Settings:
    """Read the settings. All are stored as integers, so each gets the type of its default."""
    stored = dict(rows.scan("settings"))
    known = Settings()
    kinds = {field.name: type(getattr(known, field.name)) for field in attrs.fields(Settings)}
    return Settings(**{name: kinds[name](value) for name, value in stored.items()})


def _read_pairs(rows: RowReader, table: str, key: int) -> tuple[tuple[str, str], ...]:
    return tuple((name, value) for _, name, value in rows.scan(table, (key,)))


def _node_values(node: NodeRecord) -> tuple[Any, ...]:
    return (
        node.disk,
        node.address,
        node.state.value,
        node.liveness.value,
        node.liveness_epoch,
        node.suspected_ns,
        node.announcements,
        node.incarnation,
        node.feature_level,
        node.pin.value,
        int(node.voter),
    )


def _node_from_row(row: tuple[Any, ...], labels: tuple[tuple[str, str], ...]) -> NodeRecord:
    node, disk, address, state, liveness, epoch, suspected_ns, announcements = row[:8]
    incarnation, feature_level, pin, voter = row[8:]
    return NodeRecord(
        NodeId(node),
        disk,
        address,
        NodeState(state),
        Liveness(liveness),
        epoch,
        suspected_ns,
        announcements,
        incarnation,
        feature_level,
        Pin(pin),
        bool(voter),
        labels,
    )


def _group_values(group: GroupRecord) -> tuple[Any, ...]:
    return (
        group.state.value,
        _pack(group.members),
        _pack(group.founders),
        _pack(group.dismissed),
        group.version,
        int(group.kept),
        int(group.placed),
        int(group.first),
    )


def _group_from_row(row: tuple[Any, ...], metadata: tuple[tuple[str, str], ...]) -> GroupRecord:
    group, state, members, founders, dismissed, version, kept, placed, first = row
    return GroupRecord(
        GroupId(group),
        _nodes(members),
        _nodes(founders),
        GroupState(state),
        _nodes(dismissed),
        version,
        kept=bool(kept),
        placed=bool(placed),
        first=bool(first),
        metadata=metadata,
    )


def _report_values(report: GroupReport) -> tuple[Any, ...]:
    return (
        report.term,
        report.index,
        report.configuration_index,
        report.version,
        _pack(report.configuration.voters),
        _pack(report.configuration.learners),
        report.runs,
        report.bytes,
    )


def _report_from_row(row: tuple[Any, ...]) -> GroupReport:
    group, term, index, configuration_index, version, voters, learners, runs, size = row
    members = GroupMembers(_nodes(voters), _nodes(learners))
    return GroupReport(
        GroupId(group), term, index, configuration_index, version, members, runs, size
    )


def _move_values(move: SlotMove) -> tuple[Any, ...]:
    return (move.source, move.target, _pack(move.slots), move.phase.value, move.started_ns)


def _move_from_row(row: tuple[Any, ...]) -> SlotMove:
    move, source, target, slots, phase, started_ns = row
    return SlotMove(
        MoveId(move),
        GroupId(source),
        GroupId(target),
        tuple(Slot(slot) for slot in _unpack(slots)),
        MovePhase(phase),
        started_ns,
    )


def _pack(numbers: Iterable[int]) -> str:
    """Format sorted numbers as ranges: ``1-3 7``."""
    ranges: list[tuple[int, int]] = []
    for number in numbers:
        if ranges and ranges[-1][1] == number - 1:
            ranges[-1] = (ranges[-1][0], number)
        else:
            ranges.append((number, number))
    return " ".join(f"{low}" if low == high else f"{low}-{high}" for low, high in ranges)


def _unpack(text: str) -> Iterator[int]:
    for part in text.split():
        low, _, high = part.partition("-")
        yield from range(int(low), int(high or low) + 1)


def _nodes(text: str) -> tuple[NodeId, ...]:
    return tuple(NodeId(number) for number in _unpack(text))
