"""Checks that requests with the same idempotency key take effect only once (I62).

All acknowledged requests with the same key and id had the same arguments, and all such starts got
the same run. Only one such cancellation had an effect.
"""

import json
from collections.abc import Iterable

from attrs import frozen

from flowactor.machine.values.fingerprints import fingerprint_of
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Cancel, Signal, Start, Update

Keyed = Start | Signal | Update


@frozen
class ObservedKey:
    """An acknowledged request with an idempotency key. ``run_id`` is the answer to a start."""

    act: Keyed
    run_id: str = ""


@frozen
class ObservedCancellation:
    """A cancellation with an idempotency key that has changed a run."""

    act: Cancel


def fingerprint_of_act(act: Keyed) -> bytes:
    """The fingerprint that the HTTP API would send along with the key."""
    return fingerprint_of(json.dumps(list(act.arguments)))


def check_keys(calls: Iterable[object]) -> None:
    """Check the requests with keys among the calls of all clients.

    Raises:
        CheckFailed: I62.
    """
    firsts: dict[tuple[type, str, str], ObservedKey] = {}
    cancelled: set[tuple[str, str]] = set()
    for call in calls:
        if isinstance(call, ObservedCancellation):
            if (name := (call.act.id, call.act.idempotency_key)) in cancelled:
                raise CheckFailed("I62", f"the key {name[1]!r} of {name[0]!r} cancelled two runs")
            cancelled.add(name)
        if not isinstance(call, ObservedKey):
            continue
        act = call.act
        first = firsts.setdefault((type(act), act.id, act.idempotency_key), call)
        where = f"the key {act.idempotency_key!r} of {act.id!r}"
        if first.act.arguments != act.arguments:
            raise CheckFailed(
                "I62", f"{where} was accepted for {first.act.arguments} and for {act.arguments}"
            )
        if first.run_id != call.run_id:
            raise CheckFailed("I62", f"{where} started the runs {first.run_id} and {call.run_id}")
