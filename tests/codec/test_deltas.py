"""Values that are sealed as deltas against earlier ones."""

import tracemalloc
from random import Random

import pytest

from flowactor.codec.blob_ids import find_blob_ids
from flowactor.codec.deltas import DEPTH_MAX, apply_delta, base_number, make_delta
from flowactor.codec.sealing import HEAD, envelopes_in, key_id_of, plain_size
from flowactor.errors import KeyMissing, UnsealError
from flowactor.limits import OPERATION_BYTES_MAX, PAYLOAD_BYTES_MAX
from tests.codec.sealers import BLOB, RING, sealer

FIRST = Random(1).randbytes(5000)
SECOND = FIRST + b"SECRET" + BLOB.encode()
RINGS = pytest.mark.parametrize("ring", [None, RING], ids=["plain", "encrypted"])


def test_every_version_needs_few_deltas():
    """Each version has an earlier base, or is stored whole, so that chains stay short."""
    depths = [0]
    while (base := base_number(len(depths))) is not None:
        depths.append(depths[base] + 1)
    assert (len(depths), max(depths)) == (8**5, DEPTH_MAX)


def test_a_delta_of_the_largest_value_is_small():
    """All of a base of 4 MiB is searched, not only its end."""
    base = Random(1).randbytes(PAYLOAD_BYTES_MAX - 3)
    delta = make_delta(b"new" + base, base)
    assert len(delta) < 2000
    assert apply_delta(delta, base, PAYLOAD_BYTES_MAX) == b"new" + base


@pytest.mark.parametrize("size", [-1, 100, OPERATION_BYTES_MAX + 1])
def test_the_size_is_bounded_before_decompressing(size):
    """A delta that holds much more than it declares is refused without taking that memory."""
    bomb = make_delta(bytes(2 * OPERATION_BYTES_MAX), b"")
    tracemalloc.start()
    try:
        with pytest.raises(ValueError, match="hold a value of"):
            apply_delta(bomb, b"", size)
        assert tracemalloc.get_traced_memory()[1] < 100_000
    finally:
        tracemalloc.stop()


@RINGS
def test_growing_values_come_back(ring):
    """Each version opens on another node, and adds little to the bytes of its base."""
    writer, rng, value = sealer(ring), Random(2), FIRST
    stored, added = writer.seal(value), 0
    for _ in range(80):
        value += rng.randbytes(100)
        before = stored
        stored, base_length = writer.seal_as_delta(value, before)
        assert stored[-base_length:] == before[-base_length:]
        assert sealer(ring).open(stored) == writer.open(stored) == value
        assert plain_size(stored) == len(value)
        added += len(stored) - base_length
    assert added < 4 * 80 * 100


def test_an_encrypted_delta_shows_only_its_key_and_blobs():
    """Backups can check its key and find its blobs without the base."""
    own = sealer()
    stored, base_length = own.seal_as_delta(SECOND, own.seal(FIRST))
    assert b"SECRET" not in stored
    assert find_blob_ids(stored[:-base_length]) == [BLOB]
    [(key_id, _, envelope)] = envelopes_in(stored[:-base_length])
    own.check(envelope)
    assert key_id == key_id_of(stored) == "k1"
    own.keys.ring = RING.add("k2", b"2" * 32).use("k2").remove("k1")
    with pytest.raises(KeyMissing):
        own.open(stored)


def test_a_delta_has_the_key_of_its_base():
    """New values do not depend on an old key or on plain values, nor plain ones on a key."""
    rotated = sealer(RING.add("k2", b"2" * 32).use("k2"))
    assert rotated.seal_as_delta(SECOND, sealer().seal(FIRST)) is None
    assert sealer().seal_as_delta(SECOND, FIRST) is None
    plain, base_length = sealer(None).seal_as_delta(SECOND, FIRST)
    with pytest.raises(UnsealError, match="damaged"):
        sealer().open(plain[:-base_length] + sealer().seal(FIRST))


@RINGS
def test_a_damaged_delta_is_refused(ring):
    """A wrong base, a missing base and an endless chain are errors, never other values."""
    own = sealer(ring)
    stored, base_length = own.seal_as_delta(SECOND, own.seal(FIRST))
    delta = stored[:-base_length]
    for damaged in (delta + own.seal(FIRST[::-1]), delta, delta[:-1], delta * DEPTH_MAX + stored):
        with pytest.raises(UnsealError, match="damaged"):
            sealer(ring).open(damaged)


@RINGS
def test_nodes_remove_a_delta_in_the_same_way(ring):
    """The form for exports has the same bytes on each node, and is still encrypted."""
    own = sealer(ring)
    stored, _ = own.seal_as_delta(SECOND, own.seal(FIRST))
    whole = own.without_delta(stored)
    assert whole == sealer(ring).without_delta(stored)
    assert (own.open(whole), whole.count(HEAD)) == (SECOND, int(ring is not None))
    assert (b"SECRET" in whole) == (ring is None)


def test_unrelated_values_are_stored_whole():
    """A delta that saves little is not worth the dependency."""
    assert sealer(None).seal_as_delta(Random(2).randbytes(5000), FIRST) is None
