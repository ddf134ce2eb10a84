"""An app that puts its input into every place where a value can be stored."""

from dataclasses import dataclass, field

import flowactor as fa
from flowactor.cluster.api.access import Access
from flowactor.security import Account, Role
from flowactor.security.keys import KeyRing

SECRET = "4111-SECRET"
K1 = KeyRing(b"h" * 32).add("k1", b"1" * 32).use("k1")
K2 = K1.add("k2", b"2" * 32).use("k2")
ONLY_K2 = K2.remove("k1")
NOTES = fa.Stream("notes", str)
COMPUTED: list[str] = []
OUTAGE: set[str] = set()


def _compute(text: str) -> str:
    COMPUTED.append(text)
    return text


@fa.step(retry=fa.RetryPolicy(maximum_attempts=2, initial_interval=5))
async def resume(text: str) -> list[str | None]:
    """Its first attempt leaves a heartbeat and a checkpoint, and fails."""
    computed = await fa.compute("copy", _compute, text)
    before = fa.last_heartbeat(str)
    fa.heartbeat(text)
    NOTES.send(text)
    if before is None or OUTAGE:
        raise ConnectionError(text)
    return [before, computed]


@fa.step(retry=fa.RetryPolicy(maximum_attempts=2, initial_interval=5))
async def checkpoint_only(text: str) -> str:
    computed = await fa.compute("copy", _compute, text)
    if OUTAGE:
        raise ConnectionError(text)
    return computed


@fa.step(retry=fa.RetryPolicy(maximum_attempts=1))
async def decline(text: str) -> None:
    raise ValueError(text)


@fa.step
async def repeat(text: str) -> str:
    return text


@fa.workflow
class SealedChild:
    async def run(self, text: str) -> str:
        return await repeat(text)


@fa.workflow(standby="hot")
class SealedPayment:
    def __init__(self) -> None:
        self.code = ""

    async def run(self, text: str) -> list[str | None]:
        seen = [*await resume(text), await fa.execute_child(SealedChild.run, text)]
        try:
            await decline(text)
        except ValueError as error:
            seen.append(str(error))
        NOTES.send(text)
        await fa.wait_condition(lambda: bool(self.code))
        return [*seen, self.code, fa.current_context().get("tenant")]

    @fa.signal
    def confirm(self, code: str) -> None:
        self.code = code

    @fa.update
    async def echo(self, text: str) -> str:
        return text

    @fa.query
    def peek(self) -> str:
        return self.code


@fa.workflow
class SealedWait:
    def __init__(self) -> None:
        self.texts: list[str] = []

    async def run(self, text: str) -> list[str]:
        await repeat(text)
        await fa.wait_condition(lambda: "" in self.texts)
        return [text, *self.texts]

    @fa.signal
    def add(self, text: str) -> None:
        self.texts.append(text)


@fa.workflow
class SealedSaga:
    async def run(self, text: str) -> str:
        async with fa.Saga() as saga:
            saga.on_failure(repeat, text)
            if OUTAGE:
                await decline(text)
        return text


@fa.workflow
class SealedCheckpoint:
    async def run(self, text: str) -> str:
        return await checkpoint_only(text)


@fa.workflow
class SealedHeartbeat:
    async def run(self, text: str) -> list[str | None]:
        return await resume(text)


@fa.actor
@dataclass
class SealedVault:
    text: str = ""
    entries: fa.Map[str, str] = field(default_factory=fa.Map)

    @fa.update
    async def put(self, text: str) -> str:
        before, self.text = self.text, await repeat(text)
        self.entries["key"] = text
        fa.remind(self.later, text, after=60)
        return before

    @fa.signal
    def later(self, text: str) -> None:
        self.entries["later"] = text

    @fa.signal
    def refuse(self, text: str) -> None:
        raise ValueError(text)

    @fa.query
    def read(self) -> dict[str, str]:
        return dict(self.entries.items())


WORKFLOWS = [
    SealedCheckpoint,
    SealedChild,
    SealedHeartbeat,
    SealedPayment,
    SealedSaga,
    SealedVault,
]
APP = fa.App([*WORKFLOWS, SealedWait], queues=[fa.Queue("slow", concurrency=1)])


def client_with(role: Role, node: fa.Node) -> fa.Client:
    """A client with the rights of this role."""
    serve = node.client._sender._channel.request
    return fa.Client(Access(Account("somebody", role), serve, lambda _: None))


def files_with_secret(folder) -> list[str]:
    """The names of the files in which the secret can be read."""
    files = [path for path in folder.rglob("*") if path.is_file()]
    assert any(b"fa.sealed" in path.read_bytes() for path in files)
    return [path.name for path in files if SECRET.encode() in path.read_bytes()]
