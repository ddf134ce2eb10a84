"""An exception keeps its message and its readable fields, even if these contain other errors."""

import configparser
import json
import smtplib
import ssl
import subprocess
import sys
import urllib.error

import pytest

from flowactor.limits import FAILURE_BYTES_MAX, LEVEL
from flowactor.workflow import decode_failure, encode_failure
from flowactor.workflow.engine.errors.failures import checked_failure


class BatchFailed(Exception):
    def __init__(self, rows):
        super().__init__("some rows failed")
        self.rows = rows


class NoInvoice(FileNotFoundError):
    def __init__(self, number):
        super().__init__(2, "no such invoice", f"{number}.pdf")


class BadRule(SyntaxError):
    def __init__(self, line):
        super().__init__("bad rule", ("rules.txt", line, 1, "x ="))


def readable(error):
    names = [name for name in dir(error) if not name.startswith("_") and hasattr(error, name)]
    values = {name: getattr(error, name) for name in names}
    return type(error), str(error), {k: repr(x) for k, x in values.items() if not callable(x)}


@pytest.mark.parametrize("decode", [decode_failure, checked_failure])
@pytest.mark.parametrize(
    "error",
    [
        BatchFailed([(1, KeyError("a")), (2, BatchFailed({3: ValueError("b")}))]),
        NoInvoice(7),
        BadRule(3),
        configparser.NoOptionError("a", "b"),
        json.JSONDecodeError("bad", "{", 1),
        smtplib.SMTPRecipientsRefused({"ann": (550, b"unknown")}),
        subprocess.CalledProcessError(1, ["ls"], b"out"),
        urllib.error.URLError(ConnectionRefusedError(111, "refused")),
        urllib.error.URLError("not found", "a.txt"),
        RuntimeError(ssl.SSLError(1, "bad handshake")),
    ],
    ids=repr,
)
def test_an_error_keeps_its_message_and_fields(error, decode):
    """This includes the attributes that the constructor of a built-in base class has set."""
    assert readable(decode(encode_failure(error, level=LEVEL))) == readable(error)


@pytest.mark.long
def test_many_errors_that_refer_to_each_other_stay_within_the_limit():
    """The outer error keeps its type and its cause."""
    errors = []
    errors += [BatchFailed(errors) for _ in range(5)]
    errors[0].__cause__ = KeyError("cause")
    failure = encode_failure(errors[0], level=LEVEL)
    assert len(failure.details) <= FAILURE_BYTES_MAX
    copy = decode_failure(failure)
    assert (type(copy), type(copy.__cause__)) == (BatchFailed, KeyError)


DJANGO = """
import django
from django.conf import settings
settings.configure()
django.setup()
from django.core.exceptions import ValidationError
from django.db import models
from flowactor.limits import LEVEL
from flowactor.workflow import decode_failure, encode_failure

class User(models.Model):
    name = models.CharField(max_length=2)
    email = models.EmailField()
    city = models.TextField()
    class Meta:
        app_label = "shop"

user = User(name="Ada", email="100%")
errors = [ValidationError("taken"), ValidationError(["a", ValidationError("b", code="c")])]
errors.append(user.unique_error_message(User, ["name"]))
errors.append(ValidationError({f"field{n}": "is 'taken'" for n in range(50)}))
try:
    user.full_clean()
except ValidationError as error:
    errors.append(error)

def seen(error):
    codes = [x.code for each in error.update_error_dict({}).values() for x in each]
    return str(error), error.messages, getattr(error, "message_dict", None), codes

for error in errors:
    copy = decode_failure(encode_failure(error, level=LEVEL))
    assert seen(copy) == seen(error), (seen(copy), seen(error))
"""


@pytest.mark.long
def test_a_validation_error_of_django_keeps_its_messages_and_codes():
    """Real ones have lazy translations, plurals and model instances among their parameters."""
    pytest.importorskip("django")
    subprocess.run([sys.executable, "-c", DJANGO], check=True)
