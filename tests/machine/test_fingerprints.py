"""Fingerprints of JSON, and the idempotency keys of starts."""

from flowactor.limits import LEVEL, MESSAGE_ID_SECONDS
from flowactor.machine.level import RaiseLevel
from flowactor.machine.operations import OpenSession
from flowactor.machine.requests import StartRun, UpdateRun
from flowactor.machine.start_policy import IfTaken, StartPolicy
from flowactor.machine.values.fingerprints import (
    KEY_REUSED,
    contradict,
    fingerprint_of,
    stored_form,
)
from flowactor.security.keys import KeyRing


def test_only_the_values_of_json_count():
    """The command line's form equals the HTTP API's, and a number keeps all its digits."""
    named = fingerprint_of('{"b": {"y": 1, "x": 2}, "a": 0.5}')
    assert named == fingerprint_of('[0.5,{"x":2,"y":1}]', ["a", "b", "c"])
    texts = ["[1]", "[true]", '["1"]', "[1.0]", '["1.0"]', "[1.00000000000000000001]"]
    assert len(set(map(fingerprint_of, texts))) == len(texts)


def test_encryption_hides_a_fingerprint():
    """A retry is not refused only because the cluster has got its keys meanwhile."""
    ring = KeyRing(b"1" * 32, {"k": b"2" * 32}, "k")
    plain, keyed = stored_form(b"a", None), stored_form(b"a", ring)
    assert plain[1:] != keyed[1:]
    assert not contradict(plain, keyed)
    assert contradict(keyed, stored_form(b"b", ring))


def test_keys_survive_restarts_and_expire(group):
    """A pending update refuses another one too, unless its JSON or its arguments are equal."""
    group.apply(RaiseLevel(LEVEL, "test"))
    group.announce(1, ("T", 1))

    def start(run_id, fingerprint):
        options = {"policy": StartPolicy(IfTaken.REPLACE), "fingerprint": fingerprint, "key": "k"}
        return group.ask(StartRun("w", run_id, "T", 1, b"", 1, **options))

    assert [start(run_id, b"pa").run_id for run_id in "12"] == ["1", "1"]
    assert start("3", b"pb") == KEY_REUSED
    first, other = stored_form(b"a", None), stored_form(b"b", None)
    sent = ((b"\x01", first), (b"\x02", first), (b"\x01", b""), (b"\x02", other))
    replies = [group.ask(UpdateRun("w", "", "k", "pay", x, fingerprint=y)) for x, y in sent]
    assert [reply == KEY_REUSED for reply in replies] == [False, False, False, True]
    group.apply(at=MESSAGE_ID_SECONDS)
    group.apply(OpenSession("s"))
    assert start("4", b"pb").run_id == "4"
