"""Encrypts the declarations of schedules, which contain the arguments of their calls.

A node reports its app with encrypted schedules, and reports it again when it switches keys. The
group also keeps the declarations in force, which may stem from an earlier deploy, or from before it
had keys. The leader encrypts these again with its own key, so that they keep no old key needed.

A revision is a hash of the arguments, which would let a reader of the log confirm a guess. So it is
keyed too, with the key that never rotates.
"""

from typing import Final

from attrs import evolve

from flowactor.codec.sealing import Sealer, key_id_of
from flowactor.errors import UnsealError
from flowactor.identity import SCHEDULE_TYPE
from flowactor.machine.queues.declarations import Declarations, Reseal
from flowactor.machine.queues.declared import Declaration, DeclareApp
from flowactor.machine.values.fingerprints import stored_form
from flowactor.security.keys import KeyRing

_PREFIX: Final = f"{SCHEDULE_TYPE}/"
_KEYED: Final = "keyed "
"""The beginning of a keyed revision."""
_RESEAL_BYTES_MAX: Final = 256 * 1024
"""One operation takes no further declarations once it has this size."""


class SealedSchedules:
    """The encrypted declarations of one node in one group. ``app`` has their plain form."""

    def __init__(self, sealer: Sealer, app: DeclareApp) -> None:
        self._sealer: Final = sealer
        self._plain: Final = app
        # Sealing twice gives different bytes, but the report must be compared with the stored one.
        self._sealed = ("", app)
        # The stored arguments that this key ring cannot open.
        self._unreadable: tuple[KeyRing | None, set[bytes]] = (None, set())

    @property
    def app(self) -> DeclareApp:
        """The node's report, encrypted with the key that is in use."""
        key_id = self._sealer.key_in_use
        if self._sealed[0] != key_id:
            declarations = tuple(
                self._sealed_form(each, each.arguments) if _is_schedule(each) else each
                for each in self._plain.declarations
            )
            self._sealed = (key_id, evolve(self._plain, declarations=declarations))
        return self._sealed[1]

    def outdated(self, declarations: Declarations) -> list[Declaration]:
        """The schedules in force that are not stored with the key in use, and can be opened."""
        if (ring := self._sealer.ring) is None:
            return []
        if self._unreadable[0] is not ring:
            self._unreadable = (ring, set())
        key_id = self._sealer.key_in_use
        return [
            each
            for each in declarations.known.values()
            if _is_schedule(each)
            and key_id_of(each.arguments) != key_id
            and each.arguments not in self._unreadable[1]
        ]

    def reseal(self, declarations: Declarations) -> Reseal | None:
        """Return the operation that replaces the first ``outdated`` schedules, if there are any."""
        changes = []
        size = 0
        for each in sorted(self.outdated(declarations), key=lambda each: each.actor):
            try:
                sealed = self._sealed_form(each, self._sealer.open(each.arguments))
            except UnsealError:
                self._unreadable[1].add(each.arguments)
                continue
            changes.append((each.actor, Reseal.digest(each), sealed.arguments, sealed.revision))
            if (size := size + len(sealed.arguments)) >= _RESEAL_BYTES_MAX:
                break
        return Reseal(tuple(changes)) if changes else None

    def _sealed_form(self, declaration: Declaration, plain: bytes) -> Declaration:
        """The declaration as it is stored with the key in use. ``plain`` is its open arguments."""
        revision = declaration.revision
        if revision and self._sealer.encrypts and not revision.startswith(_KEYED):
            revision = _KEYED + stored_form(revision.encode(), self._sealer.ring).hex()
        return evolve(declaration, arguments=self._stored(plain), revision=revision)

    def _stored(self, arguments: bytes) -> bytes:
        """Without a key in use, they are not even compressed."""
        return self._sealer.seal(arguments) if self._sealer.encrypts else arguments


def _is_schedule(declaration: Declaration) -> bool:
    return declaration.actor.startswith(_PREFIX)
