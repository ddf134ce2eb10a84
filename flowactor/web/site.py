"""The ASGI application: finds out who the visitor is, and lets a page answer."""

import logging
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import Final

from attrs import evolve
from starlette.applications import Starlette
from starlette.background import BackgroundTask
from starlette.requests import ClientDisconnect, Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import BaseRoute, Route
from starlette.types import ASGIApp

from flowactor.errors import (
    DeadlineExceeded,
    FlowactorError,
    Forbidden,
    NotFound,
    Overloaded,
    Refused,
    Unavailable,
    WorldError,
)
from flowactor.limits import WEB_FORM_BYTES_MAX, WEB_LOGIN_FORM_BYTES_MAX
from flowactor.security.tokens import without_tokens
from flowactor.web.guard import (
    FORM_COOKIE,
    FORM_FIELD,
    Filter,
    Guard,
    is_from_this_site,
    refuse_foreign_pages,
)
from flowactor.web.proxies import BelowPrefix
from flowactor.web.refusals import in_form_words
from flowactor.web.rendering import RUN_PAGE_COMPILED, compile_run_page
from flowactor.web.request_input import check_address, read_form
from flowactor.web.revocation import RightsLost, while_allowed
from flowactor.web.routes import PAGES, Page
from flowactor.web.submissions import ONCE_FIELD, submission_id
from flowactor.web.visit import Site, Visit
from flowactor.web.visitors import Visitors

_log: Final = logging.getLogger("flowactor.web")
_FOREIGN_FORM: Final = "this form is out of date, or comes from another site: load it again"
_NEXT_LENGTH_MAX: Final = WEB_LOGIN_FORM_BYTES_MAX // 4
"""The longest address to return to after a login. Quoting may triple it in the login form."""


def build_site(visitors: Visitors, more: tuple[BaseRoute, ...] = (), prefix: str = "") -> ASGIApp:
    """The application. ``more`` are routes that need no visitor, such as those for probes.
    ``prefix`` is the path at which a proxy publishes it.
    """
    site = Site(visitors, [page for page in PAGES if page.title])

    async def asset(request: Request) -> Response:
        return site.assets.answer(request.path_params["name"])

    routes = [*more, Route("/static/{digest}/{name}", asset)]
    routes += [
        Route(page.path, _Answering(site, page).answer, methods=[page.method]) for page in PAGES
    ]
    # Forms and the HTTP API check the origin themselves, and audit what they refuse.
    for route in routes:
        if isinstance(route, Route) and route.methods != {"POST"}:
            route.app = Filter(route.app, refuse_foreign_pages)
    paths = {route.path for route in routes if isinstance(route, Route)}
    missing = _Answering(site, Page("", _missing))

    async def not_found(request: Request, _: Exception) -> Response:
        """Correct a trailing slash. Starlette would do that with an absolute address, whose scheme
        and host are wrong behind a proxy.
        """
        visit = Visit(site, request, None, "")
        if (path := visit.here.rstrip("/") or "/") not in paths:
            return await missing.answer(request)
        return RedirectResponse(visit.url(path) + _query_of(request))

    application = Starlette(routes=routes, exception_handlers={HTTPStatus.NOT_FOUND: not_found})
    application.router.redirect_slashes = False
    return Guard(BelowPrefix(application, prefix, paths), visitors.must_be_local)


async def _missing(_: Visit) -> Response:
    raise NotFound("there is no such page")


class _Answering:
    """Lets one page answer."""

    def __init__(self, site: Site, page: Page) -> None:
        self._site: Final = site
        self._page: Final = page

    async def answer(self, request: Request) -> Response:
        """Check the request, then call the page."""
        cookie_token = request.cookies.get(FORM_COOKIE, "")
        # A browser without a CSRF cookie gets a new token. Only the token that it has sent is
        # checked.
        form_token = cookie_token or self._site.entropy.token_hex(16)
        visit = Visit(self._site, request, self._site.visitors.account_of(request), form_token)
        try:
            answer = partial(self._checked, visit, cookie_token)
            # With login tokens, the page is aborted by ``RightsLost`` if its token is revoked
            # meanwhile.
            if self._site.visitors.logins is None:
                response = await answer()
            else:
                response = await while_allowed(partial(self._has_same_rights, visit), answer)
        except RightsLost:
            response = _to_login(visit)
        except ClientDisconnect:
            return Response()
        except FlowactorError as error:
            response = _error_page(visit, error)
        except Exception:
            _log.exception("the page %r failed", without_tokens(visit.here))
            raise
        # Compile the templates of a run's page after this response, before a visitor needs them.
        if response.background is None and not RUN_PAGE_COMPILED.is_set():
            response.background = BackgroundTask(compile_run_page)
        if not cookie_token:
            visit.set_cookie(response, FORM_COOKIE, form_token)
        return response

    async def _checked(self, visit: Visit, token: str) -> Response:
        """Check the login, the form and the role, and then call the page.

        ``token`` is the CSRF token from the browser's cookie. A page whose ``needs`` is None is
        public, like the login.
        """
        request = visit.request
        needs = self._page.needs
        if visit.account is None and needs is not None:
            return _to_login(visit)
        check_address(request)
        if self._page.method == "POST":
            bytes_max = WEB_LOGIN_FORM_BYTES_MAX if needs is None else WEB_FORM_BYTES_MAX
            visit = evolve(visit, form=await read_form(request, bytes_max))
            if not self._has_same_rights(visit):  # it changed while the form was arriving
                raise RightsLost
            if not is_from_this_site(request, token, visit.form.get(FORM_FIELD, "")):
                await visit.report_refusal("send form", _FOREIGN_FORM)
                raise Forbidden(_FOREIGN_FORM)
        if needs is not None:
            await visit.require(needs, "this page")
        # A repeated login must not get an earlier response, whose cookie may have been logged out.
        if self._page.method != "POST" or needs is None:
            return await self._page.answer(visit)
        # A request without the field does not come from a page, and repeats nothing.
        form = {ONCE_FIELD: self._site.entropy.token_hex(16), **visit.form}
        submission = submission_id(visit.account, visit.address, form)
        visit = evolve(visit, form=form, submission=submission)
        return await self._site.submissions.answer(submission, partial(self._submit, visit))

    async def _submit(self, visit: Visit) -> Response:
        """Let the page act on a form. If that is refused, show the form again with the reason."""
        try:
            return await self._page.answer(visit)
        except FlowactorError as error:
            is_outage = isinstance(error, WorldError) and not isinstance(error, Refused)
            is_refusal = not (is_outage or error.outcome_unknown or isinstance(error, Forbidden))
            if is_refusal and self._page.form_page is not None:
                with suppress(FlowactorError):  # the subject of the form may be gone
                    response = await self._page.form_page(
                        evolve(visit, refusal=in_form_words(str(error)))
                    )
                    response.status_code = HTTPStatus.BAD_REQUEST
                    return response
            return _error_page(visit, error)

    def _has_same_rights(self, visit: Visit) -> bool:
        """False if the visitor's token was revoked or changed since the request began."""
        is_public = self._page.needs is None
        return is_public or self._site.visitors.account_of(visit.request) == visit.account


def _to_login(visit: Visit) -> Response:
    """Send the browser to the login, and from there back to this page."""
    address = visit.here + _query_of(visit.request)
    can_return = visit.request.method == "GET" and len(address) <= _NEXT_LENGTH_MAX
    return visit.redirect("/login", next=address if can_return else "")


def _query_of(request: Request) -> str:
    query: str = request.scope["query_string"].decode("latin-1")
    return f"?{query}" if query else ""


def _error_page(visit: Visit, error: FlowactorError) -> Response:
    status = HTTPStatus.BAD_REQUEST
    title = "This did not work"
    if isinstance(error, NotFound):
        status = HTTPStatus.NOT_FOUND
        title = "Not found"
    elif isinstance(error, Forbidden):
        status = HTTPStatus.FORBIDDEN
        title = "Not allowed"
    elif isinstance(error, WorldError):
        status = HTTPStatus.SERVICE_UNAVAILABLE
        if isinstance(error, Refused):
            title = "The cluster refused this request"
        elif isinstance(error, Unavailable | Overloaded | DeadlineExceeded):
            title = "No answer from the cluster"
    is_temporary = status is HTTPStatus.SERVICE_UNAVAILABLE
    return visit.page("error.html", status, title=title, text=str(error), is_temporary=is_temporary)
