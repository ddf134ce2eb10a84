"""With each kind of Redis client, a step counts a visit, or adds it to a set."""

import os

import pytest
import redis
import redis.asyncio

import flowactor as fa

PORT = int(os.environ["REDIS_PORT"])


def visit(target, bug):
    return target.incr("visits") if bug else target.sadd("visits", fa.step_info().idempotency_key)


@fa.step
async def count(kind: str, bug: bool) -> None:
    if "async" in kind:
        async with redis.asyncio.Redis(host="127.0.0.1", port=PORT) as cache:
            await cache.get("name")
            await (visit(cache.pipeline(), bug).execute() if "pipe" in kind else visit(cache, bug))
    else:
        with redis.Redis(host="127.0.0.1", port=PORT) as cache:
            cache.set("token", f"t{os.urandom(5).hex()}")
            _ = visit(cache.pipeline(), bug).execute() if "pipe" in kind else visit(cache, bug)


@fa.step
def lock(bug: bool) -> None:
    with redis.Redis(host="127.0.0.1", port=PORT) as cache:
        if cache.set("lock", 1, nx=True) or not bug:
            cache.expire("lock", 600)


WORKFLOWS = [count, lock]


def test_expiry(client, bug):
    """The bug leaves a key that never expires."""
    with redis.Redis(host="127.0.0.1", port=PORT) as cache:
        cache.flushdb()
    client.execute(lock.run, bug)


@pytest.mark.parametrize("kind", ["plain", "pipeline", "async", "async pipeline"])
def test_count(client, bug, kind):
    """The bug increments."""
    with redis.Redis(host="127.0.0.1", port=PORT) as cache:
        cache.flushdb()
    client.execute(count.run, kind, bug)
