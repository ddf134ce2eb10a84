"""``start`` and ``execute`` take the result of ``fa.call``."""

import pytest

import flowactor as fa
from tests.cluster.conftest import _fresh_world
from tests.cluster.harness import cluster

__all__ = ["_fresh_world"]


@fa.workflow
async def greet(name: str) -> tuple[str, dict[str, str]]:
    return name, fa.current_context()


async def test_a_call_starts_with_its_options_and_context(tmp_path, autojump_clock):
    """A call keeps its result type, options and context, also when it was stored as bytes."""
    with fa.context(tenant="acme"):
        call = fa.call(greet, "Ada", attributes={"kind": "call", "size": 1})
    async with cluster(tmp_path, fa.App([greet]), 1) as nodes:
        client = nodes.client(1)
        assert await client.execute(call) == ("Ada", {"tenant": "acme"})
        with fa.context(tenant="other", request="7"):
            stored = fa.Call.from_bytes(call.to_bytes())
            run = await client.start(stored, id="stored", attributes={"size": 2})
        assert (await run.result())[1] == {"tenant": "acme", "request": "7"}
        assert (await run.describe()).attributes == {"kind": "call", "size": 2}
        with pytest.raises(fa.InvalidInput, match="already has its arguments"):
            await client.start(call, "Bob")
