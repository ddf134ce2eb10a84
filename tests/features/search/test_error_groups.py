"""A search by error type looks inside exception groups."""

import flowactor as fa
from flowactor.machine.values.failure_members import member_types
from flowactor.machine.values.sealed_failures import seal_failure
from flowactor.workflow import encode_failure
from tests.cluster.harness import cluster
from tests.codec.sealers import RING, sealer


@fa.step(retry=fa.FAIL_ON_ERROR)
async def fail(kind: str) -> None:
    if kind == "down":
        raise ConnectionError
    raise ValueError("builtins.ConnectionError") from ConnectionError()


async def inner(kind):
    await fa.gather(fail(kind))


@fa.workflow
async def job(kind: str, depth: int) -> None:
    await (fail(kind) if not depth else inner(kind) if depth == 1 else fa.gather(inner(kind)))


async def test_members_are_found_and_causes_are_not(tmp_path, autojump_clock):
    """Nested groups count, and a group is still found by its own type."""
    async with cluster(tmp_path, fa.App([job]), 1) as nodes:
        client = nodes.client(1)
        for kind, depth in (("down", 0), ("down", 1), ("down", 2), ("other", 1)):
            await (await client.start(job, kind, depth, id=f"{kind} {depth}")).wait()
        for error in (ConnectionError, "ConnectionError"):
            found = client.select(error_type=error)
            assert {run.workflow_id async for run in found} == {"down 0", "down 1", "down 2"}
            assert await found.count() == 3
        assert await client.select(error_type=ConnectionError, id_prefix="down 1").count() == 1
        assert await client.select(error_type=ExceptionGroup).count() == 3


def test_an_encrypted_group_tells_only_the_types_of_its_members():
    """A search needs no key."""
    group = ExceptionGroup("secret", [ExceptionGroup("secret", [KeyError("secret")])])
    sealed = seal_failure(encode_failure(group, level=7), sealer(RING))
    assert list(member_types(sealed)) == ["builtins.ExceptionGroup", "builtins.KeyError"]
    assert "secret" not in repr(sealed)
