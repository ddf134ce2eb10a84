"""Finds the earlier value that a new one resembles, and the parts that the two have in common.

A run often records many versions of one large value, such as a conversation that grows. To store a
version as a delta, the node has to choose an earlier value as its base without reading them all. So
it keeps a ``CandidateValue`` for each, with eight short, evenly spaced *samples* of its bytes. If
six of the samples occur in the new value, about three quarters of the candidate are assumed to be
shared.

The results only guide how a value is stored. Whatever they are, it comes back unchanged.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

CANDIDATES_MAX: Final = 32
"""A value is compared with this many of the latest ones, and with the largest older one."""
_SAMPLES: Final = 8
_SAMPLE_BYTES: Final = 24
_NEAR_BYTES: Final = 256
"""A sample is first looked for this close to its old offset, which is cheap."""
_SEARCHES_MAX: Final = 2
"""The whole value is searched for the newest candidate, and for this many of the closest size."""
_NEAR_PART_BYTES: Final = 8 * 1024
_PART_SEARCHES_MAX: Final = 16
"""A part is looked for this close to the previous one. Only a few are looked for further on."""


class CandidateValue(NamedTuple):
    """An earlier value that could be the base of a delta.

    Attributes:
        row, offset, length: the history row that stores it, and its position in that row's record.
        size, samples: the size and the concatenated samples of the unsealed value.
        is_delta: it is itself stored as a delta.
    """

    row: int
    offset: int
    length: int
    size: int
    samples: bytes
    is_delta: bool

    def shared_bytes(self, value: bytes, *, anywhere: bool) -> int:
        """Estimate how many bytes of this candidate also occur in ``value``.

        Each sample is looked for near its old offset and, with ``anywhere``, in the whole value.
        """
        hits = 0
        for index, at in enumerate(_sample_offsets(self.size)):
            sample = self.samples[index * _SAMPLE_BYTES : (index + 1) * _SAMPLE_BYTES]
            is_near = value.find(sample, max(0, at - _NEAR_BYTES), at + _NEAR_BYTES) >= 0
            if is_near or (anywhere and sample in value):
                hits += 1
            misses = index + 1 - hits
            if misses >= _SAMPLES // 2:
                break
        return min(self.size, len(value)) * hits // _SAMPLES


def _sample_offsets(size: int) -> range:
    """Divide a value into equal sections, and return an offset near the end of each. A section must
    have at least ``3 * _SAMPLE_BYTES`` bytes, or the first offset is negative.
    """
    step = size // _SAMPLES
    return range(step - 3 * _SAMPLE_BYTES, size, step)[:_SAMPLES]


def samples_of(value: bytes) -> bytes:
    """The ``samples`` of a candidate with this plain form."""
    return b"".join(value[at : at + _SAMPLE_BYTES] for at in _sample_offsets(len(value)))


def most_similar(value: bytes, candidates: Sequence[CandidateValue]) -> CandidateValue | None:
    """Return the candidate that shares the most with ``value``, or None if none shares anything.

    The candidates come oldest first. An older one must be clearly better to win. Otherwise the
    versions could split into two chains, and each chain would store all new data.
    """
    newest_first = [each for each in reversed(candidates) if each.size <= 2 * len(value)]
    closest = sorted(newest_first, key=lambda each: abs(each.size - len(value)))[:_SEARCHES_MAX]
    best = None
    bytes_to_beat = 0
    for each in newest_first:
        if min(each.size, len(value)) > bytes_to_beat:
            shared = each.shared_bytes(value, anywhere=each is newest_first[0] or each in closest)
            if shared > bytes_to_beat:
                best = each
                # An older candidate has to share a sixteenth more.
                bytes_to_beat = shared + shared // (2 * _SAMPLES)
    return best


def worth_keeping(candidates: list[CandidateValue]) -> list[CandidateValue]:
    """The latest candidates, and the largest older one."""
    older = sorted(candidates[:-CANDIDATES_MAX], key=lambda each: each.size)
    return older[-1:] + candidates[-CANDIDATES_MAX:]


def split_at_parts(value: bytes, parts: Sequence[tuple[range, bytes]]) -> Iterator[bytes | range]:
    """Split a value into new bytes and references to the ``parts`` of an earlier value.

    Each part is a pair of the range where it is stored and its bytes. Parts are only found in their
    original order, and adjacent ranges are merged. If the parts are A, B and C, the value ABxC
    yields the range of A and B, then the bytes x, and then the range of C.
    """
    # ``done`` is the offset in ``value`` after the last match, ``skipped`` is the size of the parts
    # that were not found since then, and ``pending_range`` is the range that has yet to be yielded.
    done = 0
    skipped = 0
    searches_left = _PART_SEARCHES_MAX
    pending_range = range(0)
    for stored_range, part in parts:
        near = done + len(part) + _NEAR_PART_BYTES
        if value.startswith(part, done):
            at = done
        else:  # the missing parts may have been replaced by data of a similar size
            at = value.find(part, done + skipped, near + skipped)
        if at < 0:
            searches_left -= 1
            at = value.find(part, done, None if searches_left >= 0 else near)
        if at < 0:
            skipped += len(part)
            continue
        if at == done and stored_range.start == pending_range.stop:
            pending_range = range(pending_range.start, stored_range.stop)
        else:
            yield from filter(None, (pending_range, value[done:at]))
            pending_range = stored_range
        done = at + len(part)
        skipped = 0
    yield from filter(None, (pending_range, value[done:]))
