"""Checks that a key ring can decrypt the values in a backup."""

from collections.abc import Iterable, Iterator

from flowactor.backups.cells import cells_with
from flowactor.backups.manifest import Backup
from flowactor.backups.parts import read_part
from flowactor.codec.sealing import HEAD, Sealer, envelopes_in
from flowactor.errors import UnsealError
from flowactor.security.keys import KeyRing, Keys
from flowactor.stores import Store


def check_keys(store: Store, backups: Iterable[Backup], ring: KeyRing) -> None:
    """Decrypt one value for each key that the backups need. This blocks.

    Raises:
        UnsealError: a key is missing, or the ring has a different key with its id.
    """
    sealer = Sealer(Keys(ring))
    checked: set[tuple[str, bytes]] = set()
    for backup in backups:
        for data in _stored_data(store, backup):
            for key_id, fingerprint, envelope in envelopes_in(data):
                if (key_id, fingerprint) in checked:
                    continue
                try:
                    sealer.open(envelope)
                except UnsealError as error:
                    raise type(error)(f"in the backup {backup.name}, {error}", key_id) from None
                checked.add((key_id, fingerprint))


def _stored_data(store: Store, backup: Backup) -> Iterator[bytes]:
    if backup.keys == ():
        return
    for copy in backup.groups:
        for part in copy.entries:  # a part has only whole entries
            yield read_part(store, backup.name, part)
        yield from cells_with(HEAD, store, backup.name, copy)
