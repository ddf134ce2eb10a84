"""Texts for each kind of element: short labels, a title, and names of its details.

With the details ``(3, 1)``, the template ``{form} of term {0}`` gives "leader of term 3". The
positions must match the tuples that ``node_reader`` and ``run_reader`` build.
"""

import re
from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import Final

from attrs import frozen

from flowactor.simulation.timeline.elements import Value

PLACEHOLDER: Final = re.compile(r"\{(form|[0-9]+)\}")
DAY_NS: Final = 86_400 * 10**9
MANY: Final = 100
"""Numbers from this size on are shown without decimals."""
UNITS: Final = ((DAY_NS, "d"), (3600 * 10**9, "h"), (60 * 10**9, "min"), (10**9, "s"))


@frozen
class Wording:
    """Templates for one kind. They refer to details by number, and to the form as ``{form}``.

    Attributes:
        title: a description in one line.
        fields: names of the details; an empty name hides a detail.
        labels: strings for a bar, from the longest to the shortest; the first that fits is used.
    """

    title: str
    fields: tuple[str, ...]
    labels: tuple[str, ...] = ()


WORDING: Final[Mapping[str, Wording]] = MappingProxyType(
    {
        "role": Wording(
            "{form} of term {0}", ("term", "leader"), ("{form} · term {0}", "term {0}", "{0}")
        ),
        "absence": Wording("{form}", ("why",), ("{form}: {0}", "{form}")),
        "step": Wording(
            "step {1}, attempt {2}: {3}",
            ("run", "step", "attempt", "outcome"),
            ("{1} · attempt {2}", "{1} #{2}", "{1}"),
        ),
        "owner": Wording(
            "performed by node {1}",
            ("run", "owner", "epoch"),
            ("node {1} · epoch {2}", "node {1}", "{1}"),
        ),
        "operation": Wording(
            "{2}",
            ("client", "request", "asked", "node", "answer"),
            ("{2} → {4}", "{2}"),
        ),
        "fault": Wording("{0}", ("fault", "written"), ("{1}", "{0}")),
        "committed": Wording("applied entry {0}", ("entry", "term", "digest")),
        "appended": Wording("entries {0} to {1} are durable", ("first", "last", "term")),
        "effect": Wording("effect on {0}", ("ledger", "key", "entry")),
        "started": Wording("node started", ("applied", "last entry")),
        "opened": Wording("opened", ("workflow id", "type", "owner", "entry")),
        "advanced": Wording("advance to position {0}", ("position", "commands", "entry")),
        "moved": Wording("node {1} takes over from node {0}", ("from", "owner", "epoch", "entry")),
        "closed": Wording("{0}", ("status", "entry")),
        "message": Wording("{0}: {form}", ("message", "term", "number")),
    }
)
"""Texts by kind of span, point or arrow."""


def labels_of(kind: str, form: str, details: tuple[Value, ...]) -> Iterator[str]:
    """Possible labels, from the longest to the shortest. Skips labels with missing details."""
    available = {str(number) for number, value in enumerate(details) if value != ""} | {"form"}
    return (
        fill(template, form, details)
        for template in WORDING[kind].labels
        if available.issuperset(PLACEHOLDER.findall(template))
    )


def fields_of(kind: str, details: tuple[Value, ...]) -> Iterator[tuple[str, Value]]:
    """(name, value) of each detail that is present."""
    return (
        (name, value)
        for name, value in zip(WORDING[kind].fields, details, strict=False)
        if value != ""
    )


def fill(template: str, form: str, details: tuple[Value, ...]) -> str:
    """Fill in the template. Missing details are left empty."""

    def value(placeholder: re.Match[str]) -> str:
        if placeholder[1] == "form":
            return form
        number = int(placeholder[1])
        return str(details[number]) if number < len(details) else ""

    return PLACEHOLDER.sub(value, template)


def seconds_text(at_ns: int, digits: int = 3) -> str:
    """``1.234 s``; rounded down, with integer arithmetic only."""
    shown = abs(at_ns) // 10 ** (9 - digits)
    sign = "-" if at_ns < 0 else ""
    whole, part = divmod(shown, 10**digits)
    return f"{sign}{whole}.{part:0{digits}} s" if digits else f"{sign}{whole} s"


def length_text(length_ns: int) -> str:
    """``14 d``, ``1.5 h``: a duration in its largest suitable unit, from seconds up."""
    unit_ns, name = next((unit for unit in UNITS if length_ns >= unit[0]), UNITS[-1])
    number = length_ns / unit_ns
    return f"{number:.0f} {name}" if number >= MANY else f"{number:.3g} {name}"


def virtual_text(length_ns: int) -> str:
    """Length of a run, also in days if it took that long."""
    days = f" ({length_text(length_ns)})" if length_ns >= DAY_NS else ""
    return f"{seconds_text(length_ns)}{days} of virtual time"


def counted(number: int, noun: str) -> str:
    """``1 fault``, ``1,234 faults``."""
    suffix = "" if number == 1 else "s"
    return f"{number:,} {noun}{suffix}"


def printable(text: str) -> str:
    """Replace control characters and lone surrogates, which XML and terminals cannot handle."""
    return "".join(c if c.isprintable() else "\N{REPLACEMENT CHARACTER}" for c in text)
