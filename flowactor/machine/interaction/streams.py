"""Stores the streams of runs, for clients to read. Values have offsets starting at 1, and only the
newest values are kept.

Each stream has one ``StreamHead`` row, and one ``StreamValue`` row for each value.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.bytes_kinds import Payload
from flowactor.codec.record_layouts import record
from flowactor.identity import RunId
from flowactor.limits import STREAM_BYTES_MAX, STREAM_VALUES_MAX
from flowactor.machine.rows.run_records import RunRecords, StoredTable

_NAMES: Final = ""
"""The key of a run's ``StreamNames``. No stream has this name."""
_NAMES_MAX: Final = 100


@record(571)
@frozen
class StreamHead:
    """A stream holds the offsets after ``dropped`` up to ``last``, in total ``size`` bytes."""

    dropped: int = 0
    last: int = 0
    size: int = 0


@record(572)
@frozen
class StreamValue:
    payload: Payload


@record(573)
@frozen
class StreamNames:
    """The names of a run's first streams, for display."""

    names: tuple[str, ...]


STREAMS: Final = StoredTable[StreamHead | StreamNames]("streams", order=40)
STREAM_VALUES: Final = StoredTable[StreamValue]("stream_values", order=41)


class Streams:
    """The streams of a group's open and closed runs. They are read from rows on demand."""

    def __init__(self, records: RunRecords) -> None:
        # Counters for the metrics. Their keys are tuples.
        self._tally: Final = records.tally
        self._heads: Final = records.table(STREAMS)
        self._values: Final = records.table(STREAM_VALUES)

    def names(self, run_id: RunId) -> tuple[str, ...]:
        """The names of a run's first streams."""
        found = self._heads.get_as(StreamNames, run_id, _NAMES)
        return () if found is None else found.names

    def head(self, run_id: RunId, name: str) -> StreamHead:
        """The range of offsets in a stream. A stream that was never used is empty."""
        return self._heads.get_as(StreamHead, run_id, name) or StreamHead()

    def read(self, run_id: RunId, name: str, after: int) -> Iterator[bytes]:
        """The stored payloads after an offset."""
        head = self.head(run_id, name)
        for offset in range(max(after, head.dropped) + 1, head.last + 1):
            yield self._values.require(run_id, _key(name, offset)).payload

    def append(self, run_id: RunId, name: str, payloads: Iterable[bytes]) -> None:
        """Add values, and drop the oldest ones beyond the limits."""
        head = self.head(run_id, name)
        dropped = head.dropped
        last = head.last
        size = head.size
        if not last and len(names := self.names(run_id)) < _NAMES_MAX:
            self._heads.put(run_id, _NAMES, StreamNames((*names, name)))
        for payload in payloads:
            last = last + 1
            size = size + len(payload)
            self._values.put(run_id, _key(name, last), StreamValue(payload))
        self._tally["stream_values",] += last - head.last
        while last - dropped > STREAM_VALUES_MAX or size > STREAM_BYTES_MAX:
            dropped += 1
            size -= len(self._values.require(run_id, _key(name, dropped)).payload)
            self._values.delete(run_id, _key(name, dropped))
        self._heads.put(run_id, name, StreamHead(dropped, last, size))


def _key(name: str, offset: int) -> str:
    return f"{name}:{offset:012}"
