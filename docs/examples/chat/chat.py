"""Streams the tokens of a language model to a browser, even if this server crashes.

uvicorn chat:web
"""

import asyncio
import json
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Annotated

from fastapi import FastAPI, Header, HTTPException
from fastapi.responses import HTMLResponse, StreamingResponse

import flowactor as fa

tokens = fa.Stream("tokens", str | None)
"""None starts an attempt. The browser clears its text, since a retry may answer differently."""


async def language_model(question: str) -> AsyncIterator[str]:
    """Call your model here."""
    for word in f"You asked: {question} That depends on whom you ask, and when.".split():
        await asyncio.sleep(0.1)
        yield f"{word} "


@fa.step(loop="asyncio", heartbeat=30)
async def answer(question: str) -> str:
    text = ""
    tokens.send(None)
    async for token in language_model(question):
        tokens.send(token)
        fa.heartbeat()
        text += token
    return text


@asynccontextmanager
async def lifespan(web: FastAPI) -> AsyncIterator[None]:
    config = fa.NodeConfig(
        data=Path("data"), listen=os.environ.get("NODE", "127.0.0.1:7400"), bootstrap=True
    )
    async with fa.Node(fa.App([answer]), config) as node:
        web.state.flows = node.client
        yield


web = FastAPI(lifespan=lifespan)


@web.post("/chats")
async def ask(question: str) -> str:
    flows: fa.Client = web.state.flows
    return (await flows.start(answer.run, question)).id


@web.get("/chats/{chat}")
async def follow(chat: str, last_event_id: Annotated[int, Header(ge=0)] = 0) -> StreamingResponse:
    flows: fa.Client = web.state.flows
    run = flows.get_handle(chat)
    try:
        await run.describe()
    except fa.NotFound as error:
        raise HTTPException(404, str(error)) from error

    async def events() -> AsyncIterator[str]:
        reader = run.stream(tokens, after=last_event_id)
        async for token in reader:
            yield f"id: {reader.offset}\ndata: {json.dumps(token)}\n\n"
        yield f"event: end\ndata: {(await run.wait()).status.value}\n\n"

    return StreamingResponse(events(), media_type="text/event-stream")


@web.get("/", response_class=HTMLResponse)
async def page() -> str:
    return """<!doctype html><title>Chat</title>
<form><input name="question" aria-label="Question" value="Why?"> <button>Ask</button></form>
<p></p>
<script>
const form = document.querySelector("form"), text = document.querySelector("p");
let source;
form.onsubmit = async (event) => {
  event.preventDefault();
  const asked = await fetch("/chats?" + new URLSearchParams(new FormData(form)), {method: "POST"});
  source?.close();
  source = new EventSource("/chats/" + await asked.json());
  source.onmessage = ({data}) => {
    const token = JSON.parse(data);
    text.textContent = token === null ? "" : text.textContent + token;
  };
  source.addEventListener("end", () => source.close());
};
</script>"""
