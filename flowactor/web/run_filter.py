"""The filter that selects the runs of a page, as it appears in the page's URL. A field of
``RunFilter`` is a parameter of the list and of the actions on it.
"""

import re
from collections.abc import Collection, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final

import attrs
from attrs import evolve, field, frozen

from flowactor.client import Selection
from flowactor.client.narrowing import narrowed
from flowactor.client.search import parse_terms
from flowactor.errors import InvalidInput
from flowactor.identity import TASK_TYPE
from flowactor.machine.replies import RunStatus
from flowactor.machine.retention.attributes import encode_attributes
from flowactor.protocol.run_views import SelectedRuns
from flowactor.web.actions import Action
from flowactor.web.run_kinds import ACTORS, WORKFLOWS, Kinds
from flowactor.web.task_rows import ELLIPSIS
from flowactor.web.visit import Visit

# This is a search criterion, not a stored status. In ``STATUSES``, "" means any status.
FAILING: Final = "failing"
STATUSES: Final = tuple(
    dict.fromkeys(("", "running", FAILING, *(status.value for status in RunStatus)))
)
PERIODS: Final = {
    "1h": ("last hour", timedelta(hours=1)),
    "24h": ("last 24 hours", timedelta(days=1)),
    "7d": ("last 7 days", timedelta(days=7)),
}
_TERM: Final = re.compile(r"[^\s=]+=|[A-Za-z_][\w.-]*\s*[<>]")
"""The beginning of a search term. Any other text is the beginning of an id."""
COLUMNS_MAX: Final = 8
_EPOCH: Final = datetime.fromtimestamp(0, UTC)


@frozen
class RunFilter:
    """A choice of runs.

    Attributes:
        status: one of ``STATUSES``.
        q: the beginning of an id, the short id of a task, or the terms of a search. A run must
            match all fields.
        since: one of ``PERIODS``.
        kind: ``WORKFLOWS``, ``ACTORS``, or empty for both.
        key: the beginning of the key, for the actors of one type.
        columns: the attributes that the list shows, with commas between them.
    """

    status: str = ""
    type: str = ""
    q: str = ""
    since: str = ""
    kind: str = ""
    key: str = ""
    columns: str = field(default="", eq=False)

    @classmethod
    def of(cls, visit: Visit) -> "RunFilter":
        """The filter in the address of this page.

        Raises:
            InvalidInput: it has an unknown status or period, or an invalid search or column.
        """
        asked = {each.name: visit.asked(each.name).strip() for each in attrs.fields(cls)}
        given = cls(**asked | {"columns": _columns(visit)})
        _check("kind", given.kind, (WORKFLOWS, ACTORS))
        if given.key and not (given.type and given.kind == ACTORS and not given.q):
            raise InvalidInput("key selects the actors of one type: use it on the page Actors")
        _check("status", given.status, STATUSES)
        _check("period", given.since, PERIODS)
        for status in given._terms(_EPOCH).get("status", ()):
            _check("status", status, [each.value for each in RunStatus])
        return given

    @property
    def query(self) -> Mapping[str, str]:
        """The filter for the address of an action."""
        return attrs.asdict(self)

    @property
    def path(self) -> str:
        """The page that lists these runs."""
        return "/actors" if self.kind == ACTORS else "/"

    @property
    def list_query(self) -> Mapping[str, str]:
        """The filter for the address of that page, which implies the kind."""
        return evolve(self, kind="").query

    @property
    def noun(self) -> str:
        return "actor" if self.kind == ACTORS else "run"

    @property
    def is_empty(self) -> bool:
        return self == RunFilter(kind=self.kind)

    @property
    def is_prefix(self) -> bool:
        """Whether ``q`` is the beginning of an id rather than a search."""
        return not (_TERM.match(self.q) or self._id_suffix)

    @property
    def _id_suffix(self) -> str:
        """The end of a task's id, if ``q`` is a short id as the list shows it."""
        return self.q.removeprefix(ELLIPSIS) if self.q.startswith(ELLIPSIS) else ""

    def with_status(self, status: str) -> "RunFilter":
        return evolve(self, status=status)

    def _terms(self, now: datetime) -> dict[str, Any]:
        """Turn ``q`` into arguments of ``Client.select``. ``now`` anchors relative times, so
        callers that only need the statuses pass ``_EPOCH``.
        """
        if self._id_suffix:
            return {"type": [TASK_TYPE]}
        return {"id_prefix": self.q} if self.is_prefix else parse_terms(self.q, now)

    def among(self, statuses: Collection[RunStatus]) -> list[RunStatus]:
        """Return the ``statuses`` that both the field ``status`` and the search terms allow."""
        searched = self._terms(_EPOCH).get("status")
        chosen = (
            each
            for each in statuses
            if self.status in {"", each.value} or (self.status == FAILING and each.is_open)
        )
        return [each for each in chosen if searched is None or each.value in searched]

    def reached_by(self, action: Action) -> list[RunStatus]:
        """The statuses of the matching runs to which an action would apply."""
        names_status = self.status or "status" in self._terms(_EPOCH)
        return self.among((*action.statuses, *(action.statuses_if_named if names_status else ())))

    def select(
        self,
        visit: Visit,
        kinds: Kinds,
        statuses: Collection[RunStatus] = tuple(RunStatus),
        until_ns: int = 0,
        id_prefix: str = "",
    ) -> Selection:
        """Select the matching runs that the visitor may see and that have one of ``statuses``. If
        ``until_ns`` is not 0, runs that started after it are left out.
        """
        now = _moment(visit.site.clock.now_ns())
        options: dict[str, Any] = self._terms(now) | {"status": self.among(statuses)}
        do_types_conflict = self.type and self.type not in options.get("type", [self.type])
        if not options["status"] or do_types_conflict:
            return visit.client.select(started_before=_EPOCH)  # a selection that matches nothing
        if self.type:
            options["type"] = self.type
        if self.key or id_prefix:
            options["id_prefix"] = id_prefix or f"{self.type}/{self.key}"
        if self.status == FAILING:
            options["failing"] = True
        if self.since:
            _, length = PERIODS[self.since]
            since = now - length
            options["started_since"] = max(since, options.get("started_since", since))
        if until_ns:
            until = _moment(until_ns + 1000)  # the bound is exclusive, so add a microsecond
            options["started_before"] = min(until, options.get("started_before", until))
        if self.kind:
            options = kinds.narrow(options, self.kind)
        return narrowed(visit.client.select(**options), id_suffix=self._id_suffix)

    def describe(self, found: SelectedRuns, kind: str = "") -> str:
        """The choice in words: ``1,204 failed runs of Order``.

        The parameter ``kind`` is unrelated to the field. It is the adjective to use if the filter
        has no status.
        """
        words = [
            "" if found.is_exact else "More than",
            f"{found.total:,}",
            self.status.replace("_", " ") or kind,
            self.noun if found.total == 1 else f"{self.noun}s",
            self.type and f"of {self.type}",
            self.key and f"whose key begins with “{self.key}”",
            self.since and f"from the {PERIODS[self.since][0]}",
            self.q and self._describe_search(),
        ]
        return " ".join(filter(None, words))

    def _describe_search(self) -> str:
        if self._id_suffix:
            return f"whose id ends with “{self._id_suffix}”"
        return f"whose id begins with “{self.q}”" if self.is_prefix else f"with {self.q}"


def _columns(visit: Visit) -> str:
    """Return the requested columns, separated by commas. A form repeats the parameter for each
    column, whereas a link has all names in one value.
    """
    given = ",".join(visit.request.query_params.getlist("columns"))
    names = dict.fromkeys(given.replace(",", " ").split(), "")
    if len(names) > COLUMNS_MAX:
        raise InvalidInput(f"the list can show {COLUMNS_MAX} attributes, not {len(names)}")
    encode_attributes(names)  # raises for an invalid name
    return ",".join(names)


def _check(what: str, given: str, known: Collection[str]) -> None:
    if given and given not in known:
        raise InvalidInput(f"no {what} {given!r}; there are: {', '.join(filter(None, known))}")


def _moment(stamp_ns: int) -> datetime:
    return _EPOCH + timedelta(microseconds=stamp_ns // 1000)
