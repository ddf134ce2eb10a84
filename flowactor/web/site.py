"""The ASGI application: finds out who the visitor is, and lets a page answer."""

import logging
from http import HTTPStatus
from typing import Final

from attrs import evolve
from starlette.applications import Starlette
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Route
from starlette.types import ASGIApp

from flowactor.errors import FlowactorError, Forbidden, NotFound, WorldError
from flowactor.web.cookies import FORM_COOKIE, set_cookie
from flowactor.web.guard import FORM_FIELD, Guard, is_from_this_site
from flowactor.web.routes import PAGES, Page
from flowactor.web.visit import Site, Visit, read_form
from flowactor.web.visitors import Visitors

__all__ = ["build_site"]

_log: Final = logging.getLogger("flowactor.web")
_FOREIGN_FORM: Final = "this form is out of date, or comes from another site: load it again"


def build_site(visitors: Visitors, more: tuple[BaseRoute, ...] = ()) -> ASGIApp:
    """The application. ``more`` are routes that need no visitor, such as those for probes."""
    site = Site(visitors, [page for page in PAGES if page.title])

    async def asset(request: Request) -> Response:
        return site.assets.answer(request.path_params["name"])

    routes = [*more, Route("/static/{digest}/{name}", asset)]
    routes += [
        Route(page.path, _Answering(site, page).answer, methods=[page.method]) for page in PAGES
    ]
    missing = _Answering(site, Page("", _missing))
    application = Starlette(
        routes=routes, exception_handlers={HTTPStatus.NOT_FOUND: missing.failed}
    )
    return Guard(application, visitors.must_be_local)


async def _missing(_: Visit) -> Response:
    raise NotFound("there is no such page")


class _Answering:
    """Lets one page answer."""

    def __init__(self, site: Site, page: Page) -> None:
        self._site: Final = site
        self._page: Final = page

    async def failed(self, request: Request, _: Exception) -> Response:
        """Answer a request for which there is no route."""
        return await self.answer(request)

    async def answer(self, request: Request) -> Response:
        """Check the request, then call the page."""
        token = request.cookies.get(FORM_COOKIE, "")
        form_token = token or self._site.entropy.token_hex(16)
        visit = Visit(self._site, request, self._site.visitors.account_of(request), form_token)
        try:
            response = await self._checked(visit, token)
        except ClientDisconnect:
            return Response()
        except FlowactorError as error:
            response = _error_page(visit, error)
        except Exception:
            _log.exception("the page %s failed", request.url.path)
            raise
        if not token:
            set_cookie(visit, response, FORM_COOKIE, form_token)
        return response

    async def _checked(self, visit: Visit, token: str) -> Response:
        request, needs = visit.request, self._page.needs
        if visit.account is None and needs is not None:
            return visit.redirect("/login", next=_own_address(visit))
        if self._page.method == "POST":
            visit = evolve(visit, form=await read_form(request))
            if not is_from_this_site(request, token, visit.form.get(FORM_FIELD, "")):
                await visit.report_refusal("send form", _FOREIGN_FORM)
                raise Forbidden(_FOREIGN_FORM)
        if needs is not None:
            await visit.require(needs, "this page")
        return await self._page.answer(visit)


def _own_address(visit: Visit) -> str:
    """The address of the page within the site, to come back to it after the login."""
    if visit.request.method != "GET":
        return ""
    query = visit.request.url.query
    return visit.here + (f"?{query}" if query else "")


def _error_page(visit: Visit, error: FlowactorError) -> Response:
    status, title = HTTPStatus.BAD_REQUEST, "This did not work"
    if isinstance(error, NotFound):
        status, title = HTTPStatus.NOT_FOUND, "Not found"
    elif isinstance(error, Forbidden):
        status, title = HTTPStatus.FORBIDDEN, "Not allowed"
    elif isinstance(error, WorldError):
        status, title = HTTPStatus.SERVICE_UNAVAILABLE, "No answer from the cluster"
    return visit.page("error.html", status, title=title, text=str(error))
