"""Tasks that report what they see."""

import asyncio
import logging
import signal
import threading
from decimal import Decimal

from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from django.core.mail import send_mail
from django.db import connection
from django.urls import reverse
from django.utils import timezone, translation
from notes import note

from flowactor.ext.django.framework import task

signal.signal(signal.SIGUSR1, signal.SIG_IGN)  # this works only in the main thread

LOOPS = []


@task
def save_group():
    Group.objects.create(name="editors")


@task
def look_around():
    zone = timezone.get_current_timezone_name()
    return [reverse("cart"), translation.get_language(), zone, connection.in_atomic_block]


@task
def log():
    logging.getLogger("catalog.audit").info("card %s was refused", 4111111111111111)
    logging.getLogger("catalog.stock").info("below the level")
    logging.getLogger("catalog.stock").warning("the password is wrong")
    logging.getLogger("catalog.stock").error("out of stock")


@task
def mail():
    return send_mail("Your receipt", "Thank you.", None, ["bob@example.com"])


@task
def fail():
    raise KeyError("customer")


@task
def retried_with_a_decimal():
    note("invoice sent")
    return Decimal("19.90")


@task
async def query_in_a_loop():
    LOOPS.append(asyncio.get_running_loop())
    orm_thread = await sync_to_async(threading.get_ident)()
    return [await Group.objects.acount(), orm_thread != threading.get_ident()]


@task
async def is_in_the_same_loop():
    return [asyncio.get_running_loop()] == LOOPS


@task
def is_in_the_main_thread():
    return threading.current_thread() is threading.main_thread()


@task
def activate_french():
    translation.activate("fr")


@task
def inherited_language():
    return translation.get_language()
