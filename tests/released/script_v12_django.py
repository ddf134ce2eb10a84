"""A Django project with a transactional step, for the fixtures of data format 12. Frozen.

With WHEN set to "then", the script ends while a signal is still in the outbox. Otherwise it
delivers that signal, and prints the result of the run.
"""

import json
import os
import sys
import time

import django
from django.conf import settings
from django.core.management import call_command
from django.db import transaction

import flowactor as fa

WHEN = os.environ["WHEN"]
settings.configure(
    INSTALLED_APPS=["flowactor.ext.django"],
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.sqlite3",
            "NAME": "shop.db",
            "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 30},
        }
    },
)
django.setup()

from flowactor.ext.django import make_app, once, send, start  # noqa: E402


@fa.step
@once
def reserve() -> str:
    return f"reserved {WHEN}"


@fa.workflow
class Order:
    def __init__(self) -> None:
        self.log: list[str] = []

    async def run(self) -> list[str]:
        self.log.append(await reserve())
        await fa.wait_condition(lambda: len(self.log) > 1)
        return self.log

    @fa.query
    def is_reserved(self) -> bool:
        return bool(self.log)

    @fa.signal
    def pay(self, text: str) -> None:
        self.log.append(text)


call_command("migrate", verbosity=0)
config = fa.NodeConfig(data="data", listen="127.0.0.1:0", bootstrap=True)
if WHEN == "then":
    with transaction.atomic():
        start(fa.call(Order.run), id="order")
with fa.sync.Node(make_app([Order]), config) as node:
    node.client.execute("django_outbox")
    run = node.client.get_handle("order")
    while not run.query(Order.is_reserved):
        time.sleep(0.1)
    if WHEN != "then":
        sys.stdout.write(json.dumps(run.result(timeout=90)))
if WHEN == "then":
    with transaction.atomic():
        send(fa.Message.signal("order", Order.pay, "paid then"))
