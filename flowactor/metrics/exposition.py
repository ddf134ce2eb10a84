"""Collects the values of metrics, and renders them in Prometheus' text format (version 0.0.4).

A node counts steps, entries and syncs thousands of times a second. An addition here takes 0.2 µs, a
tenth of the time in the library ``prometheus_client``, whose import would also cost each node 50 ms
and 3 MB. One thread adds to a family, and any thread may render it.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from attrs import frozen

from flowactor.limits import METRIC_SERIES_MAX
from flowactor.observability.histogram import Histogram

OTHER: Final = "other"
"""The label value of everything beyond ``METRIC_SERIES_MAX``."""
CORE_LABEL: Final = "flowactor_core"
"""Tells the processes of ``--cores`` apart. The prefix avoids the labels of users' metrics."""

Labels = tuple[str, ...]
Sample = Mapping[Labels, float]
"""The values of a counter or gauge, by label values."""


@frozen
class Metric:
    """The name and meaning of a family.

    Attributes:
        name: with its unit, as Prometheus wants it.
        kind: ``counter``, ``gauge`` or ``histogram``.
        help: one line.
        labels: their names.
    """

    name: str
    kind: str
    help: str
    labels: tuple[str, ...] = ()

    def head(self) -> Iterator[str]:
        yield f"# HELP {self.name} {self.help}"
        yield f"# TYPE {self.name} {self.kind}"


class Counter:
    """Counts by label values."""

    def __init__(self) -> None:
        self.values: Final[dict[Labels, float]] = {}

    def add(self, *labels: str, amount: float = 1) -> None:
        if labels not in self.values:
            labels = _admitted(labels, self.values)
        self.values[labels] = self.values.get(labels, 0) + amount


class Durations:
    """Histograms by label values."""

    def __init__(self, bounds: tuple[float, ...]) -> None:
        self._bounds: Final = bounds
        self.values: Final[dict[Labels, Histogram]] = {}

    def add(self, seconds: float, *labels: str) -> None:
        histogram = self.values.get(labels)
        if histogram is None:
            labels = _admitted(labels, self.values)
            histogram = self.values.setdefault(labels, Histogram(self._bounds))
        histogram.add(seconds)


def _admitted(labels: Labels, known: Mapping[Labels, object]) -> Labels:
    """Return the labels for a new series, or ``OTHER`` for each if there are too many series."""
    return labels if len(known) < METRIC_SERIES_MAX else (OTHER,) * len(labels)


def number_lines(metric: Metric, sample: Sample) -> Iterator[str]:
    """Yield the text lines of a counter or gauge, or nothing if it has no values."""
    series = list(sample.items())  # at once: another thread may add to a counter
    if not series:
        return
    yield from metric.head()
    for labels, value in sorted(series):
        yield f"{metric.name}{_braces(metric.labels, labels)} {_number(value)}"


def histogram_lines(metric: Metric, histograms: Mapping[Labels, Histogram]) -> Iterator[str]:
    """Yield the text lines of a family of histograms. Prometheus expects cumulative buckets."""
    # This list and the bucket counts below are copies, because another thread may add to them.
    series = list(histograms.items())
    if not series:
        return
    yield from metric.head()
    names = (*metric.labels, "le")
    for labels, histogram in sorted(series, key=lambda item: item[0]):
        total = histogram.total
        count = 0
        for bound, number in zip(
            (*map(_number, histogram.bounds), "+Inf"), list(histogram.counts), strict=True
        ):
            count += number
            yield f"{metric.name}_bucket{_braces(names, (*labels, bound))} {count}"
        yield f"{metric.name}_sum{_braces(metric.labels, labels)} {_number(total)}"
        yield f"{metric.name}_count{_braces(metric.labels, labels)} {count}"


def merged_pages(pages: Mapping[int, str]) -> str:
    """Join the pages of the processes of a machine, by their numbers, into one.

    Each series gets a label, rather than being added up: the counters of a process start again
    when it restarts, and Prometheus has to see that.
    """
    heads: dict[str, dict[str, str]] = {}
    samples: dict[str, list[str]] = {}
    for number, page in sorted(pages.items()):
        family = ""
        for line in filter(None, page.split("\n")):
            if line.startswith("#"):
                # Such a line is "# HELP NAME TEXT" or "# TYPE NAME KIND".
                _, kind, family, *_ = line.split(" ", 3)
                heads.setdefault(family, {}).setdefault(kind, line)
                continue
            label = f'{CORE_LABEL}="{number}"'
            if "{" in line:
                labeled = line.replace("{", f"{{{label},", 1)
            else:
                labeled = line.replace(" ", f"{{{label}}} ", 1)
            samples.setdefault(family, []).append(labeled)
    lines = (line for name in heads for line in (*heads[name].values(), *samples.get(name, ())))
    return "".join(f"{line}\n" for line in lines)


def _braces(names: Iterable[str], values: Labels) -> str:
    if not values:
        return ""
    pairs = (f'{name}="{_escaped(value)}"' for name, value in zip(names, values, strict=True))
    return "{" + ",".join(pairs) + "}"


def _escaped(value: str) -> str:
    return value.replace("\\", r"\\").replace('"', r"\"").replace("\n", r"\n")


def _number(value: float) -> str:
    return str(int(value)) if value == int(value) else repr(value)
