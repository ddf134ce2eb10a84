"""Starts take keyword arguments for the workflow, next to their own options."""

import pytest

import flowactor as fa
from tests.cluster.conftest import _fresh_world
from tests.cluster.harness import cluster

__all__ = ["_fresh_world"]


@fa.step
async def mail(to: str, subject: str = "Hi", *, copies: int = 1) -> str:
    return f"{copies} x {subject} to {to}"


@fa.workflow
async def fetch(url: str, timeout: int = 5, key: str = "") -> None: ...


async def test_keywords_reach_the_workflow(autojump_clock, tmp_path):
    """The same values are the same input, however they are passed."""
    async with cluster(tmp_path, fa.App([mail]), 1) as c:
        client = c.client(1)
        run = await client.start(mail.run, copies=2, to="ann", id="m", attributes={"a": 1})
        assert await run.result() == "2 x Hi to ann"
        again = await client.start(fa.call(mail.run, "ann", "Hi", copies=2), id="m")
        assert again.run_id == run.run_id
        assert await client.execute(mail.run, "bob", subject="Bye") == "1 x Bye to bob"
        with pytest.raises(TypeError, match="'timeout' is both a parameter"):
            await client.start(fetch, url="u", timeout=1)


@pytest.mark.parametrize(
    ("make", "error", "text"),
    [
        (lambda: fa.call(mail.run, to=1), fa.InvalidInput, r"\.to"),
        (lambda: fa.call(mail.run, "ann", to="bob"), fa.InvalidInput, "the parameters are"),
        (lambda: fa.call(mail.run, too="ann"), TypeError, "unexpected keyword argument 'too'"),
        (lambda: fa.call("mail", to="ann"), TypeError, "by position"),
        (lambda: fa.call(fetch, url="u", key="k"), TypeError, "'key' is both a parameter"),
    ],
)
def test_wrong_and_ambiguous_keywords_are_refused(make, error, text):
    """Nothing is guessed."""
    with pytest.raises(error, match=text):
        make()
