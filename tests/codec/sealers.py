"""A fixed key ring, and sealers that use it."""

import secrets

from flowactor.codec.sealing import Sealer
from flowactor.security.keys import KeyRing, Keys

RING = KeyRing(b"h" * 32).add("k1", b"1" * 32).use("k1")
BLOB = "fablob_" + "0123456789abcdef" * 2


def sealer(ring=RING, compress=False):
    keys = None if ring is None else Keys(ring)
    return Sealer(keys, compress=compress, token_hex=secrets.token_hex)
