"""A node with a dashboard, shared by the tests of a module, and browsers for it."""

import re
from html.parser import HTMLParser

import httpx
import pytest

import flowactor as fa
from tests.web.workflows import app

FORM = re.compile(r'name="form_token" value="(\w+)"')


class Forms(HTMLParser):
    """The forms of a page that post, each as its address and its hidden fields."""

    def __init__(self, page: str) -> None:
        super().__init__()
        self.found: list[tuple[str, dict[str, str]]] = []
        self._fields: dict[str, str] = {}
        self.feed(page)

    def handle_starttag(self, tag, attrs):
        given = dict(attrs)
        if tag == "form":
            self._fields = {}
            if given.get("method") == "post":
                self.found.append((given.get("action", ""), self._fields))
        elif tag == "input" and given.get("type") == "hidden":
            self._fields[given["name"]] = given["value"]


def confirmation(page: str) -> tuple[str, dict[str, str]]:
    """The address and the hidden fields of the form that confirms a bulk action or a backfill."""
    (form,) = (form for form in Forms(page).found if "confirmed" in form[1])
    return form


class Visitor(httpx.Client):
    """A browser without a script: it keeps cookies, and sends the forms of pages."""

    def send_form(self, page: str, to: str | None = None, /, **fields: str) -> httpx.Response:
        """Fill in a form of the page, and follow it to where it leads."""
        text = self.get(page).text
        if 'name="confirmed"' in text and to is None:
            return self.confirm(text, **fields)
        token = FORM.search(text)
        assert token is not None, f"{page} has no form"
        sent = {"form_token": token[1], **fields}
        return self.post(to or page, data=sent, follow_redirects=True)

    def confirm(self, page: str, /, **fields: str) -> httpx.Response:
        """Send the form of a page that asks for a confirmation."""
        address, hidden = confirmation(page)
        return self.post(address, data=hidden | fields, follow_redirects=True)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """Runs the workflows of these tests, in threads of its own."""
    config = fa.NodeConfig(
        data=tmp_path_factory.mktemp("node"),
        listen="127.0.0.1:0",
        bootstrap=True,
        web="127.0.0.1:0",
    )
    with fa.sync.Node(app, config) as running:
        yield running


@pytest.fixture
def visitor(node):
    """Somebody who looks at the pages of the node."""
    with Visitor(base_url=f"http://{node.web_address}", timeout=30) as visiting:
        yield visiting
