"""``keys``: creates, rotates and distributes the keys that encrypt stored values.

A ``KeyRing`` is the content of a key file. ``change_ring`` passes it to a function and stores the
result. That function gets None if the file does not exist, so ``ring or read_ring(file)`` raises
the usual error for a missing file.
"""

import shlex
from collections.abc import Callable
from pathlib import Path
from typing import BinaryIO

import click

from flowactor.cli.exit_codes import Exit
from flowactor.cli.options import call_to_exit, json_option
from flowactor.cli.output import Output
from flowactor.client.connection.system import SystemEntropy
from flowactor.errors import ConfigurationError
from flowactor.security.key_file import FILE_BYTES_MAX, change_ring, parse_ring, read_ring
from flowactor.security.keys import KEY_BYTES, KeyRing, fingerprint

file_argument = click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
id_argument = click.argument("key_id", metavar="ID")


@click.group(
    epilog="""\b
Example:
  flowactor keys add keys.json k2
  ssh node2 flowactor keys import keys.json < keys.json
  flowactor keys use keys.json k2
"""
)
def keys() -> None:
    """Create and rotate the keys that encrypt stored values.

    These commands change a key file on this machine. A node that was started with --keys notices
    the change within a second. All nodes need the same keys, so create a key only once and import
    it on the other machines. Back up the file: without a key, its values are lost.
    """


def _new_secret() -> bytes:
    return bytes.fromhex(SystemEntropy().token_hex(KEY_BYTES))


def _run(as_json: bool, file: Path, body: Callable[[], KeyRing], hint: str = "") -> None:
    """Print the ring that ``body`` returns, without its secrets."""
    output = Output(as_json)

    def run() -> Exit:
        ring = body()
        prints = {key_id: fingerprint(secret).hex() for key_id, secret in ring.secrets.items()}
        if output.as_json:
            listed = [{"id": key_id, "fingerprint": each} for key_id, each in prints.items()]
            output.document({"file": str(file), "in_use": ring.active, "keys": listed})
            return Exit.OK
        rows = [(k, each, "yes" if k == ring.active else "no") for k, each in prints.items()]
        output.table("", ("key", "fingerprint", "in use"), rows)
        if ring.active is None:
            output.text("No key is in use yet, so nodes store new values unencrypted.")
        if hint:
            output.text(hint)
        return Exit.OK

    call_to_exit(run, output)


@keys.command()
@file_argument
@id_argument
@json_option
def add(file: Path, key_id: str, as_json: bool) -> None:
    """Generate a random key with the name ID, and add it to FILE.

    Creates FILE if it does not exist. The new key encrypts nothing until you run 'keys use'.
    """

    def change(ring: KeyRing | None) -> KeyRing:
        # A new ring also needs an HMAC key, which is its first argument and never changes.
        return (ring or KeyRing(_new_secret())).add(key_id, _new_secret())

    hint = (
        "Back up the file, and copy it to any other nodes with `flowactor keys import`. Then run"
        f" `flowactor keys use {shlex.quote(str(file))} {key_id}`."
    )
    _run(as_json, file, lambda: change_ring(file, change), hint)


@keys.command()
@file_argument
@id_argument
@json_option
def use(file: Path, key_id: str, as_json: bool) -> None:
    """Encrypt new values with the key ID.

    First check with 'flowactor status' that every node has this key. Values that are already stored
    keep their key.
    """
    _run(as_json, file, lambda: change_ring(file, lambda r: (r or read_ring(file)).use(key_id)))


@keys.command("list")
@file_argument
@json_option
def list_keys(file: Path, as_json: bool) -> None:
    """List the keys in FILE, without their secrets.

    Two keys with the same id and different fingerprints are different keys.
    """
    _run(as_json, file, lambda: read_ring(file))


@keys.command("import")
@file_argument
@click.argument("source", type=click.File("rb"), default="-")
@click.option(
    "--foreign", is_flag=True, help="SOURCE belongs to another cluster, whose runs you import."
)
@json_option
def import_keys(file: Path, source: BinaryIO, foreign: bool, as_json: bool) -> None:
    """Add the keys of another key file to FILE.

    Reads SOURCE, or by default stdin, so that you can send the keys through ssh. It never replaces
    or removes a key, and does not change which key is in use. If FILE does not exist, it becomes a
    copy of SOURCE that only its owner can read.
    """

    def body() -> KeyRing:
        if source.isatty():
            raise ConfigurationError("name the key file to import, or redirect it to stdin with <")
        given = parse_ring(source.read(FILE_BYTES_MAX), "the input")
        return change_ring(file, lambda ring: _merged(ring or given, given, foreign=foreign))

    _run(as_json, file, body)


def _merged(ring: KeyRing, given: KeyRing, *, foreign: bool) -> KeyRing:
    # The HMAC key is generated when a file is created, so only copies of one file share it.
    if ring.hmac_key != given.hmac_key and not foreign:
        raise ConfigurationError(
            "the two key files were created separately, but all nodes of a cluster need copies of"
            " one file. If this file has never been used, delete it and import again. To read runs"
            " of another cluster, add --foreign"
        )
    for key_id, secret in given.secrets.items():
        ring = ring.add(key_id, secret)
    return ring


@keys.command()
@file_argument
@id_argument
@click.option("--yes", is_flag=True, help="Confirm that no stored value needs this key.")
@json_option
def remove(file: Path, key_id: str, yes: bool, as_json: bool) -> None:
    """Delete the key ID from FILE.

    Values that it has encrypted can no longer be read. A key is needed as long as 'backup list'
    shows it for a new backup, or for an older one that you keep.
    """

    def change(ring: KeyRing | None) -> KeyRing:
        changed = (ring or read_ring(file)).remove(key_id)
        if not yes:
            raise ConfigurationError(
                f"without the key {key_id}, the values that it has encrypted cannot be read. Take a"
                " backup and check that `flowactor backup list` does not show this key, then repeat"
                " the command with --yes"
            )
        return changed

    _run(as_json, file, lambda: change_ring(file, change))
