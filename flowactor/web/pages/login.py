"""The pages for logging in with a token, and for logging out."""

from http import HTTPStatus

from starlette.responses import RedirectResponse, Response

from flowactor.observability.events import AccountActed
from flowactor.web.logins import LOGIN_COOKIES
from flowactor.web.visit import Visit
from flowactor.web.visitors import remote_of


async def show(visit: Visit) -> Response:
    """The form for the token."""
    if visit.site.visitors.logins is None:
        return visit.redirect("/")
    return visit.page("login.html", wrong=False, next=visit.asked("next"))


async def log_in(visit: Visit) -> Response:
    """Check the token, and go to the page that was asked for."""
    logins = visit.site.visitors.logins
    token = visit.form.get("token", "").strip()
    target = visit.form.get("next", "")
    account = None if logins is None else logins.tokens.find(token)
    if logins is None or account is None:
        await visit.report_refusal("log in", "no account has this token")
        return visit.page("login.html", HTTPStatus.FORBIDDEN, wrong=True, next=target)
    remote = remote_of(visit.request)
    await visit.site.visitors.report(
        AccountActed(account.name, account.role.value, remote, "log in", visit.here, "done")
    )
    # A second slash or a backslash would lead to another site.
    is_on_this_site = target.startswith("/") and target[1:2] not in {"/", "\\"}
    response = RedirectResponse(
        visit.url("/").removesuffix("/") + (target if is_on_this_site else "/"),
        HTTPStatus.SEE_OTHER,
    )
    # End any previous login of this browser, whose cookie is about to be replaced.
    logins.end(visit.request)
    visit.set_cookie(response, logins.cookie, logins.begin(token))
    return response


async def log_out(visit: Visit) -> Response:
    """End the login. The browser also forgets those to other nodes with this host name."""
    response = visit.redirect("/")
    if logins := visit.site.visitors.logins:
        logins.end(visit.request)
    for name in visit.request.cookies:
        # The browser supplies these names, and ``set_cookie`` raises for an illegal one.
        if name.startswith(LOGIN_COOKIES) and name.isascii() and name.isidentifier():
            visit.set_cookie(response, name, "")
    return response
