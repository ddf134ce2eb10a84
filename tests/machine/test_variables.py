"""Stand-alone replicated variables."""

from flowactor.levels import LASTING_VERSIONS
from flowactor.machine import VariableChanged, VariableState
from flowactor.machine.entries import ClientOperation
from flowactor.machine.level import RaiseLevel
from flowactor.machine.replies import Done, Written
from flowactor.machine.requests import CompareAndSetVariable, WriteVariable


def test_a_variable_is_created_and_set(group):
    """42, then 100: versions start at 1 and the last value is kept, before and after a flush."""
    assert group.ask(WriteVariable("v", b"42")) == Written(1)
    assert group.ask(WriteVariable("v", b"100")) == Written(2)
    assert group.machine.variable("v") == VariableState(b"100", 2)
    group.flush()
    assert group.machine.variable("v") == VariableState(b"100", 2)


def test_an_update_is_a_compare_and_set(group):
    """50 plus 10 by compare-and-set gives 60. A second writer with the old version is rejected."""
    group.ask(WriteVariable("v", b"50"))
    assert group.ask(CompareAndSetVariable("v", 1, b"60")) == Written(2)
    refused = group.ask(CompareAndSetVariable("v", 1, b"70"))
    assert refused.code == "VersionMismatch"
    assert "version 2" in refused.message
    assert group.machine.variable("v").value == b"60"


def test_compare_and_set_can_create_a_variable_once(group):
    """Expecting version 0 succeeds once."""
    assert group.ask(CompareAndSetVariable("v", 0, b"1")) == Written(1)
    assert group.ask(CompareAndSetVariable("v", 0, b"2")).code == "VersionMismatch"
    assert group.ask(CompareAndSetVariable("", 0, b"2")).code == "InvalidInput"


def test_a_deleted_variable_does_not_exist(group):
    """Deleting succeeds once, also for a stored variable; then it can be created again."""
    group.ask(WriteVariable("v", b"1"))
    group.flush()
    assert group.ask(WriteVariable("v", None)) == Done()
    assert group.ask(WriteVariable("v", None)) == Done(changed=False)
    assert group.machine.variable("v") == VariableState(None, 0)
    group.flush()
    assert group.machine.variable("v") == VariableState(None, 0)
    assert group.ask(CompareAndSetVariable("v", 0, b"2")) == Written(1)


def test_key_values(group):
    """15 keys, two deleted: 13 remain with their values, whenever rows are taken."""
    for number in range(15):
        group.ask(WriteVariable(f"key{number}", f"value{number}".encode()))
        if number == 10:
            group.flush()
    for name in ("key5", "key10"):
        group.ask(WriteVariable(name, None))
    group.flush()
    rows = {name: value for _, name, value, _ in group.rows.scan("variables")}
    assert len(rows) == 13
    assert rows["key0"] == b"value0"
    assert rows["key14"] == b"value14"
    assert not rows.keys() & {"key5", "key10"}


def test_each_changed_variable_gives_one_notice_per_entry(group):
    """Several writes in one entry give one notice with the last version. A deletion is version
    0.
    """
    applied = group.apply(
        ClientOperation("s", 1, 1, WriteVariable("v", b"1")),
        ClientOperation("s", 2, 1, WriteVariable("v", b"2")),
        ClientOperation("s", 3, 1, WriteVariable("u", b"1")),
        ClientOperation("s", 4, 1, WriteVariable("u", None)),
    )
    assert applied.notices == (VariableChanged("v", 2), VariableChanged("u", 0))


def test_versions_in_memory_are_bounded(monkeypatch, group):
    """If there are more variables than the cache can hold, it is cleared at a flush, and versions
    continue.
    """
    monkeypatch.setattr(
        "flowactor.machine.clients.cluster_variables.VARIABLE_VERSIONS_CACHED_MAX", 9
    )
    for number in range(10):
        group.ask(WriteVariable(f"v{number}", b"1"))
    group.flush()
    assert group.machine._variables._versions == {}
    assert group.ask(WriteVariable("v0", b"2")) == Written(2)
    assert group.machine.variable("v0") == VariableState(b"2", 2)


def test_no_version_is_used_twice(group):
    """A compare-and-set from before a delete fails after the variable is written again."""
    group.apply(RaiseLevel(LASTING_VERSIONS, "test"))
    for version in (1, 2, 3):
        assert group.ask(CompareAndSetVariable("v", 0, b"1")) == Written(version)
        assert group.ask(CompareAndSetVariable("v", version - 1, b"2")).code == "VersionMismatch"
        assert group.ask(WriteVariable("v", None)) == Done()
        if version == 2:
            group.flush()
        assert group.machine.variable("v") == VariableState(None, 0)
        assert group.ask(WriteVariable("v", None)) == Done(changed=False)
        assert group.ask(CompareAndSetVariable("v", version, b"2")).code == "VersionMismatch"
