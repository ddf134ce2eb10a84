"""``Saver``: a LangGraph checkpointer that keeps each thread in a keyed actor.

The ``BlobKey`` of a channel's value is ``(namespace, channel, version, "", 0)``. A large value can
be sent as a delta, whose base is the channel's previous value.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Any, Final, NoReturn

from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import (
    WRITES_IDX_MAP,
    BaseCheckpointSaver,
    ChannelVersions,
    Checkpoint,
    CheckpointMetadata,
    CheckpointTuple,
    get_checkpoint_id,
    get_checkpoint_metadata,
)
from langgraph.checkpoint.serde.base import SerializerProtocol

import flowactor as fa
from flowactor.ext import system
from flowactor.ext.langgraph.deltas import BYTES_MIN, Blob, as_delta
from flowactor.ext.langgraph.threads import BlobKey, Found, GraphThread, Stored, Write, Writer

APPENDS_TO_KEY: Final = "__flowactor_appends_to"
"""The key in ``configurable`` that names a thread whose latest checkpoint the caller continues.
Without it, a saver cannot tell an outdated parent from a new branch that the caller wants.
"""
_LATEST_BYTES_MAX: Final = 8 * 1024 * 1024
"""A saver keeps the latest large values of channels, so that it can send the next as deltas."""


class Saver(BaseCheckpointSaver[str]):
    """Stores checkpoints in the cluster: ``builder.compile(checkpointer=Saver())``.

    It supports only LangGraph's async methods. The app must include ``GraphThread``.

    Args:
        client: needed outside of steps. By default, the saver uses ``fa.step_client()``.
        serde: LangGraph's serializer.
    """

    def __init__(
        self, client: fa.Client | None = None, *, serde: SerializerProtocol | None = None
    ) -> None:
        super().__init__(serde=serde)
        self._client = client
        # The bases: (version, data) by (thread, namespace, channel), oldest first.
        self._latest: dict[tuple[str, str, str], tuple[str, bytes]] = {}

    async def aget_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        """The checkpoint that ``config`` names, or the latest one of its thread."""
        thread, namespace = _address_of(config)
        writer = _writer()
        _, attempt = writer
        if attempt > 1:  # an earlier attempt must not change what this one reads
            await self._actor(thread).update(GraphThread.take_over, writer)
        checkpoint_id = get_checkpoint_id(config)
        found = await self._actor(thread).query(GraphThread.find, namespace, checkpoint_id)
        return None if found is None else await self._load(thread, namespace, found)

    async def alist(
        self,
        config: RunnableConfig | None,
        *,
        filter: dict[str, Any] | None = None,  # noqa: A002  # LangGraph's name
        before: RunnableConfig | None = None,
        limit: int | None = None,
    ) -> AsyncIterator[CheckpointTuple]:
        """The checkpoints of one thread, newest first."""
        config = config or {}
        thread, _ = _address_of(config)
        wanted_namespace = config["configurable"].get("checkpoint_ns")
        wanted_id = get_checkpoint_id(config)
        before_id = get_checkpoint_id(before) if before else None
        count = 0
        ids = await self._actor(thread).query(GraphThread.ids)
        for namespace, checkpoint_id in sorted(ids, key=lambda key: key[1], reverse=True):
            if limit is not None and count >= limit:
                return
            if wanted_namespace not in (None, namespace) or wanted_id not in (None, checkpoint_id):
                continue
            if before_id and checkpoint_id >= before_id:  # ids sort by age
                continue
            found = await self._actor(thread).query(GraphThread.find, namespace, checkpoint_id)
            if found is None:
                return
            metadata = self.serde.loads_typed(found.stored.metadata)
            is_match = all(metadata.get(key) == value for key, value in (filter or {}).items())
            if is_match and (loaded := await self._load(thread, namespace, found)):
                count += 1
                yield loaded

    async def aput(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> RunnableConfig:
        """Store a checkpoint. It is committed when this returns.

        Raises:
            NonRetryableError: another caller has written to the thread during a call of ``invoke``.
        """
        (thread, namespace) = _address_of(config)
        dump = self.serde.dumps_typed
        values, versions = checkpoint["channel_values"], checkpoint["channel_versions"]
        stored = Stored(
            id=checkpoint["id"],
            parent=get_checkpoint_id(config),
            checkpoint=dump({**checkpoint, "channel_values": {}}),
            metadata=dump(get_checkpoint_metadata(config, metadata)),
            versions={
                channel: str(version) for channel, version in (versions | new_versions).items()
            },
        )
        new = {channel: dump(values[channel]) for channel in new_versions if channel in values}
        short = {name: self._short(thread, namespace, name, blob) for name, blob in new.items()}
        # The result of a subgraph reaches the thread only through a checkpoint of the outer graph.
        if namespace or config["configurable"].get(APPENDS_TO_KEY) != thread:
            await self._write(thread, GraphThread.put, (namespace, stored), short, new)
        elif not await self._write(thread, GraphThread.append, (namespace, stored), short, new):
            raise fa.NonRetryableError(
                f"another caller has written to thread {thread!r} while this step was running its"
                " graph, so the step cannot continue without losing an update. Let only one run at"
                " a time use a thread, for example by making the thread's name the workflow id"
            )
        # A value may serve as a base only now that the actor has stored it.
        for channel, blob in new.items():
            key = (namespace, channel, stored.versions[channel], "", 0)
            self._remember(thread, key, blob)
        return _config_of(thread, namespace, stored.id)

    async def aput_writes(
        self,
        config: RunnableConfig,
        writes: Sequence[tuple[str, Any]],
        task_id: str,
        task_path: str = "",
    ) -> None:
        """Store what a task has written since the checkpoint."""
        thread, namespace = _address_of(config)
        new = [
            (
                Write(task_path, task_id, WRITES_IDX_MAP.get(channel, index), channel),
                self.serde.dumps_typed(value),
            )
            for index, (channel, value) in enumerate(writes)
        ]
        short = [(each, self._short(thread, namespace, each.channel, blob)) for each, blob in new]
        address = (namespace, get_checkpoint_id(config))
        await self._write(thread, GraphThread.put_writes, address, short, new)

    async def adelete_thread(self, thread_id: str) -> None:
        """Delete all checkpoints and writes of a thread."""
        await self._actor(str(thread_id)).delete()

    def get_next_version(self, current: str | None, channel: None) -> str:  # noqa: ARG002
        """The random suffix keeps two branches of a thread from giving one version two values."""
        number = int(str(current or 0).partition(".")[0])
        return f"{number + 1:020}.{system.unique_id()[:16]}"

    def _not_async(self, *_args: object, **_kwargs: object) -> NoReturn:
        raise fa.NonRetryableError(
            "flowactor's Saver is async only: call ainvoke, astream or aget_state, also on a"
            " subgraph inside a node"
        )

    get_tuple = list = put = put_writes = delete_thread = _not_async

    def _actor(self, thread: str) -> fa.ActorHandle[GraphThread]:
        if self._client is None and not fa.in_step():
            raise fa.WorkflowMisuse("outside of a step, Saver needs a client: use Saver(client)")
        return (self._client or fa.step_client()).get_actor(GraphThread, thread)

    def _remember(self, thread: str, key: BlobKey, blob: Blob) -> None:
        """Keep a stored value of a channel."""
        namespace, channel, version, _, _ = key
        _, new_data = blob
        address = (thread, namespace, channel)
        if len(new_data) < BYTES_MIN:
            return
        latest = self._latest.copy()  # steps in several threads may share a saver
        latest.pop(address, None)
        latest[address] = (version, new_data)
        size = sum(len(data) for _, data in latest.values())
        while size > _LATEST_BYTES_MAX:
            _, oldest_data = latest.pop(next(iter(latest)))
            size -= len(oldest_data)
        self._latest = latest

    def _short(self, thread: str, namespace: str, channel: str, blob: Blob) -> Blob:
        """Return the value as a delta from the channel's previous value, if that is possible."""
        version, base = self._latest.get((thread, namespace, channel), ("", b""))
        return as_delta(blob, base, channel, version)

    async def _write(
        self, thread: str, update: Callable[..., Any], address: tuple[object, ...], *forms: object
    ) -> object:
        """Call ``update(writer, *address, values)`` on the thread's actor, and return its result.

        ``forms`` has the values twice: first with deltas, and then in full. The second form is sent
        only if the actor lacks a base.
        """
        short, whole = ((_writer(), *address, form) for form in forms)
        send: Callable[..., Awaitable[object]] = self._actor(thread).update
        try:
            try:
                return await send(update, *short)
            except fa.UpdateFailed as error:
                if not isinstance(error.__cause__, fa.NotFound):
                    raise
                # The thread was deleted, together with the bases.
                return await send(update, *whole)
        except fa.InvalidInput as error:  # a retry would pay for the same nodes again
            raise fa.NonRetryableError(
                f"the state of thread {thread!r} cannot be stored: {error}"
            ) from error

    async def _load(self, thread: str, namespace: str, found: Found) -> CheckpointTuple | None:
        """Fetch and deserialize a checkpoint's values. None if the thread was deleted meanwhile."""
        keys = [*found.values.values(), *(key for _, key in found.writes)]
        blobs: list[Blob] = []
        while len(blobs) < len(keys):
            if not (page := await self._actor(thread).query(GraphThread.read, keys[len(blobs) :])):
                return None
            blobs += page
        for key, blob in zip(found.values.values(), blobs, strict=False):
            self._remember(thread, key, blob)
        load = self.serde.loads_typed
        stored = found.stored
        # One iterator in the order of ``keys``: first the channels, and then the writes.
        values = map(load, blobs)
        return CheckpointTuple(
            _config_of(thread, namespace, stored.id),
            load(stored.checkpoint) | {"channel_values": {c: next(values) for c in found.values}},
            load(stored.metadata),
            _config_of(thread, namespace, stored.parent) if stored.parent else None,
            [(write.task_id, write.channel, next(values)) for write, _ in found.writes],
        )


def _address_of(config: RunnableConfig) -> tuple[str, str]:
    """The thread and the namespace."""
    given = config.get("configurable", {})
    if given.get("thread_id") in (None, ""):
        raise fa.InvalidInput(
            "Saver works on one thread at a time: pass {'configurable': {'thread_id': ...}}"
        )
    return str(given["thread_id"]), given.get("checkpoint_ns", "")


def _config_of(thread: str, namespace: str, checkpoint_id: str) -> RunnableConfig:
    address = {"thread_id": thread, "checkpoint_ns": namespace, "checkpoint_id": checkpoint_id}
    return {"configurable": address}


def _writer() -> Writer:
    """The current step and its attempt number, by which the actor recognizes outdated attempts."""
    if not fa.in_step():
        return "", 1
    info = fa.step_info()
    # ``name`` is the step's whole key, so it differs between two calls of one step.
    return f"{info.run_id}:{info.name}", info.attempt
