"""With each kind of Redis client, a step counts a visit, or adds it to a set."""

import os
import uuid
from collections import Counter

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


@fa.step
def log_out(session: str, bug: bool) -> None:
    with redis.Redis(host="127.0.0.1", port=PORT) as cache:
        if cache.sadd("logged out", "ann") or not bug:
            cache.delete(session)


WORKFLOWS = [count, lock, log_out]
TRIALS = Counter()


def test_other_keys(client, bug):
    """Other keys change and expire meanwhile. The bug leaves a key that its trial never names."""
    session = f"session:{uuid.uuid4()}"
    TRIALS[bug] += 1
    with redis.Redis(host="127.0.0.1", port=PORT) as cache:
        cache.flushdb()
        cache.set(session, "ann")
        if not bug and TRIALS[bug] < 3:
            cache.mset({"weather": TRIALS[bug], "session:7": "bob"})
    client.execute(log_out.run, session, bug)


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
