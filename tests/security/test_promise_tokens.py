"""A reader never sees the token of a promise, with which it could answer the promise."""

import pytest
import trio

import flowactor as fa
from flowactor.codec import decode_payload
from flowactor.machine.interaction.promises import parse_token
from flowactor.security import Account, Role
from tests.cluster.harness import cluster
from tests.security.access_checks import access

links = fa.Stream("links", str)
FILE_NAMES = [f"{'ab' * 16}_{name}" for name in ("thumb", "data", "YWJj", "2024-01")]
"""They look like tokens, but name no run."""


@fa.step
async def send_link(link: str, padding: str) -> str:
    return link


@fa.step(retry=fa.FAIL_ON_ERROR)
async def call_back(token: str) -> None:
    raise ValueError(f"cannot call {token:.38}")


@fa.workflow
async def remind(token: str) -> str:
    return await send_link(f"{token}-again", "x" * 2000)


@fa.workflow
class Purchase:
    link = ""

    async def run(self) -> bool:
        approval = fa.promise(bool)
        self.link = await send_link(f"https://shop.example/{approval.token}?yes", "")
        links.send(self.link)
        try:
            await call_back(approval.token)
        except ValueError:
            await fa.execute_child(remind, approval.token, id="reminder")
        return await approval

    @fa.query
    def where(self) -> str:
        return self.link


@fa.workflow
async def list_files(names: list[str]) -> list[str]:
    return names


@fa.workflow
async def wait_silently() -> bool:
    return await fa.promise(bool)


APP = fa.App([Purchase, remind, list_files, wait_silently])


def client_of(node, role):
    return fa.Client(access(node, account=Account("somebody", role)))


async def everything(client):
    """What each way of reading returns."""
    run, child = client.get_handle("laptop"), client.get_handle("reminder")
    seen = {"view": await run.describe(), "query": await run.query("where")}
    seen["result"] = await child.result()
    seen["stream"] = await anext(aiter(run.stream(links)))
    for handle in (run, child):
        seen[handle.id] = [event async for event in handle.events(follow=False)]
    seen["all events"] = []
    with trio.move_on_after(1):
        async for event in client.events():
            seen["all events"].append(event)
    return seen


@pytest.mark.parametrize("compress", [False, pytest.param(True, marks=pytest.mark.long)])
async def test_only_an_operator_sees_a_token(tmp_path, autojump_clock, compress):
    """It is masked in views, arguments, results, errors, queries, streams and in other runs."""
    async with cluster(tmp_path, APP, 1, compress=compress) as group:
        run = await group.client(1).start(Purchase, id="laptop")
        await trio.sleep(5)
        [promise] = (await run.describe()).calls.promises
        _, key = parse_token(promise.token)
        reader, operator = (client_of(group.node(1), x) for x in (Role.READER, Role.OPERATOR))
        for way, seen in (await everything(operator)).items():
            assert key in repr(seen), way
        masked = await everything(reader)
        for way, seen in masked.items():
            assert key[:9] not in repr(seen), way
            assert f"{key:.8}{'*' * 24}_" in repr(seen), way
        for event in masked["all events"]:
            if event.payload:
                decode_payload(event.payload, object, "it is still valid")
        for workflow_id in ("laptop", "reminder"):
            await operator.get_handle(workflow_id).export()
            with pytest.raises(fa.Forbidden, match="needs the role operator"):
                await reader.get_handle(workflow_id).export()


async def test_a_reader_cannot_export_a_promise_whose_token_was_never_used(
    tmp_path, autojump_clock
):
    """The history has its key."""
    async with cluster(tmp_path, APP, 1) as group:
        await group.client(1).start(wait_silently, id="silent")
        await trio.sleep(1)
        with pytest.raises(fa.Forbidden, match="token of a promise"):
            await client_of(group.node(1), Role.READER).get_handle("silent").export()


async def test_values_that_only_resemble_a_token_stay_unchanged(tmp_path, autojump_clock):
    """A reader's program gets them as they are, and can export a run without promises."""
    async with cluster(tmp_path, APP, 1) as group:
        await group.client(1).execute(list_files, FILE_NAMES, id="files")
        await group.client(1).execute(list_files, FILE_NAMES[:1], id="plain")
        reader = client_of(group.node(1), Role.READER)
        assert await reader.get_handle("files").result() == FILE_NAMES
        assert await reader.get_handle("plain").export() == (
            await group.client(1).get_handle("plain").export()
        )
