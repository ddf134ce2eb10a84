"""The chat of ``docs/guides/streams.md``, read as a browser reads server-sent events."""

import json
import subprocess
import sys
from itertools import islice

import httpx
import pytest

from tests.examples.programs import ROOT, ask, environment, program, uvicorn
from tests.processes.addresses import free_addresses

pytestmark = [pytest.mark.processes, pytest.mark.long]


def test_the_answer_is_completed_after_a_crash(tmp_path):
    """The server is killed after three events, and the reader goes on after the last id."""
    web, node = free_addresses(2)
    command = uvicorn(web, "chat", "--app-dir", str(ROOT / "docs/examples/chat"))
    first = subprocess.Popen(
        [sys.executable, "-m", *command], cwd=tmp_path, env=environment(NODE=node)
    )
    try:
        url = f"http://{web}/chats/{json.loads(ask(web, 'POST', '/chats?question=Why?')[1])}"
        with httpx.stream("GET", url, timeout=30) as events:
            lines = list(islice(events.iter_lines(), 9))
    finally:
        first.kill()
        first.wait()
    with program(tmp_path, *command, NODE=node):
        assert ask(web, "GET", "/chats/unknown")[0] == 404
        lines += httpx.get(url, headers={"Last-Event-ID": "3"}, timeout=30).text.splitlines()
    ids = [int(line[4:]) for line in lines if line.startswith("id: ")]
    *tokens, end = [line[6:] for line in lines if line.startswith("data: ")]
    text = ""
    for token in map(json.loads, tokens):
        text = "" if token is None else text + token
    assert (ids, end) == (list(range(1, len(tokens) + 1)), "completed")
    assert text == "You asked: Why? That depends on whom you ask, and when. "
