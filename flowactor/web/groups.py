"""Keeps the page of a large run short: repeated things form groups, and long lists have pages."""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, Generic, TypeVar
from zlib import crc32

from attrs import frozen

T = TypeVar("T")

GROUP_SIZE_MIN: Final = 5
"""Fewer things of one name are shown one by one."""
PAGE_PREFIX: Final = "page-"
"""Starts each parameter of an address that holds the page number of a list."""
# The order of a group's members by status. All other statuses follow.
_URGENCY: Final = {"failed": 0, "retrying": 1, "repaired": 2}
# The statuses that a summary lists first, after "done".
_FIRST: Final = ("failed", "retrying", "cancelled")


@frozen
class Group(Generic[T]):
    """Things of one kind and name.

    Attributes:
        id: identifies it in the page and in addresses.
        members: the failed ones first, then those being retried or repaired, then the others.
        counts: the number of members with each status.
    """

    id: str
    members: Sequence[T]
    counts: Mapping[str, int]

    @property
    def parts(self) -> list[tuple[str, str]]:
        """The pieces of ``text``, each with the status that it counts."""
        return count_parts(self.counts)

    @property
    def text(self) -> str:
        """Such as ``1,340 of 2,000 done, 3 failed``."""
        return ", ".join(text for _, text in self.parts)


def count_parts(counts: Mapping[str, int]) -> list[tuple[str, str]]:
    """Describe how many things have each status. Next to those that are done, the running and
    waiting ones are implied.
    """
    others = [status for status in counts if status not in _FIRST and status != "done"]
    parts = []
    if "done" in counts or "failed" in counts:
        parts.append(("done", f"{counts.get('done', 0):,} of {sum(counts.values()):,} done"))
        others = [status for status in others if status not in ("running", "waiting")]
    shown = [status for status in (*_FIRST, *others) if counts.get(status)]
    return parts + [(status, f"{counts[status]:,} {status}") for status in shown]


def grouped(
    items: Iterable[T],
    key: Callable[[T], tuple[object, ...]],
    status: Callable[[T], str],
    size_min: Callable[[T], int] = lambda _: GROUP_SIZE_MIN,
) -> list[T | Group[T]]:
    """Replace items that share a key with one group, at the position of the first of them."""
    by_key: dict[tuple[object, ...], list[T]] = {}
    placed = []
    for item in items:
        members = by_key.setdefault(key(item), [])
        members.append(item)
        placed.append((item, members))
    result: list[T | Group[T]] = []
    for item, members in placed:
        if len(members) < size_min(members[0]):
            result.append(item)
        elif item is members[0]:
            # The id appears in links, so it must be the same in every process, unlike ``hash``.
            name = f"{PAGE_PREFIX}{crc32(ascii(key(item)).encode()):08x}"
            ordered = sorted(members, key=lambda each: _URGENCY.get(status(each), len(_URGENCY)))
            result.append(Group(name, ordered, Counter(map(status, members))))
    return result


@frozen
class Slice(Generic[T]):
    """One page of a list. ``name`` is its parameter in the address, and pages count from 1."""

    name: str
    items: Sequence[T]
    number: int
    pages: int
    skipped: int  # the number of items on earlier pages
    total: int


def slice_of(items: Sequence[T], name: str, number: int, size: int) -> Slice[T]:
    """The page with this number, or the nearest one that exists."""
    pages = max(1, -(-len(items) // size))  # the division rounds up
    number = min(max(1, number), pages)
    skipped = (number - 1) * size
    return Slice(name, items[skipped : skipped + size], number, pages, skipped, len(items))
