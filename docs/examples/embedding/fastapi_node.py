"""FastAPI with a node inside: no other process, no database.

uvicorn fastapi_node:web
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException
from workflows import ProcessOrder, app

import flowactor as fa


@asynccontextmanager
async def lifespan(web: FastAPI) -> AsyncIterator[None]:
    listen = os.environ.get("NODE", "127.0.0.1:7400")
    config = fa.NodeConfig(data="data", listen=listen, bootstrap=True)
    async with fa.Node(app, config) as node:
        web.state.flows = node.client
        yield


web = FastAPI(lifespan=lifespan)


@web.post("/orders/{order}")
async def start(order: str, cents: int) -> str:
    flows: fa.Client = web.state.flows
    try:
        run = await flows.start(ProcessOrder.run, order, cents, id=order)
    except fa.AlreadyExists as error:
        raise HTTPException(409, str(error)) from error
    return run.id


@web.get("/orders/{order}")
async def result(order: str) -> list[str]:
    flows: fa.Client = web.state.flows
    try:
        return await flows.get_handle(order, result_type=list[str]).result(timeout=10)
    except fa.NotFound as error:
        raise HTTPException(404, str(error)) from error
    except fa.DeadlineExceeded as error:  # the run continues, so the caller can ask again
        raise HTTPException(503, str(error), {"Retry-After": "1"}) from error
