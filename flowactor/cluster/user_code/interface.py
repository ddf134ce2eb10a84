"""The interface between the engine and the workflow side.

The run's owner makes activations (``Activate``), and proposes each to the log as an ``Advance``. A
node that did not make an activation repeats it once it is committed (``Follow`` or ``Replay``).

The engine opens the code of a run, sends it requests, and gets answers. Requests to one run are
handled in order, one at a time. Answers may be late. Each carries the ticket of its request, so
that the engine recognizes those that it must discard.
"""

from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import NamedTuple, Protocol, TypeVar, TypeVarTuple

from attrs import Factory, field

from flowactor._support.fast_frozen import fast_frozen
from flowactor._support.lazy_classes import frozen
from flowactor.cluster.user_code.untyped_calls import Receivers
from flowactor.codec.sealing import Sealer
from flowactor.errors import FlowactorError, UnsealError
from flowactor.identity import RunId, StepKey
from flowactor.machine.actors.rows import StatePage
from flowactor.machine.events import RunEvent
from flowactor.machine.operations import Advance, Consumed
from flowactor.workflow import CallUserCode, RunInfo, StepCall, WorkflowDefinition

R = TypeVar("R")
T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class Ticket(NamedTuple):
    """The state of a run to which a request refers.

    Attributes:
        generation: number of the interpreter among those that the run's actor has opened.
        epoch, position: for an activation, how many owners the run had had, and how many
            activations it had recorded, when this one began. Both are 0 for other requests.
    """

    run_id: RunId
    generation: int
    epoch: int
    position: int


# -- requests --------------------------------------------------------------------------------------


@frozen
class Replay:
    """Replay the committed history, given as its encoded rows. Answered by ``CaughtUp`` or
    ``Diverged``. ``state`` has the first rows of a keyed actor. With ``tries_input``, the run has
    not begun, and also diverges if its first activation would park it.
    """

    rows: Iterable[bytes]
    state: StatePage = Factory(StatePage)
    tries_input: bool = False


@fast_frozen
class Follow:
    """Follow one committed activation. Answered like ``Replay``, but only if there is news."""

    advance: Advance
    events: tuple[RunEvent, ...]


@frozen
class FindSteps:
    """Return the calls of pending steps. Answered by ``StepsFound``."""

    steps: tuple[StepKey, ...]


@fast_frozen
class Activate:
    """Run the code with new events, for the first time. Answered by ``Activated`` or ``Paused``.

    Attributes:
        consumed: ``events`` as the ``Advance`` refers to them.
        last_turn: if this activation is being repeated, the ``unread_from`` of its first attempt.
        level: the group's level.
        origin: the origin of the cluster, for the messages that a keyed actor begins.
        secret: the cluster's secret, for the keys of new promises.
    """

    now_ns: int
    consumed: tuple[Consumed, ...]
    events: tuple[RunEvent, ...]
    last_turn: int | None = None
    level: int = 1
    origin: str = ""
    secret: str = field(default="", repr=False)


@frozen
class Proceed:
    """Continue an activation that was answered with ``Paused``."""


@frozen
class CallQuery:
    """Call a query method. Answered by a ``QueryAnswered`` with the same ``number``."""

    number: int
    name: str
    arguments: bytes


Request = Replay | Follow | FindSteps | Activate | Proceed | CallQuery


# -- answers ---------------------------------------------------------------------------------------


@frozen
class CaughtUp:
    """The code has followed the history.

    Attributes:
        continues: the last activation was cut short, and needs no event to continue.
    """

    continues: bool


@frozen
class Diverged:
    """The code disagrees with the history, or this node cannot open a value.

    Attributes:
        mismatch: shows both sides.
        without_values: the same without users' values, so that it may be stored in plain text.
        needs_key: another key file may help.
        is_refusal: the code matches its history, and only its next activation was refused. Its
            steps in progress are therefore still wanted.
        has_newer_field: the refusal holds only as long as another node has that field.
    """

    mismatch: str
    without_values: str = ""
    needs_key: bool = False
    is_refusal: bool = False
    has_newer_field: bool = False

    @classmethod
    def unreadable(cls, error: UnsealError) -> "Diverged":
        """The answer for a value that cannot be opened."""
        return cls(str(error), str(error), needs_key=True)


@frozen
class StepsFound:
    """The calls that execute the pending steps, and ``continues`` as in ``CaughtUp``."""

    calls: Mapping[StepKey, StepCall]
    continues: bool


@fast_frozen
class Activated:
    """The outcome of an activation.

    Attributes:
        advance: what to propose, and ``encoded`` for the log. If the advance has large values, it
            is not sealed yet and ``encoded`` is empty (``cluster.runs.earlier_values``).
        calls: how to execute the steps that it schedules.
        continues: as in ``CaughtUp``.
        unread_from: the interpreter's turn, counted from 0, in which the run ended although some
            signals had not been delivered to it. Otherwise None.
    """

    advance: Advance
    encoded: bytes
    calls: Mapping[StepKey, StepCall]
    continues: bool
    unread_from: int | None


@frozen
class Paused:
    """The activation takes long. Other work may be done before it proceeds."""


@frozen
class QueryAnswered:
    """The encoded result of a query, or its error."""

    number: int
    outcome: bytes | FlowactorError


@frozen
class Blocked:
    """The code has run for too long without an ``await``. Its interpreter is lost.

    Attributes:
        reason: names file and line.
        counts: whether this uses up one of the tries that the run gets before it is parked. False
            for the code of a query, and for postponed code.
    """

    reason: str
    counts: bool


@frozen
class Crashed:
    """A bug in flowactor."""

    error: str


Answer = CaughtUp | Diverged | StepsFound | Activated | Paused | QueryAnswered | Blocked | Crashed
OnAnswer = Callable[[Ticket, Answer], None]


# -- the port --------------------------------------------------------------------------------------


@fast_frozen
class CodeSource:
    """Everything that the workflow side needs to interpret a run.

    Attributes:
        call: the function through which the user's code is called.
        sealer: opens values for the interpreter, and seals its results. Requests and answers have
            values in their stored form.
        read_state: reads a page of a keyed actor's rows, starting at the given key.
        receivers: finds the signatures of the workflows and handlers that this run calls.
        newer_field: returns one of the given fields that a node with newer code has (see
            ``newer_fields``). None if this node neither executes the run nor answers for it.
    """

    definition: WorkflowDefinition
    info: RunInfo
    call: CallUserCode
    sealer: Sealer
    read_state: Callable[[bytes], StatePage] | None = None
    receivers: Receivers | None = None
    newer_field: Callable[[frozenset[int]], int | None] | None = None


class RunCode(Protocol):
    """The code of one run, as the engine sees it."""

    def submit(self, ticket: Ticket, request: Request) -> None:
        """Send a request. Its answer may come before this returns."""

    def close(self) -> None:
        """Discard the interpreter. Requests without an answer get none."""


class UserCode(Protocol):
    """The workflow side of a node."""

    @property
    def blocked_threads(self) -> int:
        """The number of threads whose code has not awaited anything for a while."""

    def open(self, source: CodeSource, on_answer: OnAnswer) -> RunCode:
        """Prepare an interpreter without a history. ``on_answer`` is called in the event loop of
        the engine.
        """

    def in_engine(self, function: Callable[[*Ts], T], /) -> Callable[[*Ts], T]:
        """Wrap a function that reads the state, so that the workflow side can call it. The call
        waits until the engine has run it, and raises ``Unavailable`` if the node stops.
        """

    async def call(self, function: Callable[[*Ts], T], /, *args: *Ts) -> T:
        """Return ``function(*args)``, which may call classes of users. Both the result and the
        error must be free of users' objects.
        """

    async def replay(
        self, key: Hashable, function: Callable[[Iterable[R]], T], rows: Iterable[R]
    ) -> T:
        """Like ``call(function, rows)``, for the replay of a history. The time limits apply to each
        row. A replay may take longer than one attempt of a request, so it continues when its caller
        is cancelled, and the next caller with an equal ``key`` gets its outcome.
        """
