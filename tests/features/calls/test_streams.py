"""Streams and heartbeats on one node and on three."""

import pytest

import flowactor as fa
from flowactor.codec.payloads.api import payload_to_json
from flowactor.machine.interaction import streams
from flowactor.steps import reports
from flowactor.testing.replay import assert_replays
from tests.features.calls.cluster_sizes import ONE, SIZES, handles
from tests.features.calls.reading_streams import COUNTED, read
from tests.features.calls.together import after, together
from tests.features.calls.workflows import Count, Misuse, app, beat, flood, words


@pytest.mark.long
@SIZES
async def test_the_next_attempt_goes_on_after_a_crash(simulated_cluster, size):
    """The node dies at 6. A reader that was there all the time misses nothing."""
    run = await simulated_cluster.client.start(Count.run)
    begun = simulated_cluster.now

    async def crash():
        assert await read(run, follow=False) == COUNTED[:7]
        simulated_cluster.crash(simulated_cluster.owner(run))
        if size == 1:
            await simulated_cluster.restart()

    assert await together(read(run), after(0.5, crash())) == [COUNTED, None]
    assert await run.result() == 6
    assert simulated_cluster.now - begun < 3.5
    for other in await handles(simulated_cluster, run.id):
        assert await read(other, after=9) == COUNTED[9:]
    assert await read(run, after=99) == []
    assert_replays(app, await run.export())


@pytest.mark.long
@ONE
async def test_a_silent_attempt_is_lost(simulated_cluster):
    """Its node lives on. The next attempt begins after three seconds."""
    run = await simulated_cluster.client.start(Count.run)
    begun = simulated_cluster.now
    assert await run.result() == 6
    assert 3 < simulated_cluster.now - begun < 3.5
    (failed,) = [event for event in await run.history() if event.kind == "attempt_failed"]
    assert "exceeded heartbeat of 3 s" in failed.detail


@pytest.mark.long
@ONE
async def test_heartbeats_keep_an_attempt_alive_at_little_cost(simulated_cluster):
    """Of 500 details few are recorded, and the last one is among them."""
    client = simulated_cluster.client
    run = await client.start(beat.run, 500, 3)
    await simulated_cluster.sleep(7)
    (last,) = (await run.describe()).calls.heartbeats
    assert payload_to_json(last.details) == 500
    assert await run.result() == 1
    assert max(group.commit_index for group in (await client.status()).groups) < 60


@pytest.mark.long
@ONE
async def test_streams_are_bounded(simulated_cluster, monkeypatch):
    """By number and by size. Readers and senders learn of it."""
    monkeypatch.setattr(streams, "STREAM_VALUES_MAX", 2500)
    monkeypatch.setattr(streams, "STREAM_BYTES_MAX", 100_000)
    monkeypatch.setattr(reports, "STREAM_BUFFER_BYTES_MAX", 1_000_000)
    for count, size, dropped in ((3000, 1, 500), (10, 30_000, 7)):
        run = await simulated_cluster.client.start(flood.run, count, size)
        await run.result()
        with pytest.raises(fa.NotFound, match=f"up to offset {dropped}:"):
            await read(run, after=dropped - 1)
        assert list(map(int, await read(run, after=dropped))) == list(range(dropped, count))
    with pytest.raises(fa.WorkflowFailed, match="faster than the cluster records"):
        await simulated_cluster.client.execute(flood.run, 100, 30_000)


@ONE
async def test_mistakes_are_explained(simulated_cluster):
    """In workflow code, in a client, and outside of both."""
    client = simulated_cluster.client
    texts = {"heartbeat": "body of a step", "value": "stream words", "promise": "takes the type"}
    for how, text in texts.items():
        with pytest.raises(fa.WorkflowFailed, match=text):
            await client.execute(Misuse.run, how)
    with pytest.raises(fa.WorkflowMisuse, match="only in a workflow, or in the body of a step"):
        words.send("a")
    run = client.get_handle("nobody")
    with pytest.raises(fa.InvalidInput, match="is not a stream"):
        run.stream("words")
    with pytest.raises(fa.InvalidInput, match="non-negative integer"):
        run.stream(words, after="3")
    with pytest.raises(fa.NotFound):
        await read(run)
    with pytest.raises(fa.ConfigurationError, match="heartbeat is 0"):
        fa.step(heartbeat=0)(flood.function)


async def test_last_values_keep_their_heartbeat():
    """If the result is lost after them, the next attempt does not send them again."""
    attempt = reports.AttemptReports(lambda _: None, is_plain=False)
    attempt.send("words", b"last")
    attempt.heartbeat(b"done")
    attempt.drop_details()
    assert attempt.take() == (b"done", (("words", b"last"),))
