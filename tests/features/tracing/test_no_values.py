"""Spans tell what failed and where, but never with which values."""

import pytest

import flowactor as fa
from tests.features.tracing.recorded_spans import cluster, provider, spans

__all__ = ["provider", "spans"]

ONCE = fa.FAIL_ON_ERROR


def refuse(card: str) -> None:
    try:
        int(card)
    except ValueError as cause:
        error = KeyError(card)
        error.add_note(card)
        raise ExceptionGroup(card, [error]) from cause


@fa.step(retry=ONCE)
def charge(card: str) -> None:
    refuse(card)


@fa.workflow
class Pay:
    async def run(self, card: str) -> None:
        await charge(card)


@fa.workflow
class Wallet:
    async def run(self, limit: int = 0) -> None:
        await fa.sleep_forever()

    @fa.update
    async def add(self, card: str) -> None:
        refuse(card)

    @fa.query
    def has(self, card: str) -> None:
        refuse(card)

    @fa.signal
    def pick(self, number: int) -> None: ...


@pytest.mark.long
async def test_no_error_brings_an_argument_into_a_span(spans, tmp_path, autojump_clock):
    """Not through messages, notes, causes, groups, reasons or the source code of the call."""
    async with cluster(tmp_path, fa.App([Pay, Wallet]), 1) as group:
        client = group.client(1)
        wallet = await client.start(Wallet.run)
        for failing in (
            lambda: client.start("Wallet", "card-4111"),
            lambda: client.start_json("Wallet", '["card-4111"]'),
            lambda: wallet.signal("pick", "card-4111"),
            lambda: wallet.query(Wallet.has, "card-4111"),
            lambda: wallet.update(Wallet.add, "card-4111"),
            lambda: client.execute(Pay.run, "card-4111"),
        ):
            with pytest.raises(fa.FlowactorError):
                await failing()
        await wallet.terminate("card-4111 was stolen")
    assert [s.name for s in spans.get_finished_spans() if "card-4111" in s.to_json()] == []
    assert spans.named("run Wallet")[0].status.description == "terminated"
    for name in ("step charge", "run Pay"):
        stack = spans.named(name)[0].events[0].attributes["exception.stacktrace"]
        assert all(part in stack for part in ("in refuse\nValueError", "KeyError", "Group"))


async def test_an_invalid_id_does_not_reach_the_exporter(spans, tmp_path, autojump_clock):
    """The span of the refused request can be encoded."""
    async with cluster(tmp_path, fa.App([Wallet]), 1) as group:
        with pytest.raises(fa.InvalidInput):
            await group.client(1).start("Wallet\udcff", id="a\udcff")
    [span] = spans.named("start Wallet\\udcff")
    assert span.attributes["flowactor.workflow.id"] == "a\\udcff"
