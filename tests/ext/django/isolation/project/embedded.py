"""Runs a node inside an asyncio program, whose event loop executes the async steps and tasks."""

import asyncio

import django
from django.conf import settings

import flowactor as fa


async def serve(node):
    async with node:
        await asyncio.Event().wait()


if __name__ == "__main__":
    django.setup()
    from work import app

    config = fa.NodeConfig(data="data", listen=settings.FLOWACTOR["connect"], bootstrap=True)
    asyncio.run(serve(fa.Node(app, config)))
