"""Translates cron expressions from other tools into the spelling that ``cronsim`` reads.

An expression that ``cronsim`` accepts is never changed. A spelling that means different things in
different tools is refused, and the error says what to write instead.
"""

import re
from typing import Final

from flowactor.errors import InvalidInput

SHORT_FORMS: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
}
FIELDS: Final = (
    "the fields are minute, hour, day of the month, month and day of the week, with an optional"
    " field for seconds in front"
)

_ALIASES: Final = {"@midnight": "@daily", "@annually": "@yearly", "@minutely": "* * * * *"}
_DAY, _MONTH, _WEEKDAY = "day of the month", "month", "day of the week"
_RANGES: Final = {
    "second": range(60),
    "minute": range(60),
    "hour": range(24),
    _DAY: range(1, 32),
    _MONTH: range(1, 13),
    _WEEKDAY: range(7),
}
_NAMES: Final = {
    _MONTH: (
        *("JANUARY", "FEBRUARY", "MARCH", "APRIL", "MAY", "JUNE"),
        *("JULY", "AUGUST", "SEPTEMBER", "OCTOBER", "NOVEMBER", "DECEMBER"),
    ),
    _WEEKDAY: ("SUNDAY", "MONDAY", "TUESDAY", "WEDNESDAY", "THURSDAY", "FRIDAY", "SATURDAY"),
}
_USE_NAMES: Final = "write the day of the week as a name, such as MON-FRI, MON#2 or FRIL"
_WHOLE_EXPRESSIONS: Final = (
    (r"@reboot", "a cluster does not reboot: start the run when your program starts"),
    (
        r"@every\b.*|rate\(.*",
        "for an interval, use every=SECONDS in a schedule, or every(SECONDS) in a flow",
    ),
    (r"(CRON_)?TZ=.*", "pass the time zone separately, as timezone='Europe/Paris'"),
    (
        # "cron(...)", or six fields with "?" as the third or fifth, where EventBridge has its days.
        r"cron\(.*|(\S+ ){2}\? (\S+ ){2}\S+|(\S+ ){4}\? \S+",
        (
            "this looks like an Amazon EventBridge expression, whose last field is the year: write"
            f" only its first five fields, and {_USE_NAMES}"
        ),
    ),
    (r"@.*", f"the short forms are {', '.join((*SHORT_FORMS, *_ALIASES))}"),
)
"""Patterns of expressions that cannot be translated, each with its advice."""
_TERMS: Final = (
    # The hashed or random values of other tools, such as H, H(0-29), R and 0~30.
    (r"H([(/].*)?|R|.*~.*", "write a fixed value, and use a schedule's jitter to spread the load"),
    (r"\d+W", "the nearest weekday is not supported: write a fixed day, or LW for the last one"),
    (r"L-\d+", "counting back from the end of the month is not supported: write L or a fixed day"),
    (r"/\d+", "write the step with a star in front, as in */5"),
)
"""Patterns of a field's comma-separated terms that cannot be translated, each with its advice."""


def standard_spelling(expression: str) -> str:
    """The expression as ``cronsim`` reads it, or one of ``SHORT_FORMS``.

    Raises:
        InvalidInput: it cannot be translated. The message has only the advice.
    """
    parts = expression.split()
    text = " ".join(parts)
    text = _ALIASES.get(text.lower(), text)
    if text.lower() in SHORT_FORMS:
        return text.lower()
    for pattern, advice in _WHOLE_EXPRESSIONS:
        if re.fullmatch(pattern, text, re.IGNORECASE):
            raise InvalidInput(advice)
    given = text.split()
    fields = _named_fields(given)
    translated = [_field(name, field) for name, field in fields.items()]
    return expression if translated == parts else " ".join(translated)


def oversized_step(expression: str) -> str:
    """A term such as ``*/90`` in the minutes, which matches a single value. Empty if there is none.
    ``expression`` has the standard spelling.
    """
    # Pair the fields from the end, because the seconds in front are optional.
    for field, values in zip(expression.split()[::-1], reversed(_RANGES.values()), strict=False):
        for term in field.split(","):
            step = term.partition("/")[2]
            if step.isdecimal() and int(step) > len(values):
                return term
    return ""


def _named_fields(parts: list[str]) -> dict[str, str]:
    """Return the fields by name. A seventh field, the year, is dropped if it is a wildcard."""
    has_year = len(parts) == 7 and re.fullmatch(r"[*?]|\d{4}\S*", parts[6]) is not None
    if has_year and parts[6] not in "*?":
        raise InvalidInput("a field for the year is not supported: write only the first six fields")
    if len(parts) not in (5, 6) and not has_year:
        raise InvalidInput(f"it has {len(parts)} fields; {FIELDS}")
    names = list(_RANGES)
    if len(parts) == 5:
        names.remove("second")
    fields = dict(zip(names, parts, strict=False))
    may_be_quartz = has_year or (len(parts) == 6 and "?" in parts)
    if may_be_quartz and re.search(r"(^|[,-])L?\d", fields[_WEEKDAY], re.IGNORECASE):
        raise InvalidInput(
            f"day 1 of the week is Sunday in Quartz, but Monday in cron and Spring: {_USE_NAMES}"
        )
    return fields


def _field(name: str, field: str) -> str:
    if field == "?":
        if name not in (_DAY, _WEEKDAY):
            raise InvalidInput(f"? is only allowed for days: write * for every {name}")
        return "*"
    return ",".join(_term(name, term) for term in field.split(","))


def _term(name: str, term: str) -> str:
    """Translate one comma-separated term of the field ``name``, such as ``MONDAY-FRIDAY``."""
    for pattern, advice in _TERMS:
        if re.fullmatch(pattern, term, re.IGNORECASE):
            raise InvalidInput(f"{term}: {advice}")
    if name == _WEEKDAY:
        if term.upper() == "L":
            raise InvalidInput("write SAT for the last day of the week, or FRIL for a last Friday")
        # The last Friday of a month may be written FRIL or L5. Both become 5L.
        last = re.fullmatch(r"([A-Z]+)L|L(\d)", term, re.IGNORECASE)
        if last and (day := _number(name, last[1] or last[2])) is not None:
            return f"{day}L"
    term = re.sub(r"[A-Za-z]{4,}", lambda word: _abbreviation(name, word[0]), term)
    span = re.fullmatch(r"(\w+)-(\w+)(/.*)?", term)
    if span is None:
        return term
    first_text, end_text, step = span.groups("")
    first, end = _number(name, first_text), _number(name, end_text)
    if first is None or end is None or first <= end:
        return term
    return _wrapped(name, term, (first, end), step)


def _wrapped(name: str, term: str, ends: tuple[int, int], step: str) -> str:
    """Translate a range that passes the end of its field, such as ``FRI-MON``."""
    (first, last) = ends
    values = _RANGES[name]
    if name == _WEEKDAY and first == 7:  # Sunday is both 0 and 7
        return f"0-{last}{step}"
    if first not in values or last not in values:
        return term  # cronsim refuses it
    if name == _WEEKDAY and last == 0 and step:
        return f"{first}-7{step}"
    if step:
        raise InvalidInput(f"{term} wraps around and has a step: list the values, with commas")
    if name not in _NAMES:  # probably a typo
        raise InvalidInput(
            f"the range {term} runs backwards: write {last}-{first}, or to wrap around,"
            f" {first}-{values[-1]},{values[0]}-{last}"
        )
    wrapped = (*range(first, values.stop), *range(values.start, last + 1))
    return ",".join(_NAMES[name][value - values.start][:3] for value in wrapped)


def _abbreviation(name: str, word: str) -> str:
    return word if _number(name, word) is None else word[:3]


def _number(name: str, text: str) -> int | None:
    """The value of a number, or of at least the first three letters of a name."""
    if re.fullmatch(r"[0-9]{1,9}", text):
        return int(text)
    for value, known in zip(_RANGES[name], _NAMES.get(name, ()), strict=False):
        if len(text) >= 3 and known.startswith(text.upper()):
            return value
    return None
