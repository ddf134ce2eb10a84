"""URLs of stores, the errors of object storage, and that no message contains credentials."""

import socket
import subprocess
import sys
import traceback
from pathlib import Path

import pytest

from flowactor._support.fork_safety import FORKS
from flowactor.errors import ConfigurationError, Unavailable
from flowactor.stores import objects, open_store, read_object
from flowactor.stores.objects import ObjectStore
from tests.stores.s3 import KEY, SECRET


def everything_in(error):
    """The text of an error, and of all errors that it refers to."""
    assert error.__cause__ is None
    assert error.__context__ is None
    return "".join(traceback.format_exception_only(error))


@pytest.mark.parametrize(
    ("location", "where"),
    [
        ("s3://bucket", "s3://bucket"),
        ("S3://bucket/a%20b/c/", "s3://bucket/a b/c"),
        ("s3://KEY:hun/ter2@bucket/a", "s3://bucket/a"),
        ("s3://bucket/a?secret_access_key=hunter2&endpoint=http://u:p@h", "s3://bucket/a"),
        ("gs://bucket/a", "gs://bucket/a"),
        ("az://container/a?sas_key=hunter2", "az://container/a"),
        ("file:///srv/a%20b", "/srv/a b"),
        (Path("/srv/a"), "/srv/a"),
    ],
    ids=str,
)
def test_a_location_is_shown_without_credentials(location, where):
    """Messages name only the scheme, the bucket and the prefix."""
    assert open_store(location).where == where


@pytest.mark.parametrize(
    "location",
    [
        "s3://hunter2@bucket/a",
        "s3://KEY:hunter2",
        "s3://KEY:hunter2@a/b@bucket",
        "s3:/KEY:hunter2@bucket",
        "s3:hunter2",
        " s3://KEY:hunter2@bucket",
        "s3://bucket/../hunter2",
        "s3://bucket?hunter2",
        "gs://KEY:hunter2@bucket",
        "https://KEY:hunter2@host/a",
        "file://hunter2/a",
        Path("s3://KEY:hunter2@bucket"),
        b"hunter2",
        "",
        None,
    ],
    ids=repr,
)
def test_a_malformed_location_is_refused_and_not_repeated(location):
    """A mistyped URL does not become the name of a directory."""
    with pytest.raises(ConfigurationError, match=r"s3?://") as raised:
        open_store(location)
    assert "hunter2" not in everything_in(raised.value)


def test_a_missing_obstore_names_the_extra(monkeypatch):
    """The error comes at the first use, and says what to install."""
    monkeypatch.setitem(sys.modules, "obstore.store", None)
    store = open_store(f"s3://{KEY}:{SECRET}@bucket?endpoint=http://127.0.0.1:1")
    with pytest.raises(ConfigurationError, match=r"pip install 'flowactor\[objects\]'"):
        store.list()


@pytest.mark.long
def test_opening_a_store_does_not_import_obstore():
    """A store can be declared at module level, before a web server forks its workers."""
    code = (
        "import sys, flowactor.stores as s; s.open_store('s3://b'); print('obstore' in sys.modules)"
    )
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "False\n"


@pytest.mark.long
def test_use_after_a_fork_is_an_error(s3, monkeypatch):
    """A child of a process that has used obstore would wait forever for its threads."""
    url = f"s3://{s3.new_bucket()}"
    open_store(url).list()
    monkeypatch.setattr(FORKS, "depth", FORKS.depth + 1)
    with pytest.raises(ConfigurationError, match="forked from a process"):
        open_store(url).list()


@pytest.mark.long
def test_a_url_overrides_the_environment(s3, monkeypatch):
    """Credentials and the endpoint can be part of the URL."""
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"{s3.endpoint}/wrong")
    store = open_store(f"s3://{KEY}:{SECRET}@{s3.new_bucket()}/a?endpoint={s3.endpoint}")
    store.put("key", b"data")
    assert read_object(store, "key") == b"data"


@pytest.mark.long
@pytest.mark.parametrize(
    ("url", "environment", "reason"),
    [
        (f"s3://{KEY}:hunter2@BUCKET", {}, "403"),
        ("s3://BUCKET", {"AWS_ACCESS_KEY_ID": "hunter2"}, "403"),
        ("s3://BUCKET", {"AWS_ACCESS_KEY_ID": "hunter2\n"}, "AWS_ACCESS_KEY_ID contains a line"),
        ("s3://BUCKET?pasword=hunter2", {}, "pasword"),
        ("s3://BUCKET?endpoint=hunter2 b", {}, "endpoint"),
        ("s3://BUCKET?endpoint=http://127.0.0.1:99999", {}, "InvalidPort"),
        ("s3://no-such-bucket", {}, "NoSuchBucket"),
    ],
    ids=["secret", "key", "line break", "option", "endpoint", "port", "bucket"],
)
def test_a_wrong_setting_is_reported_without_credentials(s3, monkeypatch, url, environment, reason):
    """Every method reports a configuration error, and not a missing object."""
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    store = open_store(url.replace("BUCKET", s3.new_bucket()))
    for use in (lambda: store.put("a", b""), lambda: read_object(store, "a"), store.list):
        with pytest.raises(ConfigurationError, match=reason) as raised:
            use()
        assert not any(each in everything_in(raised.value) for each in ("hunter2", KEY, SECRET))


@pytest.mark.long
def test_a_server_that_is_down_is_unavailable(s3, monkeypatch):
    """The error is temporary, and hides a password in the endpoint."""
    monkeypatch.setattr(objects, "RETRIES_MAX", 0)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        endpoint = f"http://user:hunter2@127.0.0.1:{closed.getsockname()[1]}"
        with pytest.raises(Unavailable, match="cannot write s3://bucket/a") as raised:
            open_store(f"s3://bucket?endpoint={endpoint}").put("a", b"")
    assert "hunter2" not in everything_in(raised.value)


def test_a_lost_multipart_upload_can_be_retried():
    """The server's 404 does not mean that the bucket is wrong, which would end a step's retries."""
    store = ObjectStore("s3", "bucket", "", {})
    error = FileNotFoundError("status code: 404 Not Found: <Code>NoSuchUpload</Code>")
    assert isinstance(store._translate(error, "write", "key", is_open=True), Unavailable)
