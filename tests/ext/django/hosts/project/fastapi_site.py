"""Enqueues the tasks of ``portable`` from FastAPI."""

from contextlib import asynccontextmanager, nullcontext

import portable
from fastapi import FastAPI, Request

import flowactor as fa


@asynccontextmanager
async def lifespan(_web):
    config = fa.NodeConfig(data="data", listen=portable.CHOICES["connect"], bootstrap=True)
    async with fa.Node(portable.app, config) if portable.CHOICES.get("embeds") else nullcontext():
        yield


web = FastAPI(lifespan=lifespan)


@web.post("/{name}")
async def enqueue(name: str, request: Request):
    args, kwargs = await request.json()
    return [(await getattr(portable, name).aenqueue(*args, **kwargs)).id]
