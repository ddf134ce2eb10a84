"""The envelope of a compressed or encrypted payload."""

import secrets
import tracemalloc
import zlib

import cbor2
import pytest

from flowactor.codec.blob_ids import find_blob_ids
from flowactor.codec.payloads.api import encode_arguments, encode_payload
from flowactor.codec.payloads.context_envelope import with_context
from flowactor.codec.records import encode
from flowactor.codec.sealing import HEAD, Sealer, is_sealed, key_id_of, key_ids_in, plain_size
from flowactor.errors import KeyMissing, UnsealError
from flowactor.limits import LEVEL
from flowactor.machine.failures import Failure, Frame
from flowactor.machine.values.input_digests import input_digest
from flowactor.machine.values.sealed_failures import open_failure, seal_failure
from flowactor.security.keys import KeyRing
from tests.codec.sealers import BLOB, RING, sealer

SMALL = cbor2.dumps("SECRET")
LONG = cbor2.dumps("SECRET" * 1000)


@pytest.mark.parametrize("key_id", ["k", "k" * 23, "k" * 24, "k" * 64])
@pytest.mark.parametrize("compress", [False, True])
def test_round_trip(key_id, compress):
    """An envelope is CBOR that shows its key id, plain size and blobs, but not the value."""
    own = sealer(RING.add(key_id, b"2" * 32).use(key_id), compress)
    plain = cbor2.dumps([BLOB, "SECRET" * 1000])
    sealed = own.seal(plain)
    name, first, (shown_id, size, blobs, _) = cbor2.loads(sealed).value
    assert (name, first, shown_id, size) == ("fa.sealed", cbor2.undefined, key_id, len(plain))
    assert list(blobs) == find_blob_ids(sealed) == [BLOB]
    assert (key_id_of(sealed), plain_size(sealed)) == (key_id, len(plain))
    assert key_ids_in(cbor2.dumps([1, sealed, own.seal(SMALL, is_start=True)])) == {key_id}
    assert b"SECRET" not in sealed
    assert (len(sealed) < len(plain)) == compress
    assert own.open(sealed) == plain


def test_salts_differ():
    """Sealing one value many times never gives the same bytes."""
    own = sealer()
    assert len({own.seal(SMALL) for _ in range(200)}) == 200


def test_a_rotation_applies_to_the_next_value():
    """Ciphers that were set up in advance for the old key are not used with the new one."""
    own = sealer()
    before = own.seal(SMALL)
    own.keys.ring = RING.add("k2", b"2" * 32).use("k2")
    after = own.seal(SMALL)
    assert (key_id_of(before), key_id_of(after)) == ("k1", "k2")
    assert own.open(before) == own.open(after) == SMALL


def test_compression_alone():
    """Without keys, only long values that shrink are wrapped, and any sealer opens them."""
    own = sealer(None, compress=True)
    noise = cbor2.dumps(secrets.token_bytes(2000))
    assert [own.seal(each) for each in (b"", SMALL, noise)] == [b"", SMALL, noise]
    assert own.seal(LONG, is_start=True) == LONG
    assert len(own.seal(LONG)) < 200
    assert Sealer().open(own.seal(LONG)) == LONG


def test_repeated_starts():
    """Equal inputs have one digest whatever their key, order and context, and others do not."""

    def digest(own, value, **context):
        data = with_context(encode_arguments([value], {"card": dict[str, int]}, ""), context)
        return input_digest(own.seal(data, is_start=True), LEVEL)

    rotated = sealer(RING.add("k2", b"2" * 32).use("k2"), compress=True)
    first = digest(sealer(), {"a": 1, "b": 2})
    assert first == digest(rotated, {"b": 2, "a": 1}, tenant="acme")
    assert first != digest(rotated, {"a": 1, "b": 3})


@pytest.mark.parametrize("ring", [None, RING], ids=["compressed", "encrypted"])
def test_values_that_look_like_envelopes(ring):
    """A value that holds or imitates an envelope comes back unchanged."""
    own, envelope = sealer(ring, compress=True), sealer().seal(SMALL)
    assert not is_sealed(encode_payload(envelope, bytes, ""))
    for data in (encode_payload(envelope, bytes, ""), envelope, HEAD + b"\xf7\x84"):
        assert own.open(own.seal(data)) == data


@pytest.mark.parametrize(
    ("ring", "advice"),
    [
        (None, "--keys"),
        (KeyRing(b"h" * 32), "not in the key file"),
        (KeyRing(b"h" * 32, {"k1": b"x" * 32}), "a different key with that id"),
    ],
    ids=["no keys", "missing", "different"],
)
def test_missing_key(ring, advice):
    """The error names the key and says what to do."""
    with pytest.raises(KeyMissing, match=f"key k1.*{advice}") as caught:
        sealer(ring).open(sealer().seal(SMALL))
    assert caught.value.key_id == "k1"


def test_damage_is_detected():
    """Changing or cutting an envelope anywhere after its head gives an error, never a value."""
    own = sealer(compress=True)
    sealed = own.seal(cbor2.dumps([BLOB, "SECRET" * 1000]), is_start=True)
    for at in range(len(HEAD) + 2, len(sealed)):
        for damaged in (sealed[:at], sealed[:at] + bytes([sealed[at] ^ 1]) + sealed[at + 1 :]):
            with pytest.raises(UnsealError):
                own.open(damaged)


def test_decompression_is_bounded():
    """A box that expands beyond its declared size is refused before it takes that memory."""
    box = b"\x01" + zlib.compress(bytes(4 << 20), 1)
    bomb = HEAD + b"\xf7\x84\x60\x1a" + (2000).to_bytes(4) + b"\x80\x5a" + len(box).to_bytes(4)
    tracemalloc.start()
    try:
        with pytest.raises(UnsealError, match="damaged"):
            Sealer().open(bomb + box)
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()


def test_failures():
    """A sealed failure shows only its type and retry settings, and opens even as a cause."""
    own = sealer()
    failure = Failure(
        "app.Declined",
        f"SECRET {BLOB}",
        SMALL,
        Failure("builtins.KeyError", "SECRET"),
        ("SECRET",),
        retryable=False,
        traceback=(Frame("a.py", 1, "f", "SECRET"),),
        retry_after_ns=5,
    )
    sealed = seal_failure(failure, own)
    assert b"SECRET" not in encode(sealed)
    assert find_blob_ids(encode(sealed)) == [BLOB]
    assert (sealed.error_type, sealed.retryable, sealed.retry_after_ns) == (
        "app.Declined",
        False,
        5,
    )
    assert seal_failure(sealed, own) is sealed
    timeout = Failure("Timeout", "too slow", cause=sealed)
    for stored in (timeout, seal_failure(timeout, own)):
        assert encode(open_failure(stored, own).cause) == encode(failure)
    assert seal_failure(failure, sealer(None, compress=True)) is failure
