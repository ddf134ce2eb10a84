"""On PostgreSQL, a commit wakes the relay."""

import asyncio

import anyio
from asgiref.sync import sync_to_async
from django.db import connections, transaction

import flowactor as fa
from flowactor.ext.django import models, start
from flowactor.ext.django.tables import Tables


def test_a_commit_wakes_the_relay_once(databases):
    """It also hears what arrives while its connection executes a statement."""

    def write(*, commits):
        with transaction.atomic("postgres"):
            for name in "ab":
                start(fa.call("Order"), id=f"waking-{name}")
            transaction.set_rollback(not commits, "postgres")

    async def is_woken(wait):
        with anyio.move_on_after(0.3) as silence:
            await wait()
        return not silence.cancelled_caught

    async def main():
        async with Tables("postgres").listen() as wait:
            await sync_to_async(write)(commits=False)
            assert not await is_woken(wait)
            await sync_to_async(write)(commits=True)
            assert [await is_woken(wait), await is_woken(wait)] == [True, False]
        await (
            models.Start.objects.using("postgres").filter(workflow_id__contains="waking").adelete()
        )
        await sync_to_async(connections.close_all)()

    asyncio.run(main())
