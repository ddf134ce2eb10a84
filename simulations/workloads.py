"""Workloads: workflows with arguments, and their exact results and effects, whatever faults occur.

``INVARIANTS`` compare each run with its workload. They find it by the workflow id, which
consists of the workload's name, a slash and a number.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, Final

from attrs import field, frozen

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import (
    Act,
    Cancel,
    CompareAndSet,
    Invariant,
    Read,
    Signal,
    Start,
    Write,
)
from flowactor.simulation.world import Effect, World
from simulations.continue_as_new import check_continue_as_new
from simulations.interaction import check_interaction
from simulations.keyed_actors import check_keyed_actors
from simulations.workflows import Computed, Declined, Receipt, Tally

RACE_SECONDS: Final = 0.001
"""Time between signals that race with the end of a run. Shorter than a commit."""

UNKEYED: Final = ("calls", "contexts", "questions", "answers", "wallets", "exports", "pushes")
"""Ledgers that may have several entries for one step. Other invariants check them."""

Deeds = Mapping[str, tuple[Any, ...]]
"""Ledger -> entries that one run adds to it."""


@frozen(kw_only=True)
class Workload:
    """A workflow with its arguments, client requests, expected result and effects.

    Attributes:
        workflow, arguments: what to start.
        result: the returned value, the error of a failed run, or ``RunStatus.CANCELLED``.
        deeds: the expected entries of each ledger, in order.
        at_once: the entries of a ledger may be in any order.
        signals: sent one after the other. The run ends once it has received all of them.
        racing: signals sent in quick succession around the last of ``signals``. Some arrive while
            the run ends, others too late. The run returns the arguments of those it handled,
            instead of ``result``.
        cancelled: the client cancels the run at the end; with ``racing``, right after those.
    """

    workflow: str
    arguments: tuple[Any, ...] = ()
    result: Any = None
    deeds: Deeds = field(factory=dict)
    at_once: bool = False
    signals: tuple[tuple[str, Any], ...] = ()
    racing: tuple[tuple[str, Any], ...] = ()
    cancelled: bool = False


def _order(basket: dict[str, Any], result: Receipt, **deeds: tuple[Any, ...]) -> Workload:
    return Workload(workflow="Order", arguments=(basket,), result=result, deeds=deeds, at_once=True)


DELAYS: Final = tuple(number * 37 % 50 / 10 for number in range(50))
"""50 different timers from 0 to 4.9 seconds, unsorted."""

WORKLOADS: Final[Mapping[str, Workload]] = {
    "branches": Workload(
        workflow="Branches", result=Tally(27, ["initial", "split", "a +10", "b +15"])
    ),
    "checkpoints": Workload(workflow="Checkpoints", arguments=(40,), result=7800),
    "collect": Workload(
        workflow="Collect",
        arguments=(12,),
        result=list(range(12)),
        deeds={"seen": tuple(range(12))},
        at_once=True,
        signals=tuple(("give", number) for number in range(12)),
    ),
    "computation": Workload(
        workflow="Computation", arguments=(2, 3, 4), result=Computed(162, [6, 18, 54, 162])
    ),
    "computation-short": Workload(
        workflow="Computation", arguments=(5, 2, 3), result=Computed(40, [10, 20, 40])
    ),
    "fibonacci": Workload(workflow="Fibonacci", arguments=(10,), result=55),
    "gives-up": Workload(workflow="GivesUp", result="gave up: never"),
    "order-declined": _order(
        {"items": ["tea", "cup"], "card": "expired"},
        Receipt("order-declined", "declined"),
        stock=("reserve tea", "reserve cup", "release cup", "release tea"),
    ),
    "order-express": _order(
        {"items": ["tea", "cup"], "express": True},
        Receipt("order-express", "confirmed", "express", ["email", "sms"]),
        stock=("reserve tea", "reserve cup"),
        payments=(200,),
        shipments=("express",),
        messages=("email", "sms"),
    ),
    "order-impossible": _order(
        {"items": ["tea", "unicorn"]},
        Receipt("order-impossible", "out_of_stock"),
        stock=("reserve tea", "release tea"),
    ),
    "order-standard": _order(
        {"items": ["tea"]},
        Receipt("order-standard", "confirmed", "standard", ["email", "sms"]),
        stock=("reserve tea",),
        payments=(100,),
        shipments=("standard",),
        messages=("email", "sms"),
    ),
    "payment": Workload(
        workflow="Payment", arguments=(4200,), result="pay_payment", deeds={"payments": (4200,)}
    ),
    "ping": Workload(workflow="PingPong", arguments=("ping",), result="pong"),
    "ping-wrong": Workload(
        workflow="PingPong", arguments=("x",), result=Declined("Expected 'ping', got 'x'")
    ),
    "stubborn": Workload(workflow="Stubborn", result="let in"),
    "table": Workload(workflow="Table", result=fa.RunStatus.CANCELLED, cancelled=True),
    "tens": Workload(workflow="Tens", arguments=(10,), result=list(range(0, 100, 10))),
    "timers": Workload(
        workflow="Timers",
        arguments=(list(DELAYS),),
        result=sorted(range(50), key=DELAYS.__getitem__),
    ),
    "trip": Workload(
        workflow="Trip",
        arguments=(["flight", "hotel", "car", "moon"],),
        result=fa.NonRetryableError("no room on the moon"),
        deeds={
            "trips": (
                *(f"book {leg}" for leg in ("flight", "hotel", "car")),
                *(f"unbook {leg}" for leg in ("car", "hotel", "flight")),
            )
        },
    ),
    "cart": Workload(
        workflow="Cart",
        signals=(("check_out", True),),
        racing=tuple(("put", number) for number in range(20)),
    ),
    "cart-cancelled": Workload(
        workflow="Cart",
        signals=(("check_out", True),),
        racing=(("put", 0), ("put", 1)),
        cancelled=True,
    ),
}
"""Name -> workload."""

MIXED: Final = ("order-express", "collect", "trip", "payment", "checkpoints", "tens", "stubborn")
"""One workload of each kind."""


def workload(name: str, at: float = 0.0, *, number: int = 1, client: int = 1) -> tuple[Act, ...]:
    """The client requests of a workload: the start, a signal every 0.25 seconds, and a cancellation
    3 seconds later if needed. Racing requests are sent around the last signal, ``RACE_SECONDS``
    apart.
    """
    what, id = WORKLOADS[name], f"{name}/{number}"  # noqa: A001  # the usual name of a workflow id
    acts: list[Act] = [Start(at, what.workflow, id, what.arguments, client=client)]
    for index, (signal, argument) in enumerate(what.signals, 1):
        acts.append(Signal(at + index / 4, id, signal, (argument,), client))
    last = acts[-1].at
    for index, (signal, argument) in enumerate(what.racing):
        moment = round(last + (index - len(what.racing) // 2) * RACE_SECONDS, 6)
        acts.append(Signal(moment, id, signal, (argument,), client))
    if what.cancelled:
        late = round(acts[-1].at + RACE_SECONDS, 6)
        acts.append(Cancel(late if what.racing else at + 3, id, client))
    return tuple(acts)


def workloads(
    names: Iterable[str] = MIXED,
    *,
    begin: float = 1.0,
    every: float = 0.25,
    number: int = 1,
    clients: tuple[int, ...] = (1, 2, 3, 4),
) -> tuple[Act, ...]:
    """The client requests of several workloads, started ``every`` so many seconds by alternating
    clients.
    """
    return _in_time(
        act
        for index, name in enumerate(names)
        for act in workload(
            name,
            begin + index * every,
            number=number,
            client=clients[index % len(clients)],
        )
    )


def registers(seconds: float, *, every: float = 0.1, begin: float = 0.0) -> tuple[Act, ...]:
    """Four clients read and write two variables, for the linearizability checker. No value is
    written twice.
    """
    acts: list[Act] = []
    for number in range(int((seconds - begin) / every)):
        at, client = round(begin + number * every, 3), number % 4 + 1
        name = "xy"[number // 4 % 2]
        match number % 3:
            case 0:
                acts.append(Write(at, name, number, client))
            case 1:
                acts.append(Read(at, name, client))
            case _:
                acts.append(CompareAndSet(at, name, number, client))
    return tuple(acts)


def updates(at: float, *, first_value: int, count: int = 8) -> tuple[Act, ...]:
    """Four clients call ``update()`` on one variable at the same moment. Node depth."""
    return tuple(
        CompareAndSet(at, "updated", first_value + number, number % 4 + 1, by_update=True)
        for number in range(count)
    )


def _in_time(acts: Iterable[Act]) -> tuple[Act, ...]:
    return tuple(sorted(acts, key=lambda act: act.at))


# -- invariants ---------------------------------------------------------------------------------


def _workload_of(workflow_id: str) -> Workload | None:
    return WORKLOADS.get(workflow_id.partition("/")[0])


def check_results(world: World) -> None:
    """Every workload that ended has exactly the expected result."""
    for workflow_id, outcome in world.results.items():
        known = _workload_of(workflow_id)
        if known is not None and not _is_right(known, workflow_id, outcome):
            raise CheckFailed("results", f"{workflow_id} ended with {_shown(outcome)}")


def _is_right(known: Workload, workflow_id: str, outcome: Any) -> bool:
    if not known.racing:
        return _shown(outcome) == _shown(_named(known.result, workflow_id))
    if not isinstance(outcome, list):
        return known.cancelled and outcome is fa.RunStatus.CANCELLED
    sent = {argument for _, argument in known.racing}
    return len(set(outcome)) == len(outcome) and sent.issuperset(outcome)


def _named(result: Any, workflow_id: str) -> Any:
    """Insert the workflow id into results that contain it."""
    match result:
        case Receipt():
            return Receipt(workflow_id, result.status, result.shipped_by, result.told)
        case "pay_payment":
            return f"pay_{workflow_id}"
    return result


def _shown(outcome: Any) -> str:
    return f"{type(outcome).__name__} {outcome}"


def check_ends(world: World) -> None:
    """No workload is open at the end if all its signals, and its cancellation if it needs one, were
    acknowledged. Steps need nothing from clients: after recovery each succeeds or runs out of
    attempts.
    """
    for workflow_id, run in world.unfinished.items():
        known = _workload_of(workflow_id)
        if known is None or (known.cancelled and not run.cancelled):
            continue
        if Counter(run.signals) >= Counter((name, (value,)) for name, value in known.signals):
            needs = [f"{name}({value})" for name, value in known.signals]
            needs += ["the cancellation"] * known.cancelled
            reason = f"received {', '.join(needs)}" if needs else "needs no signals"
            raise CheckFailed(
                "ends", f"{workflow_id} never ends, but {reason}: it waits at {run.waits_at}"
            )


def check_deeds(world: World) -> None:
    """Every workload has exactly the expected effects, each once. If it has not ended, some may be
    missing.
    """
    done: dict[tuple[str, str], list[Any]] = {}
    for name, ledger in world.ledgers.items():
        if name not in (*UNKEYED, "tables"):
            for whose, what in ledger.values:
                done.setdefault((whose, name), []).append(what)
    for workflow_id in {whose: None for whose, _ in done} | dict.fromkeys(world.results):
        known = _workload_of(workflow_id)
        for name in {} if known is None else known.deeds:
            assert known is not None
            deeds, wanted = done.pop((workflow_id, name), []), list(known.deeds[name])
            ended = workflow_id in world.results
            if not _is_part(deeds, wanted, in_order=not known.at_once, whole=ended):
                raise CheckFailed("deeds", f"{workflow_id} added {deeds} to {name}, not {wanted}")
    for (workflow_id, name), deeds in done.items():
        if _workload_of(workflow_id) is not None:
            raise CheckFailed(
                "deeds", f"{workflow_id} added {deeds} to {name}, but should add nothing"
            )


def _is_part(deeds: list[Any], wanted: list[Any], *, in_order: bool, whole: bool) -> bool:
    if whole:
        return deeds == wanted if in_order else Counter(deeds) == Counter(wanted)
    return deeds == wanted[: len(deeds)] if in_order else Counter(deeds) <= Counter(wanted)


def check_one_effect_a_step(world: World) -> None:
    """No step with an idempotency key has an effect twice."""
    for name, ledger in world.ledgers.items():
        if name not in UNKEYED:
            ledger.check_each_step_once()


def check_attempts(world: World) -> None:
    """No attempt of a step is executed twice: every execution has its own attempt number."""
    calls: Counter[tuple[str, str, int]] = Counter(map(_attempt, world.ledger("calls").entries))
    for (run_id, step, attempt), times in calls.items():
        if times > 1:
            raise CheckFailed(
                "attempts", f"attempt {attempt} of step {step} of run {run_id} ran {times} times"
            )


def _attempt(effect: Effect) -> tuple[str, str, int]:
    return effect.run_id, effect.step, effect.attempt


def check_bookings(world: World) -> None:
    """A cancelled run returns its table once, after taking it. The order may only be reversed if an
    isolated former owner on another node takes the table late. Whether that owner could know that
    it had lost the run is checked elsewhere (I23).
    """
    for workflow_id in world.results:
        effects = [each for each in world.ledger("tables").entries if each.value[0] == workflow_id]
        did = [effect.value[1] for effect in effects]
        late = did == ["give back", "take"] and effects[0].node != effects[1].node
        if did not in ([], ["give back"], ["take", "give back"]) and not late:
            raise CheckFailed("clean-up", f"{workflow_id} ended with these table operations: {did}")


INVARIANTS: Final[tuple[Invariant, ...]] = (
    check_ends,
    check_results,
    check_interaction,
    check_continue_as_new,
    check_keyed_actors,
    check_deeds,
    check_one_effect_a_step,
    check_attempts,
    check_bookings,
)
