"""Records what the site has done, in a file that all its processes share."""

import logging
import re
from pathlib import Path

from django.db.models.signals import post_save


def note(text):
    with Path("notes").open("a") as file:
        file.write(f"{text}\n")


def audit_groups(source):
    """Connect a receiver, as the module ``source`` does when it is imported."""

    def receiver(instance, **_):
        note(f"{source} heard of {instance.name}")

    post_save.connect(receiver, sender="auth.Group", weak=False)


class HideCards(logging.Filter):
    def filter(self, record):
        record.msg, record.args = re.sub(r"\d{16}", "****", record.getMessage()), ()
        return "password" not in record.msg
