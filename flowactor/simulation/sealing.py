"""Encryption and compression in a simulation: the settings of a scenario, and each machine's keys.

A machine's keys stand for its key file, so they outlive its processes and its disk.

A rotation can reach one node late, so that this node cannot read new values for a while. The
checkers have all keys, and decrypt the values that they compare.
"""

from functools import partial
from typing import Final, TypeVar

from attrs import field, frozen

from flowactor._support.conversions import to_seconds
from flowactor.codec.sealing import Sealer
from flowactor.errors import ConfigurationError
from flowactor.limits import NANOSECONDS
from flowactor.machine.values.record_values import converted_rows
from flowactor.machine.values.sealed_records import opened, opening
from flowactor.security.keys import KEY_BYTES, KeyRing, Keys
from flowactor.simulation.coverage import Coverage
from flowactor.simulation.event_queue import EventQueue
from flowactor.simulation.runtime.random_streams import stream

T = TypeVar("T")


@frozen
class Rotation:
    """The nodes switch to a new key at ``at``. The node ``late`` does not get that key, nor any
    later one, before ``until``. With ``late=0``, all nodes get it in time.
    """

    at: float = field(converter=to_seconds)
    late: int = 0
    until: float = field(default=0.0, converter=to_seconds)


@frozen
class Sealing:
    """The encryption and compression settings of a scenario's nodes. It also turns on the checker
    ``secrecy``.

    Attributes:
        encrypt: the nodes have keys. Without them, the checker only counts the markers it finds.
        compress: the nodes compress large values.
        rotations: changes of the key.
    """

    encrypt: bool = True
    compress: bool = False
    rotations: tuple[Rotation, ...] = ()

    def __attrs_post_init__(self) -> None:
        if self.rotations and not self.encrypt:
            raise ConfigurationError("keys can only be rotated with encrypt=True")


class ClusterKeys:
    """The keys of all machines in one run.

    Args:
        sealing: the settings of the scenario.
        seed: decides the keys.

    Attributes:
        sealing: as passed in.
        compress: whether the nodes compress.
        opener: has every key, for the checkers.
    """

    def __init__(self, sealing: Sealing | None = None, seed: int = 0) -> None:
        self.sealing: Final = sealing
        self._sealing: Final = sealing or Sealing(encrypt=False)
        self._rng: Final = stream(seed, "keys")
        self._newest: Final = Keys(KeyRing(self._rng.randbytes(KEY_BYTES)))
        self._machines: Final[dict[int, Keys]] = {}
        # The rotations whose late node is still waiting for its key.
        self._late: Final[list[Rotation]] = []
        self.compress: Final = self._sealing.compress
        self.opener: Final = Sealer(self._newest if self._sealing.encrypt else None)
        self._add_key()

    def opened(self, record: T) -> T:
        """A stored record, or a tuple of them, with plain values."""
        return opened(record, self.opener)

    def opened_rows(self, rows: tuple[tuple[bytes, bytes], ...]) -> tuple[tuple[bytes, bytes], ...]:
        """The rows of a keyed actor, with plain values."""
        return converted_rows(rows, opening(self.opener))

    def of(self, machine: int) -> Keys | None:
        """The keys of a machine, or None if the scenario has no encryption."""
        if not self._sealing.encrypt:
            return None
        return self._machines.setdefault(machine, Keys(self._newest.ring))

    def schedule(self, events: EventQueue, last: float, coverage: Coverage) -> None:
        """Schedule the rotations. Every machine has all keys by the time ``last``."""
        for rotation in self._sealing.rotations:
            if rotation.at < last:
                until = min(max(rotation.until, rotation.at), last)
                events.at(
                    round(rotation.at * NANOSECONDS), partial(self._rotate, rotation, coverage)
                )
                # The extra nanosecond puts this after the rotation even if ``until`` equals ``at``.
                events.at(round(until * NANOSECONDS) + 1, partial(self._catch_up, rotation))

    def _rotate(self, rotation: Rotation, coverage: Coverage) -> None:
        # Create the late machine's keys now, or its first call of ``of`` would get the new key.
        self.of(rotation.late)
        self._late.append(rotation)
        self._add_key()
        coverage["key rotated"] += 1

    def _catch_up(self, rotation: Rotation) -> None:
        self._late.remove(rotation)
        self._distribute()

    def _add_key(self) -> None:
        ring = self._newest.ring
        key_id = f"k{len(ring.secrets) + 1}"
        self._newest.ring = ring.add(key_id, self._rng.randbytes(KEY_BYTES)).use(key_id)
        self._distribute()

    def _distribute(self) -> None:
        late = {rotation.late for rotation in self._late}
        for machine, keys in self._machines.items():
            if machine not in late:
                keys.ring = self._newest.ring
