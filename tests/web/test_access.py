"""Who gets to see the dashboard of a node with certificates and tokens, and to do what."""

import json
import shutil
import subprocess
import time
from queue import SimpleQueue
from types import SimpleNamespace

import attrs
import httpx
import pytest

import flowactor as fa
from flowactor.observability.events import AccountActed, AccountRefused
from flowactor.security import Account, Role
from flowactor.security.authority import Authority, read_certificate, write_for_browser
from flowactor.security.certificates import AUTHORITY_FILE, REVOKED_FILE
from flowactor.security.tokens import Tokens
from flowactor.web.routes import PAGES
from tests.processes.tab import Tab, needs_browser
from tests.simulation.timeline.browser import needs
from tests.web.reading import links
from tests.web.visiting import visit
from tests.web.workflows import Fickle, Order, app

OPERATOR = Account("otto", Role.OPERATOR, ["Order", "Sum"])


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder, then_ns = tmp_path_factory.mktemp("site"), time.time_ns() - 3 * 86_400 * 10**9
    # With the same name, browsers offer a certificate of the other authority, too.
    ours, other = (Authority.create(folder / name, "shop", 900, then_ns) for name in ("ca", "ca2"))
    for name, authority, account, days in (
        ("node", ours, Account("node", Role.NODE), 365),
        ("reader", ours, Account("rita", Role.READER), 365),
        ("operator", ours, OPERATOR, 365),
        ("revoked", ours, OPERATOR, 365),
        ("expired", ours, OPERATOR, 1),
        ("wrong", other, OPERATOR, 365),
    ):
        authority.issue(folder / name, account, days=days, now_ns=then_ns)
    (folder / "tokens").touch()
    events = SimpleQueue()
    config = fa.NodeConfig(
        data=folder / "data",
        listen="127.0.0.1:0",
        bootstrap=True,
        web="127.0.0.1:0",
        tls=folder / "node",
        tokens=folder / "tokens",
        on_event=events.put,
    )
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("flowactor.transport.tls.CERTIFICATE_LOOK_SECONDS", 0.1)
        with fa.sync.Node(app, config) as node:
            secret = node.client.start(Fickle.run, str(folder / "none"), id="secret")
            url = f"https://{node.web_address}"
            yield SimpleNamespace(
                folder=folder, config=config, node=node, events=events, url=url, secret=secret
            )


def audited(site, kind, account, request):
    """Wait for the next such event."""
    events = iter(lambda: site.events.get(timeout=10), None)
    return any(type(e) is kind and (e.account, e.request) == (account, request) for e in events)


@pytest.mark.long
@pytest.mark.parametrize("name", ["", "wrong", "expired"])
def test_no_valid_certificate_gets_no_answer(site, name):
    """Neither does a request without TLS."""
    with visit(site, name) as visitor:
        for address in ("/login", "/metrics", site.url.replace("https", "http")):
            with pytest.raises(httpx.TransportError):
                visitor.get(address)


@pytest.mark.long
def test_a_revoked_certificate_ends_a_visit(site):
    """The node needs no restart."""

    def keep_looking():
        for _ in range(3000):
            visitor.get("/login")

    with visit(site, "revoked") as visitor:
        assert visitor.get("/").status_code == 200
        certificate, _ = read_certificate(site.folder / "revoked")
        (site.folder / "node" / REVOKED_FILE).write_text(certificate.serial)
        with pytest.raises(httpx.TransportError):
            keep_looking()


@pytest.mark.long
def test_a_reader_changes_nothing(site):
    """Also with a form that no page offers. The audit log has the attempt."""
    with visit(site, "reader") as visitor:
        for target in ("/run?id=secret", "/apply"):
            refused = visitor.send_form("/run?id=secret", target, action="terminate")
            assert refused.status_code == 403
            assert "needs the role operator" in refused.text
    assert site.secret.describe().status.is_open
    assert audited(site, AccountRefused, "rita", "terminate")


@pytest.mark.long
def test_an_operator_of_some_types_meets_no_others(site):
    """Not in lists, counts, searches, nor in an action on all runs."""
    order = site.node.client.start(Order.run, "good", id="own")
    with visit(site, "operator") as visitor:
        assert "<h1>1 run</h1>" in visitor.get("/").text
        assert "No run fits" in visitor.get("/?q=secret").text
        menu = visitor.get("/").text.partition("<nav")[2].partition("</nav>")[0]
        assert {visitor.get(link).status_code for link in links(menu)} == {200}
        assert visitor.get("/cluster").status_code == visitor.get("/run?id=own").status_code == 200
        hidden = f"run={site.secret.run_id}"
        for page in ("/?type=Fickle", "/run?id=secret", f"/run?{hidden}", f"/history?{hidden}"):
            assert visitor.get(page).status_code == 403
        assert visitor.get(f"/run?id=own&{hidden}").status_code in {403, 404}
        assert visitor.send_form("/", "/run?id=secret", action="cancel").status_code == 403
        assert "Done: 1 of 1" in visitor.send_form("/apply?action=terminate").text
    assert site.secret.describe().status.is_open
    assert not order.describe().status.is_open
    assert audited(site, AccountActed, "otto", "start bulk")


@pytest.mark.long
def test_a_token_counts_until_it_is_taken_back(site):
    """It replaces the account of the certificate. Afterwards every page asks for a login."""
    (site.folder / "tokens").write_text(Tokens.line_of("word", Account("ada", Role.ADMIN)))
    with visit(site, "reader") as visitor:
        assert visitor.send_form("/login", token="other").status_code == 403
        form = {
            "form_token": visitor.cookies["flowactor_form"],
            "token": "word",
            "next": "//x.test",
        }
        foreign = {"sec-fetch-site": "same-site"}
        assert visitor.post("/login", data=form, headers=foreign).status_code == 403
        answer = visitor.post("/login", data=form)
        assert answer.headers["location"] == "/"
        assert {"HttpOnly", "Secure", "SameSite=strict"} <= {
            *answer.headers["set-cookie"].split("; ")
        }
        assert "ada · admin" in visitor.get("/").text
        (site.folder / "tokens").write_text("")
        for page in filter(lambda page: page.needs, PAGES):
            assert visitor.request(page.method, page.path).headers["location"].startswith("/login")
        assert "rita · reader" in visitor.send_form("/login", "/logout").text
    assert audited(site, AccountRefused, "rita", "log in")
    assert audited(site, AccountRefused, "rita", "send form")
    assert audited(site, AccountActed, "ada", "log in")


@pytest.mark.long
@pytest.mark.parametrize("end", ["log out", "time", "others"])
def test_a_copied_cookie_ends_with_its_login(site, monkeypatch, end):
    """It never has the token, which clients could use, too."""
    (site.folder / "tokens").write_text(Tokens.line_of("word", Account("ada", Role.ADMIN)))
    monkeypatch.setattr("flowactor.web.logins.WEB_LOGINS_MAX", 1)
    if end == "time":
        monkeypatch.setattr("flowactor.web.logins.WEB_LOGIN_SECONDS", 0)
    with visit(site, "reader") as visitor, visit(site, "reader") as copy:
        visitor.send_form("/login", token="word")
        assert "word" not in str(visitor.cookies)
        copy.cookies.update(visitor.cookies)
        assert ("ada · admin" in copy.get("/").text) == (end != "time")
        if end == "log out":
            visitor.send_form("/login", "/logout")
        elif end == "others":
            visitor.cookies.clear()
            visitor.send_form("/login", token="word")
        assert copy.get("/").headers["location"].startswith("/login")


def test_a_login_form_can_be_sent_again(site):
    """Its token is checked each time, and it never returns a login that has ended."""
    tokens = site.folder / "tokens"
    tokens.write_text("")
    with visit(site, "reader") as visitor:
        assert visitor.send_form("/login", token="word", once="1").status_code == 403
        tokens.write_text(Tokens.line_of("word", Account("ada", Role.ADMIN)))
        for _ in range(2):
            assert "ada · admin" in visitor.send_form("/login", token="word", once="1").text
            assert "rita · reader" in visitor.send_form("/login", "/logout", once="2").text


@pytest.mark.long
def test_plain_visitors_log_in_while_a_cluster_changes_to_tls(site, tmp_path):
    """One port serves both kinds."""
    config = attrs.evolve(site.config, data=tmp_path, tls_optional=True)
    with fa.sync.Node(app, config) as node, visit(site, "reader") as visitor:
        assert "rita · reader" in visitor.get(f"https://{node.web_address}/").text
        assert visitor.get(f"http://{node.web_address}/").headers["location"].startswith("/login")


def install(site, name, home):
    """Let the browser of this home directory trust the authority, and present a certificate."""
    store, profile = home / ".pki/nssdb", home / "profile/Default"
    for folder in (store, profile):
        folder.mkdir(parents=True)
    commands = [
        ["certutil", "-N", "--empty-password"],
        ["certutil", "-A", "-n", "shop", "-t", "C,,", "-i", site.folder / "node" / AUTHORITY_FILE],
    ]
    if name:
        commands.append(
            ["pk12util", "-i", write_for_browser(site.folder / name, "word"), "-W", "word"]
        )
    for command in commands:
        subprocess.run([*command, "-d", f"sql:{store}"], check=True, capture_output=True)
    choice = {"auto_select_certificate": {f"{site.url},*": {"setting": {"filters": [{}]}}}}
    settings = {"profile": {"content_settings": {"exceptions": choice}}}
    (profile / "Preferences").write_text(json.dumps(settings))


@pytest.mark.long
@needs_browser
@needs(shutil.which("certutil"), "install libnss3-tools")
@pytest.mark.parametrize("name", ["reader", "", "wrong", "expired"])
def test_a_real_browser_needs_a_valid_certificate(site, name, tmp_path, monkeypatch):
    """With one, it has the role that the certificate states."""
    install(site, name, tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    with Tab(tmp_path / "profile") as tab:
        answer = tab.command("Page.navigate", url=f"{site.url}/apply?action=cancel")
        if name == "reader":
            tab.see("cancel needs the role operator, and rita has the role reader")
        else:
            assert answer["errorText"] == "net::ERR_BAD_SSL_CLIENT_AUTH_CERT"
