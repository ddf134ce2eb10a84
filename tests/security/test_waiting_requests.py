"""A token that is revoked or changed while one of its requests waits."""

import pytest
import trio

import flowactor as fa
from flowactor.cluster.api.access import Access
from flowactor.security import Account, Role, Tokens


@fa.workflow
class Payroll:
    def __init__(self) -> None:
        self.is_open = False

    async def run(self) -> str:
        await fa.wait_condition(lambda: self.is_open)
        return "secret"

    @fa.signal
    def open(self) -> None:
        self.is_open = True


def line(*rights):
    return Tokens.line_of("word", Account("ann", *rights))


@pytest.fixture
def config(tmp_path):
    (tmp_path / "tokens").write_text(line(Role.OPERATOR))
    return fa.NodeConfig(
        data=tmp_path / "data", listen="127.0.0.1:0", bootstrap=True, tokens=tmp_path / "tokens"
    )


@pytest.fixture
def when_admitted(monkeypatch):
    """By the name of a request, what to call once after the node has accepted its token."""
    request, actions = Access.request, {}

    async def watched(access, sent):
        if action := actions.pop(type(sent.body).__name__, None):
            with trio.CancelScope(shield=True):  # the request ends with its connection
                await action()
        return await request(access, sent)

    monkeypatch.setattr(Access, "request", watched)
    return actions


@pytest.mark.long
@pytest.mark.parametrize(
    ("tokens", "error"),
    [("", fa.Refused), (line(Role.OPERATOR, ("Order",)), fa.Forbidden), (line(Role.READER), None)],
    ids=["revoked", "restricted", "still allowed"],
)
async def test_the_rights_at_the_end_of_a_wait_count(config, when_admitted, tokens, error):
    """The result of a run goes only to a token that may still read it."""
    async with (
        fa.Node(fa.App([Payroll]), config) as node,
        fa.connect(node.address, token="word") as client,
    ):
        run = await node.client.start(Payroll.run, id="pay")

        async def change_token_and_finish():
            await trio.Path(config.tokens).write_text(tokens)
            await run.signal(Payroll.open)

        when_admitted["GetResult"] = change_token_and_finish
        if error is None:
            assert await client.get_handle("pay").result() == "secret"
        else:
            with pytest.raises(error):
                await client.get_handle("pay").result()


async def test_a_change_in_progress_has_an_unknown_outcome(config, when_admitted):
    """It may have been applied, so the refusal must not claim otherwise."""
    async with (
        fa.Node(fa.App([Payroll]), config) as node,
        fa.connect(node.address, token="word") as client,
    ):
        when_admitted["StartRun"] = lambda: trio.Path(config.tokens).write_text("")
        with pytest.raises(fa.Refused, match="the token") as refused:
            await client.start(Payroll.run, id="pay")
        assert refused.value.outcome_unknown
