"""Simulates the delays of running workflow code in separate threads.

In production, the engine sends a request to a workflow thread and gets the answer later. The
run may have changed meanwhile, or moved to another node. To exercise these races without
threads, ``LateCode`` runs the code immediately but delays its answer: usually by less than a
millisecond, sometimes by seconds.

Some processes deliver answers in batches. The answers for one run always keep their order.
Occasionally the code is treated as stuck, and the engine gets ``Blocked`` instead of a result.
"""

from collections import Counter, deque
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from random import Random
from typing import Final, TypeVar, TypeVarTuple

import trio

from flowactor.cluster.user_code import (
    Answer,
    Blocked,
    CallQuery,
    CodeSource,
    HostedRun,
    OnAnswer,
    QueryAnswered,
    Request,
    RunCode,
    Ticket,
    UserCode,
)
from flowactor.cluster.user_code.hosted_actor import hosted
from flowactor.errors import Unavailable
from flowactor.identity import RunId
from flowactor.limits import CODE_TRIES_MAX
from flowactor.simulation.event_queue import EventQueue

R = TypeVar("R")
T = TypeVar("T")
Ts = TypeVarTuple("Ts")

MILLISECOND_NS: Final = 1_000_000
LATE_ODDS: Final = (0.0, 0.05, 0.3)
"""Probability that an answer takes long. Each process draws one."""
LATE_NS_MAX: Final = 3_000 * MILLISECOND_NS
"""Long enough for a run to change its owner meanwhile."""
BLOCK_ODDS: Final = (0.0, 0.0, 0.02)
"""Probability that a request is not answered, because the code blocks. Each process draws one."""
BLOCKED_NS: Final = 2_000 * MILLISECOND_NS
"""After this long, blocked code is given up."""
BATCHES_NS: Final = (1, 1, 20 * MILLISECOND_NS)
"""Answers arrive at multiples of this time."""


class LateCode:
    """A ``UserCode`` for one simulated process.

    Args:
        rng: draws the delays.
        event_queue: the events of the simulation.
        bring: passes an answer to the process, which calls it when it runs.
    """

    blocked_threads = 0

    def __init__(
        self,
        rng: Random,
        event_queue: EventQueue,
        bring: Callable[[Callable[[], None]], None],
    ) -> None:
        self._rng: Final = rng
        self.event_queue: Final = event_queue
        self._bring: Final = bring
        self._late_odds: Final = rng.choice(LATE_ODDS)
        self._block_odds: Final = rng.choice(BLOCK_ODDS)
        # How often the code of each run has got stuck in this process.
        self._blocked: Final[Counter[RunId]] = Counter()
        self._batch_ns: Final = rng.choice(BATCHES_NS)

    def open(self, source: CodeSource, on_answer: OnAnswer) -> RunCode:
        """See ``UserCode``."""
        return _LateRun(self, source, on_answer)

    def in_engine(self, function: Callable[[*Ts], T], /) -> Callable[[*Ts], T]:
        """See ``UserCode``."""
        return function

    async def call(self, function: Callable[[*Ts], T], /, *args: *Ts) -> T:
        """See ``UserCode``."""
        answered = trio.Event()
        # Here the delay comes first. The 0 means that it need not follow an earlier answer.
        self.answer(0, answered.set)
        await answered.wait()
        return function(*args)

    async def replay(
        self,
        key: Hashable,  # noqa: ARG002
        function: Callable[[Iterable[R]], T],
        rows: Iterable[R],
    ) -> T:
        """See ``UserCode``."""
        return await self.call(function, rows)

    def blocks(self, run_id: RunId) -> bool:
        """Decide randomly whether the code gets stuck, but never often enough to park the run."""
        if self._blocked[run_id] == CODE_TRIES_MAX - 1 or self._rng.random() >= self._block_odds:
            return False
        self._blocked[run_id] += 1
        return True

    def answer(self, after_ns: int, action: Callable[[], None]) -> int:
        """Call ``action`` in the process later, but not before ``after_ns``. Return the time."""
        most_ns = MILLISECOND_NS
        if self._rng.random() < self._late_odds:
            most_ns = LATE_NS_MAX
        due_ns = max(after_ns, self.event_queue.now_ns + int(self._rng.random() ** 4 * most_ns))
        # Round up to the time of the next batch.
        due_ns = -(-due_ns // self._batch_ns) * self._batch_ns
        self.event_queue.at(due_ns, lambda: self._bring(action))
        return due_ns


class _LateRun:
    """The ``RunCode`` of one run. ``_run`` becomes None once its code has got stuck."""

    def __init__(self, side: LateCode, source: CodeSource, on_answer: OnAnswer) -> None:
        self._side: Final = side
        self._run_id: Final = source.info.run_id
        self._run: HostedRun | None = hosted(source)
        self._on_answer: Final = on_answer
        # The earliest time for the next answer, which keeps the run's answers in order.
        self._last_ns = 0

    def submit(self, ticket: Ticket, request: Request) -> None:
        """Handle the request now, and schedule its answer.

        Stuck code is reported once, as ``Blocked``. After that, queries fail and other requests are
        ignored.
        """
        answer: Answer | None
        if self._run is None:
            if not isinstance(request, CallQuery):
                return
            answer = QueryAnswered(request.number, Unavailable("the code of the run is blocked"))
        elif not isinstance(request, CallQuery) and self._side.blocks(self._run_id):
            self.close()
            # ``counts`` uses up one of the tries that a run gets before it is parked (suspended).
            self._run, answer = None, Blocked("it blocks by chance", counts=True)
            self._last_ns = self._side.event_queue.now_ns + BLOCKED_NS
        else:
            answer = self._run.handle(ticket, request)
        if answer is not None:
            self._last_ns = self._side.answer(
                self._last_ns, partial(self._on_answer, ticket, answer)
            )

    def close(self) -> None:
        # Answers in progress still arrive: a real workflow thread cannot take them back, either.
        if self._run is not None:
            self._run.close()


@contextmanager
def open_late_code(
    rng: Random,
    event_queue: EventQueue,
    tasks: trio.Nursery,
    *_: object,
) -> Iterator[UserCode]:
    """The ``World.code`` of a simulated node. A task of the node receives the answers, so that a
    paused process gets them when it resumes, and a dead one never.
    """
    answers: deque[Callable[[], None]] = deque()
    arrived = trio.Event()

    def bring(action: Callable[[], None]) -> None:
        answers.append(action)
        arrived.set()

    async def receive() -> None:
        nonlocal arrived
        while True:
            await arrived.wait()
            arrived = trio.Event()
            while answers:
                answers.popleft()()

    tasks.start_soon(receive, name="answers of workflows")
    yield LateCode(rng, event_queue, bring)
