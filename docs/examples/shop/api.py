"""The shop's web service."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, Request
from shop import app, order

import flowactor as fa


@asynccontextmanager
async def lifespan(api: FastAPI) -> AsyncIterator[None]:
    config = fa.NodeConfig(data="data", listen="127.0.0.1:7400", bootstrap=True)
    async with fa.Node(app, config) as node:
        api.state.flows = node.client
        yield


api = FastAPI(lifespan=lifespan)


@api.post("/orders/{item}")
async def place_order(item: str, cents: int, request: Request) -> None:
    await request.app.state.flows.start(order, item, cents)
