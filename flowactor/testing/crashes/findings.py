"""Ranks the crash test's findings, and maintains the file of known findings.

``--crash-record`` saves the current findings in ``crash-findings.txt``, after which only new
findings fail a test.

Each line of the file has a key, a tab, and a test that shows the finding. The key names the step
and the damage, but no source line or test, so it still matches after the code is edited or tests
are added. It also still matches when a transaction writes to one more table, as a cascading delete
does with each new foreign key.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Final

import pytest
from attrs import field, frozen

from flowactor._support.text import decode_text
from flowactor.errors import MalformedDataError

FILE: Final = "crash-findings.txt"
LOST: Final = "lost"
REPEATED: Final = "repeated"
UNTESTED: Final = "untested"  # the test could not be crash-tested
NOTE: Final = "note"
"""A finding that cannot happen with the project's settings, and so does not fail a test."""
KINDS: Final = (LOST, REPEATED, UNTESTED, NOTE)  # in the order in which they are reported
_HEADER: Final = "# Known findings of flowactor's crash test. Update them with --crash-record.\n"
# The parts of a key: the kind and location of the crash, the tables of the commit that it follows
# (if any), and the subject that was damaged, such as a table. For example: "lost: step `ship` after
# the commit to orders, items: POST /labels".
_KEY: Final = re.compile(
    r"(?P<crash>\w+: .*?)(?: after the commit to (?P<tables>[^:]*))?: (?P<subject>.*)"
)


@frozen
class Finding:
    """One report, with its first line as the ``title``. It is new if any of its keys is.
    ``transactions`` has the tables of each commit that the test's steps usually make.
    """

    kind: str
    title: str
    keys: list[str]
    test: str
    transactions: list[list[str]] = field(factory=list)

    def matches(self, key: str, recorded: str) -> bool:
        """True if one of this finding's keys equals a recorded key, apart from new tables."""
        now, then = _KEY.fullmatch(key), _KEY.fullmatch(recorded)
        if not (now and then) or now["crash"] != then["crash"]:
            return key == recorded
        tables_now = set((now["tables"] or "").split(", "))
        tables_then = set((then["tables"] or "").split(", "))
        if not tables_then <= tables_now:
            return False
        if now["subject"] == then["subject"]:
            return True
        # Damage to another table is the same finding if that table is only ever committed together
        # with the recorded one.
        commits = [tables for tables in self.transactions if now["subject"] in tables]
        return bool(commits) and all(then["subject"] in tables for tables in commits)


def key_of(kind: str, what: str) -> str:
    """A key on one line."""
    return " ".join(f"{kind}: {what}".split())


class KnownFindings:
    """The contents of the findings file in ``root``: each key, with a test that shows it."""

    def __init__(self, root: Path) -> None:
        self.path: Final = root / FILE
        self._tests: Final[dict[str, str]] = {}
        try:
            lines = decode_text(self.path.read_bytes()).splitlines() if self.path.exists() else []
        except (OSError, MalformedDataError) as error:
            raise pytest.UsageError(f"{self.path} cannot be read: {error}") from None
        for number, line in enumerate(lines, 1):
            key, _, test = line.strip().partition("\t")
            if test and key.partition(":")[0] in KINDS:
                self._tests[key] = test
            elif key and not key.startswith("#"):
                raise pytest.UsageError(
                    f"{self.path}:{number}: this is not a finding, a tab and a test. Correct the"
                    " line, or delete the file and run pytest with --crash-record"
                )

    def has(self, finding: Finding) -> bool:
        """True if all keys of the finding are recorded, in which case it does not fail its test."""
        return bool(finding.keys) and all(
            any(finding.matches(key, recorded) for recorded in self._tests) for key in finding.keys
        )

    def gone(self, found: Iterable[Finding], was_examined: Callable[[str], bool]) -> list[str]:
        """The keys that have not occurred, although their tests were examined."""
        keys = {key: each for each in found for key in each.keys}
        return [
            recorded
            for recorded, test in self._tests.items()
            if was_examined(test) and not any(x.matches(key, recorded) for key, x in keys.items())
        ]

    def write(self, found: Iterable[Finding], gone: Iterable[str]) -> int:
        """Replace the file, but keep the entries of other tests. Returns the number of entries."""
        for key in gone:
            del self._tests[key]
        # If several tests show a key, the alphabetically first is stored last, and so is kept.
        for each in sorted(found, key=lambda x: x.test, reverse=True):
            self._tests.update(dict.fromkeys(each.keys, each.test))
        lines = (f"{key}\t{test}\n" for key, test in sorted(self._tests.items()))
        self.path.write_text(_HEADER + "".join(lines), "utf-8")
        return len(self._tests)


def ranked(found: Iterable[Finding]) -> Iterator[Finding]:
    """Lost work comes first. A finding that several tests have is yielded once, and so is the
    note about a task.
    """
    seen: set[str] = set()
    for each in sorted(found, key=lambda x: (KINDS.index(x.kind), x.test)):
        # A finding without keys is identified by the first sentence of its title.
        keys = each.keys or [each.title.partition(". ")[0]]
        if not seen.issuperset(keys):
            seen.update(keys)
            yield each
