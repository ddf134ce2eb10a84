"""All pages of the dashboard. To add one, write its function and name it here."""

from collections.abc import Awaitable, Callable
from typing import Final

from attrs import frozen
from starlette.responses import Response

from flowactor.identity import QUEUE_TYPE, SCHEDULE_TYPE
from flowactor.security import Role
from flowactor.web.majority import needing_all_groups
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
    schedules,
)
from flowactor.web.visit import Visit


@frozen
class Page:
    """A page, or an action of a page.

    Attributes:
        path: the URL path, relative to the dashboard's root.
        answer: makes the response.
        method: ``POST`` for actions. Their form must come from the dashboard itself, and takes
            effect once unless the page is public.
        needs: the role that a visitor needs, or None for a public page.
        title: its name in the menu, if it appears there.
        shows_type: the menu has it only for visitors who may see this workflow type.
        form_page: the page that has the action's form. It is shown again if the form is refused.
    """

    path: str
    answer: Callable[[Visit], Awaitable[Response]]
    method: str = "GET"
    needs: Role | None = Role.READER
    title: str = ""
    shows_type: str = ""
    form_page: Callable[[Visit], Awaitable[Response]] | None = None


PAGES: Final = (
    Page("/overview", overview.show, title="Overview"),
    Page("/", needing_all_groups(run_list.show), title="Runs"),
    Page("/actors", needing_all_groups(actors.show), title="Actors"),
    Page("/run", run.show),
    Page("/run", run.act, "POST", form_page=run.show),
    Page("/promise", run.show),  # a refused answer leaves the browser at this address
    Page("/promise", run.answer_promise, "POST", form_page=run.show),
    Page("/start", calls.start),
    Page("/start", calls.start, "POST"),
    Page("/call", calls.call_handler),
    Page("/call", calls.call_handler, "POST"),
    Page("/answer", calls.answer),
    Page("/answer", calls.answer, "POST"),
    Page("/history", run.history),
    Page("/apply", needing_all_groups(apply.confirm)),
    Page("/apply", apply.act, "POST", form_page=apply.confirm),
    Page("/applied", apply.progress),
    Page("/login", login.show, needs=None),
    Page("/login", login.log_in, "POST", None),
    Page("/logout", login.log_out, "POST", None),
    Page("/versions", needing_all_groups(cluster.show_versions), title="Versions"),
    Page("/queues", needing_all_groups(queues.show), title="Queues", shows_type=QUEUE_TYPE),
    Page("/queues", queues.change, "POST", form_page=queues.show),
    Page(
        "/schedules",
        needing_all_groups(schedules.show),
        title="Schedules",
        shows_type=SCHEDULE_TYPE,
    ),
    Page("/schedules", schedules.change, "POST", form_page=schedules.show),
    Page("/workers", cluster.show_workers, title="Workers"),
    Page("/cluster", cluster.show, title="Cluster"),
)
