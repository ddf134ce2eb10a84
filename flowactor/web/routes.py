"""All pages of the dashboard. To add one, write its function and name it here."""

from collections.abc import Awaitable, Callable
from typing import Final

from attrs import frozen
from starlette.responses import Response

from flowactor.security import Role
from flowactor.web.pages import (
    actors,
    apply,
    calls,
    cluster,
    login,
    overview,
    queues,
    run,
    run_list,
)
from flowactor.web.visit import Visit


@frozen
class Page:
    """A page, or an action of a page.

    Attributes:
        path: the URL path, relative to the dashboard's root.
        answer: makes the response.
        method: ``POST`` for actions. Their form must come from the dashboard itself.
        needs: the role that a visitor needs, or None for a public page.
        title: its name in the menu, if it appears there.
    """

    path: str
    answer: Callable[[Visit], Awaitable[Response]]
    method: str = "GET"
    needs: Role | None = Role.READER
    title: str = ""


PAGES: Final = (
    Page("/overview", overview.show, title="Overview"),
    Page("/", run_list.show, title="Runs"),
    Page("/actors", actors.show, title="Actors"),
    Page("/run", run.show),
    Page("/run", run.act, "POST"),
    Page("/promise", run.answer_promise, "POST"),
    Page("/start", calls.start),
    Page("/start", calls.start, "POST"),
    Page("/call", calls.call_handler),
    Page("/call", calls.call_handler, "POST"),
    Page("/answer", calls.answer),
    Page("/answer", calls.answer, "POST"),
    Page("/history", run.history),
    Page("/apply", apply.confirm),
    Page("/apply", apply.act, "POST"),
    Page("/applied", apply.progress),
    Page("/login", login.show, needs=None),
    Page("/login", login.log_in, "POST", None),
    Page("/logout", login.log_out, "POST", None),
    Page("/versions", cluster.show_versions, title="Versions"),
    Page("/queues", queues.show_queues, title="Queues"),
    Page("/queues", queues.change_queue, "POST"),
    Page("/schedules", queues.show_schedules, title="Schedules"),
    Page("/schedules", queues.change_schedule, "POST"),
    Page("/workers", cluster.show_workers, title="Workers"),
    Page("/cluster", cluster.show, title="Cluster"),
)
