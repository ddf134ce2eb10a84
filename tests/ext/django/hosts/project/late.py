"""Has a task, but nothing imports it before that task is due."""

import asyncio
import sys

from django.contrib.auth.models import Group

from flowactor.ext.django.framework import task

HAS_TABLE = Group.objects.count() >= 0
HAS_LOOP = sys.version_info >= (3, 12) or bool(asyncio.get_event_loop())


@task
def imported_late():
    return HAS_TABLE and HAS_LOOP
