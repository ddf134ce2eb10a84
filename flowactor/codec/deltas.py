"""Stores a value as its difference from an earlier value, with Zstandard.

The versions of a value are numbered from 0, which is stored whole. Most versions have the previous
one as their base. Every 8th has the version 8 before it, every 64th the version 64 before it, and
so on. Reading a version therefore needs at most ``DEPTH_MAX`` deltas, and what is new in a version
is stored at most five times, however many versions follow.

Versions of the library produce different bytes for the same input. So a delta is made once, by one
process, and is never compared with another one. Applying it gives the same result everywhere.
"""

import sys
from typing import Final

from flowactor.limits import OPERATION_BYTES_MAX

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

_RADIX: Final = 8
_DIGITS: Final = 5
DEPTH_MAX: Final = (_RADIX - 1) * _DIGITS

_WINDOW_LOG_MAX: Final = (2 * OPERATION_BYTES_MAX).bit_length()
_BASE_BYTES_MIN: Final = 8
"""The library refuses a shorter base."""


def base_number(number: int) -> int | None:
    """The number of the version that is the base of this one. None if it must be stored whole.

    It is ``number`` with its lowest non-zero octal digit decreased by one. For example, version 73
    depends on the chain 72, 64, 0.
    """
    steps = (_RADIX**digit for digit in range(_DIGITS))
    return next((number - step for step in steps if number % (step * _RADIX)), None)


def make_delta(value: bytes, base: bytes) -> bytes:
    """Return the data from which ``apply_delta`` restores ``value``."""
    names = zstd.CompressionParameter
    options: dict[int, int] = {
        names.compression_level: 1,
        names.window_log: min(max(10, (len(base) + len(value)).bit_length()), _WINDOW_LOG_MAX),
        names.enable_long_distance_matching: 1,  # otherwise it sees only the end of a large base
        names.checksum_flag: 1,  # reveals a wrong base
    }
    return zstd.compress(value, options=options, zstd_dict=_as_prefix(base))


def apply_delta(delta: bytes, base: bytes, size: int) -> bytes:
    """Return the value, which has ``size`` bytes. It never decompresses more than that.

    Raises:
        ValueError: the delta is damaged, belongs to another base, or is for another size. Also
            raised if ``size`` is larger than any value can be.
    """
    if not 0 <= size <= OPERATION_BYTES_MAX:
        raise ValueError(f"a delta cannot hold a value of {size} bytes")
    options: dict[int, int] = {zstd.DecompressionParameter.window_log_max: _WINDOW_LOG_MAX}
    reader = zstd.ZstdDecompressor(_as_prefix(base), options)
    try:
        value = reader.decompress(delta, size + 1)
    except zstd.ZstdError as error:
        raise ValueError(f"a delta is damaged, or belongs to another base: {error}") from None
    if len(value) != size or not reader.eof or reader.unused_data:
        raise ValueError(f"a delta does not hold a value of {size} bytes")
    return value


def _as_prefix(base: bytes) -> "tuple[zstd.ZstdDict, int] | None":
    return zstd.ZstdDict(base, is_raw=True).as_prefix if len(base) >= _BASE_BYTES_MIN else None
