"""Fetches pages of the dashboard without a server, and takes them apart."""

import html
import re
from contextlib import asynccontextmanager

import httpx

import flowactor as fa
from tests.web.conftest import Forms


async def get(site, address="/overview", status=200):
    site = fa.web.asgi(site, allow=lambda _: True) if isinstance(site, fa.Client) else site
    transport = httpx.ASGITransport(site, root_path="/flows")
    async with httpx.AsyncClient(transport=transport, base_url="http://shop.test") as http:
        answer = await http.get("/flows" + address.removeprefix("/flows"))
    assert answer.status_code == status, answer.text
    return answer.text


@asynccontextmanager
async def browser(client, cookies=None):
    """A browser for a new instance of the dashboard, which remembers no submission."""
    transport = httpx.ASGITransport(fa.web.asgi(client, allow=lambda _: True))
    options = {"base_url": "http://shop.test", "follow_redirects": True, "cookies": cookies}
    async with httpx.AsyncClient(transport=transport, **options) as http:
        yield http


async def form_of(http, page, action):
    """The address and the hidden fields of a page's form."""
    forms = Forms((await http.get(page)).text).found
    return next(form for form in reversed(forms) if form[1].get("action") == action)


def section(page, name):
    return re.search(rf'<section id="{name}".*?</section>', page, re.DOTALL)[0]


def words(markup):
    return " ".join(html.unescape(re.sub(r"<[^>]*>", " ", markup)).split())


def links(markup):
    return [html.unescape(link) for link in re.findall(r'href="([^"]*)"', markup)]


async def check_numbers(site, page):
    """Check that each linked number leads to as many runs. Returns how many there are."""
    numbers = re.findall(r'<a href="([^"]*/\?[^"]*)">(\d+)</a>', page)
    for link, number in numbers:
        assert (await get(site, html.unescape(link))).count('<tr id="run-') == int(number), link
    return len(numbers)
