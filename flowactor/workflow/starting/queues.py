"""``Queue``: limits for the runs and steps that wait in it."""

import datetime as dt

from attrs import field, frozen

from flowactor.codec.old_wording import worded
from flowactor.errors import InvalidInput
from flowactor.limits import QUEUE_KEY_BYTES_MAX, QUEUE_PRIORITY_MAX, QUEUE_SHARDS_MAX
from flowactor.machine.start_policy import QueuePlace
from flowactor.workflow.scopes import Span
from flowactor.workflow.starting.checks import checked_count, checked_label, checked_seconds


def _window(per: Span) -> float:
    return checked_seconds("Rate: per", per, 0.001)


@frozen
class Rate:
    """A rate limit: at most ``count`` runs or attempts start in any window of ``per`` seconds."""

    count: int
    per: float = field(kw_only=True, converter=_window)

    def __attrs_post_init__(self) -> None:
        checked_count("Rate: count", self.count)

    def __str__(self) -> str:
        return f"{self.count}/{self.per:.12g}s"


@frozen
class Queue:
    """A queue that limits how many runs execute at once and how fast they start.

    Waiting runs are admitted by priority first. Within a priority, keys take turns, and the runs of
    each key are admitted in the order they were started. An attempt of a step that is called with
    ``options(queue=...)`` counts like a run.

    A built-in actor, such as ``flowactor.Queue/mails``, stores each queue and applies changes of
    its settings. That actor refuses ``delete`` and ``skip``, because the queued runs would then
    wait forever. While more than 8 messages are waiting for it, starts in the same group return a
    little later.

    **Order.** With several groups, the queue arranges concurrent starts roughly as they reached
    their node, so that all processes have work. It does not rearrange runs with the same key,
    delayed runs, or the runs of further shards. If hundreds of these join at once, one process may
    work at a time, unless the concurrency is high.

    A delayed run waits until the earlier runs of its key have joined, ended or been paused, and
    does not count as waiting meanwhile. Runs without a key keep this order only if the concurrency
    was already 1 when they were started. A restore can lose a delayed run, so the queue checks on
    overdue runs after 10 seconds, and then at growing intervals of up to 10 minutes. If a run is
    lost, or wrong clocks have left it over a minute from due in its own group, the queue logs a
    warning and continues without it. Such a run may join out of order.

    **Steps.** Call a queued step from a workflow or an actor. If another step calls it, that step
    fails, and other code, such as a unit test, runs its function without any limit. ``RetryAfter``
    in a step without a key holds back all work without a key in its shard.

    A step that times out keeps its slot for up to ``cancel_timeout``, even if it was started as a
    run, but ``running`` in the queue's view omits that slot. If the step is cancelled or its run
    ends, it keeps the slot for at most 60 seconds, unless it has ``on_cancel="wait"``. A step that
    loses its node gives up its slot at once. In a parked or paused run, a step keeps its slot only
    while its code is running, and the other steps join again when the run continues.

    **Limits.**

    - Deadlocks are detected within a few seconds, unless they involve two queues or shards, or a
      child with ``on_parent_close="abandon"``.
    - When you change a key's rate, its earlier starts count against the new rate only if both rates
      have the same ``per``.
    - An admitted run that is paused before its code starts counts against the rate until it starts
      or ends. Enough of these runs stop the queue.
    - Each debounce ``id`` keeps a small actor on disk until a day after its last run has ended.
    - An account that is limited to certain workflow types can queue and debounce their runs, but
      cannot see or change queues and schedules.

    Attributes:
        concurrency: the maximum number of concurrent runs across the cluster. None means no limit.
        per_key: the maximum number of concurrent runs with the same key. It does not apply to runs
            without a key.
        rate: the limit on how fast runs start.
        rate_per_key: the limit on how fast runs with the same key start. It does not apply to runs
            without a key. ``client.queues.change`` can give a key its own limits.
        shards: the number of actors among which the keys, the concurrency and the rate are divided.

    Raises:
        InvalidInput: the name or a limit is invalid.
    """

    name: str
    concurrency: int | None = field(default=None, kw_only=True)
    per_key: int | None = field(default=None, kw_only=True)
    rate: Rate | None = field(default=None, kw_only=True)
    shards: int = field(default=1, kw_only=True)
    rate_per_key: Rate | None = field(default=None, kw_only=True)

    def __attrs_post_init__(self) -> None:
        where = f"queue {checked_label('queue', self.name)}"
        if checked_count(f"{where}: shards", self.shards, 1, QUEUE_SHARDS_MAX) > 1:
            where += f" with {self.shards} shards"
        # The concurrency and the rate are divided among the shards, and each needs at least 1.
        if self.concurrency is not None:
            checked_count(f"{where}: concurrency", self.concurrency, self.shards)
        if self.per_key is not None:
            checked_count(f"{where}: per_key", self.per_key)
        for name in ("rate", "rate_per_key"):
            if not isinstance(rate := getattr(self, name), Rate | None):
                raise InvalidInput(f"{where}: {name} is {rate!r:.80}: write fa.Rate(100, per=60)")
        if self.rate is not None:
            checked_count(f"{where}: the count of its rate", self.rate.count, self.shards)


@frozen
class QueueView:
    """The current state of a queue.

    Attributes:
        queue: the queue's limits.
        waiting: the queue depth, not counting delayed or paused runs.
        running: the number of admitted runs whose completion the queue has not processed yet.
        oldest: when the longest-waiting run began to wait.
        note: the reason the queue is paused.
        release: the release of the app whose declaration was applied most recently.
        actors: the largest number of shards the queue has ever had.
        deadlocked: the admitted runs that are waiting for a child that this queue can never admit.
        has_key_limits: some key has its own limits or is held back; see ``client.queues.keys``.
    """

    name: str
    queue: Queue
    waiting: int
    running: int
    oldest: dt.datetime | None
    paused: bool
    note: str
    release: int
    actors: int
    deadlocked: int = 0
    has_key_limits: bool = False


@frozen
class QueueKeyView:
    """The current state of one key of a queue.

    Attributes:
        per_key, rate_per_key: the limits that apply to the key.
        changed: the names of the limits that were set for this key. The others are the queue's.
        running: the number of its admitted runs and steps.
        held_until: when the delay of a ``RetryAfter`` ends, if it holds back the key.
    """

    key: str
    per_key: int | None
    rate_per_key: Rate | None
    changed: tuple[str, ...]
    running: int
    held_until: dt.datetime | None


def queue_name(queue: object) -> str:
    """The name of a queue that is given as itself or by name."""
    return queue.name if isinstance(queue, Queue) else checked_label("queue", queue)


def place_of(queue: object, key: object, priority: object) -> QueuePlace | None:
    """Validate the queue options of a start, or raise ``InvalidInput``. None means no queue."""
    if queue is None:
        if key is not None or priority is not None:
            raise InvalidInput(
                "key and priority need a queue: give queue=, or pass the arguments of the workflow"
                " by position"
            )
        return None
    valid_key = checked_key("" if key is None else key)
    valid_priority = checked_count(
        "priority", priority or 0, -QUEUE_PRIORITY_MAX, QUEUE_PRIORITY_MAX
    )
    return QueuePlace(queue_name(queue), valid_key, valid_priority)


def checked_key(key: object) -> str:
    """The key of a run or a step in a queue. Raises ``InvalidInput``."""
    data = str(key).encode(errors="replace")
    # The round trip changes anything that is not a string of valid Unicode.
    if data.decode() != key or len(data) > QUEUE_KEY_BYTES_MAX:
        raise InvalidInput(
            f"key is {key!r:.80}, {worded('but it must be a string')}"
            f" of up to {QUEUE_KEY_BYTES_MAX}"
            " bytes"
        )
    return data.decode()
