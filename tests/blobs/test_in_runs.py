"""Blobs in workflows, in steps of every kind, and in simulations."""

import os

import pytest

import flowactor as fa
from flowactor.limits import PAYLOAD_BYTES_MAX
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Depth, Scenario, Start
from flowactor.testing import simulate_test
from tests.cluster.harness import cluster


def films():
    return fa.Blobs(os.environ["FILMS"])


@fa.step
async def shoot(text: str) -> fa.Blob[str]:
    return await films().put(text)


@fa.step
def rewind(blob: fa.Blob[str]) -> fa.Blob[str]:
    with films().open_sync(blob, "r") as source, films().create_sync("w") as target:
        target.write(source.read()[::-1])
    return target.blob


@fa.step(process=True)
def colorize(blob: fa.Blob[str]) -> fa.Blob[str]:
    return films().put_sync(films().get_sync(blob).upper())


@fa.step(on="cinema")
async def screen(blob: fa.Blob[str]) -> str:
    async with films().open(blob) as file:
        return (await file.read()).decode()


@fa.workflow
async def produce_film(text: str) -> list[str]:
    blob = await colorize(await rewind(await shoot(text)))
    return [await screen(blob), blob.id]


@fa.workflow
async def misuse_blobs(blob: fa.Blob[str]) -> list[str]:
    said = []
    for use in (
        lambda: STORE.get(blob),
        lambda: STORE.put_sync(""),
        lambda: shoot("x" * TOO_LARGE),
    ):
        try:
            await use()
        except fa.CallerError as error:
            said.append(str(error))
    return said


STORE = fa.Blobs("never-used")
TOO_LARGE = PAYLOAD_BYTES_MAX + 1


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.setenv("FILMS", str(tmp_path / "films"))
    return tmp_path / "films"


async def test_workflow_code_only_passes_references(tmp_path, autojump_clock):
    """It cannot follow them, the limit names blobs, and a lost blob ends a step's retries."""
    async with cluster(tmp_path, fa.App([misuse_blobs, rewind]), 1) as c:
        blob = await films().put("abc")
        get, put, large = await c.client(1).execute(misuse_blobs, blob)
        assert "Blobs.get does not work in workflow code" in get
        assert "call it in a step" in put
        assert "fa.Blobs" in large
        assert await films().get(await c.client(1).execute(rewind.run, blob)) == "cba"
        (tmp_path / "films" / blob.id).unlink()
        with pytest.raises(fa.WorkflowFailed) as caught:
            await c.client(1).execute(rewind.run, blob)
        assert isinstance(caught.value.__cause__, fa.BlobLost)


@pytest.mark.parametrize("loop", ["trio", pytest.param("asyncio", marks=pytest.mark.long)])
def test_a_simulation_keeps_its_blobs_in_memory(folder, loop):
    """The ids are reproducible, and neither the real store nor the next simulation has them."""
    app, seen = fa.App([produce_film], loop=loop), []
    scenario = Scenario(
        app=app,
        nodes=1,
        seconds=1,
        acts=(Start(0.1, "produce_film", "film", ("abc",)),),
        invariants=(lambda world: seen.append(world.results["film"]),),
    )
    first, second = (simulate(scenario, Depth.CORE) for _ in range(2))
    assert (first.failure, first.digest) == (None, second.digest)
    assert seen[0] == seen[1]
    assert "CBA" in repr(seen[0])
    assert not folder.exists()


@pytest.mark.long
@pytest.mark.parametrize("real_steps", [False, True])
def test_a_simulated_test_shares_blobs_with_its_steps(folder, real_steps):
    """That includes real steps, which run in other threads. Real blobs cannot be read."""
    real = films().put_sync("real")

    async def body(simulated):
        with pytest.raises(fa.BlobLost, match="A simulation has only"):
            await films().get(real)
        blob = await simulated.client.execute(rewind.run, await films().put("abc"))
        return await films().get(blob)

    options = {"real_steps": True, "setup": lambda: None} if real_steps else {}
    assert simulate_test(body, app=fa.App([rewind]), nodes=1, **options) == "cba"
    assert [path.name for path in folder.iterdir()] == [real.id]


@pytest.mark.long
def test_threads_processes_and_workers_share_a_bucket(tmp_path, s3, monkeypatch):
    """A blob passes through every place where a step can run, with a real node and S3 server."""
    monkeypatch.setenv("FILMS", f"s3://{s3.new_bucket()}/films")
    config = fa.NodeConfig(data=tmp_path / "data", listen="127.0.0.1:0", bootstrap=True)
    app = fa.App([produce_film], loop="asyncio")
    with (
        fa.sync.Node(app, config) as node,
        fa.sync.Worker(fa.App([screen]), node.address),
    ):
        assert node.client.execute(produce_film, "abc")[0] == "CBA"
